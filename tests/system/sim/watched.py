"""A RaftNode that reports the server's calls into it to the invariant checkers."""

from __future__ import annotations

from typing import TYPE_CHECKING, Final

from coord.raft import MembershipChange, RaftNode, Ready, Role
from coord.raft.messages import Message
from coord.raft.types import Incarnation, Index, Membership, NodeId, SnapshotMeta
from coord.raft.violation import require
from tests.support.raft_invariants import Key

if TYPE_CHECKING:
    from tests.system.sim.invariants import Invariants

NODES_MAX: Final = 64


class WatchedNode(RaftNode):
    """Takes over the state of the RaftNode ``core`` and is used in its place, so that calls are
    checked. Any method may raise InvariantViolation."""

    def __init__(self, core: RaftNode, key: Key, invariants: Invariants) -> None:
        self._raft = core._raft
        self._seq = core._seq
        self._key = key
        self._invariants = invariants
        self._checker = invariants.checker
        self._rules = invariants.rules

    def _after(self) -> None:
        """Check the invariants after a call."""
        self._rules.after(self._key, self)
        # During a snapshot installation, the durable log is already the new one, but the Raft core
        # still has the old log's bounds. It accepts no entries then, so the check can wait.
        if self._raft.installing is None:
            self._checker.after(self._key)

    def tick(self) -> None:
        super().tick()
        self._after()
        self._checker.ticked(self._key)

    def step(self, message: Message) -> None:
        self._checker.delivered(self._key, message)
        self._rules.delivered(self._key, self, message)
        super().step(message)
        self._after()

    def mark_active(self, peer: NodeId, incarnation: Incarnation) -> None:
        progress = self._raft.progress.get(peer)
        if progress is not None and progress.incarnation == incarnation:
            self._checker.heard(self._key, peer)
        super().mark_active(peer, incarnation)

    def receiving(self, peer: NodeId, incarnation: Incarnation) -> None:
        super().receiving(peer, incarnation)
        self._after()

    def propose(self, payloads: list[bytes]) -> Index | None:
        first = super().propose(payloads)
        self._after()
        return first

    def propose_membership(self, membership_wanted: Membership) -> MembershipChange:
        change = super().propose_membership(membership_wanted)
        self._after()
        return change

    def read_index(self, read_id: int) -> bool:
        started = super().read_index(read_id)
        if started:
            self._checker.read_started(self._of_all(read_id))
        self._after()
        return started

    def transfer(self, target: NodeId) -> None:
        super().transfer(target)
        self._after()

    def resign(self) -> None:
        super().resign()
        self._after()

    def link_lost(self, peer: NodeId, *, is_slow: bool = False) -> None:
        super().link_lost(peer, is_slow=is_slow)
        self._after()

    def unreachable(self, peer: NodeId) -> None:
        super().unreachable(peer)
        self._after()

    def woke_after_stall(self) -> None:
        super().woke_after_stall()
        self._after()
        require(
            self.role is not Role.LEADER,
            "stalled-leaders-leave",
            f"node {self._key[0]} slept for longer than an election and leads on",
        )

    def ready(self) -> Ready:
        batch = super().ready()
        if batch.entries:
            self._invariants.note_handed(self._key, batch.entries)
        self._checker.handed(self._key, batch)
        self._after()
        for state in batch.read_states:
            self._checker.read_served(self._key, self._of_all(state.read_id), state.index)
        for read_id in batch.reads_dropped:
            self._checker.read_dropped(self._key, self._of_all(read_id))
        return batch

    def _of_all(self, read_id: int) -> int:
        """Make a read id unique in the cluster, because each server numbers its reads from 1."""
        return read_id * NODES_MAX + self._key[0]

    def persisted(self, seq: int) -> None:
        super().persisted(seq)
        self._after()

    def applied(self, index: Index) -> None:
        super().applied(index)
        self._after()

    def chunk_stored(self, checksum: bytes, next_offset: int) -> None:
        super().chunk_stored(checksum, next_offset)
        self._after()

    def chunk_dropped(self, checksum: bytes) -> None:
        super().chunk_dropped(checksum)
        self._after()

    def chunk_failed(self, checksum: bytes) -> None:
        super().chunk_failed(checksum)
        self._after()

    def snapshot_installed(self, meta: SnapshotMeta) -> None:
        self._invariants.reached["snapshot installed"] += 1
        self._checker.installed(self._key, meta.index)
        super().snapshot_installed(meta)
        self._after()

    def snapshot_unavailable(self, to: NodeId) -> None:
        super().snapshot_unavailable(to)
        self._after()

    def snapshot_available(self) -> None:
        super().snapshot_available()
        self._after()

    def compacted(self, first: Index) -> None:
        super().compacted(first)
        self._after()
