"""The loop that applies single writes: a create, delete, set or set_acl outside a transaction.

This code runs once per write on every server, so it is kept short. The loop stops at any other
command and leaves it to the module ``dispatch``.
"""
# ruff: noqa: PLR0915 (hot path: no helper calls)

from __future__ import annotations

import struct
from collections.abc import Callable
from typing import Any, Final

import msgpack

from coord.model import requests
from coord.model.commands import STAMP
from coord.model.errors import OK, CorruptionError, RequestError
from coord.raft.types import LogSlice
from coord.store.apply.acl_copies import is_rule
from coord.store.apply.applied import Applied
from coord.store.apply.batch import STEP_ACL_BYTES, ApplyContext, Outcome, obstacle
from coord.store.apply.long_commands import LONG_COMMAND_BYTES, has_list
from coord.store.apply.quotas import STATS_SUFFIX
from coord.store.tables.journal_rows import CHANGE_INLINE_BYTES_MAX, ROW_HEAD, pack_extra
from coord.store.tables.sessions import NOBODY, SessionRow

# Positions in a decoded command (see ``coord.model.commands``). The loop indexes with them because
# unpacking a list of variable length would allocate another list for every entry.
KIND: Final = 0
SESSION: Final = 1
GENERATION: Final = 2
SEQ: Final = 3
ACKED: Final = 4
WHO: Final = 5
ARGUMENTS: Final = 6
# The arguments of every single write start with the path. DATA and VERSION apply to a set, and ACL
# to a create.
PATH: Final = 6
DATA: Final = 7
VERSION: Final = 8
ACL: Final = 8

SET: Final = requests.SET
_STAMP_BYTES: Final = STAMP.size
_ROW_BYTES: Final = ROW_HEAD.size
_pack_row: Final = ROW_HEAD.pack
_join: Final = b"".join
_new: Final = tuple.__new__
_unpackb: Final = msgpack.unpackb


def apply_writes(ctx: ApplyContext, entries: LogSlice, start: int, stop: int) -> int:
    """Apply the payloads at positions ``start`` to ``stop`` − 1, within one journal block.

    For speed, this loop inlines ``apply_write`` and ``ApplyContext.finish``, and it must store the
    same bytes as they do. It records a write's outcome in the session's row for retries, in the
    journal for history and restarts, and in the batch's results for the reply.

    A session's writes take effect exactly once and in order (Raft §8, dissertation §6.3). After a
    leader change or a reconnect, the log can hold a write twice, or without its predecessor. A
    session's write is therefore executed only if it carries the current generation and next
    sequence number. Its result, even an error, is stored until the client acknowledges it,
    so that a duplicate gets the original reply. ``in_flight_max`` bounds the number of stored
    results. If a write fails the loop's simplified check of these rules, ``apply_write`` makes the
    final decision.

    Returns the position of the first unapplied payload. The loop stops early at a command that it
    must leave to ``dispatch``, and after it has processed STEP_ACL_BYTES of ACLs.
    Raises CorruptionError if a payload does not decode. Raises UnloadedAclError if a write needs a
    long ACL that is not cached. ``ctx.index`` is then the index of that unapplied write.
    """
    tree, sessions, operations = ctx.tree, ctx.sessions, ctx.operations
    batch_rows, committed_rows = sessions.live, sessions.rows
    answers, journal_rows = ctx.batch.results, ctx.journal.rows
    payloads, first = entries.payloads, entries.first
    in_flight_max = ctx.limits.writes_in_flight
    has_accounts = tree.accounts.version > 0
    # The first write is never held back by the ACL limit, even if the bytes processed so far exceed
    # STEP_ACL_BYTES. ``dispatch`` passes exactly one write and relies on it being applied.
    acl_bytes_max = max(STEP_ACL_BYTES, tree.acl_bytes)
    stamp = applied_stamp = b""
    changes: list[bytes] = []
    tree.row = changes
    for at in range(start, stop):
        payload = payloads[at]
        try:
            if payload[:_STAMP_BYTES] != stamp:
                # Long transactions and account edits are left to ``dispatch``, which decodes them
                # in steps. To save time, the loop skips this test for an entry with the same
                # timestamps as the one it has just applied. A long transaction or edit is then
                # decoded here and again by ``dispatch``, which is slower but still correct.
                if len(payload) > LONG_COMMAND_BYTES and has_list(payload):
                    return at
                stamp = payload[:_STAMP_BYTES]
                applied_stamp = _enter_stamp(ctx, stamp)
            fields = _unpackb(payload[_STAMP_BYTES:])
            kind, session, generation = fields[KIND], fields[SESSION], fields[GENERATION]
            seq, acked, who = fields[SEQ], fields[ACKED], fields[WHO]
        except (ValueError, TypeError, IndexError, struct.error, msgpack.UnpackException) as error:
            message = f"committed entry {first + at} does not decode: {error}"
            raise CorruptionError(message) from error
        if tree.acl_bytes > acl_bytes_max or (kind != SET and _takes_steps(ctx, fields)):
            return at
        ctx.index = tree.index = index = first + at
        tree.index_packed = revision = index.to_bytes(8, "big")
        tree.session, tree.who = session, who
        # The exactly-once check. If the session is not open, the row is NOBODY, whose generation
        # matches no write.
        row = batch_rows.get(session) or committed_rows.get(session) or NOBODY
        info, row_generation, last_seq, last_acked, results, ephemerals, _ = row
        if generation != row_generation or seq != last_seq + 1 or seq - last_acked > in_flight_max:
            apply_write(ctx, fields, operations[kind])
            tree.row = changes
            continue
        code, detail, spilled = OK, None, 0
        try:
            if has_accounts and who is not None:
                tree.require_role(kind, fields[ARGUMENTS:])
            if kind == SET:
                body: tuple[Any, ...] = tree.set(fields[PATH], fields[DATA], fields[VERSION])
            else:
                body = operations[kind](*fields[ARGUMENTS:])
                # Reread the session's ephemeral count, which a create or delete may have changed.
                ephemerals = (sessions.get(session) or NOBODY).ephemerals
            change = changes.pop()
            if len(change) > CHANGE_INLINE_BYTES_MAX:
                spilled, change = ctx.journal.spill(index, [change])
        except RequestError as error:
            code, detail = error.code, tree.bounds.message_of(error)
            body = (detail,)
            change = b""
        # Drop the results that the client has acknowledged, as ``SessionRow.finish`` does.
        if acked > last_acked:
            acked = acked if acked < last_seq else last_seq  # Faster than min().
            results = results[acked - last_acked :]
        else:
            acked = last_acked
        results = (*results, (code, index, body))
        row = _new(SessionRow, (info, generation, seq, acked, results, ephemerals, index))
        batch_rows[session] = row
        address = info.address.encode()
        extra = b"" if who is None and not code else pack_extra(who, detail)
        sizes = address_size, extra_size = len(address), len(extra)
        length = _ROW_BYTES + address_size + extra_size + len(change)
        head = _pack_row(
            length, revision, applied_stamp, kind, code, session, seq, acked, spilled, *sizes
        )
        journal_rows.append(_join((head, address, extra, change)))
        answers.append(_new(Applied, (index, kind, session, generation, seq, code, body)))
    return stop


def _takes_steps(ctx: ApplyContext, fields: list[Any]) -> bool:
    """Whether the loop must leave a command to ``dispatch``. Before the loop creates a quota's
    stats znode, ``dispatch`` must call ``measure_ahead`` to count the subtree's usage."""
    if fields[KIND] == requests.CREATE:
        if ctx.tree.inherits_ahead and is_rule(fields[ACL]):
            return True
        return bool(fields[PATH].endswith(STATS_SUFFIX)) and ctx.tree.measured is None
    return fields[KIND] not in ctx.operations


def apply_write(
    ctx: ApplyContext, fields: list[Any], operation: Callable[..., tuple[Any, ...]]
) -> None:
    """Apply one write without the shortcuts of ``apply_writes``.

    This path handles writes that have no session, inherit an ACL at level 7, were split over
    several log entries, or failed the loop's quick session check. If ``obstacle`` rejects the
    write, only a reply is produced: the tree, the session and the journal stay unchanged.
    """
    kind, session, generation, seq, acked, _who, *arguments = fields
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
    """Set the clocks from an entry's stamp, its packed (wall_ms, log_ms), and return the stamp for
    the journal. Log time never decreases, so a log_ms below the current one is raised to it."""
    wall_ms, log_ms = STAMP.unpack(stamp)
    ctx.wall_ms = ctx.tree.wall_ms = wall_ms
    ctx.tree.wall_packed = stamp[:8]
    ctx.log_ms = ctx.tree.log_ms = max(ctx.log_ms, log_ms)
    return STAMP.pack(wall_ms, ctx.log_ms)
