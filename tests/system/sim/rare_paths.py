"""Makes simulations reach code that otherwise runs only on large data, and counts how often they
do.

THRESHOLDS lists the server's size limits that a run may lower. PROBES lists the functions whose
calls are counted. Both refer to the server's code as ``module:name``, so update them when that code
moves. A name that does not exist fails every run.
"""

from __future__ import annotations

import sys
from collections import Counter
from collections.abc import Callable, Generator, Iterator
from contextlib import ExitStack, contextmanager
from functools import cache, wraps
from inspect import isgeneratorfunction
from pkgutil import resolve_name
from typing import TYPE_CHECKING, Any, Final
from unittest.mock import patch

from coord.model import requests as rq
from coord.raft.types import MemberRole
from tests.system.sim.accounts_model import password_key

if TYPE_CHECKING:
    from coord.node.node import Node
    from tests.system.sim.plan import Knobs

THRESHOLDS: Final[tuple[tuple[str, str, float], ...]] = (
    ("command_bytes", "coord.model.commands:COMMAND_BYTES_MAX", 1),
    ("command_bytes", "coord.model.commands:WRITE_PART_BYTES", 0.5),
    ("command_bytes", "coord.node.gateway.writes.window:WINDOW_BYTES", 1),
    ("command_bytes", "coord.node.gateway.writes.window:SMALL_BYTES_MAX", 1),
    ("step_operations", "coord.store.apply.batch:STEP_OPERATIONS", 2),
    ("step_operations", "coord.store.apply.long_commands:DECODED_BYTES", 50),
    ("step_operations", "coord.store.apply.long_commands:LONG_COMMAND_BYTES", 100),
    ("step_operations", "coord.store.tables.journal:SPILL_BYTES", 400),
    ("step_operations", "coord.store.tables.write_behind:MERGED_RECORDS", 2),
    ("step_operations", "coord.store.tables.write_behind:STEP_RECORDS", 4),
    ("listed_names", "coord.node.gateway.reads.listings:LISTED_BETWEEN", 1),
    ("listed_names", "coord.node.gateway.reads.listings:LISTED_AT_ONCE", 2),
    ("listed_names", "coord.node.gateway.reads.listings:CHUNK_NAMES", 1),
)
"""Each row is (field of ``Knobs``, constant, factor). The constant is set to the field's value
times the factor, unless the field is 0. The write window's two limits are lowered together with
``command_bytes``, so that they do not exceed the size of one log entry."""

PROBES: Final = {
    "write in parts": "coord.store.apply.write_parts:join_parts",
    "command decoded in steps": "coord.store.apply.long_commands:fields_in_steps",
    "long transaction": "coord.store.apply.multi:apply_multi",
    "long session end": "coord.store.apply.session_commands:_end",
    "history stored in steps": "coord.store.tables.journal:JournalWriter.spill_in_steps",
    "large commit": "coord.store.tables.write_behind:BehindTable.merge_ahead",
    "large commit of deletes": "coord.store.engine.overlay:Overlay.find_gaps",
    "history dropped": "coord.node.core.history_drop:HistoryDropper.drop",
    "listing merge": "coord.node.gateway.reads.listings:Listing.update",
    "write waited for the window": "coord.node.gateway.writes.window:Window.wait",
    "read waited for a write": "coord.node.gateway.reads.pending_writes:PendingWrites.add_reader",
    "watches matched in steps": "coord.node.scheduler:Scheduler.run_alone",
}
"""The function that marks each rare path. The path counts as reached when the function is called
or, for a generator, when it first yields."""

NATIVE_OVERTAKEN: Final = {
    rq.Get: "native get overtaken",
    rq.Exists: "native exists overtaken",
    rq.Children: "native children overtaken",
    rq.Watch: "watch overtaken",
    rq.Unwatch: "unwatch overtaken",
    rq.ListWatch: "list_watch overtaken",
}
OVERTAKING: Final = (
    "ZooKeeper read overtaken",
    *NATIVE_OVERTAKEN.values(),
    "overtaken on a full socket",
)

PATHS: Final = (
    *PROBES,
    *OVERTAKING,
    "client on an observer",
    "feature level raised",
    "user changed",
    "role changed",
    "token changed",
    "account changes in conflict",
    "login by password",
    "login by token",
    "login refused",
    "role refused",
)
"""The names of all rare paths. Those not in PROBES are counted by the simulator's modules ``run``,
``member`` and ``invariants``."""

_SCRYPT: Final = "coord.model.passwords:_derive"


def is_observer(node: Node) -> bool:
    """Whether the server is a member that does not vote and is not about to."""
    member = node.raft.membership.find(node.id)
    return member is not None and member.role is MemberRole.LEARNER


@contextmanager
def lowered(knobs: Knobs) -> Iterator[None]:
    """Patch the constants in THRESHOLDS according to ``knobs``. Also replace scrypt, which takes
    100 ms, with a fast hash."""
    with ExitStack() as stack:
        _replace(stack, _SCRYPT, lambda password, form: password_key(password, form.salt))
        for knob, target, factor in THRESHOLDS:
            if value := getattr(knobs, knob):
                _replace(stack, target, int(value * factor))
        yield


@contextmanager
def counted(reached: Counter[str]) -> Iterator[None]:
    """Count in ``reached`` how often each path in PROBES is reached."""
    with ExitStack() as stack:
        for name, target in PROBES.items():
            _replace(stack, target, _probe(resolve_name(target), name, reached))
        yield


def _probe(function: Callable[..., Any], name: str, reached: Counter[str]) -> Callable[..., Any]:
    def call(*args: Any, **kwargs: Any) -> Any:
        reached[name] += 1
        return function(*args, **kwargs)

    def steps(*args: Any, **kwargs: Any) -> Generator[Any, None, Any]:
        rest = function(*args, **kwargs)
        try:
            first = next(rest)
        except StopIteration as end:
            return end.value
        reached[name] += 1
        try:
            yield first
            return (yield from rest)
        finally:
            rest.close()

    return wraps(function)(steps if isgeneratorfunction(function) else call)


def _replace(stack: ExitStack, target: str, value: object) -> None:
    for holder in holders_of(target):
        stack.enter_context(patch.object(holder, target.replace(":", ".").split(".")[-1], value))


@cache
def holders_of(target: str) -> tuple[Any, ...]:
    """Return the objects on which ``target`` must be patched: its class if it is a method, and
    otherwise every server module that defines or imports it."""
    original, (module, _, name) = resolve_name(target), target.partition(":")
    if "." in name:
        return (resolve_name(f"{module}:{name.rpartition('.')[0]}"),)
    resolve_name("coord.node.node")
    return tuple(
        each
        for path, each in sorted(sys.modules.items())
        if path.startswith(("coord.model.", "coord.node.", "coord.store."))
        and path != "coord.model.limits"
        and vars(each).get(name) is original
    )
