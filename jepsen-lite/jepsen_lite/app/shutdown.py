"""Follows a copy from SIGTERM until it may be restarted.

A program may wrongly exit while its child processes still work. Killing them at once would hide
that bug, so they live on until the successor has worked for a while.
"""

from __future__ import annotations

import time
from typing import Final

from jepsen_lite.app.processes import ProcessTree, Status, command_line
from jepsen_lite.app.reports import Reports
from jepsen_lite.checkers.exclusive_monitor import Work
from jepsen_lite.history import FOREVER, NS_PER_S
from jepsen_lite.recorder import now_ns

KILL_AFTER_S: Final = 30.0
"""The default time from SIGTERM to SIGKILL, as in Kubernetes."""
SILENT_OVERLAP_NS: Final = 3 * NS_PER_S
"""How long a replaced copy may silently keep running, for example to finish exiting."""
_CLOCK_BOOTTIME: Final = 7
"""Linux's clock id. ``time`` lacks this constant on other systems."""
_TICK_S: Final = 0.01
"""The resolution of process start times in /proc, which are rounded down."""


class Shutdown:
    """Tracks a copy after SIGTERM. ``works`` is what it was working on at that moment."""

    def __init__(
        self, tree: ProcessTree, works: list[Work], reports: Reports, within_s: float
    ) -> None:
        self._tree = tree
        self._works = works
        self._reports = reports
        self._earlier_works = len(reports.monitor.works)
        self._kill_at_s = time.monotonic() + within_s
        self._exited_ns = self._reported_ns = 0

    @property
    def was_ignored(self) -> bool:
        """Whether the program still runs although its time is up, or a child still does its work.
        The latter happens if a launcher dies of the signal instead of forwarding it."""
        if time.monotonic() <= self._kill_at_s:
            return False
        own, since_ns = {it.begin.process for it in self._works}, now_ns() - SILENT_OVERLAP_NS
        works = (it for it in self._reports.monitor.works if it.begin.process in own)
        is_at_work = any(it.end_ns == FOREVER or it.begin.complete_ns > since_ns for it in works)
        return self._tree.leftovers() is None or is_at_work

    def is_over(self) -> bool:
        """Whether to kill the remaining processes now. May also record a ``leftover`` event."""
        if time.monotonic() > self._kill_at_s:
            return True
        leftovers = self._tree.leftovers()
        if leftovers is None:
            return False
        self._exited_ns = self._exited_ns or now_ns()
        if leftovers and self._works:
            return self._has_seen_enough(leftovers)
        # Give a wrapping shell a moment to pass on the program's exit status.
        return self._tree.exit_status is not None or now_ns() > self._exited_ns + SILENT_OVERLAP_NS

    def _has_seen_enough(self, leftovers: dict[int, Status]) -> bool:
        works = {work.begin.key: work for work in self._works}
        later = self._reports.monitor.works[self._earlier_works :]
        begin = next((each.begin for each in later if each.begin.key in works), None)
        if begin is None:
            return False
        since_ns = max(begin.complete_ns, self._exited_ns)
        if now_ns() > max(since_ns, self._reported_ns) + SILENT_OVERLAP_NS:
            self._reported_ns = now_ns()
            own = works[begin.key].begin
            # Ignore processes older than the work. They may be helpers with no exclusive work.
            age_s = (now_ns() - self._reports.begun_after_ns[own.process, own.key]) / NS_PER_S
            oldest_s = time.clock_gettime(_CLOCK_BOOTTIME) - age_s - _TICK_S
            if children := [pid for pid, it in leftovers.items() if it.started_s >= oldest_s]:
                self._reports.mark(
                    str(own.process), "leftover", own.key, command_line(min(children))
                )
        return now_ns() > since_ns + 2 * SILENT_OVERLAP_NS
