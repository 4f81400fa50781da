"""Checks that sessions and their ephemeral znodes end neither early nor late. O(n log n).

All times come from the recorder's clock. E3 and E4 are skipped if there were clock faults.

``E1``: an ephemeral znode exists only between its creation and the end of its session.

``E2``: no request succeeds after its session was closed.

``E3``: a session does not expire within one timeout of its last *contact*, which is a recorded
request that succeeded.

``E4``: once its client is gone and the cluster is healthy, a session ends within its timeout plus
``meta["late_ms"]``.

``E5``: a session that was reported as expired has really ended.
"""

from __future__ import annotations

from bisect import bisect_left
from dataclasses import dataclass, field
from itertools import accumulate, pairwise
from typing import Final

from jepsen_lite.history import FOREVER, NEVER, History, Op
from jepsen_lite.verdict import Judgement
from jepsen_lite.wording import client, did

NS_PER_MS: Final = 1_000_000
DRIFT_PPM: Final = 2_000
"""The difference in clock rates that E3 allows for."""
SILENCE_NS: Final = 300_000_000
"""The longest gap between successful operations during which the cluster counts as healthy."""


@dataclass(slots=True)
class _Session:
    """What is known of one session. ``ended`` is its successful close or expiry notice, if any."""

    opened: Op
    timeout_ns: int
    contacts: list[Op] = field(default_factory=list)
    closing: Op | None = None
    ended: Op | None = None
    gone: Op | None = None
    ephemerals: list[Op] = field(default_factory=list)

    def alive_until_ns(self, time_ns: int) -> int:
        """The earliest time at which the session may expire, given its contacts up to
        ``time_ns``."""
        sent = [op.invoke_ns for op in (self.opened, *self.contacts) if op.end_ns <= time_ns]
        least_ns = self.timeout_ns - self.timeout_ns * DRIFT_PPM // 1_000_000
        return max(sent) + least_ns if sent else NEVER

    @property
    def ends_from_ns(self) -> int:
        """When the client began to close the session, or FOREVER if it did not or the close
        failed."""
        return FOREVER if self.closing is None else self.closing.invoke_ns


def check(history: History) -> Judgement:
    judgement = Judgement("sessions")
    sessions = _collect(history)
    whole = _Whole(history)
    clocks_were_right = not history.has_clock_faults
    for session in sessions.values():
        if clocks_were_right:
            _check_expiry(judgement, session)
        _check_after_end(judgement, session)
    made = {op.key: op for op in history.ops if op.f == "ephemeral"}
    made |= {op.key: op for op in history.named("ephemeral")}
    reused = {op.key for op in history.named("ephemeral") if made[op.key] is not op}
    for path in sorted(map(str, reused))[:1]:
        judgement.cannot_say(f"ephemeral znode {path!r} is created more than once")
    owned = (op for op in history.ops if op.is_ok and op.f not in {"open", "look"})
    if stray := next((op for op in owned if op.session not in sessions), None):
        judgement.cannot_say(f"{stray} belongs to session {stray.session}, which was never opened")
    looks = [op for op in history.ops if op.f == "look" and op.is_ok and op.key not in reused]
    for look in looks:
        creation = made.get(look.key)
        if creation is None or (look.result not in {None, creation.session}):
            if look.result is not None:
                judgement.add("E1", f"{_found(look)}, but that session never created it", look.id)
            continue
        owner = sessions.get(creation.session)
        if owner is not None:
            _check_look(judgement, owner, creation, look)
            if clocks_were_right:
                _check_absent(judgement, owner, creation, look)
                _check_late(judgement, whole, owner, look)
    if not looks:
        judgement.cannot_say("the history has no successful look operation to check")
    judgement.figures = {"operations": len(history.ops), "sessions": len(sessions)}
    return judgement


def _collect(history: History) -> dict[int, _Session]:
    sessions: dict[int, _Session] = {}
    for op in history.ops:
        if op.f == "open" and op.is_ok:
            timeout_ns = op.result["timeout_ms"] * 1_000_000
            sessions[op.result["session"]] = _Session(op, timeout_ns)
    for op in history.ops:
        session = sessions.get(op.session)
        if session is None or not op.may_have_happened:
            continue
        if op.f in {"contact", "ephemeral"} and op.is_ok:
            session.contacts.append(op)
        elif op.f == "close":
            session.closing = op
            session.ended = op if op.is_ok else session.ended
        elif op.f == "expired" and op.is_ok:
            session.ended = op
        elif op.f == "gone":
            session.gone = op
    return sessions


def _found(look: Op) -> str:
    return did(look, f"found an ephemeral znode of session {look.result}")


def _had_ended(ended: Op) -> str:
    how = "been told that the session had expired" if ended.f == "expired" else "closed the session"
    return f"{client(ended)} had already {how}"


def _report_early(judgement: Judgement, session: _Session, saw: str, op: Op, *ops: int) -> None:
    confirmed = [each for each in (session.opened, *session.contacts) if each.end_ns <= op.end_ns]
    contact = max(confirmed, key=lambda each: each.invoke_ns)
    sentence = (
        f"{saw}, but session {session.opened.result['session']} should still have been alive: only"
        f" {(op.end_ns - contact.invoke_ns) // NS_PER_MS:,} ms of its"
        f" {session.opened.result['timeout_ms']:,} ms timeout had passed since its last contact"
    )
    judgement.add("E3", sentence, op.id, *ops, contact.id)


def _check_expiry(judgement: Judgement, session: _Session) -> None:
    ended = session.ended
    if ended is None or ended.f != "expired" or ended.end_ns >= session.ends_from_ns:
        return
    earliest_ns = session.alive_until_ns(ended.end_ns)
    if ended.end_ns < earliest_ns:
        _report_early(
            judgement, session, f"{client(ended)} was told that its session expired", ended
        )


def _check_after_end(judgement: Judgement, session: _Session) -> None:
    ended = session.ended
    if ended is None:
        return
    for op in session.contacts:
        if op.invoke_ns > ended.end_ns:
            rule = "E5" if ended.f == "expired" else "E2"
            what = "created an ephemeral znode" if op.f == "ephemeral" else "had a request succeed"
            sentence = f"{did(op, what)} in session {op.session}, but {_had_ended(ended)}"
            judgement.add(rule, sentence, op.id, ended.id)


def _check_look(judgement: Judgement, session: _Session, creation: Op, look: Op) -> None:
    if look.result is None:
        return
    if look.end_ns < creation.invoke_ns:
        sentence = f"{_found(look)}, but {client(creation)} created it only later"
        judgement.add("E1", sentence, look.id, creation.id)
    if not creation.may_have_happened:
        sentence = f"{_found(look)}, but {client(creation)}'s create was reported as failed"
        judgement.add("E1", sentence, look.id, creation.id)
    if session.ended is not None and look.invoke_ns > session.ended.end_ns:
        rule = "E5" if session.ended.f == "expired" else "E1"
        sentence = f"{_found(look)}, but it should have been gone: {_had_ended(session.ended)}"
        judgement.add(rule, sentence, look.id, session.ended.id)


def _check_absent(judgement: Judgement, session: _Session, creation: Op, look: Op) -> None:
    """If a created znode was missing, check that its session could have ended by then."""
    if look.result is not None or not creation.is_ok or creation.end_ns >= look.invoke_ns:
        return
    if look.end_ns >= session.ends_from_ns:
        return
    if look.end_ns < session.alive_until_ns(look.end_ns):
        _report_early(judgement, session, did(look, "found no ephemeral znode"), look, creation.id)


def _check_late(judgement: Judgement, whole: _Whole, session: _Session, look: Op) -> None:
    """If the znode outlived its crashed client, check that the session was not overdue."""
    if session.gone is None or whole.late_ns is None or look.result is None:
        return
    due_ns = max(session.gone.end_ns, whole.since_ns(look)) + session.timeout_ns + whole.late_ns
    if look.invoke_ns > due_ns:
        sentence = (
            f"{_found(look)}, but it should have expired: the session's client had crashed"
            f" {(look.invoke_ns - session.gone.end_ns) // NS_PER_MS:,} ms earlier, and the timeout"
            f" is {session.opened.result['timeout_ms']:,} ms"
        )
        judgement.add("E4", sentence, look.id, session.gone.id)


class _Whole:
    """Finds the periods in which the cluster was healthy, and so able to expire sessions.

    Healthy means that no fault was active and operations kept succeeding. A gap between successes
    may hide a leader change, which restarts every session's timeout.
    """

    def __init__(self, history: History) -> None:
        late_ms = history.meta.get("late_ms")
        self.late_ns = None if late_ms is None else late_ms * 1_000_000
        done = sorted(
            op.end_ns for op in history.ops if op.is_ok and op.f not in {"gone", "expired"}
        )
        hindered = [(a, b) for a, b in pairwise(done) if b - a > SILENCE_NS]
        hindered += [
            (fault.start_ns, FOREVER if fault.end_ns == NEVER else fault.end_ns)
            for fault in history.faults
        ]
        hindered.sort()
        self._starts = [start_ns for start_ns, _ in hindered]
        self._ends = list(accumulate((end_ns for _, end_ns in hindered), max))

    def since_ns(self, look: Op) -> int:
        """Return when the cluster last became healthy before ``look``. If the cluster was unhealthy
        when ``look`` began, return when that unhealthy period ends."""
        at = bisect_left(self._starts, look.invoke_ns)
        return self._ends[at - 1] if at else NEVER
