"""A follower installs a snapshot that the leader sends."""

from __future__ import annotations

from collections.abc import Callable, Sequence
from typing import Any

import pytest

from coord.model import commands
from coord.model.commands import STAMP
from coord.model.errors import CorruptionError
from coord.raft import (
    EntryKind,
    Incarnation,
    Index,
    LogSlice,
    Member,
    Membership,
    NodeId,
    SnapshotMeta,
    Term,
)
from coord.raft import messages as m
from tests.support.node.single import Moved
from tests.support.node.stepping import ONE_STEP

pytestmark = pytest.mark.uncompiled  # its fakes stand in for compiled classes

LEADER = Member(NodeId(2), Incarnation(102))
OTHER = Member(NodeId(3), Incarnation(103))
TERM = Term(2)
LENGTH = 1_000
RAISE_LEVEL = STAMP.pack(1, 1) + commands.raise_feature_level(1)


class Peers:
    """A fake transport that records the messages that the server sends."""

    def __init__(self) -> None:
        self.handler: Any = None
        self.sent: list[Any] = []

    def start(self, handler: object) -> None:
        """Store the handler of incoming messages."""
        self.handler = handler

    def set_members(self, membership: Membership) -> None:
        """Do nothing."""

    def set_feature_level(self, level: int) -> None:
        """Do nothing."""

    def settled(self) -> None:
        """Do nothing."""

    def send(self, _to: NodeId, messages: Sequence[Any]) -> bool:
        """Record the messages."""
        self.sent += messages
        return True

    def close(self) -> None:
        """Do nothing."""


def test_an_already_complete_snapshot_is_installed_only_after_the_final_chunk(
    monkeypatch: pytest.MonkeyPatch,
) -> None:
    """An earlier transfer can leave a complete file. Raft accepts entries until the final chunk
    arrives, so an earlier installation would lose acknowledged entries.
    """
    peers = Peers()
    follower = Moved(peers, (LEADER, OTHER))
    meta = SnapshotMeta(Index(50), TERM, follower.membership, b"s" * 32, LENGTH)
    installations: list[Callable[[BaseException | None], None]] = []
    snapshots = follower.store.snapshots
    monkeypatch.setattr(snapshots, "receive_chunk", lambda *_piece: LENGTH)
    monkeypatch.setattr(snapshots, "install", lambda _meta, done: installations.append(done))

    def offer(offset: int) -> None:
        piece = m.InstallSnapshot(NodeId(1), *_head(), meta, offset, 0, b"")
        peers.handler.on_messages(LEADER.id, LEADER.incarnation, [piece])
        follower.run()

    offer(0)
    assert not installations
    assert [it.next_offset for it in peers.sent if isinstance(it, m.SnapshotProgress)] == [LENGTH]

    offer(LENGTH)
    assert len(installations) == 1


def test_a_failed_installation_loses_no_committed_entry(monkeypatch: pytest.MonkeyPatch) -> None:
    """Raft delivers each committed entry only once, and some are still unapplied when the
    installation begins.
    """
    peers = Peers()
    follower = Moved(peers, (LEADER, OTHER))
    hands, machine, snapshots = follower.hands, follower.store.machine, follower.store.snapshots
    installations: list[Callable[[BaseException | None], None]] = []
    monkeypatch.setattr(snapshots, "receive_chunk", lambda *_piece: LENGTH)
    monkeypatch.setattr(snapshots, "install", lambda _meta, done: installations.append(done))
    before = follower.store.log.last_index()
    term = follower.store.log.term(before)
    assert term is not None
    first, count = before + 1, 2_000
    entries = LogSlice(Index(first), TERM, EntryKind.NORMAL, [RAISE_LEVEL] * count)

    def hear(message: m.Message) -> None:
        peers.handler.on_messages(LEADER.id, LEADER.incarnation, [message])

    last = first + count - 1
    hear(m.AppendEntries(NodeId(1), *_head(), before, term, Index(0), entries))
    follower.run()
    hear(m.Heartbeat(NodeId(1), *_head(), Index(last), TERM, 0))
    hands.step_ms = ONE_STEP
    hands.soon.popleft()()
    assert machine.applied_index < last
    meta = SnapshotMeta(Index(last + 5_000), TERM, follower.membership, b"s" * 32, LENGTH)
    hear(m.InstallSnapshot(NodeId(1), *_head(), meta, LENGTH, 0, b""))
    while not installations:
        hands.soon.popleft()()
    assert machine.applied_index < last
    installations[0](CorruptionError("not what it was"))
    follower.run()

    assert machine.applied_index == last
    assert follower.fatal is None


def test_the_membership_of_an_installed_snapshot_is_passed_to_the_transport(monkeypatch):
    """Raft's Ready does not report this membership, because it does not come from the log."""
    peers, told = Peers(), []
    follower = Moved(peers, (LEADER, OTHER))
    hands, snapshots = follower.hands, follower.store.snapshots
    monkeypatch.setattr(peers, "set_members", told.append)
    monkeypatch.setattr(snapshots, "receive_chunk", lambda *_piece: LENGTH)
    monkeypatch.setattr(snapshots, "install", lambda _, done: hands.call_soon(lambda: done(None)))
    grown = Membership((*follower.membership.members, Member(NodeId(4), Incarnation(104))))
    meta = SnapshotMeta(Index(50), TERM, grown, b"s" * 32, LENGTH)

    last_piece = m.InstallSnapshot(NodeId(1), *_head(), meta, LENGTH, 0, b"")
    peers.handler.on_messages(LEADER.id, LEADER.incarnation, [last_piece])
    follower.run()

    assert told == [grown]


def test_a_leader_change_clears_the_queue_of_reads_that_wait_for_an_index() -> None:
    """The old leader may have confirmed reads at an index that was never committed, and later reads
    would queue behind them.
    """
    peers = Peers()
    follower = Moved(peers, (LEADER, OTHER))
    follower.run()
    driver = follower.node.driver
    driver.applier._reads.append((1, Index(1_000)))
    heartbeat = m.Heartbeat(NodeId(1), *_head(), Index(0), Term(0), 0)
    peers.handler.on_messages(LEADER.id, LEADER.incarnation, [heartbeat])
    follower.run()
    assert follower.node.raft.leader == LEADER.id
    assert not driver.applier._reads


def _head() -> tuple[NodeId, Incarnation, Term]:
    return LEADER.id, LEADER.incarnation, TERM
