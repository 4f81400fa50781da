"""Applies a transaction atomically at one revision. Each operation sees the earlier ones."""

from __future__ import annotations

from collections.abc import Callable, Generator
from typing import Any, Final, cast

from coord.model import requests
from coord.model.errors import (
    OK,
    BadArgumentsError,
    RequestError,
    TooLargeError,
    TransactionError,
)
from coord.model.features import Bounds
from coord.store.apply.batch import STEP_ACL_BYTES, STEP_OPERATIONS, Outcome, Run
from coord.store.apply.conditions import check, compare, guard, refuse
from coord.store.apply.quotas import STATS_SUFFIX
from coord.store.apply.tree import Tree
from coord.store.engine.layers import Layer
from coord.store.tables.records import Undo, roll_back
from coord.store.tables.write_behind import BehindTable

NOT_TRIED: Final = -2
"""ZooKeeper's RuntimeInconsistency: the result of operations behind the one that failed."""
_FUNCTIONS: Final[dict[int, Callable[..., tuple[Any, ...]]]] = {
    requests.CREATE: Tree.create,
    requests.DELETE: Tree.delete,
    requests.SET: Tree.set,
    requests.SET_ACL: Tree.set_acl,
    requests.CHECK: check,
    requests.COMPARE: compare,
    requests.GUARD: guard,
    requests.REFUSE: lambda _tree, code, reason: refuse(code, reason),
}
_COPIED_FROM: Final = 4
"""Operations from which an undo log can cost more than copies."""
_SIZED: Final = (bytes, str)
_LIGHT_STEP: Final = 10 * STEP_OPERATIONS
"""Operations measured in one step."""


def apply_multi(
    run: Run, operations: list[list[Any]], history_bytes: int = 0
) -> Generator[None, None, Outcome]:
    """Run a transaction against the tree of ``run``; on failure the tree is as it was.

    The outcome of a failure is TransactionError's code with (message, one code per operation): 0
    before the one that failed, its own, −2 behind it. ``history_bytes``: the limit of the server
    that proposed it, if that is not the default.
    """
    too_large = yield from _excess(operations, run.tree.bounds)
    if too_large is not None:
        return TooLargeError.code, too_large, (too_large,)
    tree = run.tree
    undo = Undo()
    changes, limited, buried = len(tree.changes), tree.limited, tree.buried
    tree.counted = []
    copies = _copies(tree, len(operations))
    if not copies:
        _watch(tree, undo)
    results: list[tuple[Any, ...]] = []
    failure: RequestError | None = None
    changed = kept = 0
    kept_max = history_bytes or tree.bounds.txn_history_bytes
    for operation in operations:
        if operation[0] == requests.CREATE and operation[1].endswith(STATS_SUFFIX):
            yield from run.counts.measure(tree, operation[1])
            yield
        try:
            function = _FUNCTIONS.get(operation[0]) or _unknown
            if tree.who is not None:
                tree.require_role(operation[0], operation[1:])
            result = function(tree, *operation[1:])
            kept += sum(map(len, tree.row[changed:]))
            changed = len(tree.row)
            if kept > kept_max:
                raise TooLargeError(
                    f"the nodes changed so far, with their ACLs, have {kept} bytes before and"
                    f" after; at most {kept_max} are allowed in a transaction"
                )
            results.append((OK, *result))
        except RequestError as error:
            failure = error
        finally:
            tree.measured = None
        if failure is not None:
            break  # mypyc cannot compile a break inside try/finally.
        is_heavy = tree.acl_bytes > STEP_ACL_BYTES or _orders_values(operation)
        if is_heavy or not len(results) % STEP_OPERATIONS:
            tree.acl_bytes = 0
            yield
    _watch(tree, None)
    counted, tree.counted = tree.counted, None
    if failure is None:
        return OK, bytes([operation[0] for operation in operations]), tuple(results)
    roll_back(undo)
    for table, records in copies:
        table.restore(records)
    for session, change in counted:
        run.sessions.count_ephemerals(session, -change)
    del tree.changes[changes:]
    tree.limited, tree.buried = limited, buried
    tree.row = []
    done = len(results)
    codes = (*([OK] * done), failure.code, *([NOT_TRIED] * (len(operations) - done - 1)))
    message = f"operation {done + 1} of {len(operations)} failed: {failure}"
    return TransactionError.code, [message, codes], (message, codes)


def _orders_values(operation: list[Any]) -> bool:
    """Such a comparison reads a whole value, however short its operand is."""
    is_compare: bool = operation[0] == requests.COMPARE
    return is_compare and operation[2] == "value" and operation[3] in ("<", ">")


def _unknown(*_arguments: object) -> tuple[Any, ...]:
    raise BadArgumentsError("a transaction cannot hold an operation of this kind")


def _excess(operations: list[list[Any]], bounds: Bounds) -> Generator[None, None, str | None]:
    if len(operations) > bounds.txn_operations:
        return f"{len(operations)} operations; at most {bounds.txn_operations} are allowed"
    size = 0
    for at in range(0, len(operations), _LIGHT_STEP):
        if at:
            yield
        some = operations[at : at + _LIGHT_STEP]
        size += sum([len(part) for one in some for part in one if type(part) in _SIZED])
    if size > bounds.txn_bytes:
        return f"{size} bytes of paths and data; at most {bounds.txn_bytes} are allowed"
    return None


def _copies(tree: Tree, operations: int) -> list[tuple[BehindTable, Layer]]:
    """What the batch has written so far, if copying that is cheaper than an undo log."""
    all_ = tree.tables
    used = (all_.nodes, all_.blobs, all_.ephemerals, all_.reap, all_.gone, all_.graves)
    tables = cast("tuple[BehindTable, ...]", used)
    if operations < _COPIED_FROM or sum([len(it.fresh) for it in tables]) > 16 * operations:
        return []
    return [(table, table.fresh.copy()) for table in tables]


def _watch(tree: Tree, undo: Undo | None) -> None:
    """Have every table of the tree record what it changes (None: stop)."""
    for records in (tree.nodes, tree.blobs, tree.ephemerals, tree.reap, tree.gone, tree.graves):
        records.undo = undo
