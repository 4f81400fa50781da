"""Exclusive work, as the copies of a user's program report it.

Reports are in their true order, but each may be late, and so may the news that a copy has died.
Two rules keep a correct program from being accused. An overlap counts only once the earlier copy
is shown to be at work *after* the later one began. An effect took place at some time between the
copy's previous report and its own.
"""

from __future__ import annotations

from dataclasses import dataclass, field
from typing import Any, Final

from jepsen_lite.history import FOREVER, NEVER, NS_PER_S, History, Op
from jepsen_lite.verdict import Judgement
from jepsen_lite.wording import client, shown

PAUSE_GRACE_S: Final = 10
"""How long a resumed copy may take to notice that it was replaced."""
_ADVICE: Final = {
    "disconnect": "was cut off from the cluster, and must stop all its threads and tasks as soon"
    " as its connection is in doubt (with kazoo, on SUSPENDED and not only on LOST)",
    "terminate": "had received SIGTERM, and must finish its work before it releases its lock or"
    " closes its session",
    "pause": f"had resumed from a pause over {PAUSE_GRACE_S} s earlier, and must stop once it has"
    " lost its lock or leadership",
    "": "was not paused, and each copy must work only while it is sure that it holds the lock or"
    " leadership",
}


@dataclass(slots=True, eq=False)
class Work:
    """One copy's work on one name, from its ``begin``."""

    begin: Op
    end_ns: int = FOREVER
    fault: str = ""
    """The latest fault on the copy during this work."""
    successors: list[Work] = field(default_factory=list)
    """Work that began during this one, and may yet prove to be a violation."""


class Monitor:
    """Checks operations one at a time, so that a run can stop at its first violation."""

    def __init__(self) -> None:
        self.judgement = Judgement("exclusive")
        self.works: list[Work] = []
        self.active: dict[tuple[object, object], Work] = {}
        """By copy and name."""
        self.excused = 0
        self.faults_at_work = 0
        self._clock_faults_ns = FOREVER
        self._excused_until_ns: dict[object, int] = {}
        self._faults: dict[object, str] = {}
        self._previous_ns: dict[tuple[object, object, object], int] = {}
        self._ended_ns: dict[tuple[object, object], int] = {}
        self._record_effects: dict[object, list[Op]] = {}
        """For each name, the effects whose token was the highest so far."""

    def add(self, op: Op) -> None:
        """Take the next operation."""
        work = self.active.get((op.process, op.key))
        if work and op.f != "begin" and op.value not in (None, work.begin.value):
            work = work if work.begin.value is None else None  # It is about earlier work.
        if op.f == "effect":
            self._check_effect(op)
        if op.f in {"begin", "attempt", "effect"}:
            self._previous_ns[op.process, op.key, op.value] = op.complete_ns
        if work and op.f in {"attempt", "effect", "end", "working"}:
            self._check_overlap(work, op)
        if work and op.f in {"begin", "end", "exit"}:
            self._end(work, op)
        if op.f == "begin":
            self._begin(op)
        elif op.f == "problem":
            self.judgement.cannot_say(op.value)
        elif op.key is None:
            self._note_event(op)

    def of_copy(self, copy: object) -> list[Work]:
        """What a copy is working on."""
        return [work for work in self.active.values() if work.begin.process == copy]

    def _note_event(self, op: Op) -> None:
        works = self.of_copy(op.process)
        if op.f in {"kill", "terminate", "pause", "disconnect"}:
            self.faults_at_work += bool(works)
            self._faults[op.process] = op.f
            for work in works:
                work.fault = op.f
        elif op.f in {"resume", "reconnect", "exit"}:
            self._faults.pop(op.process, None)
        if op.f == "pause":
            self._excused_until_ns[op.process] = FOREVER
        elif op.f == "resume":
            self._excused_until_ns[op.process] = op.complete_ns + PAUSE_GRACE_S * NS_PER_S
        elif op.f == "clock":  # Sessions may now expire early, which no copy can foresee.
            self._clock_faults_ns = min(self._clock_faults_ns, op.complete_ns)
        elif op.f == "exit":
            for work in works:
                self._end(work, op)

    def _begin(self, op: Op) -> None:
        work = Work(op, fault=self._faults.get(op.process, ""))
        for other in self.active.values():
            if other.begin.key == op.key:
                other.successors.append(work)
                self.excused += self._is_excused(other, work, op.complete_ns)
        self.works.append(work)
        self.active[op.process, op.key] = work

    def _end(self, work: Work, op: Op) -> None:
        key = op.process, work.begin.key
        work.end_ns = self._ended_ns[key] = op.complete_ns
        del self.active[key]

    def _is_excused(self, earlier: Work, later: Work, time_ns: int) -> bool:
        suspects = [earlier]
        # A copy that is paused between its election and its report begins last, with an old token.
        old, new = earlier.begin.value, later.begin.value
        if old is None or new is None or new <= old:
            suspects.append(later)
        return self._clock_faults_ns < later.begin.complete_ns or any(
            time_ns <= self._excused_until_ns.get(work.begin.process, NEVER) for work in suspects
        )

    def _check_overlap(self, work: Work, proof: Op) -> None:
        successors, work.successors = work.successors, []
        for later in successors:
            if not self._is_excused(work, later, min(proof.complete_ns, later.end_ns)):
                culprit = later if later.fault and not work.fault else work
                sentence = (
                    f"{client(proof)} was still working on {shown(proof.key)} after"
                    f" {client(later.begin)} had begun, which the program could have prevented:"
                    f" {client(culprit.begin)} {_ADVICE.get(culprit.fault, _ADVICE[''])}"
                )
                self.judgement.add("overlap", sentence, proof.id, later.begin.id, work.begin.id)
            elif later.end_ns == FOREVER:
                work.successors.append(later)

    def _check_effect(self, op: Op) -> None:
        key = op.process, op.key
        after_ns = self._previous_ns.get((*key, op.value), NEVER)
        if key not in self.active and after_ns >= self._ended_ns.get(key, NEVER):
            self.judgement.cannot_say(
                f"{client(op)} reported an effect on {shown(op.key)} outside begin and end"
            )
        if op.value is None:
            return
        records = self._record_effects.setdefault(op.key, [])
        newest = next((each for each in reversed(records) if each.complete_ns < after_ns), None)
        if newest and newest.value > op.value:
            sentence = (
                f"{client(op)} had an effect on {shown(op.key)} accepted with the stale token"
                f" {op.value} after {client(newest)} had used token {newest.value}, which the"
                " program could have prevented: the resource must check the token of each write"
            )
            self.judgement.add("stale-token", sentence, op.id, newest.id)
        if not records or op.value > records[-1].value:
            records.append(op)


def check(history: History) -> Judgement:
    """Whether one copy worked at a time, no stale token was accepted, and the work resumed."""
    ops = sorted((op for op in history.ops if op.is_ok), key=lambda op: op.complete_ns)
    monitor = Monitor()
    for op in ops:
        monitor.add(op)
    judgement, works = monitor.judgement, monitor.works
    if not works:
        judgement.cannot_say("no copy reported that it began to work")
        return judgement
    if not judgement.found:
        _check_evidence(monitor)
        _check_recovery(judgement, ops, works)
        if not monitor.faults_at_work and not _met_server_fault(history, works):
            judgement.cannot_say("no fault met a copy at work")
    judgement.figures = {
        "operations": len(ops),
        "excused_overlaps": monitor.excused,
        "clock_faults": sum(op.f == "clock" for op in ops),
        "effects_with_token": sum(op.f == "effect" and op.value is not None for op in ops),
        "longest_without_leader_s": round(_longest_idle_ns(ops) / NS_PER_S, 3),
    }
    return judgement


def conclusion(judgement: dict[str, Any]) -> str:
    """The summary of a result without violations, from the judgement in JSON form."""
    if judgement["reasons"]:
        return f"The test was inconclusive: {judgement['reasons'][0]}."
    figures = judgement["figures"]
    fencing = (
        "No stale write was accepted, which does not prove that the resource would reject one."
        if figures["effects_with_token"]
        else "No write with a token was reported, so fencing was not tested."
    )
    if figures["excused_overlaps"]:
        cause = "a pause or a clock fault" if figures["clock_faults"] else "a pause"
        return (
            f"Copies overlapped only around {cause}, which no program can prevent and only a"
            f" fencing token can guard against. {fencing}"
        )
    return f"Only one copy worked at a time, and the work resumed after the faults. {fencing}"


def _check_evidence(monitor: Monitor) -> None:
    """Reports from which an overlap could not be proven do not show that there was none."""
    pairs = {(work.begin.process, work.begin.key) for work in monitor.works}
    if len({copy for copy, _ in pairs}) > 1 and len({name for _, name in pairs}) == len(pairs):
        monitor.judgement.cannot_say(
            "no two copies reported work under the same name; name the work, not the copy"
        )
    if work := next((work for work in monitor.active.values() if work.successors), None):
        monitor.judgement.cannot_say(
            f"{client(work.begin)} never reported the end of its work on {shown(work.begin.key)},"
            f" although {client(work.successors[0].begin)} had begun"
        )


def _met_server_fault(history: History, works: list[Work]) -> bool:
    return any(
        work.begin.complete_ns <= fault.end_ns and fault.start_ns <= work.end_ns
        for fault in history.faults
        if fault.verified and not fault.name.startswith("app-")
        for work in works
    )


def _check_recovery(judgement: Judgement, ops: list[Op], works: list[Work]) -> None:
    latest = {op.f: op for op in ops}
    healed, stop = latest.get("healed"), latest.get("stop")
    if healed is None or stop is None:
        judgement.cannot_say("the run ended before the program's recovery was tested")
    elif all(work.end_ns < healed.complete_ns for work in works):
        waited_s = (stop.complete_ns - healed.complete_ns) / NS_PER_S
        sentence = (
            f"no copy had worked in the {waited_s:.0f} s since the faults were healed, which the"
            " program could have prevented: each copy must campaign again after a lost session"
            " or a restart"
        )
        judgement.add("no-leader", sentence, stop.id, healed.id, works[-1].begin.id)


def _longest_idle_ns(ops: list[Op]) -> int:
    """The longest time after the first ``begin`` in which no running copy was at work."""
    monitor, paused = Monitor(), set()
    longest_ns, since_ns = 0, FOREVER
    for op in ops:
        longest_ns = max(longest_ns, op.complete_ns - since_ns)
        monitor.add(op)
        if op.f == "pause":
            paused.add(op.process)
        elif op.f == "resume":
            paused.discard(op.process)
        is_idle = monitor.works and all(copy in paused for copy, _ in monitor.active)
        since_ns = min(since_ns, op.complete_ns) if is_idle else FOREVER
    return longest_ns
