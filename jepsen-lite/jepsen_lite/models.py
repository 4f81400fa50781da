"""Sequential specifications: the results that an object may return if operations do not overlap.

The search for a legal order (``checkers/linearizability.py``) walks through their states. States
and steps are plain hashable values; nothing is changed in place.
"""

from __future__ import annotations

from collections.abc import Callable, Hashable
from typing import Any, Final, NamedTuple

from jepsen_lite.history import Json, Op

IMPOSSIBLE: Final = object()
"""Returned instead of the next state if a step is impossible in the current state."""


class Step(NamedTuple):
    """An operation as input to a model. If ``known`` is false, the operation may have had any
    result, or may never have happened."""

    f: str
    value: Any
    result: Any
    known: bool


def frozen(value: Json) -> Hashable:
    """Make a JSON value hashable. Different JSON values, such as true and 1, stay different."""
    if isinstance(value, list):
        return ("list", *map(frozen, value))
    if isinstance(value, dict):
        return ("map", *sorted((name, frozen(item)) for name, item in value.items()))
    if isinstance(value, bool):
        return ("bool", value)
    scalar: Hashable = value
    return scalar


def thawed(value: Any) -> Json:
    """The inverse of :func:`frozen`. A value that is not frozen is returned as it is."""
    if not isinstance(value, tuple):
        return value
    kind, *items = value
    if kind == "map":
        return {name: thawed(item) for name, item in items}
    return items[0] if kind == "bool" else [thawed(item) for item in items]


_FALSE: Final = frozen(False)


class Model(NamedTuple):
    """The sequential specification of one kind of object.

    ``step(state, step)`` returns the next state, or IMPOSSIBLE. An operation with an unknown result
    is assumed to have taken effect. If it cannot take effect in ``state``, ``step`` returns
    IMPOSSIBLE or the unchanged state.

    ``fs`` names the operations to select from a history, and ``reads`` names the read-only ones.
    """

    name: str
    initial: Hashable
    step: Callable[[Any, Step], Any]
    fs: frozenset[str]
    reads: frozenset[str] = frozenset({"read"})

    def steps(self, ops: list[Op]) -> list[tuple[Op, Step]]:
        """Pair each operation in ``fs`` with its step, omitting failures and unanswered reads."""
        return [
            (op, Step(op.f, frozen(op.value), frozen(op.result), op.is_ok))
            for op in ops
            if op.f in self.fs and op.may_have_happened and (op.is_ok or op.f not in self.reads)
        ]


def _register(state: Hashable, step: Step) -> Any:
    if step.f == "read":
        return state if step.result == state else IMPOSSIBLE
    if step.f == "write":
        return step.value
    _, old, new = step.value
    if not step.known or step.result != _FALSE:
        return new if state == old else IMPOSSIBLE
    return state if state != old else IMPOSSIBLE


def _kv(state: str, step: Step) -> Any:
    if step.f == "get":
        return state if (step.result or "") == state else IMPOSSIBLE
    return step.value if step.f == "put" else state + step.value


def _counter(state: int, step: Step) -> Any:
    if step.f == "add":
        return state + step.value
    return state if step.result == state else IMPOSSIBLE


def _set(state: frozenset[Hashable], step: Step) -> Any:
    if step.f == "add":
        return state | {step.value}
    elements = step.result[1:]
    return state if len(elements) == len(state) and state == set(elements) else IMPOSSIBLE


def _queue(state: tuple[Hashable, ...], step: Step) -> Any:
    if step.f == "enqueue":
        return (*state, step.value)
    if not step.known:
        return state[1:] if state else IMPOSSIBLE
    if step.result is None:
        return IMPOSSIBLE if state else state
    return state[1:] if state and state[0] == step.result else IMPOSSIBLE


REGISTERS: Final = ("register", "cas-register", "kv")
"""The MODELS entries that take every key's initial value from ``meta.initial``, if given."""

MODELS: Final[dict[str, Model]] = {
    model.name: model
    for model in (
        Model("register", None, _register, frozenset({"read", "write"})),
        Model("cas-register", None, _register, frozenset({"read", "write", "cas"})),
        Model("kv", "", _kv, frozenset({"get", "put", "append"}), frozenset({"get"})),
        Model("counter", 0, _counter, frozenset({"read", "add"})),
        Model("set", frozenset(), _set, frozenset({"read", "add"})),
        Model("queue", (), _queue, frozenset({"enqueue", "dequeue"}), frozenset()),
    )
}
