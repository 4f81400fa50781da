"""A follower that is sent a snapshot: when it may replace its state."""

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
    """Keeps what the node sends."""

    def __init__(self) -> None:
        self.handler: Any = None
        self.sent: list[Any] = []

    def start(self, handler: object) -> None:
        """Whom messages go to."""
        self.handler = handler

    def set_members(self, membership: Membership) -> None:
        """They are all there."""

    def set_feature_level(self, level: int) -> None:
        """Nobody to refuse."""

    def settled(self) -> None:
        """Nobody to tell."""

    def send(self, _to: NodeId, messages: Sequence[Any]) -> bool:
        """Keep them."""
        self.sent += messages
        return True

    def close(self) -> None:
        """Nothing to end."""


def test_a_file_that_is_whole_already_waits_for_the_leaders_last_word(
    monkeypatch: pytest.MonkeyPatch,
) -> None:
    """It is left from an earlier transfer. Until the core has heard that this is all, it takes
    entries, which an installation would lose although they were acknowledged."""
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


def test_a_refused_snapshot_loses_no_committed_entry(monkeypatch: pytest.MonkeyPatch) -> None:
    """The core hands out each once, and some had not been applied when the installation began."""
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


def test_the_transport_learns_the_members_of_an_installed_snapshot(monkeypatch):
    """No Ready reports them, because they do not come from the log."""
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


def test_reads_do_not_wait_for_what_a_new_leader_has_not() -> None:
    """An old one may have confirmed them for an entry that was never committed; the reads asked for
    afterwards stand behind them."""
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
