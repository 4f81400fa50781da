"""Applies the commands that open, attach and end sessions.

One entry ends a session and deletes all its ephemeral znodes at the same revision.
"""

from __future__ import annotations

from typing import Any

import msgpack

from coord.model import commands
from coord.model.errors import OK, LimitError, SessionExpiredError, SessionMovedError
from coord.model.features import LEVEL_1
from coord.model.sorting import sorted_in_steps
from coord.model.steps import Steps
from coord.store.apply.batch import STEP_OPERATIONS, ApplyContext, obstacle
from coord.store.apply.lock_grants import grant_released_locks
from coord.store.apply.retention import in_pages
from coord.store.apply.write_parts import drop_parts
from coord.store.tables.journal_rows import ADDRESS_CHARS_MAX
from coord.store.tables.schema import CRC_BYTES, U64, successor, unseal
from coord.store.tables.sessions import SessionDetails, SessionInfo, SessionRow, session_key


def open_session(
    ctx: ApplyContext, timeout_ms: int, secret_hash: bytes, address: str, client: str
) -> None:
    """Open a session whose id is the entry's index. Reply body: (secret_hash,)."""
    index, kind = ctx.index, commands.OPEN_SESSION
    if ctx.tree.bounds is LEVEL_1 and ctx.sessions.count >= ctx.limits.sessions:
        ctx.refuse(kind, 0, 0, 0, LimitError(f"{ctx.sessions.count} sessions are open, the most"))
        return
    address = address[:ADDRESS_CHARS_MAX]
    attach = (index, ctx.wall_ms, address)
    details = SessionDetails(secret_hash, client, ctx.wall_ms, nonce=b"", attaches=(attach,))
    info = SessionInfo.of(index, timeout_ms, address, details)
    row = SessionRow(info, 1, 0, 0, (), 0, index)
    ctx.sessions.open(row)
    _write_row(ctx, row)
    ctx.keep(kind, index, 0, 0, (OK, None, ()))
    ctx.answer(kind, index, 1, 0, OK, (secret_hash,))


def attach_session(
    ctx: ApplyContext,
    session: int,
    nonce: bytes,
    timeout_ms: int,
    address: str,
    restart_seq: bool,
) -> None:
    """Increment the session's generation, which fences off writes from its previous connection.

    This command is logged when a client resumes its session on a new connection. If ``nonce``
    equals that of the session's last attach, the command is a duplicate and changes nothing.
    Reply body: (nonce, last_seq).
    """
    kind = commands.ATTACH_SESSION
    row = ctx.sessions.get(session)
    if row is None:
        ctx.refuse(kind, session, 0, 0, SessionExpiredError("the session has ended"))
        return
    info = row.info
    if info.details.nonce != nonce:
        attach = (ctx.index, ctx.wall_ms, address[:ADDRESS_CHARS_MAX])
        row = row._replace(
            info=info.attached(nonce, timeout_ms, attach),
            generation=row.generation + 1,
            changed_index=ctx.index,
        )
        if restart_seq:
            row = row._replace(last_seq=0, acked=0, results=())
        ctx.sessions.put(row)
        _write_row(ctx, row)
        ctx.keep(kind, session, 0, 0, (OK, None, ()))
    ctx.answer(kind, session, row.generation, 0, OK, (nonce, row.last_seq))


def close_session(
    ctx: ApplyContext, session: int, generation: int, seq: int, acked: int
) -> Steps[None]:
    """Close a session. The command has a sequence number, like a write."""
    row = ctx.sessions.get(session)
    refused = obstacle(row, generation, seq, acked, ctx.limits.writes_in_flight)
    if refused is not None:
        ctx.answer(commands.CLOSE_SESSION, session, generation, seq, *refused)
        return
    assert row is not None, "an obstacle otherwise"
    row = row.finish(seq, acked, (OK, ctx.index, ()))
    reason = {"kind": "closed"}
    yield from _end(ctx, row, reason)
    grant_released_locks(ctx.tree)
    yield from ctx.spill_ahead()
    ctx.keep(commands.CLOSE_SESSION, session, seq, acked, (OK, reason, ()))
    _forget(ctx, row)
    ctx.answer(commands.CLOSE_SESSION, session, generation, seq, OK, ())


def expire_session(
    ctx: ApplyContext, session: int, generation: int, reason: dict[str, Any]
) -> Steps[None]:
    """Expire a session, unless a later attach has changed its generation."""
    kind = commands.EXPIRE_SESSION
    row = ctx.sessions.get(session)
    if row is None:
        ctx.refuse(kind, session, generation, 0, SessionExpiredError("the session has ended"))
        return
    if row.generation != generation:
        ctx.refuse(kind, session, generation, 0, SessionMovedError("it was attached again"))
        return
    told = {"kind": "expired", **reason}
    yield from _end(ctx, row, told)
    grant_released_locks(ctx.tree)
    yield from ctx.spill_ahead()
    ctx.keep(kind, session, 0, 0, (OK, told, ()))
    _forget(ctx, row)
    ctx.answer(kind, session, generation, 0, OK, ())


def end_all_sessions(ctx: ApplyContext) -> Steps[None]:
    """End every session, as part of a restore. Reply body: (number of sessions,)."""
    kind = commands.END_ALL_SESSIONS
    reason = {"kind": "all ended"}
    ids = ctx.sessions.open_ids()
    for done, session in enumerate(ids, 1):
        row = ctx.sessions.get(session)
        assert row is not None, "the session is open"
        yield from _end(ctx, row, reason)
        _forget(ctx, row)
        if not done % STEP_OPERATIONS:
            yield
    ctx.keep(kind, 0, 0, 0, (OK, reason, ()))
    ctx.answer(kind, 0, 0, 0, OK, (len(ids),))


def _write_row(ctx: ApplyContext, row: SessionRow) -> None:
    ctx.put("sessions", session_key(row.id), row.encode()[CRC_BYTES:])


def _end(ctx: ApplyContext, row: SessionRow, reason: dict[str, Any]) -> Steps[None]:
    """Delete the session's ephemeral znodes and write its record to the table ``ended``."""
    prefix = U64.pack(row.id)
    owned: list[str] = []
    for key, record in in_pages(ctx, ctx.tables.ephemerals, prefix, successor(prefix)):
        owned.append(unseal("ephemerals", key, record).decode())
        if not len(owned) % (10 * STEP_OPERATIONS):
            yield
    assert len(owned) == row.ephemerals, "every ephemeral is listed once"
    paths = yield from sorted_in_steps(owned)
    for at in range(0, len(paths), STEP_OPERATIONS):
        ctx.tree.remove_ephemerals(row.id, paths[at : at + STEP_OPERATIONS])
        if at + STEP_OPERATIONS <= len(paths):
            yield
    if len(paths) > 10 * STEP_OPERATIONS:
        yield
    info, details = row.info, row.info.details
    due_ms = ctx.log_ms + ctx.limits.results_after_end_ms
    packed: bytes = msgpack.packb(
        {
            "session": row.id,
            "reason": reason,
            "generation": row.generation,
            "secret_hash": details.secret_hash,
            "timeout_ms": info.timeout_ms,
            "client": details.client,
            "address": info.address,
            "attaches": details.attaches,
            "opened_revision": info.id,
            "opened_wall_ms": details.opened_wall_ms,
            "ended_revision": ctx.index,
            "ended_wall_ms": ctx.wall_ms,
            "ended_log_ms": ctx.log_ms,
            "ephemerals": paths,
            "last_seq": row.last_seq,
            "acked": row.acked,
            "results": row.results,
        }
    )
    ctx.put("ended", session_key(row.id), packed)
    ctx.put("ended_order", U64.pack(due_ms) + session_key(row.id), b"")
    if ctx.ended_due is None:
        ctx.ended_due = due_ms


def _forget(ctx: ApplyContext, row: SessionRow) -> None:
    """Remove the session from the open ones. If the entry's journal row names this session, the
    caller must append that row first, because its client address comes from the open session."""
    ctx.drop("sessions", session_key(row.id))
    drop_parts(ctx, row.id)
    ctx.sessions.end(row.id)
