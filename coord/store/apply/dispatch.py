"""Applies a command from the log by calling the handler for its kind.

Most single writes bypass this module and are applied by the faster loop in ``apply_writes``.
"""

from __future__ import annotations

from functools import partial
from typing import Any

import msgpack

from coord.model import commands, requests
from coord.model.errors import OK, NewerFormatError
from coord.model.features import HISTORY_DROP_LEVEL, LIMITS_LEVEL
from coord.model.steps import Steps
from coord.raft.types import EntryKind, Index, LogSlice, Term
from coord.store.apply.account_edits import edit_accounts
from coord.store.apply.acl_copies import is_rule
from coord.store.apply.batch import ApplyContext, obstacle
from coord.store.apply.inherited_acls import resolve_rule, resolve_transaction
from coord.store.apply.long_acls import (
    may_have_long_acl,
    pack_in_steps,
    split_off_acl,
    with_acl_loaded,
)
from coord.store.apply.long_commands import LONG_COMMAND_BYTES, decode_in_steps
from coord.store.apply.multi import SHORT_BYTES, apply_multi
from coord.store.apply.quotas import STATS_SUFFIX, measure_ahead
from coord.store.apply.reaping import apply_reap
from coord.store.apply.retention import drop_history
from coord.store.apply.session_commands import (
    attach_session,
    close_session,
    end_all_sessions,
    expire_session,
    open_session,
)
from coord.store.apply.write_parts import join_parts, keep_part
from coord.store.apply.writes import ACL, KIND, PATH, WHO, apply_write, apply_writes
from coord.store.tables.schema import CRC_BYTES, FEATURE_LEVEL


def apply_command(ctx: ApplyContext, index: int, payload: bytes) -> Steps[None]:
    """Apply one command of any kind, in steps.

    Raises CorruptionError, or NewerFormatError if the entry needs a newer release. Other servers
    may have applied such an entry, so skipping it would make the replicas diverge.
    """
    packed_acl = b""
    if len(payload) <= LONG_COMMAND_BYTES:
        wall_ms, log_ms, fields = commands.decode(payload)
    else:
        if may_have_long_acl(payload):
            payload, packed_acl = yield from split_off_acl(payload, ctx.tree.bounds)
        wall_ms, log_ms, fields = yield from decode_in_steps(payload)
    kind, session, generation, seq, acked, who, *arguments = fields
    ctx.enter(index, wall_ms, log_ms, session, who)
    if kind in ctx.operations:
        yield from _single_write(ctx, fields, payload, packed_acl)
        return
    match kind:
        case requests.MULTI:
            yield from _transaction(ctx, fields, is_short=len(payload) <= SHORT_BYTES)
        case commands.OPEN_SESSION:
            open_session(ctx, *arguments)
        case commands.ATTACH_SESSION:
            attach_session(ctx, session, *arguments)
        case commands.CLOSE_SESSION:
            yield from close_session(ctx, session, generation, seq, acked)
        case commands.EXPIRE_SESSION:
            yield from expire_session(ctx, session, generation, *arguments)
        case commands.END_ALL_SESSIONS:
            yield from end_all_sessions(ctx)
        case commands.REAP_NODE:
            apply_reap(ctx, *arguments)
        case commands.WRITE_PART:
            keep_part(ctx, session, generation, seq, *arguments)
        case commands.JOIN_PARTS:
            yield from _joined_write(ctx, session, generation, seq, *arguments)
        case _:
            yield from _cluster_command(ctx, kind, arguments)


def _cluster_command(ctx: ApplyContext, kind: int, arguments: list[Any]) -> Steps[None]:
    match kind:
        case commands.RAISE_FEATURE_LEVEL:
            _raise_feature_level(ctx, *arguments)
        case commands.EDIT_ACCOUNTS:
            yield from edit_accounts(ctx, *arguments)
        # Old logs hold a barrier before each raise, which stopped the releases that lacked the new
        # level: COUNT_SUBTREE for level 2, DROP_HISTORY for level 3, and then LEVEL_BARRIER. Each
        # also raises the tree's format version.
        case commands.LEVEL_BARRIER:
            _require_support(ctx, *arguments)
            ctx.require_level(*arguments)
        case commands.DROP_HISTORY:
            ctx.require_level(HISTORY_DROP_LEVEL)
            yield from drop_history(ctx, *arguments)
        case commands.COUNT_SUBTREE:
            ctx.require_level(LIMITS_LEVEL)
        case _:
            raise NewerFormatError(
                f"entry {ctx.index} is of kind {kind}, which this version does not support: "
                "upgrade coord"
            )


def _single_write(
    ctx: ApplyContext, fields: list[Any], payload: bytes, packed_acl: bytes
) -> Steps[None]:
    if fields[KIND] == requests.CREATE and fields[PATH].endswith(STATS_SUFFIX):
        yield from measure_ahead(ctx.tree, fields[PATH])
    if fields[KIND] == requests.CREATE and ctx.tree.inherits_ahead and is_rule(fields[ACL]):
        yield from _inheriting_create(ctx, fields)
    else:
        ctx.tree.packed_acl = packed_acl
        entries = LogSlice(Index(ctx.index), Term(0), EntryKind.NORMAL, [payload])
        count = yield from with_acl_loaded(partial(apply_writes, ctx, entries, 0, 1))
        assert count == 1, "a skipped entry would make the replicas differ"
    ctx.tree.measured, ctx.tree.packed_acl = None, b""


def _inheriting_create(ctx: ApplyContext, fields: list[Any]) -> Steps[None]:
    tree = ctx.tree
    acl = fields[ACL] = yield from resolve_rule(tree, fields[PATH], fields[ACL][0], in_multi=False)
    if type(acl) is list:
        tree.packed_acl = yield from pack_in_steps(iter(acl), len(acl), tree.bounds)
    yield from with_acl_loaded(partial(apply_write, ctx, fields, tree.create))
    tree.packed_acl = b""


def _joined_write(
    ctx: ApplyContext, session: int, generation: int, seq: int, count: int
) -> Steps[None]:
    fields = yield from join_parts(ctx, session, generation, seq, count)
    if fields is None:
        return
    kind = fields[KIND]
    ctx.tree.who = fields[WHO]
    if kind == requests.MULTI:
        yield from _transaction(ctx, fields, is_short=False)
    elif kind == requests.CREATE and ctx.tree.inherits_ahead and is_rule(fields[ACL]):
        yield from _inheriting_create(ctx, fields)
    else:
        yield from with_acl_loaded(partial(apply_write, ctx, fields, ctx.operations[kind]))
        yield


def _transaction(ctx: ApplyContext, fields: list[Any], *, is_short: bool) -> Steps[None]:
    kind, session, generation, seq, acked, _, operations, *more = fields
    if session:
        row = ctx.sessions.get(session)
        refused = obstacle(row, generation, seq, acked, ctx.limits.writes_in_flight)
        if refused is not None:
            ctx.answer(kind, session, generation, seq, *refused)
            return
    if ctx.tree.inherits_ahead:
        yield from resolve_transaction(ctx.tree, operations)
    outcome = yield from apply_multi(ctx, operations, more[0] if more else 0, is_short=is_short)
    ctx.finish(kind, session, generation, seq, acked, outcome)


def _require_support(ctx: ApplyContext, level: int) -> None:
    if level > ctx.limits.feature_level:
        raise NewerFormatError(
            f"entry {ctx.index} raises the feature level to {level}, but this version supports"
            f" only level {ctx.limits.feature_level}: upgrade coord"
        )


def _raise_feature_level(ctx: ApplyContext, level: int) -> None:
    """Raise the cluster's feature level to ``level``, unless it is already at least that high. The
    reply contains the resulting level."""
    _require_support(ctx, level)
    record = ctx.others("facts").load(FEATURE_LEVEL)
    current = 0 if record is None else int(msgpack.unpackb(record[CRC_BYTES:]))
    if level > current:
        packed: bytes = msgpack.packb(level)
        ctx.put("facts", FEATURE_LEVEL, packed)
        current = level
        ctx.tree.use_level(level)
        ctx.require_level(level)
    ctx.keep(commands.RAISE_FEATURE_LEVEL, 0, 0, 0, (OK, None, ()))
    ctx.answer(commands.RAISE_FEATURE_LEVEL, 0, 0, 0, OK, (current,))
