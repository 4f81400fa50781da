"""Which peer gets its messages first."""

from __future__ import annotations

from collections.abc import Callable
from typing import Any
from unittest.mock import Mock

from coord.node.peers.outbox import DEFERRAL_MS, PeerOutbox
from coord.node.ports import Cancellable
from coord.raft.messages import AppendAccepted, AppendEntries, Heartbeat, Message
from coord.raft.types import EntryKind, Incarnation, Index, LogSlice, NodeId, Term

LEADER, FOLLOWER, OTHER = NodeId(1), NodeId(2), NodeId(3)
COMMIT = Index(7)
"""Commit index of the node whose outbox it is."""


def commit(to: NodeId, index: int, read_round: int = 0) -> Heartbeat:
    """News of a commit index, or a heartbeat proper."""
    return Heartbeat(to, LEADER, Incarnation(1), Term(1), Index(index), Term(1), read_round)


def entries(to: NodeId) -> AppendEntries:
    """The entry after index 7."""
    entries = LogSlice(Index(8), Term(1), EntryKind.NORMAL, [b"x"])
    return AppendEntries(to, LEADER, Incarnation(1), Term(1), Index(7), Term(1), Index(7), entries)


class Sent:
    """An outbox, and what has left it."""

    def __init__(self) -> None:
        self.batches: list[tuple[NodeId, list[Any]]] = []
        self.now_ms = 1_000
        self.timers: list[Callable[[], None]] = []
        self.flushes_due = 0
        self.outbox = PeerOutbox(set(), self, self, self, self._wake, Mock())

    def send(self, peer, batch):
        self.batches.append((peer, batch))
        return True

    def monotonic_ms(self) -> int:
        """Moved by the test."""
        return self.now_ms

    def wall_ms(self) -> int:
        """Never asked for."""
        raise AssertionError

    def call_soon(self, _call: Callable[[], None], /) -> object:
        """Never asked for."""
        raise AssertionError

    def call_later(self, delay_ms: int, call: Callable[[], None]) -> Cancellable:
        """Kept for the test to run."""
        assert delay_ms == DEFERRAL_MS
        self.timers.append(call)
        return Mock()

    def _wake(self) -> None:
        self.flushes_due += 1

    def write(self, after_ms: int) -> None:
        """A write begins so long after the last one."""
        self.now_ms += after_ms
        self.outbox.wrote()

    def add(self, *messages: Message) -> None:
        """As the core hands them over."""
        for message in messages:
            self.outbox.add_raft(message, COMMIT)

    def peers(self) -> list[NodeId]:
        """Who has been sent to since, in order."""
        taken, self.batches = self.batches, []
        return [peer for peer, _ in taken]


def test_deferred_commits_go_last_and_only_the_newest() -> None:
    """They are taken once."""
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


def test_heartbeats_and_entries_never_wait() -> None:
    """One wants an answer, the others a place in the log."""
    sent = Sent()
    sent.add(commit(FOLLOWER, 7, read_round=3), entries(OTHER))
    sent.outbox.send()

    assert sent.peers() == [FOLLOWER, OTHER]


def test_a_round_replaces_the_one_queued_before_it() -> None:
    """News of a commit stays, because it may reach further than a round's commit index."""
    sent = Sent()
    sent.outbox.forwarded(FOLLOWER)
    deferred, newest = commit(FOLLOWER, 7), commit(FOLLOWER, 6, read_round=4)
    sent.add(deferred, commit(FOLLOWER, 6, read_round=3), newest)
    sent.outbox.send()

    assert sent.batches == [(FOLLOWER, [deferred, newest])]


def test_what_is_committed_is_acknowledged_last() -> None:
    """The leader counts on any other acknowledgement."""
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


def test_a_node_whose_clients_write_is_told_at_once() -> None:
    """Until two ticks after its last command."""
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
    """With this node: one of two, two of four; of them those whose clients wait."""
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


def test_entries_replace_a_deferred_commit_when_writes_follow_each_other() -> None:
    """One message for each write, not two."""
    sent = Sent()
    sent.write(after_ms=100)
    sent.write(after_ms=DEFERRAL_MS)
    sent.add(commit(FOLLOWER, 7), commit(OTHER, 7))
    sent.outbox.send_deferred()
    held = sent.peers()
    sent.add(entries(FOLLOWER))
    sent.outbox.add(OTHER, "something else")
    sent.outbox.send()

    assert held == []
    assert sent.batches == [
        (FOLLOWER, [entries(FOLLOWER)]),
        (OTHER, ["something else", commit(OTHER, 7)]),
    ]
    assert not sent.outbox.deferred


def test_a_deferred_commit_leaves_in_time_when_no_write_follows() -> None:
    """One timer, however often it is put off; the flush that it asks for sends."""
    sent = Sent()
    sent.write(after_ms=100)
    sent.write(after_ms=1)
    sent.add(commit(FOLLOWER, 6))
    sent.outbox.send_deferred()
    sent.add(commit(FOLLOWER, 7))
    sent.outbox.send_deferred()
    (end_hold,) = sent.timers
    end_hold()
    sent.outbox.send_deferred()

    assert sent.flushes_due == 1
    assert sent.batches == [(FOLLOWER, [commit(FOLLOWER, 7)])]


def test_the_commit_of_a_lone_write_leaves_at_once() -> None:
    """Nothing says that another one will follow."""
    sent = Sent()
    sent.write(after_ms=100)
    sent.write(after_ms=DEFERRAL_MS + 1)
    sent.add(commit(FOLLOWER, 7))
    sent.outbox.send_deferred()

    assert sent.peers() == [FOLLOWER]
    assert not sent.timers


def test_a_deferred_commit_does_not_wait_for_a_busy_node() -> None:
    """Not for the next write either: this node will not take it soon."""
    sent = Sent()
    sent.write(after_ms=100)
    sent.write(after_ms=1)
    sent.add(commit(FOLLOWER, 7))
    sent.outbox.hurry()

    assert sent.peers() == [FOLLOWER]
    assert not sent.timers
