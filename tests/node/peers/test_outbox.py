"""PeerOutbox: the order in which messages are sent to peers, and which are deferred."""

from __future__ import annotations

from typing import Any
from unittest.mock import Mock

from coord.node.peers.outbox import PeerOutbox
from coord.raft.messages import AppendAccepted, AppendEntries, Heartbeat, Message
from coord.raft.types import EntryKind, Incarnation, Index, LogSlice, NodeId, Term

LEADER, FOLLOWER, OTHER = NodeId(1), NodeId(2), NodeId(3)
COMMIT = Index(7)
"""Commit index of the node whose outbox it is."""


def commit(to: NodeId, index: int, read_round: int = 0) -> Heartbeat:
    """Return a commit notification, or a real heartbeat if ``read_round`` is set."""
    return Heartbeat(to, LEADER, Incarnation(1), Term(1), Index(index), Term(1), read_round)


def entries(to: NodeId) -> AppendEntries:
    """The entry after index 7."""
    entries = LogSlice(Index(8), Term(1), EntryKind.NORMAL, [b"x"])
    return AppendEntries(to, LEADER, Incarnation(1), Term(1), Index(7), Term(1), Index(7), entries)


class Sent:
    """An outbox and the batches that it has sent."""

    def __init__(self) -> None:
        self.batches: list[tuple[NodeId, list[Any]]] = []
        self.outbox = PeerOutbox(set(), self, Mock())

    def send(self, peer, batch):
        self.batches.append((peer, batch))
        return True

    def add(self, *messages: Message) -> None:
        """Queue Raft messages."""
        for message in messages:
            self.outbox.add_raft(message, COMMIT)

    def peers(self) -> list[NodeId]:
        """Return the recipients since the last call, in order."""
        taken, self.batches = self.batches, []
        return [peer for peer, _ in taken]


def test_commit_notifications_are_deferred_and_only_the_newest_per_peer_is_sent() -> None:
    sent = Sent()
    sent.add(commit(FOLLOWER, 6), commit(OTHER, 6), commit(FOLLOWER, 7))
    sent.outbox.send()
    before = sent.peers()
    sent.outbox.send_deferred()
    told, sent.batches = sent.batches, []
    sent.outbox.send_deferred()

    assert before == []
    assert told == [(FOLLOWER, [commit(FOLLOWER, 7)]), (OTHER, [commit(OTHER, 6)])]
    assert sent.peers() == []


def test_heartbeats_and_entries_are_not_deferred() -> None:
    sent = Sent()
    sent.add(commit(FOLLOWER, 7, read_round=3), entries(OTHER))
    sent.outbox.send()

    assert sent.peers() == [FOLLOWER, OTHER]


def test_a_heartbeat_replaces_the_queued_heartbeat_of_an_earlier_read_round() -> None:
    """A commit notification is kept, because its index may be higher than the heartbeat's."""
    sent = Sent()
    sent.outbox.forwarded(FOLLOWER)
    deferred, newest = commit(FOLLOWER, 7), commit(FOLLOWER, 6, read_round=4)
    sent.add(deferred, commit(FOLLOWER, 6, read_round=3), newest)
    sent.outbox.send()

    assert sent.batches == [(FOLLOWER, [deferred, newest])]


def test_only_acknowledgements_of_committed_entries_are_deferred() -> None:
    """The leader needs the other acknowledgements to commit."""
    sent = Sent()
    accepted = [AppendAccepted(LEADER, FOLLOWER, Incarnation(2), Term(1), Index(i)) for i in (7, 8)]
    sent.add(accepted[0])
    sent.outbox.send()
    early = sent.peers()
    sent.outbox.send_deferred()
    last = sent.peers()
    sent.add(accepted[1])
    sent.outbox.send()

    assert (early, last) == ([], [LEADER])
    assert sent.batches == [(LEADER, [accepted[1]])]


def test_commits_are_not_deferred_for_a_peer_that_recently_forwarded_a_write() -> None:
    """This lasts for two ticks after the peer's last command."""
    sent = Sent()
    sent.outbox.forwarded(FOLLOWER)
    sent.outbox.tick()
    sent.add(commit(FOLLOWER, 7), commit(OTHER, 7))
    sent.outbox.send()
    early = sent.peers()
    sent.outbox.tick()
    sent.add(commit(FOLLOWER, 8))
    sent.outbox.send()

    assert early == [FOLLOWER]
    assert sent.peers() == []


def test_a_majority_gets_the_entries_first() -> None:
    """Together with the leader, one of two peers or two of four form a majority. Peers that have
    forwarded writes come first.
    """
    sent = Sent()
    peers = [NodeId(node) for node in (2, 3, 4, 5)]
    sent.outbox.forwarded(NodeId(4))

    sent.add(entries(FOLLOWER), entries(OTHER))
    sent.outbox.send_half()
    one = sent.peers()
    sent.outbox.send()
    other = sent.peers()
    sent.add(*map(entries, peers))
    sent.outbox.send_half()

    assert (one, other) == ([FOLLOWER], [OTHER])
    assert sent.peers() == [4, 2]


def test_a_deferred_commit_is_sent_along_with_any_other_message() -> None:
    """AppendEntries replaces the notification, because it carries the commit index."""
    sent = Sent()
    sent.add(commit(FOLLOWER, 7), commit(OTHER, 7), entries(FOLLOWER))
    sent.outbox.add(OTHER, "something else")
    sent.outbox.send()

    assert sent.batches == [
        (FOLLOWER, [entries(FOLLOWER)]),
        (OTHER, ["something else", commit(OTHER, 7)]),
    ]
    assert not sent.outbox.deferred
