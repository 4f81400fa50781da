"""Checks that the work of ``--app-work`` resumed after the faults.

The run waits for what :func:`missing` and :func:`unwritten` return. It records an ``overdue`` or
``unwritten`` event for each name or pattern that does not come back. The work may only be due less
often, so the verdict is unknown.
"""

from __future__ import annotations

from collections.abc import Sequence
from itertools import groupby

from jepsen_lite.checkers.exclusive_monitor import HARNESS, Monitor
from jepsen_lite.history import NS_PER_S, Op
from jepsen_lite.wording import client, counted, some


def missing(monitor: Monitor, since_ns: int, copy: str | None = None) -> list[str]:
    """The names and patterns under which ``copy`` has not worked since ``since_ns``. None stands
    for any remaining copy."""
    recent = (
        it for it in monitor.works if it.end_ns > since_ns and copy in (None, it.begin.process)
    )
    resumed = {it.begin.key for it in recent if it.begin.process not in monitor.removed}
    return [it for it in monitor.named if not any(monitor.matches(it, name) for name in resumed)]


def unwritten(monitor: Monitor, since_ns: int, copy: str | None = None) -> list[str | None]:
    """The work that has had accepted writes, but none from ``copy`` since ``since_ns``. A ``begin``
    does not show that such work has resumed, because each of its writes may fail."""
    wanted: Sequence[str | None] = monitor.named or [None]
    return [it for it in wanted if monitor.lacks_write(it, since_ns, copy)]


def check(ops: list[Op], monitor: Monitor) -> list[str]:
    """Make the verdict unknown if work that must go on was overdue or could not write. Return the
    reasons that tell of failed or refused writes."""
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
    with_failures = []
    for events in _unwritten_by_wait(ops, monitor):
        outcomes = _unaccepted(events, ops, monitor)
        reason = _without_write(events, outcomes, ops, monitor)
        monitor.judgement.cannot_say(reason)
        if outcomes:
            with_failures.append(reason)
    return with_failures


def _unwritten_by_wait(ops: list[Op], monitor: Monitor) -> list[list[Op]]:
    """The ``unwritten`` events of each turn or other wait, which the run records in a row."""
    rows = groupby(ops, lambda op: (op.process, op.f in {"overdue", "unwritten"}))
    wanted = (None, *monitor.named)
    waits = ([op for op in row if op.f == "unwritten" and op.key in wanted] for _, row in rows)
    return list(filter(None, waits))


def _unaccepted(events: list[Op], ops: list[Op], monitor: Monitor) -> list[Op]:
    """The writes that failed or were refused during the wait that ended with ``events``."""
    first = events[0]
    since_ns = first.complete_ns - first.value * NS_PER_S
    wanted = [None if it.key is None else str(it.key) for it in events]
    return [
        op
        for op in ops
        if op.f in {"failed", "refused"}
        and since_ns <= op.complete_ns <= first.complete_ns
        and first.process in (HARNESS, op.process)
        and any(monitor.matches(it, op.key) for it in wanted)
    ]


def _without_write(events: list[Op], outcomes: list[Op], ops: list[Op], monitor: Monitor) -> str:
    event = events[0]
    values = [str(it.key) for it in events if it.key is not None]
    patterns = [it for it in values if it not in monitor.names]
    names = [
        it for it in values if it in patterns or not any(monitor.matches(p, it) for p in patterns)
    ]
    failure = f"had no write accepted within {event.value:g} s after the faults"
    if event.process != HARNESS:
        at_s = (event.complete_ns - ops[0].complete_ns) / NS_PER_S
        failure = (
            f"had no write accepted from {client(event)}, which had been cut off or paused, within"
            f" {event.value:g} s, in the turn that ended at {at_s:.0f} s"
        )
    refused = sum(op.f == "refused" for op in outcomes)
    slow = (
        ""
        if outcomes
        else ". If it only writes less often, raise --app-timeout; if it writes only on events,"
        " make it write regularly during the test"
    )
    return (
        f"the work on {some(names or list(monitor.names))} {failure}"
        f" ({counted(len(outcomes) - refused, 'write')} failed, {refused:,} refused); check that it"
        " uses its new hold and token each time it takes over, and that it does not reuse a closed"
        f" connection{slow}"
    )
