"""Checks that the work of ``--app-work`` resumed after the faults.

The run waits for what :func:`missing` returns, and records an ``overdue`` event for each name or
pattern that does not come back. The work may only be due less often, so the verdict is unknown.
"""

from __future__ import annotations

from jepsen_lite.checkers.exclusive_monitor import HARNESS, Monitor
from jepsen_lite.history import NS_PER_S, Op
from jepsen_lite.wording import client, some


def missing(monitor: Monitor, since_ns: int, copy: str | None = None) -> list[str]:
    """The names and patterns under which ``copy`` has not worked since ``since_ns``. None stands
    for any remaining copy."""
    recent = (
        it for it in monitor.works if it.end_ns > since_ns and copy in (None, it.begin.process)
    )
    resumed = {it.begin.key for it in recent if it.begin.process not in monitor.removed}
    return [it for it in monitor.named if not any(monitor.matches(it, name) for name in resumed)]


def check(ops: list[Op], monitor: Monitor) -> None:
    """Make the verdict unknown if work that must go on was overdue."""
    if overdue := [op for op in ops if op.f == "overdue" and op.key in monitor.named]:
        first = overdue[0]
        names = some([op.key for op in overdue if op.process == first.process])
        failure = f"no copy resumed it within {first.value:g} s"
        if first.process != HARNESS:
            at_s = (first.complete_ns - ops[0].complete_ns) / NS_PER_S
            failure = (
                f"{client(first)}, which had been cut off or paused, did not do it alone within"
                f" {first.value:g} s, in the turn that ended at {at_s:.0f} s"
            )
        monitor.judgement.cannot_say(
            f"the work on {names} must go on, and {failure}; check that each copy restarts all its"
            " jobs after an outage and each time it takes over, or raise --app-timeout if this work"
            " is only due less often. If it is meant to end, leave it out of --app-work"
        )
