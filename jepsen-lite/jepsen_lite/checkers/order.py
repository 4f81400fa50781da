"""Verifies the order that the service claims. O(n log n), whatever the number of clients.

Replies name their revision, so no search is needed. The servers' committed logs are compared, and
replayed in an independent model. A reply must match the model's at the same revision, a recorded
write must match its log entry, and revisions must respect real time. If all checks pass, the log is
a legal order, so the checked requests, including transactions, are linearizable. This proof
excludes local reads (which may be stale), membership reads, and calls without revisions,
such as errors and paged listings.

An incomplete history proves nothing, but the replies that its log covers can still show a
violation.
"""

from __future__ import annotations

import itertools
import struct
from functools import cached_property
from typing import Any, Final

from jepsen_lite.history import UNKNOWN_REVISION, Call, History, LogBatch, Outcome, Part, to_text
from jepsen_lite.replay.codes import CLOSE_SESSION, CREATE, MULTI, NO_NODE, REFUSE, SET
from jepsen_lite.replay.log import Answer, Model
from jepsen_lite.replay.znode import PackedStat
from jepsen_lite.verdict import Judgement
from jepsen_lite.wording import contrasted, request, session_names, shown

LINEARIZABLE: Final = 0
MEMBERS: Final = "/zookeeper/config"
"""The membership znode. The replay leaves reads of it to the ``members`` checker."""
WRITES: Final = {"create": 1, "delete": 2, "set": 5, "set_acl": 7, "multi": 14, "close": 302}
READS: Final = ("get", "exists", "children", "sync")
PARTS: Final = {
    1: "create",
    2: "delete",
    5: "set",
    7: "set_acl",
    13: "check",
    200: "compare",
    201: "guard",
}
"""The names of a transaction's operations, by opcode."""
_PART_CODES: Final = {name: code for code, name in PARTS.items()}
NOT_MODELLED: Final = {-102: "ACLs", -125: "quotas", -203: "sizes", -204: "limits"}
"""Error codes that this checker does not cover, and the feature that each depends on."""
ERRORS: Final = {
    0: "success",
    -101: "NoNode",
    -103: "BadVersion",
    -108: "NoChildrenForEphemerals",
    -110: "NodeExists",
    -111: "NotEmpty",
    -112: "SessionExpired",
    -200: "a failed transaction",
}
STAT: Final = (
    "czxid", "mzxid", "ctime", "mtime", "version", "cversion", "aversion", "ephemeralOwner",
    "dataLength", "numChildren", "pzxid",
)  # fmt: skip
Entry = tuple[int, int, bytes]
"""A log entry's term, kind and payload."""


def check(history: History) -> Judgement:
    judgement = Judgement("order")
    judgement.figures = {"operations": len(history.calls)}
    if not history.calls:
        judgement.cannot_say("no requests were recorded")
    if gap := history.why_incomplete(*Part):
        judgement.cannot_say(gap)
    log = _agreed(judgement, history.log)
    if log is None or not history.calls:
        return judgement
    judgement.figures["entries"] = len(log)
    if any(call.code in NOT_MODELLED for call in history.calls):
        what = next(NOT_MODELLED[c.code] for c in history.calls if c.code in NOT_MODELLED)
        judgement.cannot_say(f"replies depend on {what}, which this checker does not cover")
        return judgement
    is_numbered = history.meta.get("client") != "kazoo"
    if call := next((it for it in history.calls if _is_uncheckable(it, is_numbered)), None):
        judgement.cannot_say(
            f"call {call.id} ({call.kind}) has an unknown kind, no revision or no sequence number"
        )
    findings = _Findings(judgement, history)
    calls = _answered_within(history.calls, len(log)) if gap else history.calls
    try:
        replay = _Replay(findings, calls, is_numbered, has_all_calls=not gap)
        replay.run(log)
    except (LookupError, TypeError, ValueError, struct.error) as error:
        judgement.cannot_say(f"the log cannot be replayed ({error})")
        return judgement
    _check_real_time(findings, history.calls)
    _check_session_order(findings, history.calls)
    _check_later_writes(findings, history.calls, replay.logged)
    return judgement


class _Findings:
    def __init__(self, judgement: Judgement, history: History) -> None:
        self.judgement = judgement
        self._history = history

    @cached_property
    def _clients(self) -> dict[int, str]:
        return session_names(self._history.ops)

    def name(self, call: Call) -> str:
        return request(call, self._clients)

    def add(self, rule: str, call: Call, what: str, *others: Call) -> None:
        calls = (call, *others)
        self.judgement.add(
            rule,
            f"{self.name(call)} {what}",
            *(each.op for each in calls if each.op >= 0),
            calls=tuple(each.id for each in calls if each.id >= 0),
        )


def _code(code: int) -> str:
    return ERRORS.get(code, f"error {code}")


def _difference(got: Any, right: Any) -> tuple[str, str]:
    """Format two unequal replies to show how they differ."""
    if isinstance(got, list) and isinstance(right, list) and len(got) == len(right):
        at = next(at for at, part in enumerate(got) if part != right[at])
        if len(right) == len(STAT) and all(isinstance(field, int) for field in right):
            return f"{STAT[at]} {shown(got[at])}", f"{STAT[at]} {right[at]}"
        if any(isinstance(part, list) for part in right):
            return _difference(got[at], right[at])
    one, other = contrasted(got, right)
    return one, other


def _is_uncheckable(call: Call, is_numbered: bool) -> bool:
    """Whether a call has an unknown kind, or lacks a revision or sequence number that it needs."""
    if call.kind not in WRITES and call.kind not in READS:
        return True
    is_page = call.kind == "children" and any(call.body[2:3] + call.args[1:])
    if call.outcome is not Outcome.OK or call.code or is_page or call.kind == "close":
        return False
    return call.revision == UNKNOWN_REVISION or (
        is_numbered and call.kind in WRITES and not call.seq
    )


def _answered_within(calls: list[Call], last: int) -> list[Call]:
    """The calls that were answered with a revision of at most ``last``."""
    return [call for call in calls if call.outcome is Outcome.OK and 0 <= call.revision <= last]


# --- the log ------------------------------------------------------------------------------------


def _agreed(judgement: Judgement, batches: list[LogBatch]) -> list[Entry] | None:
    """Merge the servers' logs from index 1. Returns None if they conflict or entries are
    missing."""
    held: dict[int, Entry] = {}
    source: dict[int, str] = {}
    for batch in batches:
        for index, payload in enumerate(batch.payloads, batch.first):
            entry = (batch.term, batch.kind, payload)
            other = held.setdefault(index, entry)
            if other != entry:
                sentence = (
                    f"servers {source[index]} and {batch.node} committed different entries at log"
                    f" index {index}, but all servers should have the same log"
                )
                if source[index] == batch.node:
                    sentence = (
                        f"server {batch.node} committed two different entries at log index {index},"
                        " but a committed entry should never change"
                    )
                judgement.add("agreement", sentence)
                return None
            source.setdefault(index, batch.node)
    if not held:
        judgement.cannot_say("the history has no log records")
        return None
    last = max(held)
    missing = next((index for index in range(1, last + 1) if index not in held), None)
    if missing is not None or min(held) < 1:
        judgement.cannot_say(f"log entry {missing} was compacted before it could be read")
        return None
    log = [held[index] for index in range(1, last + 1)]
    for index in range(2, last + 1):
        if log[index - 1][0] < log[index - 2][0]:
            sentence = (
                f"log entry {index} has term {log[index - 1][0]}, but should have at least term"
                f" {log[index - 2][0]}, like the entry before it"
            )
            judgement.add("log", sentence)
    return log


class _Replay:
    """Replays the log in a model, and compares the recorded replies with the model's.

    A kazoo write has no recorded sequence number, so it is matched to its log entry by its
    arguments. Kazoo runs therefore record no writes except ``set`` requests with unique values.
    """

    def __init__(
        self, findings: _Findings, calls: list[Call], is_numbered: bool, *, has_all_calls: bool
    ) -> None:
        self.logged: dict[int, tuple[int, int]] = {}
        """The session and log index of each executed write, by the ``id()`` of its call."""
        self._is_numbered = is_numbered
        self._has_all_calls = has_all_calls
        self._findings = findings
        self._model = Model(check_acls=False)  # Calls do not record their credentials.
        self._sessions = {call.session for call in calls}
        self._asked: dict[tuple[int, int] | str, list[Call]] = {}
        """The writes to find in the log, by (session, sequence number), or by arguments with kazoo.
        Writes can share a key, because an abandoned write's number is reusable if it had no
        effect."""
        self._reads: dict[int, list[Call]] = {}
        for call in calls:
            if call.kind not in WRITES:
                has_revision = call.outcome is Outcome.OK and call.revision != UNKNOWN_REVISION
                if has_revision and call.kind in READS and call.args[:1] != [MEMBERS]:
                    self._reads.setdefault(call.revision, []).append(call)
            elif not is_numbered:
                self._asked.setdefault(repr(call.args), []).append(call)
            elif call.seq and (call.outcome is not Outcome.FAIL):
                self._asked.setdefault((call.session, call.seq), []).append(call)
        self._failed = {
            (call.session, call.seq): call
            for call in calls
            if call.kind in WRITES and call.seq and call.outcome is Outcome.FAIL
        }

    def run(self, log: list[Entry]) -> None:
        model = self._model
        self._compare_reads(0)
        for index, (_, kind, payload) in enumerate(log, 1):
            answer = model.apply(index, kind, payload)
            if answer is not None and answer.executed and answer.seq:
                self._compare_write(answer)
            if index in self._reads:
                self._compare_reads(index)
        for calls in self._reads.values():
            for call in calls:
                self._findings.add(
                    "read",
                    call,
                    f"returned revision {call.revision}, but the log ends at {len(log)}",
                )
        for call in itertools.chain.from_iterable(self._asked.values()):
            if call.outcome is Outcome.OK:
                self._findings.add(
                    "lost", call, "was answered, but the committed log never applies it"
                )

    def _differs(self, rule: str, call: Call, index: int, got: str, right: str) -> None:
        what = f"returned {got}, but the committed log gives {right} at revision {index}"
        self._findings.add(rule, call, what)

    def _compare_reads(self, index: int) -> None:
        for call in self._reads.pop(index, ()):
            code, body = self._model.tree.read(call.kind, call.args[0])
            if code != call.code:
                self._differs("read", call, index, _code(call.code), _code(code))
            elif code == 0:
                got, meant = call.body[: len(body)], plain(body)
                if call.kind in {"get", "exists"} and got[-1][-1] is None:
                    meant[-1][-1] = None  # The pzxid of a resent read may be unknown.
                if got != meant:
                    self._differs("read", call, index, *_difference(got, meant))

    def _compare_write(self, answer: Answer) -> None:
        key = (answer.session, answer.seq)
        if self._is_numbered:
            calls = self._asked.get(key)
        elif answer.kind == SET:
            calls = self._asked.get(repr(plain(answer.arguments)))
        else:
            return
        if not calls:
            if self._has_all_calls:
                self._unasked(answer, self._failed.get(key))
            return
        ranks = [(call.outcome is Outcome.OK, _is_request(call, answer)) for call in calls]
        _, is_same = best = max(ranks)
        call = calls.pop(ranks.index(best))
        self.logged[id(call)] = (answer.session, answer.index)
        if not is_same:
            self._findings.add(
                "garbled", call, f"was logged as a different request, in entry {answer.index}"
            )
        if call.outcome is not Outcome.OK:
            return
        if call.revision not in {answer.index, UNKNOWN_REVISION}:
            self._findings.add(
                "revision",
                call,
                f"returned revision {call.revision}, but is log entry {answer.index}",
            )
        if call.code != answer.code:
            self._differs("answer", call, answer.index, _code(call.code), _code(answer.code))
        elif answer.code == 0 and call.body != (meant := _body(answer)):
            self._differs("answer", call, answer.index, *_difference(call.body, meant))

    def _unasked(self, answer: Answer, failed: Call | None) -> None:
        """Report a logged write that was recorded as failed, or that a recorded session never sent.

        An unsent close is allowed, because the service may close the session of a client that left.
        """
        if failed is not None and _is_request(failed, answer):
            self._findings.add(
                "phantom", failed, f"was reported as failed, but is log entry {answer.index}"
            )
        elif answer.session in self._sessions and answer.kind != CLOSE_SESSION:
            sentence = f"log entry {answer.index} is a write that session {answer.session}"
            self._findings.judgement.add("unasked", f"{sentence} never sent")


def plain(value: Any) -> Any:
    if isinstance(value, PackedStat):
        return value.fields()
    if isinstance(value, bytes):
        return to_text(value)
    if isinstance(value, list | tuple):
        return [plain(item) for item in value]
    return value


def _body(answer: Answer) -> list[Any]:
    if answer.kind == MULTI:
        return [[result[0], *plain(result[1:])] for result in answer.body]
    body: list[Any] = plain(answer.body)
    return body


def _is_request(call: Call, answer: Answer) -> bool:
    if WRITES[call.kind] != answer.kind:
        return False
    if answer.kind == MULTI:
        sent = [[_PART_CODES.get(name), *rest] for name, *rest in call.args]
        return _is_logged_as(plain(sent), plain(answer.arguments[0]))
    return _is_logged_as([[answer.kind, *call.args]], [[answer.kind, *plain(answer.arguments)]])


def _is_logged_as(sent: list[list[Any]], logged: list[list[Any]]) -> bool:
    """Whether the operations ``logged`` stand for ``sent``.

    While feature level 7 is held, a server can replace an ``inherit`` rule with one that adds no
    permission, or with the parent's ACL, which in the workloads is world:anyone. If the parent is
    missing, it refuses the create and the operations after it.
    """
    if len(sent) != len(logged):
        return False
    for one, other in zip(sent, logged, strict=True):
        if one == other:
            continue
        if one[0] != CREATE or [entry[1:] for entry in one[3]] != [["inherit", "caller"]]:
            return False
        if other[:2] == [REFUSE, NO_NODE]:
            return True
        copies = ([[0, "inherit", "caller"]], [[31, "world", "anyone"]])
        if other not in ([*one[:3], acl, *one[4:]] for acl in copies):
            return False
    return True


# --- time ---------------------------------------------------------------------------------------


def _check_real_time(findings: _Findings, calls: list[Call]) -> None:
    """Check that revisions respect real time, for writes and linearizable reads."""
    ranked = [
        call for call in calls if call.outcome is Outcome.OK and call.revision != UNKNOWN_REVISION
    ]
    done = sorted(ranked, key=lambda call: call.complete_ns)
    newest: Call | None = None
    at = 0
    for call in sorted(ranked, key=lambda call: call.invoke_ns):
        while done[at].complete_ns < call.invoke_ns:
            if newest is None or done[at].revision > newest.revision:
                newest = done[at]
            at += 1
        if newest is None or (call.kind not in WRITES and call.level != LINEARIZABLE):
            continue
        is_same_write = call.kind in WRITES and call.revision == newest.revision
        if call.revision < newest.revision or is_same_write:
            least = newest.revision + (call.kind in WRITES)
            what = (
                f"returned revision {call.revision}, but should have returned at least {least}:"
                f" {findings.name(newest)} had already returned revision {newest.revision}"
            )
            findings.add("stale", call, what, newest)


def _check_session_order(findings: _Findings, calls: list[Call]) -> None:
    """Check that revisions never decrease within a session, local reads included. Calls marked
    ``sent_again`` are skipped, because the time of their last transmission is not recorded."""
    last: dict[int, Call] = {}
    for call in sorted(calls, key=lambda call: call.invoke_ns):
        ranked = call.outcome is Outcome.OK and call.revision != UNKNOWN_REVISION
        if not ranked or call.sent_again or not call.session:
            continue
        before = last.get(call.session)
        if before is not None and before.revision > call.revision:
            what = (
                f"returned revision {call.revision}, but should have returned at least"
                f" {before.revision}, like an earlier request of the same session"
            )
            findings.add("session-order", call, what, before)
        else:
            last[call.session] = call


def _check_later_writes(
    findings: _Findings, calls: list[Call], logged: dict[int, tuple[int, int]]
) -> None:
    """Check that no read sees a later write of its session, even a write that got no reply. Reads
    marked ``sent_again`` are skipped, because their last send time is unknown."""
    newest: dict[int, Call] = {}
    for call in sorted(calls, key=lambda call: call.invoke_ns):
        if call.kind in READS and call.outcome is Outcome.OK and not call.sent_again:
            if call.revision >= newest.get(call.session, call).revision:
                newest[call.session] = call
        elif id(call) in logged:
            session, index = logged[id(call)]
            read = newest.get(session)
            if read is not None and read.revision >= index and read.invoke_ns < call.invoke_ns:
                what = (
                    f"returned revision {read.revision}, but should have returned less than"
                    f" {index}, the log entry of a later write of the same session"
                )
                findings.add("later-write", read, what, call)
