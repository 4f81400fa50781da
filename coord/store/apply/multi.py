"""Applies a transaction atomically at one revision. Each operation sees the earlier ones."""

from __future__ import annotations

from collections import defaultdict
from collections.abc import Callable, Generator
from typing import Any, Final, cast

from coord.model import requests
from coord.model.acl import UnloadedAclError
from coord.model.errors import (
    OK,
    RequestError,
    TooLargeError,
    TransactionError,
)
from coord.model.features import LEVEL_1, Bounds
from coord.store.apply.batch import (
    STEP_ACL_BYTES,
    STEP_OPERATIONS,
    ApplyContext,
    Outcome,
)
from coord.store.apply.conditions import check, compare, guard, refuse
from coord.store.apply.lock_grants import grant_released_locks
from coord.store.apply.long_acls import ENTRIES_AT_ONCE, pack_in_steps, prepare_retry
from coord.store.apply.quotas import STATS_SUFFIX, measure_ahead
from coord.store.apply.tree import Tree, unknown_operation
from coord.store.engine.layers import Layer
from coord.store.tables.journal import SPILL_BYTES
from coord.store.tables.records import Undo, roll_back
from coord.store.tables.write_behind import BehindTable

NOT_TRIED: Final = -2
"""ZooKeeper's RuntimeInconsistency, the result of each operation after the one that failed."""
_CREATE: Final = requests.CREATE
_DELETE: Final = requests.DELETE
_DONE: Final[tuple[Any, ...]] = (OK,)
_SET: Final = requests.SET
_COMPARE: Final = requests.COMPARE
_FUNCTIONS: Final[dict[int, Callable[..., tuple[Any, ...]]]] = {
    requests.SET_ACL: Tree.set_acl,
    requests.CHECK: check,
    requests.COMPARE: compare,
    requests.GUARD: guard,
    requests.REFUSE: lambda _tree, code, reason: refuse(code, reason),
}
_ACL_AT: Final = {requests.CREATE: 3, requests.SET_ACL: 2}
_COPIED_FROM: Final = 16
"""A transaction with at least this many operations may do without an undo log. It then first copies
the changes that the apply batch has made so far, which can be cheaper. A rollback restores that
copy."""
SHORT_BYTES: Final = LEVEL_1.txn_bytes
"""A transaction of at most this size skips the check of its total bytes of paths and data, because
it cannot exceed any feature level's limit."""
_SIZED: Final = (bytes, str)
_LIGHT_STEP: Final = 3 * STEP_OPERATIONS


def apply_multi(  # noqa: C901, PLR0912 (hot path: no helper calls)
    ctx: ApplyContext,
    operations: list[list[Any]],
    history_bytes: int = 0,
    *,
    is_short: bool = False,
) -> Generator[None, None, Outcome]:
    """Apply a transaction to the tree of ``ctx``, and roll it back if an operation fails.

    If an operation fails, the result has TransactionError's code and the body (message, codes).
    ``codes`` has 0 for each earlier operation, the error code for the failed one, and NOT_TRIED for
    each later one.

    ``history_bytes`` limits the size of the changes that the operations add to the journal. The
    proposing server sets it, and 0 means the default. ``is_short`` says that the command has at
    most SHORT_BYTES.
    """
    tree = ctx.tree
    if not is_short or len(operations) > tree.bounds.txn_operations:
        too_large = yield from _excess(operations, tree.bounds)
        if too_large is not None:
            return TooLargeError.code, too_large, (too_large,)
    undo: Undo = defaultdict(dict)
    changes, before = len(tree.changes), (tree.limited, tree.tombstone_bytes, tree.added_nodes)
    copies = _begin(tree, undo, len(operations))
    results: list[tuple[Any, ...]] = []
    failure: RequestError | None = None
    unloaded: tuple[Any, ...] = ()
    row, kept, count, kind = tree.row, 0, len(operations), _SET
    kept_max = history_bytes or tree.bounds.txn_history_bytes
    done = 0
    while done < count:
        operation = operations[done]
        if operation[0] != kind:
            kind = operation[0]
            tree.write_parent()
        if unloaded or (kind != _SET and kind in _ACL_AT and _takes_steps(operation)):
            yield from _prepare(ctx, operation, unloaded)
            unloaded = ()
        try:
            if tree.who is not None:
                tree.require_role(kind, operation[1:])
            if kind == _SET:
                result: tuple[Any, ...] = OK, tree.set(operation[1], operation[2], operation[3])[0]
                kept += len(row[-1])
            else:
                changed = len(row)
                result = _apply(tree, kind, operation)
                kept += len(row[-1]) if changed < len(row) else 0
            if kept > kept_max:
                raise _too_much_history(kept, kept_max)
            results.append(result)
            done += 1
        except RequestError as error:
            failure = error
        except UnloadedAclError as stop:
            unloaded = stop.args
        finally:
            tree.measured, tree.packed_acl = None, b""
        if failure is not None:
            break  # mypyc cannot compile a break inside try/finally.
        is_heavy = tree.acl_bytes > STEP_ACL_BYTES or (kind == _COMPARE and _orders(operation))
        if is_heavy or not done % STEP_OPERATIONS:
            tree.acl_bytes = 0
            yield
    counted = _end(tree)
    if failure is None:
        if counted:
            grant_released_locks(tree)
        if kept > SPILL_BYTES:
            yield from ctx.spill_ahead()
        return OK, bytes([operation[0] for operation in operations]), tuple(results)
    _restore(ctx, undo, copies, counted)
    del tree.changes[changes:]
    tree.limited, tree.tombstone_bytes, tree.added_nodes = before
    tree.row = []
    return _failed(failure, done, count, tree.bounds)


def _begin(tree: Tree, undo: Undo, operations: int) -> list[tuple[BehindTable, Layer]]:
    """Prepare for a rollback. Returns copies of the changes that the apply batch has made so far,
    or an empty list if the transaction's changes will be recorded in ``undo`` instead."""
    tree.counted = []
    copies = _copies(tree, operations) if operations >= _COPIED_FROM else []
    if not copies:
        _watch(tree, undo)
    return copies


def _end(tree: Tree) -> list[tuple[int, int]]:
    """Write any pending update of a parent znode's child counters, and then stop the undo log.
    Returns the transaction's updates to the sessions' counts of ephemeral znodes, as (session,
    change)."""
    tree.write_parent()
    _watch(tree, None)
    counted, tree.counted = tree.counted, None
    assert counted is not None, "the transaction has begun"
    return counted


def _apply(tree: Tree, kind: int, operation: list[Any]) -> tuple[Any, ...]:
    """Apply one operation, which must not be a SET. Create and delete bypass ``_FUNCTIONS`` for
    speed, because mypyc turns a direct method call into a C function call."""
    if kind == _CREATE:
        _, path, data, acl, mode, ttl_ms = operation
        created, stat = tree.create(path, data, acl, mode, ttl_ms)
        return OK, created, stat
    if kind == _DELETE:
        tree.delete(operation[1], operation[2])
        return _DONE
    function = _FUNCTIONS.get(kind)
    if function is None:
        raise unknown_operation(tree.index, kind)
    return (OK, *function(tree, *operation[1:]))


def _takes_steps(operation: list[Any]) -> bool:
    """Whether a create or setACL may be slow, because it has a long ACL or may name a quota's
    stats znode."""
    acl = operation[_ACL_AT[operation[0]]]
    return (type(acl) is list and len(acl) > ENTRIES_AT_ONCE) or operation[1].endswith(STATS_SUFFIX)


def _prepare(
    ctx: ApplyContext, operation: list[Any], unloaded: tuple[Any, ...]
) -> Generator[None, None, None]:
    """Do the slow parts of an operation in steps, before it is applied. ``unloaded`` is empty at
    the first attempt. When the operation is retried after UnloadedAclError, ``unloaded`` holds
    that error's arguments."""
    kind, tree = operation[0], ctx.tree
    if kind == _CREATE and operation[1].endswith(STATS_SUFFIX):
        # Creating a quota's stats znode counts the znodes of the subtree. That relies on stored
        # child counts, so first store the count that the preceding creates have left pending.
        tree.write_parent()
        yield from measure_ahead(tree, operation[1])
        yield
    acl = operation[_ACL_AT[kind]] if kind in _ACL_AT else None
    if type(acl) is list and len(acl) > ENTRIES_AT_ONCE:
        tree.packed_acl = yield from pack_in_steps(iter(acl), len(acl), tree.bounds)
    # Load the stored ACL last. If this function yielded afterwards, a read could evict the ACL from
    # the cache before the operation uses it.
    if unloaded:
        yield from prepare_retry(unloaded)


def _restore(
    ctx: ApplyContext,
    undo: Undo,
    copies: list[tuple[BehindTable, Layer]],
    counted: list[tuple[int, int]],
) -> None:
    roll_back(undo)
    for table, records in copies:
        table.restore(records)
    for session, change in counted:
        ctx.sessions.count_ephemerals(session, -change)
        ctx.tree.added_ephemerals -= change


def _too_much_history(kept: int, kept_max: int) -> TooLargeError:
    return TooLargeError(
        f"the nodes changed so far, with their ACLs, have {kept} bytes before and"
        f" after; at most {kept_max} are allowed in a transaction"
    )


def _failed(failure: RequestError, done: int, count: int, bounds: Bounds) -> Outcome:
    codes = (*([OK] * done), failure.code, *([NOT_TRIED] * (count - done - 1)))
    message = f"operation {done + 1} of {count} failed: {bounds.message_of(failure)}"
    return TransactionError.code, [message, codes], (message, codes)


def _orders(comparison: list[Any]) -> bool:
    """Whether a comparison applies < or > to a znode's data, which must then be read in full."""
    return bool(comparison[2] == "value" and comparison[3] in ("<", ">"))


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
    """Copy the apply batch's changes so far, or return [] if an undo log is cheaper."""
    all_ = tree.tables
    used = (all_.nodes, all_.blobs, all_.ephemerals, all_.reap, all_.gone, all_.graves)
    tables = cast("tuple[BehindTable, ...]", used)
    if sum([len(it.fresh) for it in tables]) > 16 * operations:
        return []
    return [(table, table.fresh.copy()) for table in tables]


def _watch(tree: Tree, undo: Undo | None) -> None:
    """Record changes to the znode tables in ``undo``. None stops the recording."""
    tree.nodes.undo = tree.blobs.undo = tree.ephemerals.undo = undo
    tree.reap.undo = tree.gone.undo = tree.tombstones.undo = undo
