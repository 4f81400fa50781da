"""Finds the names of a user's program whose work did not resume after a fault.

The run waits for the names that :func:`missing` returns, and records an ``overdue`` event for each
that does not come back. :func:`check` then keeps those that a fault interrupted. Reports do not say
whether a name was meant to end, so the verdict is unknown and never invalid.

With --app-work, the user has said which names must go on, and nothing is guessed.
"""

from __future__ import annotations

from itertools import pairwise
from typing import Final

from jepsen_lite.checkers.exclusive_monitor import HITS, Monitor, Work
from jepsen_lite.history import FOREVER, NEVER, NS_PER_S, History, Op
from jepsen_lite.wording import some

_AFTERMATH_NS: Final = 3 * NS_PER_S
"""How long a copy may still react to a server fault that has ended."""
_HANDBACK_NS: Final = 10 * NS_PER_S
"""How long after a copy's return from a fault the others may give its work back."""
_RETURNS: Final = frozenset({"start", "reconnect", "resume"})
_TRIES_MAX: Final = 10
"""How often a queue item or a scheduled run may be begun before it counts as a recurring job."""


def missing(monitor: Monitor, since_ns: int) -> list[str | int | None]:
    """The names that are expected to go on, but that have had no work since ``since_ns``."""
    if monitor.named:
        recent = (it for it in monitor.works if it.end_ns > since_ns)
        resumed = {it.begin.key for it in recent if it.begin.process not in monitor.removed}
        return [name for name in monitor.named if name not in resumed]
    by_name = _by_name(monitor.works)
    newest_ns = max((works[0].begin.complete_ns for works in by_name.values()), default=NEVER)
    item_ns = _item_limit_ns(by_name)

    def is_item(works: list[Work]) -> bool:
        """Whether the name looks like a queue item or a scheduled run: new names have followed it,
        and it took about as long as the names that ended by themselves."""
        return (
            len(works) <= _TRIES_MAX
            and newest_ns > min(works[-1].hit_ns, works[-1].end_ns)
            and max(map(_undisturbed_ns, works)) <= item_ns
        )

    def is_missing(works: list[Work]) -> bool:
        remaining = [it for it in works if it.begin.process not in monitor.removed]
        # A name that only one copy has used may belong to that copy, and end with its removal.
        is_possible = bool(remaining) or len({it.begin.process for it in works}) > 1
        is_repeated = len(works) > 1 or works[0].writes > 1
        return is_possible and is_repeated and all(it.end_ns <= since_ns for it in remaining)

    return [name for name, works in by_name.items() if is_missing(works) and not is_item(works)]


def check(history: History, ops: list[Op], monitor: Monitor) -> None:
    """Make the verdict unknown if overdue work was named, or if a fault interrupted it."""
    overdue = [op for op in ops if op.f == "overdue"]
    if monitor.named:
        overdue = [op for op in overdue if op.key in monitor.named]
        event = "must go on"
    else:
        overdue = _interrupted(overdue, history, ops, monitor)
        event = "was interrupted by a fault"
    if overdue:
        monitor.judgement.cannot_say(
            f"the work on {some([op.key for op in overdue])} {event}, and no copy resumed it within"
            f" {overdue[0].value:g} s; check that a copy restarts all its jobs each time it takes"
            " over, or raise --app-timeout if this work is only due less often"
        )


def unjudged(ops: list[Op], monitor: Monitor) -> list[str]:
    """Sentences about what a run with several names cannot judge without --app-work."""
    by_name = _by_name(monitor.works)
    if monitor.named or len(by_name) < 2:
        return []

    def lifetime_ns(name: str | int | None) -> int:
        works = by_name[name]
        return min(works[-1].end_ns, ops[-1].complete_ns) - works[0].begin.complete_ns

    scope = (
        f"The program reported {len(by_name):,} names, and work under any of them counted as"
        " leading, so takeover, campaigning again and fencing were not judged for each name."
    )
    notes = [scope]
    if missed := [name for name, works in by_name.items() if not any(it.fault for it in works)]:
        missed.sort(key=lifetime_ns, reverse=True)
        notes.append(f"No fault struck a copy during its work on {some(missed)}.")
    if overdue := [op.key for op in ops if op.f == "overdue"]:
        notes.append(f"The work on {some(overdue)} stopped, and may have been meant to end.")
    return [*notes, "Use --app-work to name the work that must go on for the whole run."]


def _interrupted(overdue: list[Op], history: History, ops: list[Op], monitor: Monitor) -> list[Op]:
    by_name = _by_name(monitor.works)
    hits = [op for op in ops if op.f in HITS]
    returns = [op for op in ops if op.f in _RETURNS]
    item_ns = _item_limit_ns(by_name)
    interrupted = []
    for op in overdue:
        works = [it for it in by_name.get(op.key, []) if it.begin.complete_ns < op.complete_ns]
        if works and (
            _was_interrupted(works, hits, history) or _was_handed_back(works, returns, item_ns)
        ):
            interrupted.append(op)
    return interrupted


def meets_server_fault(history: History, from_ns: int, until_ns: int) -> bool:
    """Whether a fault on the servers can have affected a copy during this interval."""
    return any(
        fault.start_ns <= until_ns and from_ns <= fault.end_ns + _AFTERMATH_NS
        for fault in history.faults
        if not fault.name.startswith("app-")
    )


def _was_interrupted(works: list[Work], hits: list[Op], history: History) -> bool:
    """Whether a fault came during the last of these works, or when a periodic job was waiting for
    its next turn."""
    last = works[-1]
    if last.hit_ns != FOREVER:
        return True
    rests_ns = [
        later.begin.complete_ns - work.end_ns
        for work, later in pairwise(works)
        if _has_ended_unhit(work)
    ]
    due_ns = last.end_ns + 2 * max([0, *rests_ns])
    return meets_server_fault(history, last.end_ns, due_ns) or any(
        op.process == last.begin.process and last.end_ns <= op.complete_ns <= due_ns for op in hits
    )


def _was_handed_back(works: list[Work], returns: list[Op], item_ns: int) -> bool:
    """Whether the last of these works ended just after an earlier worker had returned from a fault,
    as when a partitioner rebalances. Work as short as a queue item is taken to have finished."""
    last = works[-1]
    earlier = {it.begin.process for it in works} - {last.begin.process}
    since_ns = max(last.begin.complete_ns, last.end_ns - _HANDBACK_NS)
    return max(map(_undisturbed_ns, works)) > item_ns and any(
        op.process in earlier and since_ns <= op.complete_ns <= last.end_ns for op in returns
    )


def _item_limit_ns(by_name: dict[str | int | None, list[Work]]) -> int:
    """The longest that a queue item or a scheduled run may take, judging by the names that were
    begun once and ended by themselves. It is negative if there are none."""
    singles = (works[0] for works in by_name.values() if len(works) == 1)
    limits_ns = (2 * _undisturbed_ns(it) + NS_PER_S for it in singles if _has_ended_unhit(it))
    return max(limits_ns, default=-1)


def _by_name(works: list[Work]) -> dict[str | int | None, list[Work]]:
    by_name: dict[str | int | None, list[Work]] = {}
    for work in works:
        by_name.setdefault(work.begin.key, []).append(work)
    return by_name


def _has_ended_unhit(work: Work) -> bool:
    return work.end_ns != FOREVER and work.hit_ns == FOREVER


def _undisturbed_ns(work: Work) -> int:
    return min(work.end_ns, work.hit_ns) - work.begin.complete_ns
