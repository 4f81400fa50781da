"""Checks that the jobs of a ``WorkQueue`` begin again after their worker was killed.

A job is recognized by its id in the name of some work. Nothing is assumed about other names, whose
work may be meant to die with its copy. The reports cannot tell a lost job from one that is still
queued or has become a dead letter, so a missing job makes the verdict unknown and never invalid.
"""

from __future__ import annotations

import re
from typing import Final

from coord.model.work_queues import ITEM
from jepsen_lite.app.reports import Reports
from jepsen_lite.checkers.exclusive import MAY_BE_WHY
from jepsen_lite.checkers.exclusive_monitor import Monitor, Work
from jepsen_lite.recorder import now_ns
from jepsen_lite.wording import some

_JOB_ID: Final = re.compile(rf"{ITEM.pattern}(?<=\d{{10}})-\d+")
"""An item's name, which ends in a sequence number of at least ten digits, followed by the revision
at which it was created."""
_ADVICE: Final = (
    "check that a job is acknowledged only after its work is done (a handler acknowledges it by"
    " returning), and that max_attempts has not made it a dead letter. If it only takes longer to"
    " be delivered again, raise --app-timeout"
)


def has_jobs(monitor: Monitor, wanted: str | None) -> bool:
    """Whether any work under a value of --app-work has been a job."""
    return any(_JOB_ID.search(str(it)) and monitor.matches(wanted, it) for it in monitor.names)


def _abandoned(monitor: Monitor) -> dict[str, Work]:
    """The abandoned work on each job that has not begun again, by the job's id."""
    abandoned: dict[str, Work] = {}
    for work in monitor.works:
        for found in _JOB_ID.finditer(str(work.begin.key)):
            earlier = abandoned.get(found[0])
            if earlier and _is_step_of(work, earlier) and not work.has_reported_write:
                continue
            if work.is_abandoned:
                abandoned[found[0]] = work
            else:
                abandoned.pop(found[0], None)
    return abandoned


def _is_step_of(work: Work, earlier: Work) -> bool:
    """Whether ``work`` began in the same copy while ``earlier`` was still going on."""
    return work.begin.process == earlier.begin.process and work.begin.complete_ns < earlier.end_ns


async def wait_begun_again(reports: Reports, within_s: float, other_cause: str = "") -> None:
    """Wait for the jobs that have been abandoned so far, and record a problem that names those
    that do not begin again. ``other_cause`` replaces the advice, if the caller knows of one.

    Each job that begins renews the time limit, because a worker may do one job at a time.
    """
    monitor = reports.monitor
    reports.read()
    if any(map(monitor.of_copy, monitor.removed)):  # The last turn may have just killed a copy.
        await reports.wait_until(lambda: not any(map(monitor.of_copy, monitor.removed)), within_s)
    awaited, seen = _abandoned(monitor), len(monitor.works)

    def has_any_begun() -> bool:
        nonlocal seen
        before = len(awaited)
        for work in monitor.works[seen:]:
            for found in _JOB_ID.finditer(str(work.begin.key)):
                awaited.pop(found[0], None)
        seen = len(monitor.works)
        return len(awaited) < before

    while awaited and not reports.is_decided:
        since_ns = now_ns()
        if not await reports.wait_until(has_any_begun, within_s):
            stalled_s, stall = monitor.longest_stall(None, since_ns)
            cause = f"{stall}, {MAY_BE_WHY} " if stalled_s > within_s / 3 else ""
            names = some([*dict.fromkeys(work.begin.key for work in awaited.values())])
            reports.problem(
                f"{cause}the work on {names} was killed before it reported a write or its end, and"
                f" did not begin again within {within_s:g} s after the faults;"
                f" {other_cause or _ADVICE}"
            )
            return
