"""Turns: the periods in which a copy that was cut off or paused must work without the others.

Healthy copies hide that such a *returned* copy has dropped some work, so they are killed for its
turn. With one value of --app-work, all turns come at the end of the run. With several, a turn comes
before any fault that could spoil it, so at most one copy is waiting for one.
"""

from __future__ import annotations

import time
from collections.abc import Awaitable, Callable
from dataclasses import dataclass
from functools import partial

from jepsen_lite.app import faults, sessions
from jepsen_lite.app.copies import Copy
from jepsen_lite.app.reports import Reports
from jepsen_lite.clusters.cluster import Cluster


def is_due(returned: str | None, fault: str, target: str | None = None) -> bool:
    """Whether the copy named ``returned`` must have its turn before ``fault`` strikes ``target``.

    A fault that may end the copy's process would hide that it has dropped some work. A partition
    or pause makes a second returned copy, whose turn would kill this one.
    """
    if returned is None:
        return False
    return is_repeated_after(fault) or faults.is_healed(fault) or target == returned


def is_repeated_after(fault: str) -> bool:
    """Whether a copy that had its turn before ``fault`` needs another. These faults leave it
    running, but may make it give up work that it must take back later."""
    return fault in {faults.SERVERS, faults.STANDBY}


@dataclass
class Turns:
    """Gives the turns of one run."""

    cluster: Cluster
    copies: list[Copy]
    reports: Reports
    timeout_s: float
    startup_s: float
    """How long the program took at the start of the run to connect and begin its work."""
    enter: Callable[[str], None]
    """Announces a phase of the run."""
    may_blame: Callable[[int], Awaitable[bool]]
    """Whether the program is to blame that no copy has led since this Raft term."""
    returned: Copy | None = None
    """With several values of --app-work, the copy that is waiting for its turn."""
    _returned_s: float = 0.0

    def owe(self, copy: Copy | None) -> None:
        """Note that ``copy`` needs a turn, or with None that no copy does."""
        if len(self.reports.monitor.named) > 1:
            self.returned, self._returned_s = copy, time.monotonic()

    def is_due(self, fault: str, target: Copy | None = None) -> bool:
        returned = self.returned.name if self.returned else None
        return is_due(returned, fault, target.name if target else None)

    async def give_between_faults(self) -> bool:
        """Give the returned copy its turn and restart the others. Return whether the run can go
        on."""
        cluster, reports, timeout_s = self.cluster, self.reports, self.timeout_s
        # Some mistakes show only if the copy has rivals when it reconnects.
        await reports.sleep(self._returned_s + timeout_s / 3 - time.monotonic())
        await faults.wait_alone(reports)
        others = [it for it in self.copies if it is not self.returned]
        old = await sessions.holding(cluster, others)
        has_led = await self.give(await sessions.raft_term(cluster))
        if reports.is_decided or reports.monitor.idle:
            return False
        if reports.overdue:  # A copy that has dropped work would also spoil the next takeover.
            others = self.copies
            await self._clear_away(others)
        for copy in others:
            copy.restore()
        await faults.wait_restarted(others, old, cluster, reports, timeout_s, self.startup_s)
        self.enter("running")
        return has_led and not reports.is_decided

    async def give(self, term: int) -> bool:
        """Check that each returned copy can lead and do the named work. Return False if one does
        not lead even without a rival.

        A copy is killed once it has had its turn, or if it needs none.
        """
        reports, monitor, timeout_s = self.reports, self.reports.monitor, self.timeout_s
        alone, self.returned = self.returned, None
        if alone:
            # A copy that has led again passes the first wait at once, but may have to take over.
            within_s = timeout_s if monitor.must_lead_again(alone.name) else 2 * timeout_s
            await self._clear_away([it for it in self.copies if it is not alone])
            if not await self._wait_led([alone], term):
                return False
            await reports.wait_resumed(within_s, alone.name)
            return True

        def is_done(copy: Copy) -> bool:
            return monitor.has_resumed(copy.name)

        waiting = [it for it in self.copies if not is_done(it)]
        while waiting and not reports.is_decided:
            within_s = timeout_s if self._yet_to_lead(waiting) == waiting else 2 * timeout_s
            if not await self._wait_led(waiting, term):
                return False
            if not await reports.wait_until(lambda: any(map(is_done, waiting)), within_s):
                leader = min(waiting, key=lambda it: monitor.must_lead_again(it.name))
                reports.give_up(leader.name, "unwritten", monitor.owed_by(leader.name), within_s)
                break
            waiting[:] = [it for it in waiting if not is_done(it)]
        return True

    async def _clear_away(self, others: list[Copy]) -> None:
        """Kill ``others`` and release their locks. A run has many turns, and waiting for sessions
        to expire would take up most of each."""
        if self.reports.is_decided:
            return
        old = await sessions.holding(self.cluster, others)
        for copy in others:
            copy.remove()
        are_gone = await self.reports.wait_until(
            lambda: not any(it.tree for it in others), self.timeout_s
        )
        survivors = [it for it in self.copies if it not in others]
        if are_gone and (unused := sessions.releasable(self.cluster, old or [], survivors)):
            await sessions.release(self.cluster, unused)

    def _yet_to_lead(self, copies: list[Copy]) -> list[Copy]:
        return [it for it in copies if self.reports.monitor.must_lead_again(it.name)]

    async def _wait_led(self, waiting: list[Copy], term: int) -> bool:
        """Kill the other copies, and return whether one of ``waiting`` then leads."""
        if self.reports.is_decided:
            return True
        self.enter("waiting for each copy to work again")
        for copy in self.copies:
            if copy not in waiting:
                copy.remove()
        has_led = await self.reports.wait_until(
            lambda: self._yet_to_lead(waiting) != waiting, self.timeout_s
        )
        if not has_led and await self.may_blame(term):
            await self._blame_idle(waiting[0])
        return has_led

    async def _blame_idle(self, idle: Copy) -> None:
        monitor = self.reports.monitor
        idle.mark("idle", None, self.timeout_s)
        # Restart the idle copy. If it still does not lead, the cause may be that the program cannot
        # work without the copies that were killed.
        led = partial(monitor.works_on, monitor.owed_by(idle.name))
        before = len(led())
        idle.kill()
        await self.reports.wait_until(lambda: len(led()) > before, self.timeout_s)
