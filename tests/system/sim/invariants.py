"""The invariants that are checked after every event, under any faults.

``engine.raft_invariants`` checks Raft's properties. This module feeds it by putting a
``WatchedNode`` between each server and its RaftNode. It also checks the rules that span Raft and
the store: a server applies only durable, committed entries, all servers apply the same log, and
digests are equal at equal indexes.
"""

from __future__ import annotations

from collections import Counter
from typing import TYPE_CHECKING, Any

from coord.raft.types import EntryKind, HardState, Index, Membership, SnapshotMeta, Term
from coord.raft.violation import require
from tests.support.raft_invariants import ClusterChecker, Key
from tests.system.sim.core_rules import CoreRules
from tests.system.sim.history import Committed, History
from tests.system.sim.level_rules import LevelRules
from tests.system.sim.watched import WatchedNode

if TYPE_CHECKING:
    from coord.node.node import Node
    from coord.raft import LogSlice
    from coord.store.log.raft_log import RaftLog
    from tests.system.sim.member import Member
    from tests.system.sim.plan import Plan


class DurableView:
    """A server's durable log, in the interface that the Raft checker expects."""

    def __init__(self, log: RaftLog) -> None:
        self._log = log

    @property
    def hard_state(self) -> HardState:
        return self._log.initial_state()[0]

    @property
    def membership(self) -> Membership:
        """The newest durable configuration."""
        return self._log.initial_state()[1]

    @property
    def marker(self) -> SnapshotMeta | None:
        """The snapshot after which the log starts, if any."""
        return self._log.initial_state()[2]

    def first_index(self) -> Index:
        return self._log.first_index()

    def last_index(self) -> Index:
        return self._log.last_index()

    def term(self, index: Index) -> Term | None:
        return self._log.term(index)


class Invariants:
    """Checks all members. A failed check raises InvariantViolation with the invariant's name."""

    def __init__(self, plan: Plan, history: History, members: dict[int, Member]) -> None:
        self._history = history
        self._members = members
        self.checker = ClusterChecker(self._durable)
        self.rules = CoreRules()
        self.levels = LevelRules(plan)
        self.reached: Counter[str] = Counter()
        """Counts of the situations that servers reached (see ``run.SITUATIONS``)."""
        self._terms: set[int] = set()
        self._configured: set[int] = set()
        """Node ids in the newest configuration applied anywhere."""
        self._handed: dict[Key, int] = {}
        self._digests: dict[int, int] = {}
        self._applied: dict[int, int] = {}

    def _durable(self, key: Key) -> DurableView | None:
        return self._members[key[0]].durable(key)

    # --- Raft events ----------------------------------------------------------------------------

    def started(self, member: Member, node: Node) -> None:
        """Check a node that has just started from its disk, and wrap its RaftNode in a
        ``WatchedNode``."""
        key, raft = member.key, node.raft
        self.checker.started(key, raft)
        self.rules.started(key, raft)
        self._applied.pop(member.id, None)
        member.checked_index = -1
        if member.lives > 1 and member.store is not None:
            self.reached["tree rebuilt"] += bool(member.store.rebuilt_because)
        node.raft = node.driver.raft = WatchedNode(raft, key, self)
        node.driver.applier.raft = node.driver.snapshots.raft = node.raft

    def stopped(self, member: Member) -> None:
        self.checker.stopped(member.key)

    def note_handed(self, key: Key, entries: list[LogSlice]) -> None:
        """Count a truncation in ``reached`` if ``entries``, which are being passed to the log
        writer, overwrite earlier entries."""
        self.reached["log cut off"] += entries[0].first <= self._handed.get(key, 0)
        self._handed[key] = entries[-1].last

    def sent(self, member: Member, message: Any) -> None:
        """Check a Raft message that a server is about to send."""
        self.checker.sent(member.key, message)

    # --- apply ----------------------------------------------------------------------------------

    def applying(self, member: Member, slices: list[LogSlice], now_us: int) -> None:
        """Check entries that are about to be applied against the recorded committed log, and append
        those that it does not have yet."""
        log = self._history.log
        for batch in slices:
            for at, payload in enumerate(batch.payloads, batch.first):
                if at <= len(log):
                    known = log[at - 1]
                    require(
                        (known.term, known.kind, known.payload)
                        == (batch.term, batch.kind, payload),
                        "state-machine-safety",
                        f"node {member.id} applies another entry {at}@{batch.term}",
                    )
                    continue
                require(at == len(log) + 1, "applied-in-order", f"{at} after {len(log)}")
                if batch.term not in self._terms:
                    self._terms.add(batch.term)
                    self.reached["leader change"] += 1
                if batch.kind is EntryKind.CONFIG and at > 1:
                    self._note_configuration(Membership.decode(payload))
                if batch.kind is EntryKind.NORMAL:
                    self.levels.committed(at, payload)
                log.append(Committed(at, batch.term, int(batch.kind), payload))
                self._history.applied_us[at] = now_us

    def _note_configuration(self, membership: Membership) -> None:
        self.reached["configuration changed"] += 1
        self.reached["joint configuration"] += membership.is_joint
        known = {int(member.id) for member in membership.members}
        self.reached["node added"] += bool(known - self._configured)
        leaders = {member.id for member in self._members.values() if member.leads}
        self.reached["leader removed"] += bool(leaders & (self._configured - known))
        self._configured = known

    def ended(self) -> None:
        """At the end of the run, add to ``reached`` what the servers' final state shows, such as a
        raised feature level."""
        for member in self._members.values():
            if member.node is not None and member.store is not None:
                level = member.store.machine.feature_level
                is_raised = member.is_upgraded and level == member.version
                self.reached["feature level raised"] += is_raised
                self.reached["digests compared"] += bool(member.store.machine.digests)

    def check(self, member: Member) -> None:
        """Check a server's applied index and digest after the server has handled a simulator
        event."""
        node = member.node
        if node is None or member.store is None:
            return
        member.watch_machine()
        machine = member.store.machine
        applied = member.checked_index = machine.applied_index
        before = self._applied.get(member.id)
        if applied == before:
            return
        require(
            before is None or applied > before,
            "applied-monotonic",
            f"node {member.id}: {before} → {applied}",
        )
        self._applied[member.id] = applied
        durable = member.store.log.last_index()
        require(applied <= durable, "applied-within-durable", f"{applied} > {durable}")
        commit = node.raft.commit
        require(applied <= commit, "applied-within-commit", f"{applied} > {commit}")
        digest = member.digest.value
        known = self._digests.setdefault(applied, digest)
        require(
            known == digest,
            "equal-digests",
            f"node {member.id} at {applied}: {digest:x}, another has {known:x}",
        )
        member.digest.check()
