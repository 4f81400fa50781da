"""Collects the parts of a write that is too large for one log entry.

Each part arrives in its own entry and is stored in the table ``facts``, so that it survives
restarts and is included in snapshots. Parts are deleted when they are joined, when the first part
of another write of the same session is accepted, or when the session ends.
"""

from __future__ import annotations

import struct
from collections.abc import Generator
from typing import Any, Final

from coord.model import requests
from coord.model.errors import SequenceGapError
from coord.store.apply.batch import ApplyContext, obstacle
from coord.store.apply.long_commands import fields_in_steps
from coord.store.tables.schema import CRC_BYTES

_KEY: Final = struct.Struct(">6sQH")
_WRITE: Final = struct.Struct(">QQ")
"""The session generation and sequence number of the write, stored in front of each part."""


def keep_part(
    ctx: ApplyContext, session: int, generation: int, seq: int, number: int, part: bytes
) -> None:
    """Store a part if it is the first missing part of the session's next write. Ignore any other
    part, such as a duplicate."""
    ctx.batch.parts.append((session, generation, seq, number))
    row = ctx.sessions.get(session)
    if row is None or (row.generation, row.last_seq + 1) != (generation, seq):
        return
    if _stored_part(ctx, session, generation, seq, number) is not None:
        return
    if number == 0:
        drop_parts(ctx, session)
    elif _stored_part(ctx, session, generation, seq, number - 1) is None:
        return
    ctx.put("facts", _key(session, number), _WRITE.pack(generation, seq) + part)


def join_parts(
    ctx: ApplyContext, session: int, generation: int, seq: int, count: int
) -> Generator[None, None, list[Any] | None]:
    """Join and delete the stored parts, and return the decoded write. If parts are missing or the
    write is not the session's next one, produce its reply and return None."""
    row = ctx.sessions.get(session)
    # The limit on writes in flight depends on the write's ``acked`` field, which is unknown until
    # the parts are decoded. Pass seq − 1 as ``acked`` to postpone that check.
    refused = obstacle(row, generation, seq, seq - 1, ctx.limits.writes_in_flight)
    if refused is None and _stored_part(ctx, session, generation, seq, count - 1) is None:
        refused = SequenceGapError.code, (f"parts of write {seq} are missing",)
    if refused is not None:
        ctx.answer(requests.MULTI, session, generation, seq, *refused)
        return None
    parts: list[memoryview] = []
    for number in range(count):
        part = _stored_part(ctx, session, generation, seq, number)
        assert part is not None, "parts are stored in order"
        parts.append(part)
        ctx.drop("facts", _key(session, number))
        yield
    whole = b"".join(parts)
    parts.clear()
    yield
    return (yield from fields_in_steps(whole))


def _stored_part(
    ctx: ApplyContext, session: int, generation: int, seq: int, number: int
) -> memoryview | None:
    record = ctx.others("facts").load(_key(session, number))
    if record is None or not record.startswith(_WRITE.pack(generation, seq), CRC_BYTES):
        return None
    return memoryview(record)[CRC_BYTES + _WRITE.size :]


def drop_parts(ctx: ApplyContext, session: int) -> None:
    """Delete the parts of a write that was never completed."""
    number = 0
    while ctx.others("facts").load(_key(session, number)) is not None:
        ctx.drop("facts", _key(session, number))
        number += 1


def _key(session: int, number: int) -> bytes:
    return _KEY.pack(b"parts/", session, number)
