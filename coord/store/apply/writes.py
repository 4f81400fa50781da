"""The apply loop for single writes: create, delete, set and set_acl.

This code runs once per write on every server. To keep it short, other commands are returned to the
caller and errors are handled in separate functions.
"""

from __future__ import annotations

import struct
from collections.abc import Callable, Container
from typing import Any, Final

import msgpack

from coord.model import requests
from coord.model.commands import STAMP
from coord.model.errors import OK, CorruptionError, RequestError
from coord.raft.types import LogSlice
from coord.store.apply.applied import Applied
from coord.store.apply.batch import STEP_ACL_BYTES, ApplyContext, Outcome, obstacle
from coord.store.apply.long_commands import LONG_COMMAND_BYTES, has_list
from coord.store.apply.quotas import STATS_SUFFIX
from coord.store.apply.tree import Tree
from coord.store.tables.journal_rows import CHANGE_INLINE_BYTES_MAX, ROW_HEAD, pack_extra
from coord.store.tables.sessions import NOBODY, SessionRow

SET: Final = requests.SET
_ROW_BYTES: Final = ROW_HEAD.size
_pack_row: Final = ROW_HEAD.pack
_join: Final = b"".join
_new: Final = tuple.__new__
_unpackb: Final = msgpack.unpackb


def apply_writes(ctx: ApplyContext, entries: LogSlice, start: int, stop: int) -> int:
    """Apply payloads start … stop − 1, all of one journal block. Returns where it stopped: at
    ``stop``, after large ACLs, or at a payload that is no simple write. Raises CorruptionError if
    one does not decode, and UnloadedAclError with ``ctx.index`` at the unapplied entry."""
    tree, sessions, most = ctx.tree, ctx.sessions, ctx.limits.writes_in_flight
    kinds, has_accounts = ctx.operations, tree.accounts.version > 0
    set_data, live, rows, row_of = tree.set, sessions.live, sessions.rows, sessions.get
    answer, keep = ctx.batch.results.append, ctx.journal.rows.append
    payloads, first, stamp, kept_stamp = entries.payloads, entries.first, b"", b""
    acl_bytes_max = max(STEP_ACL_BYTES, tree.acl_bytes)  # A retry must apply its first write.
    changes: list[bytes] = []
    tree.row = changes
    for at in range(start, stop):
        payload = payloads[at]
        try:
            if payload[:16] != stamp:
                # Tested once per stamp, not per write: missing one only decodes it twice.
                if len(payload) > LONG_COMMAND_BYTES and has_list(payload):
                    return at
                stamp = payload[:16]
                kept_stamp = _enter_stamp(ctx, stamp)
            fields = _unpackb(payload[16:])
            kind, session, seq, acked, who = fields[0], fields[1], fields[3], fields[4], fields[5]
        except (ValueError, TypeError, IndexError, struct.error, msgpack.UnpackException) as error:
            message = f"committed entry {first + at} does not decode: {error}"
            raise CorruptionError(message) from error
        if tree.acl_bytes > acl_bytes_max or (kind != SET and _takes_steps(tree, fields, kinds)):
            return at
        ctx.index = tree.index = index = first + at
        tree.index_packed = packed = index.to_bytes(8, "big")
        info, current, last, known, results, ephemerals, _ = (
            live.get(session) or rows.get(session) or NOBODY
        )
        tree.session, tree.who = session, who
        if fields[2] != current or seq != last + 1 or seq - known > most:
            apply_write(ctx, fields, kinds[kind])
            tree.row = changes
            continue
        detail, code, apart = None, 0, 0
        try:
            if has_accounts and who is not None:
                tree.require_role(kind, fields[6:])
            if kind == SET:
                body: tuple[Any, ...] = set_data(fields[6], fields[7], fields[8])
            else:
                body = kinds[kind](*fields[6:])
                ephemerals = (row_of(session) or NOBODY).ephemerals
            change = changes.pop()
            if len(change) > CHANGE_INLINE_BYTES_MAX:
                apart, change = ctx.journal.spill(index, [change])
        except RequestError as error:
            code, detail, change = error.code, tree.bounds.message_of(error), b""
            body = (detail,)
        if acked > known:
            acked = acked if acked < last else last  # Faster than min().
            results = results[acked - known :]
        else:
            acked = known
        result = (code, index, body)
        live[session] = _new(
            SessionRow, (info, current, seq, acked, (*results, result), ephemerals, index)
        )
        address = info.address.encode()
        extra = b"" if who is None and not code else pack_extra(who, detail)
        sizes = len(address), len(extra)
        length = _ROW_BYTES + sizes[0] + sizes[1] + len(change)
        head = _pack_row(length, packed, kept_stamp, kind, code, session, seq, acked, apart, *sizes)
        keep(_join((head, address, extra, change)))
        answer(_new(Applied, (index, kind, session, current, seq, code, body)))
    return stop


def _takes_steps(tree: Tree, fields: list[Any], operations: Container[int]) -> bool:
    """Whether a command is no simple write, or a create that must first count a subtree."""
    if fields[0] == requests.CREATE:
        return bool(fields[6].endswith(STATS_SUFFIX)) and tree.measured is None
    return fields[0] not in operations


def apply_write(
    ctx: ApplyContext, fields: list[Any], operation: Callable[..., tuple[Any, ...]]
) -> None:
    """The general path: for a write that is refused, repeated, not sequenced or sent in parts."""
    kind, session, generation, seq, acked, _, *arguments = fields
    ctx.tree.row = []
    refused = None
    if session:
        row = ctx.sessions.get(session)
        refused = obstacle(row, generation, seq, acked, ctx.limits.writes_in_flight)
    if refused is not None:
        ctx.answer(kind, session, generation, seq, *refused)
    else:
        outcome: Outcome
        try:
            ctx.tree.require_role(kind, arguments)
            outcome = (OK, None, operation(*arguments))
        except RequestError as error:
            message = ctx.tree.bounds.message_of(error)
            outcome = (error.code, message, (message,))
        ctx.finish(kind, session, generation, seq, acked, outcome)


def _enter_stamp(ctx: ApplyContext, stamp: bytes) -> bytes:
    """Entries from here on carry this stamp; returns the one that applies: log_ms never
    decreases."""
    wall_ms, log_ms = STAMP.unpack(stamp)
    ctx.wall_ms = ctx.tree.wall_ms = wall_ms
    ctx.tree.wall_packed = stamp[:8]
    ctx.log_ms = ctx.tree.log_ms = max(ctx.log_ms, log_ms)
    return STAMP.pack(wall_ms, ctx.log_ms)
