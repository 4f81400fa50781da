"""Injects the faults of a plan at their scheduled times."""

from __future__ import annotations

from collections import Counter
from functools import partial
from typing import TYPE_CHECKING, Final

from tests.system.sim.engine.kernel import US_PER_MS
from tests.system.sim.faults import TABLE
from tests.system.sim.phases import IN_PHASE
from tests.system.sim.strike import Strike

if TYPE_CHECKING:
    from tests.system.sim.cluster import Cluster
    from tests.system.sim.plan import Fault

PATIENCE_US: Final = 1_000 * US_PER_MS
"""A fault waits at most this long for its phase, and is then injected anyway."""


class Nemesis:
    """Injects faults between ``start`` and ``stop``.

    ``done`` counts faults by kind, except those that found nothing to act on. A fault can wait for
    a *phase*, such as an election. ``in_phase`` counts, by phase, the faults whose phase began
    within PATIENCE_US.
    """

    def __init__(self, cluster: Cluster) -> None:
        self.done: Counter[str] = Counter()
        self.in_phase: Counter[str] = Counter()
        self._cluster = cluster
        self._plan = cluster.plan
        self._kernel = cluster.kernel
        self.active = False
        """True between ``start`` and ``stop``. While it is false, the scheduled starts and ends of
        faults are skipped."""
        self.waiting: list[Fault] = []
        """Faults that are due and waiting for their phase. Checked after every server event."""

    def start(self) -> None:
        """Schedule all faults of the plan."""
        self.active = True
        for fault in self._plan.faults:
            self._kernel.schedule(fault.at_ms * US_PER_MS, partial(self._due, fault))
        if self._plan.snapshot_ms:
            self._take_snapshots()

    def stop(self) -> None:
        """Stop injecting faults. ``Cluster.heal`` undoes those that are still in effect."""
        self.active = False
        self.waiting.clear()

    def look(self) -> None:
        """Inject the waiting faults whose phase has begun."""
        for fault in [it for it in self.waiting if IN_PHASE[it.phase](self._cluster)]:
            self.waiting.remove(fault)
            self.in_phase[fault.phase] += 1
            # Inject the fault in a separate simulator event. This call is part of a server's event,
            # whose remaining code would still run if the fault killed the server now.
            self._kernel.schedule(0, partial(self._strike, fault))

    def _due(self, fault: Fault) -> None:
        if not fault.phase:
            self._strike(fault)
            return
        self.waiting.append(fault)
        self._kernel.schedule(PATIENCE_US, lambda: self._lose_patience(fault))

    def _lose_patience(self, fault: Fault) -> None:
        if any(waiting is fault for waiting in self.waiting):
            self.waiting = [waiting for waiting in self.waiting if waiting is not fault]
            self._strike(fault)

    def _strike(self, fault: Fault) -> None:
        if not self.active:
            return
        self._kernel.emit("nemesis", fault.kind)
        strike = Strike(self._cluster, fault)
        TABLE[fault.kind](strike)
        self.done[fault.kind] += not strike.in_vain

    def _take_snapshots(self) -> None:
        """Take snapshots on all servers periodically.

        This compacts their logs, so that a lagging follower has to catch up from a snapshot.
        """
        for member in self._cluster.running():
            if member.node is not None:
                member.node.housekeeping.take_snapshot(lambda _outcome: None)
        if self.active:
            self._kernel.schedule(self._plan.snapshot_ms * US_PER_MS, self._take_snapshots)
