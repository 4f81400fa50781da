"""Checks that no write is lost or applied twice.

Clients increment counter znodes and create sequential znodes. The final counter values and children
are compared with the acknowledged writes. A resent write must get its original reply, and a
server's answer to whether a write was applied must match the log.
"""

from __future__ import annotations

from collections.abc import Iterator

from coord.model.acl import Acl
from coord.model.authorization import visible_error
from jepsen_lite.replay.codes import RESULT_UNKNOWN
from tests.system.sim.history import FINAL_READER, History, Op, Outcome
from tests.system.sim.replay import replay_of


def check(history: History) -> list[str]:
    """Check resent writes, outcome queries, and the final reads of counters and sequences."""
    problems = [
        *_check_repeats(history),
        *_check_forgotten(history),
        *_check_fates(history),
    ]
    for op in history.ops:
        if op.client != FINAL_READER or op.outcome is not Outcome.OK or op.code != 0:
            continue
        if op.kind == "get":
            problems += check_counter(history, op.args[0], int(op.body[0]))
        elif op.kind == "children":
            problems += check_sequence(history, op.args[0], list(op.body[0]))
    return problems


def _check_repeats(history: History) -> Iterator[str]:
    """A resent write must get its original reply, on any server and at any later time."""
    for again in history.repeats:
        op = again.op
        if again.code == RESULT_UNKNOWN:
            yield f"exactly_once/forgotten: the answer to {op} was never acknowledged"
        elif (again.code, again.revision) != (op.code, op.revision) or not _same_body(op, again):
            told = f"code {again.code} revision {again.revision} {again.body!r:.120}"
            yield f"exactly_once/repeat: {op}, sent again, was told {told}"


def _same_body(op, again) -> bool:
    """Whether both replies have the same body, apart from redaction.

    An error message omits details, such as the number of children, unless the client may read the
    znode. That permission can change between the replies.
    """
    if op.body == again.body:
        return True
    if not (op.code and op.body and again.body):
        return False
    unreadable = (Acl(0, "world", "anyone"),)
    return any(
        (visible_error(lambda _: unreadable, full[0], ()), *full[1:]) == redacted
        for full, redacted in ((op.body, again.body), (again.body, op.body))
    )


def _check_forgotten(history: History) -> Iterator[str]:
    """No write may be answered with RESULT_UNKNOWN. The cluster may discard a write's result only
    after the client has acknowledged receiving it."""
    for op in history.ops:
        if op.seq and op.code == RESULT_UNKNOWN:
            yield f"exactly_once/forgotten: the answer to {op} was never acknowledged"


def _check_fates(history: History) -> Iterator[str]:
    """A server's claim that a write was or was not applied must agree with the complete log."""
    if not history.fates:
        return
    done = {
        (answer.session, answer.seq): answer
        for answer in replay_of(history).answers.values()
        if answer.executed and answer.seq
    }
    for fate in history.fates:
        answer = done.get((fate.session, fate.seq))
        if fate.outcome == "not applied" and answer is not None:
            yield f"exactly_once/fate: {fate}, applied by entry {answer.index}"
        elif fate.outcome == "applied" and (
            answer is None or (answer.index, answer.code) != (fate.revision, fate.code)
        ):
            yield f"exactly_once/fate: {fate}, the model says {answer}"


def check_counter(history: History, path: str, final: int) -> list[str]:
    """Check that the final value counts all acknowledged increments, and in addition at most those
    whose outcome is unknown.

    An increment sets ``path`` to the value read plus one, conditional on the version read, so each
    success adds exactly one.
    """
    sets = [op for op in history.ops if op.kind == "set" and op.args[0] == path]
    acknowledged = sum(op.outcome is Outcome.OK and op.code == 0 for op in sets)
    unknown = sum(op.outcome is Outcome.INFO for op in sets)
    problems = []
    if final < acknowledged:
        problems.append(
            f"exactly_once/lost: {path}: {final} < {acknowledged} acknowledged increments"
        )
    if final > acknowledged + unknown:
        problems.append(f"exactly_once/twice: {path}: {final} > {acknowledged} + {unknown} unknown")
    problems += _check_distinct(path, sets)
    return problems


def _check_distinct(path: str, sets: list[Op]) -> list[str]:
    """No two acknowledged increments wrote the same value."""
    writers: dict[bytes, Op] = {}
    problems = []
    for op in sets:
        if op.outcome is not Outcome.OK or op.code != 0:
            continue
        value = op.args[1]
        if value in writers:
            problems.append(
                f"exactly_once/overwritten: {op} and {writers[value]} both wrote {value!r}"
            )
        writers[value] = op
    return problems


def check_sequence(history: History, parent: str, names: list[str]) -> list[str]:
    """Check that each acknowledged create made one unique child, numbered in real-time order.

    Each create with an unknown outcome may account for one more child.
    """
    creates = [
        op for op in history.ops if op.kind == "create" and op.args[0].rpartition("/")[0] == parent
    ]
    done = [op for op in creates if op.outcome is Outcome.OK and op.code == 0]
    unknown = sum(op.outcome is Outcome.INFO for op in creates)
    problems = []
    made: dict[str, Op] = {}
    for op in done:
        name = str(op.body[0]).rpartition("/")[2]
        if name in made:
            problems.append(f"exactly_once/same-name: {op} and {made[name]} both made {name}")
        made[name] = op
    missing = sorted(set(made) - set(names))
    extra = len(set(names) - set(made))
    if missing:
        problems.append(f"exactly_once/lost: {parent}: acknowledged and missing: {missing[:5]}")
    if extra > unknown:
        problems.append(
            f"exactly_once/twice: {parent}: {extra} nodes nobody was told of, {unknown} unknown"
        )
    problems += _check_suffix_order(parent, done)
    return problems


def _check_suffix_order(parent: str, done: list[Op]) -> list[str]:
    """A create that completed before another was invoked has the smaller suffix."""
    problems = []
    by_end = sorted(done, key=lambda op: op.complete_us)
    highest, at = -1, 0
    for op in sorted(done, key=lambda op: op.invoke_us):
        while by_end[at].complete_us < op.invoke_us:
            highest = max(highest, _suffix(by_end[at]))
            at += 1
        if _suffix(op) <= highest:
            problems.append(
                f"exactly_once/order: {op} has a suffix below an earlier one, {highest}"
            )
    return problems


def _suffix(op: Op) -> int:
    return int(str(op.body[0])[-10:])
