"""Keeps stored history within its limits, checkpoints sessions and forgets ended ones.

The journal is stored and dropped in blocks, each with the rows of 64 consecutive entries.
Automatic maintenance runs at the end of a block. It depends only on the log, so all replicas keep
the same records.
"""

from __future__ import annotations

from collections.abc import Iterator
from itertools import islice
from typing import Final

import msgpack

from coord.model.limits import (
    JOURNAL_BLOCK_ENTRIES,
    SESSION_FOLD_ENTRIES,
)
from coord.model.steps import Steps
from coord.store.apply.batch import STEP_OPERATIONS, ApplyContext
from coord.store.engine.kv import Table
from coord.store.tables.journal_rows import block_end, block_key, block_of, rows_of
from coord.store.tables.schema import CRC_BYTES, FEATURE_LEVEL, TOMBSTONE_BLOB, U64, unseal
from coord.store.tables.sessions import session_key

_CHECKPOINT_MASK: Final = SESSION_FOLD_ENTRIES - 1
_FORGOTTEN_MAX: Final = 1_000
"""The most records of ended sessions that are deleted at the end of one block. Closes and expiries
add at most 64 records per block, so deletion easily keeps up."""
EARLY_TRIM_LEVEL: Final = 2
"""The feature level that enables early trimming. If history exceeds its size limit by more than an
eighth, it is trimmed at the end of the current block instead of at the next regular session
checkpoint."""
_OPERATION_BYTES: Final = 4_096
"""Dropping this many bytes of the journal counts as one operation towards STEP_OPERATIONS."""
_PAGE_BYTES: Final = 32 * _OPERATION_BYTES


def last_checkpoint(index: int) -> int:
    """The index of the last regular session checkpoint at or before ``index``."""
    return index & ~_CHECKPOINT_MASK


def floor_of(first_block: int) -> int:
    """The revision above which history is retained, given the oldest retained journal block."""
    return first_block * JOURNAL_BLOCK_ENTRIES


def end_block(ctx: ApplyContext) -> Steps[None]:
    """Complete the journal block that the last applied entry ended, and run any due maintenance."""
    index = ctx.index
    ctx.journal.end_block(index)
    if not index & _CHECKPOINT_MASK or _is_oversized(ctx):
        yield from _checkpoint_sessions(ctx)
        if ctx.oldest_ms is None:
            ctx.oldest_ms = _oldest_ms(ctx)
        yield from _trim(ctx)
    if ctx.ended_due is not None and ctx.ended_due <= ctx.log_ms:
        _forget_ended(ctx)


def drop_history(ctx: ApplyContext, through: int) -> Steps[None]:
    """Drop the complete blocks that start at or before revision ``through``."""
    stop = min(block_of(through) + 1, block_of(ctx.index))
    if ctx.first_block < stop:
        # A restart recovers sessions from journal rows, so checkpoint the sessions first.
        yield from _checkpoint_sessions(ctx)
        # Leave ``oldest_ms`` for ``end_block`` to recompute before the next trim. Replicas could
        # compute different values here, because the oldest remaining block may be incomplete, and
        # they store an incomplete block at different times.
        ctx.oldest_ms = None
    while ctx.first_block < stop:
        yield from _drop_block(ctx)


def _is_oversized(ctx: ApplyContext) -> bool:
    """Whether history must be trimmed before the next regular session checkpoint. The entries
    between two checkpoints can add gigabytes."""
    if ctx.history_size <= ctx.limits.history_bytes * 9 // 8:
        return False
    record = ctx.others("facts").load(FEATURE_LEVEL)
    return record is not None and int(msgpack.unpackb(record[CRC_BYTES:])) >= EARLY_TRIM_LEVEL


def _checkpoint_sessions(ctx: ApplyContext) -> Steps[None]:
    for row in ctx.sessions.checkpoint(ctx.index):
        ctx.put("sessions", session_key(row.id), row.encode()[CRC_BYTES:])
        yield from _worked(ctx, 1)


def _trim(ctx: ApplyContext) -> Steps[None]:
    """Drop the oldest blocks until history is within its limits on entries, size and age.

    This must directly follow a session checkpoint. A restart recovers sessions from the journal
    rows after the last checkpoint, so dropping those would lose sequence numbers and results.
    """
    limits = ctx.limits
    while block_end(ctx.first_block) <= ctx.index and (
        block_end(ctx.first_block) <= ctx.index - limits.history_entries
        or ctx.history_size > limits.history_bytes
        or (ctx.oldest_ms is not None and ctx.oldest_ms < ctx.log_ms - limits.history_age_ms)
    ):
        yield from _drop_block(ctx)
        ctx.oldest_ms = _oldest_ms(ctx)


def _drop_block(ctx: ApplyContext) -> Steps[None]:
    """Delete the oldest block. Each record's stored checksum is subtracted from the state digest
    without being verified, so a corrupt checksum leaves the digest wrong."""
    block = ctx.first_block
    start, stop = block_key(block), block_key(block + 1)
    while page := _journal_page(ctx, start, stop):
        for key, record in page:
            ctx.journal.forget(key, record)
        start = page[-1][0] + b"\0"
        yield from _worked(ctx, sum([1 + len(record) // _OPERATION_BYTES for _, record in page]))
    yield from _purge_tombstones(ctx, floor_of(block), floor_of(block + 1))
    ctx.first_block = block + 1


def _journal_page(ctx: ApplyContext, start: bytes, stop: bytes) -> list[tuple[bytes, bytes]]:
    """Read journal records from a key range, stopping once they total at least _PAGE_BYTES. A whole
    block is too much to read at once, because its 64 entries can hold gigabytes."""
    page, room = [], _PAGE_BYTES
    for found in ctx.txn.scan(ctx.tables.journal, start, stop):
        page.append(found)
        room -= len(found[1])
        if room <= 0:
            break
    return page


def _worked(ctx: ApplyContext, operations: int) -> Steps[None]:
    ctx.work += operations
    if ctx.work >= STEP_OPERATIONS:
        ctx.work = 0
        yield


def _oldest_ms(ctx: ApplyContext) -> int | None:
    """The log time of the oldest journal row, or None if the journal is empty."""
    for key, record in ctx.txn.scan(ctx.tables.journal, block_key(ctx.first_block)):
        return next(rows_of(unseal("journal", key, record))).log_ms
    return None


def _purge_tombstones(ctx: ApplyContext, before: int, floor: int) -> Steps[None]:
    """Delete the tombstones and old blobs (large values stored apart from their znodes) left by the
    revisions after ``before``, up to and including ``floor``. The work is split into steps, because
    one transaction may leave thousands of them."""
    tree, table = ctx.tree, ctx.tables.graves
    for tombstone, record in in_pages(ctx, table, U64.pack(before + 1), U64.pack(floor + 1)):
        tree.tombstones.store(tombstone, None)
        what, key = tombstone[8:9], tombstone[9:]
        if what == TOMBSTONE_BLOB:
            tree.blobs.store(key, None)
            tree.tombstone_bytes -= U64.unpack(unseal("graves", tombstone, record))[0]
        else:
            tree.gone.store(key, None)
        yield from _worked(ctx, 1)


def in_pages(
    ctx: ApplyContext, table: Table, start: bytes, stop: bytes | None
) -> Iterator[tuple[bytes, bytes]]:
    """Scan a key range in pages, so that the caller may write or yield between two records."""
    while page := list(islice(ctx.txn.scan(table, start, stop), 4 * STEP_OPERATIONS)):
        yield from page
        start = page[-1][0] + b"\0"


def _forget_ended(ctx: ApplyContext) -> None:
    """Delete the records of ended sessions whose retention has elapsed. Very many can be due at
    once, so any beyond _FORGOTTEN_MAX are left for later blocks."""
    table = ctx.tables.ended_order
    ctx.ended_due = None
    due: list[bytes] = []
    for key, _ in ctx.txn.scan(table, b""):
        due_ms = U64.unpack_from(key)[0]
        if due_ms > ctx.log_ms or len(due) == _FORGOTTEN_MAX:
            ctx.ended_due = due_ms
            break
        due.append(key)
    for key in due:
        ctx.drop("ended_order", key)
        ctx.drop("ended", key[8:])
