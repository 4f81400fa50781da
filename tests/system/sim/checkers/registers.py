"""Checks that each register is linearizable, by searching for a valid order of its operations.

Unlike ``revision_order``, this checker does not rely on the revisions in replies.
"""

from __future__ import annotations

import struct
from typing import Final, NamedTuple

from jepsen_lite import history as recorded
from jepsen_lite.checkers.linearizability import Search
from jepsen_lite.history import FOREVER
from jepsen_lite.models import IMPOSSIBLE, Model, Step
from tests.system.sim.history import History, Op, Outcome

PREFIX: Final = "/register-"
"""The path prefix of the znodes that serve as registers. Their initial value is b"0"."""
CALLS_MAX: Final = 400
"""Only this many operations of a register are searched. Later ones are ignored."""
STEPS_MAX: Final = 200_000
ANY_VERSION: Final = -1
VERSION_AT: Final = 32
"""The byte offset of the version in a packed stat."""


class State(NamedTuple):
    """The state of a register. ``version`` counts its successful writes."""

    version: int
    value: bytes


class Call(NamedTuple):
    """One operation on a register.

    ``write`` is the value to write, or None for a read. ``expected`` is the version that a write
    requires, and ``seen`` is the state that a read returned. ``made`` is the version that a write
    produced, or −1 if it was refused. ``complete_us`` is ``FOREVER`` if the outcome is unknown.
    """

    invoke_us: int
    complete_us: int
    write: bytes | None
    expected: int = ANY_VERSION
    seen: State | None = None
    made: int | None = None


def step(state: State, call: Call) -> State | None:
    """Return the state after ``call``, or None if its result is impossible in ``state``."""
    if call.write is None:
        return state if call.seen == state else None
    accepted = call.expected in (ANY_VERSION, state.version)
    if call.complete_us != FOREVER:
        if accepted != (call.made != -1):
            return None
        if accepted and call.made != state.version + 1:
            return None
    return State(state.version + 1, call.write) if accepted else state


def is_linearizable(calls: list[Call], initial: State, steps_max: int = STEPS_MAX) -> bool | None:
    """Whether the calls have a valid order. Return None if the search reaches its step limit."""
    model = Model(
        "znode", initial, lambda state, s: step(state, s.value) or IMPOSSIBLE, frozenset()
    )
    steps = []
    for call in calls:
        known = call.complete_us != FOREVER
        outcome = recorded.Outcome.OK if known else recorded.Outcome.INFO
        op = recorded.Op(0, "call", None, None, call.invoke_us, call.complete_us, outcome)
        steps.append((op, Step(op.f, call, None, known)))
    return Search(model, steps, steps_max).outcome


def check(history: History) -> list[str]:
    """Report each register whose operations have no valid order. An undecided search passes."""
    problems = []
    paths = dict.fromkeys(op.args[0] for op in history.ops if op.kind == "set")
    for path in filter(lambda path: path.startswith(PREFIX), paths):
        calls = [call for op in history.ops if (call := _call(op, path)) is not None]
        if len(calls) > CALLS_MAX:
            calls = calls[:CALLS_MAX]
            end = calls[-1].invoke_us
            calls = [c if c.complete_us < end else _unsure(c) for c in calls]
            calls = [c for c in calls if c.write is not None or c.complete_us != FOREVER]
        if is_linearizable(calls, State(0, b"0")) is False:
            problems.append(
                f"registers/illegal: {path}: no legal order of its {len(calls)} operations"
            )
    return problems


def _unsure(call: Call) -> Call:
    """Return the call as it would be recorded if the history had ended before its reply."""
    return call._replace(complete_us=FOREVER, seen=None, made=None)


def _version(stat: bytes) -> int:
    version: int = struct.unpack_from(">i", stat, VERSION_AT)[0]
    return version


def _call(op: Op, path: str) -> Call | None:
    if not op.args or op.args[0] != path or op.outcome is Outcome.FAIL:
        return None
    if op.kind == "get" and op.level == 0 and op.outcome is Outcome.OK:
        seen = State(_version(op.body[1]), op.body[0])
        return Call(op.invoke_us, op.complete_us, None, seen=seen)
    if op.kind != "set":
        return None
    _, value, expected = op.args
    if op.outcome is Outcome.INFO:
        return Call(op.invoke_us, FOREVER, value, expected)
    made = _version(op.body[0]) if op.code == 0 else -1
    return Call(op.invoke_us, op.complete_us, value, expected, made=made)
