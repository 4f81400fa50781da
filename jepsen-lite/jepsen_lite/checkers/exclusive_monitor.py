"""Tracks the work that each copy of a user's program reports, and finds overlaps.

Reports are read in the order in which they were written, but a copy may write a report late. The
news that a copy has died may also be late. An overlap therefore counts only once the earlier copy
is shown to be at work *after* the later one began. Time spent waiting for a write with an
``attempt`` report does not count as work unless the write is accepted.
"""

from __future__ import annotations

from collections import Counter, defaultdict
from collections.abc import Sequence
from dataclasses import dataclass, field
from fnmatch import fnmatchcase
from typing import Final

from jepsen_lite.checkers.stale_writes import StaleWrites
from jepsen_lite.history import FOREVER, NEVER, NS_PER_S, Op
from jepsen_lite.verdict import Judgement
from jepsen_lite.wording import client, shown

HARNESS: Final = "the test"
PAUSE_GRACE_S: Final = 10
"""How long a resumed copy may take to notice that it was replaced."""
STALL_MIN_S: Final = 1.0
"""The shortest stall that is recorded."""
HITS: Final = frozenset({"kill", "terminate", "pause", "disconnect", "remove"})
"""The events with which the test interrupts a copy."""
_WITH_TOKEN: Final = frozenset({"begin", "attempt", "effect", "refused", "failed"})
_LEAVE_NS: Final = NS_PER_S
"""How long a copy may take to end its work after a failed write or a stall."""
_ADVICE: Final = {
    "disconnect": "was cut off from the cluster, and must stop all its threads and tasks as soon"
    " as its connection is in doubt (with Curator or kazoo, on SUSPENDED and not only on LOST;"
    " with ZooKeeper's own client, on Disconnected; with coord's blocking client, once is_held is"
    " false; with its asyncio client, on CancelledError, which it must not swallow; over HTTP, when"
    " its keep-alives fail)",
    "terminate": "had received SIGTERM, and must finish its work before it releases its lock or"
    " closes its session (with asyncio, it must not swallow CancelledError)",
    "pause": f"had resumed from a pause over {PAUSE_GRACE_S} s earlier, and must stop once it has"
    " lost its lock or leadership (with asyncio, it must not swallow CancelledError)",
    "": "was not paused, and each copy must work only while it is sure that it holds the lock or"
    " leadership (a blocked event loop sends no heartbeats)",
}
_JUMPED_QUEUE: Final = (
    ". A standby had been stopped, so check too that a copy leads only if it is first in the queue"
    " when its predecessor vanishes, and that it releases no lock that it does not hold"
)
_FORGOTTEN: Final = (
    "must stop its threads and child processes, and wait for them, before it ends its work or exits"
)


@dataclass(slots=True, eq=False)
class Work:
    """A period in which one copy works under a named lock or leadership. It starts with the copy's
    ``begin`` report."""

    begin: Op
    starts: int
    """How many times the copy had been started when the work began."""
    end_ns: int = FOREVER
    fault: str = ""
    """The latest fault on the copy during this work."""
    hit_ns: int = FOREVER
    """When a fault first affected this work, or its copy was removed."""
    is_finished: bool = False
    """Whether the copy reported ``end`` and had no fault during this work."""
    is_abandoned: bool = False
    """Whether the process died before it reported a write or ``end``."""
    has_reported_write: bool = False
    attempt: Op | None = None
    """The write that has no outcome yet."""
    has_written: bool = False
    """Whether the latest write of this work was accepted."""
    accepted_writes: int = 0
    failed_ns: int = NEVER
    """When a write last failed or was refused. It is reset to NEVER when a write succeeds, or fails
    without a reported ``attempt``."""
    successors: list[Work] = field(default_factory=list)
    """Work that other copies began on the same name during this work, and that is still being
    checked for an overlap."""

    def is_shown_by(self, op: Op) -> bool:
        """Whether ``op`` shows that the copy was working until then."""
        if op.f == "end":
            # The copy may merely have been waiting for a write that failed or has no outcome.
            has_just_failed = self.failed_ns >= max(0, op.complete_ns - _LEAVE_NS)
            return self.attempt is None and not has_just_failed
        return op.f in {"attempt", "effect", "working"}


class Monitor:
    """Checks operations one at a time, so that a run can stop at its first violation.

    ``named`` holds the values of --app-work, which are names and patterns. A copy *leads* while it
    works under the value that the faults aim at, or under the program's only name. With several
    names and no --app-work, the faults still strike copies at work, but the run cannot be valid.
    """

    def __init__(self, named: Sequence[str] = ()) -> None:
        self.named = named
        self.aim = named[0] if named else None
        """The value that the faults aim at. An ``aim`` event changes it."""
        self.judgement = Judgement("exclusive")
        self.writes = StaleWrites(self.judgement, self._values_of, lambda: self.aim)
        self.works: list[Work] = []
        self.names: dict[object, list[Work]] = {}
        """All work so far, by its name."""
        self.with_tokens: set[object] = set()
        """The names under which a token was reported."""
        self.active: dict[tuple[object, object], Work] = {}
        """The work in progress, by (copy, name)."""
        self.idle: Op | None = None
        """The ``idle`` event of a copy that did not lead again although it had no rival."""
        self.removed: set[object] = set()
        """The copies that were killed and are kept down, so that another has to lead."""
        self.excused = 0
        self.faults_at_work: dict[str | None, set[str]] = defaultdict(set)
        """The events of ``HITS`` that have struck a copy at work, by the value of that work."""
        self._ended: dict[tuple[object, object], Work] = {}
        self._disturbed: set[object] = set()
        self._returned: dict[object, tuple[str | None, int]] = {}
        """The aim and the time at which each copy was last reconnected or resumed."""
        self._written_ns: dict[str | None, dict[object, int]] = defaultdict(dict)
        """When each copy last had a write accepted, by the value of its work. The run polls this,
        and a queue may have too many names to search."""
        self._rewritten: set[object] = set()
        """The names under which one term has had several accepted writes."""
        self._name_counts: Counter[str | None] = Counter()
        """How many names each value has matched."""
        self._starts: Counter[object] = Counter()
        self._stalls: list[Op] = []
        self._clock_faults_ns = FOREVER
        self._excused_until_ns: dict[object, int] = {}
        self._faults: dict[object, str] = {}
        self._standby_stopped_ns = FOREVER
        """When a standby got SIGTERM, if that was the latest fault on a copy. Otherwise FOREVER."""

    def add(self, op: Op) -> None:
        if op.f == "problem":
            self.judgement.cannot_say(op.value)
        elif op.f == "aim":
            self.aim = str(op.key)
        elif op.key is None or op.f in {"overdue", "unwritten"}:
            self._note_event(op)
        elif op.f == "begin":
            self._begin(op)
        elif (work := self.active.get((op.process, op.key))) and _is_about(op, work):
            self._note_progress(work, op)
        else:
            self._check_outside(op)
        if op.f in _WITH_TOKEN and op.value is not None:
            self.with_tokens.add(op.key)
        if op.f == "effect":
            for value in self._values_of(op.key):
                self._written_ns[value][op.process] = op.complete_ns
        self.writes.add(op)

    @property
    def needs_names(self) -> bool:
        """Whether the program has reported several names, and --app-work was not given."""
        return not self.named and len(self.names) > 1

    def is_pattern(self, wanted: str) -> bool:
        """Whether ``wanted`` can stand for several names. A reported name stands only for itself,
        even if it contains a wildcard."""
        return wanted not in self.names and any(char in wanted for char in "*?[")

    def matches(self, wanted: str | None, name: object) -> bool:
        """Whether ``name`` is ``wanted`` or matches it as a pattern. None matches any name."""
        if wanted is None or wanted == name:
            return True
        return self.is_pattern(wanted) and fnmatchcase(str(name), wanted)

    def is_in_pattern(self, name: str | None) -> bool:
        """Whether ``name`` is a pattern of --app-work or matches one. Such work may be meant to
        end, so its absence proves no violation."""
        return any(self.is_pattern(it) and self.matches(it, name) for it in self.named)

    def of_copy(self, copy: object) -> list[Work]:
        return [work for work in self.active.values() if work.begin.process == copy]

    def works_on(self, wanted: str | None) -> list[Work]:
        """All work so far under a name or pattern. None stands for any name."""
        return [work for work in self.works if self.matches(wanted, work.begin.key)]

    def leading(self, copy: object = None) -> list[Work]:
        """The work in progress with which ``copy`` leads. None stands for any copy."""
        return self.in_progress(self.aim, copy)

    def in_progress(self, wanted: str | None, copy: object = None) -> list[Work]:
        works = self.active.values() if copy is None else self.of_copy(copy)
        return [work for work in works if self.matches(wanted, work.begin.key)]

    def has_tokens(self, wanted: str | None) -> bool:
        return any(self.matches(wanted, name) for name in self.with_tokens)

    def targets(self) -> list[str | None]:
        """The values that get faults of their own, in an order that does not depend on that of
        ``named``. Several names that one pattern matches, such as shards, share its faults."""
        names = [it for it in self.named if not self.is_pattern(it)]
        shared: set[str] = set()
        for pattern in filter(self.is_pattern, self.named):
            if len(members := [it for it in names if self.matches(pattern, it)]) > 1:
                shared.update(members)
        own = sorted(set(self.named) - shared, key=lambda it: (self._name_counts[it], it))
        return [*own] or [None]

    def leaderships(self) -> list[str | None]:
        """The targets that match the fewest names. The copies wait as standbys for such work,
        whereas all of them may have a shard or an item."""
        targets = self.targets()
        return [it for it in targets if self._name_counts[it] == self._name_counts[targets[0]]]

    def silent(self, since_ns: int = NEVER) -> list[str | None]:
        """Those of ``named`` that have had no work since ``since_ns``. If ``named`` is empty, the
        result is [None] if there has been no work at all."""
        wanted: Sequence[str | None] = self.named or [None]
        recent = {work.begin.key for work in self.works if work.end_ns >= since_ns}
        return [it for it in wanted if not any(self.matches(it, name) for name in recent)]

    def owed_by(self, copy: object) -> str | None:
        """The value under which a copy has to lead again: that of its last partition or pause."""
        return self._returned.get(copy, (self.aim, NEVER))[0]

    def must_lead_again(self, copy: object) -> bool:
        """Whether a copy was reconnected or resumed, has not begun to lead since, and does not
        lead."""
        return copy in self._disturbed and not self.in_progress(self.owed_by(copy), copy)

    def must_write_again(self, copy: object) -> bool:
        """Whether a copy was reconnected or resumed, and still owes an accepted write as leader."""
        return copy in self._returned and self.lacks_write(*self._returned[copy], copy)

    def has_resumed(self, copy: object) -> bool:
        """Whether a copy has led and written since its last partition or pause, if it had one."""
        return not (self.must_lead_again(copy) or self.must_write_again(copy))

    def written_once(self, wanted: str | None = None) -> list[Work]:
        """The work in progress that has written, under a name that never wrote twice in a term."""
        works = (it for it in self.in_progress(wanted) if it.begin.key not in self._rewritten)
        return [it for it in works if it.has_written and it.hit_ns == FOREVER]

    def lacks_write(self, wanted: str | None, since_ns: int, copy: object = None) -> bool:
        """Whether this value has had accepted writes, but none from ``copy`` since ``since_ns``.
        None stands for any remaining copy.

        A leader may write only once, when it takes over. That write counts while its work goes on
        without a fault, unless a later write has failed or has no outcome.
        """
        written_ns = self._written_ns[wanted]
        writers = {writer for writer, time_ns in written_ns.items() if time_ns > since_ns}
        writers |= {it.begin.process for it in self.written_once(wanted)}
        writers -= self.removed
        return bool(written_ns) and not (writers if copy is None else copy in writers)

    def longest_stall(
        self, copies: set[object] | None = None, since_ns: int = NEVER, until_ns: int = FOREVER
    ) -> tuple[float, str]:
        """Return the longest total time, in seconds, that one process stalled in the interval, and
        a clause that describes it. Consider only jepsen-lite and ``copies`` (None means all)."""
        totals: dict[object, float] = {HARNESS: 0.0}
        for op in self._stalls:
            is_relevant = copies is None or op.process in {*copies, HARNESS}
            if is_relevant and since_ns <= op.complete_ns <= until_ns:
                totals[op.process] = totals.get(op.process, 0.0) + op.value
        who, seconds = max(totals.items(), key=lambda item: item[1])
        name = "jepsen-lite and its proxies" if who == HARNESS else who
        return seconds, f"the machine stalled {name} for {seconds:.1f} s"

    def _values_of(self, name: object) -> list[str | None]:
        """The values that cover ``name``. Without --app-work, None covers every name."""
        values: Sequence[str | None] = self.named or [None]
        return [it for it in values if self.matches(it, name)]

    def _note_event(self, op: Op) -> None:
        works = self.of_copy(op.process)
        if op.f in HITS:
            self._note_hit(op, works)
        elif op.f in {"resume", "reconnect", "exit"}:
            self._faults.pop(op.process, None)
        if op.f in {"resume", "reconnect"}:
            self._disturbed.add(op.process)
            self._returned[op.process] = self.aim, op.complete_ns
        if op.f == "pause":
            self._excused_until_ns[op.process] = FOREVER
        elif op.f == "resume":
            self._excused_until_ns[op.process] = op.complete_ns + PAUSE_GRACE_S * NS_PER_S
        elif op.f == "clock":  # Sessions may now expire early, which no copy can foresee.
            self._clock_faults_ns = min(self._clock_faults_ns, op.complete_ns)
        elif op.f == "stall":
            self._stalls.append(op)
        elif op.f == "idle":
            self.idle = op
        elif op.f == "start":
            self._starts[op.process] += 1
            self.removed.discard(op.process)
        elif op.f == "exit":
            for work in works:
                self._end(work, op)

    def _note_hit(self, op: Op, works: list[Work]) -> None:
        for work in works:
            work.hit_ns = min(work.hit_ns, op.complete_ns)
        if op.f == "remove":
            self.removed.add(op.process)
            return
        is_standby = op.f == "terminate" and not self.leading(op.process)
        self._standby_stopped_ns = op.complete_ns if is_standby else FOREVER
        self._faults[op.process] = op.f
        for work in works:
            work.fault = op.f
            for value in self._values_of(work.begin.key):
                self.faults_at_work[value].add(op.f)

    def _begin(self, op: Op) -> None:
        if earlier := self.active.get((op.process, op.key)):
            self._end(earlier, op)
        work = Work(op, self._starts[op.process], fault=self._faults.get(op.process, ""))
        if work.fault:
            work.hit_ns = op.complete_ns
        for other in self.active.values():
            if other.begin.key == op.key:
                other.successors.append(work)
                self.excused += self._is_excused(other, work, op.complete_ns)
        self.works.append(work)
        self.names.setdefault(op.key, []).append(work)
        if len(self.names[op.key]) == 1:
            self._name_counts.update(self._values_of(op.key))
        self.active[op.process, op.key] = work
        if self.matches(self.owed_by(op.process), op.key):
            self._disturbed.discard(op.process)

    def _note_progress(self, work: Work, op: Op) -> None:
        if work.is_shown_by(op):
            successors, work.successors = work.successors, []
            for later in successors:
                if not self._check_overlap(work, later, op) and later.end_ns == FOREVER:
                    work.successors.append(later)
        if op.f in {"attempt", "effect", "refused", "failed"}:
            work.has_reported_write, work.has_written = True, op.f == "effect"
        if op.f == "attempt":
            work.attempt = op
        elif op.f == "effect":
            work.attempt, work.failed_ns = None, NEVER
            work.accepted_writes += 1
            if work.accepted_writes > 1:
                self._rewritten.add(op.key)
        elif op.f in {"refused", "failed"}:
            # A failure with no ``attempt`` excuses nothing: how long the write took is unknown.
            work.failed_ns = op.complete_ns if work.attempt else NEVER
            work.attempt = None
        elif op.f in {"end", "exit"}:
            self._end(work, op)

    def _end(self, work: Work, op: Op) -> None:
        key = op.process, work.begin.key
        work.end_ns, work.attempt = op.complete_ns, None
        work.is_finished = op.f == "end" and not work.fault
        work.is_abandoned = op.f == "exit" and not work.has_reported_write
        self._ended[key] = self.active.pop(key)

    def _check_outside(self, op: Op) -> None:
        """Check a report about work that has ended, or has never begun."""
        key = op.process, op.key
        work = self._ended.get(key)
        is_late = op.f in {"attempt", "working", "leftover"}
        if op.f == "effect" and key not in self.active:
            is_late = self.writes.began_ns(op) >= (work.end_ns if work else NEVER)
            if is_late:
                self.judgement.cannot_say(
                    f"{client(op)} reported an effect on {shown(op.key)} outside begin and end"
                )
        if not is_late or not work or key in self.active or not _is_about(op, work):
            return
        later = self.names[op.key][-1]
        is_concurrent = later.end_ns == FOREVER or op.f == "leftover"
        if later is not work and is_concurrent and work.starts == self._starts[op.process]:
            self._check_overlap(work, later, op)

    def _suspects(self, earlier: Work, later: Work) -> set[object]:
        """Return the copies whose pause could explain an overlap of the two works."""
        # The copy of ``later`` may have been elected first, and then paused before it reported
        # ``begin``. A newer token rules that out.
        old, new = earlier.begin.value, later.begin.value
        is_in_order = old is not None and new is not None and new > old
        return {work.begin.process for work in ([earlier] if is_in_order else [earlier, later])}

    def _excuse_ends_ns(self, earlier: Work, later: Work) -> int:
        if self._clock_faults_ns < later.begin.complete_ns:
            return FOREVER
        return max(self._excused_until_ns.get(it, NEVER) for it in self._suspects(earlier, later))

    def _is_excused(self, earlier: Work, later: Work, time_ns: int) -> bool:
        return time_ns <= self._excuse_ends_ns(earlier, later)

    def _check_overlap(self, work: Work, later: Work, proof: Op) -> bool:
        """Record the overlap as a violation and return True, unless a pause, clock fault or stall
        can explain it."""
        until_ns = min(proof.complete_ns, later.end_ns)
        if self._is_excused(work, later, until_ns):
            return False
        since_ns = max(later.begin.complete_ns, self._excuse_ends_ns(work, later))
        stalled_s, stall = self.longest_stall(
            self._suspects(work, later), since_ns - PAUSE_GRACE_S * NS_PER_S
        )
        if stalled_s and until_ns - since_ns <= stalled_s * NS_PER_S + _LEAVE_NS:
            self.judgement.cannot_say(
                f"{stall}, which may be why {client(proof)} was still working after"
                f" {client(later.begin)} had begun; repeat the run on a less busy machine"
            )
            return False
        culprit = later if later.fault and not work.fault else work
        advice = _ADVICE.get(culprit.fault, _ADVICE[""])
        if work.end_ns != FOREVER:
            culprit, advice = work, _FORGOTTEN
        elif not culprit.fault and self._standby_stopped_ns < later.begin.complete_ns:
            advice += _JUMPED_QUEUE
        what = "was still working on"
        if proof.f == "leftover":
            what = f"had left its child {shown(proof.value)} running instead of ending its work on"
        sentence = (
            f"{client(proof)} {what} {shown(proof.key)} after {client(later.begin)} had begun,"
            f" which the program could have prevented: {client(culprit.begin)} {advice}"
        )
        self.judgement.add("overlap", sentence, proof.id, later.begin.id, work.begin.id)
        return True


def _is_about(op: Op, work: Work) -> bool:
    """Whether report ``op`` is about ``work``. A different token means other work."""
    return op.f == "leftover" or work.begin.value is None or op.value in (None, work.begin.value)
