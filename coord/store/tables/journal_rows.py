"""Encodes journal rows, which record entries' effects for history, watch replay and retries.

Rows are stored in *blocks*, each of which is one record of the journal table. Block b holds the
rows of entries 64·b + 1 … 64·b + 64 in order. Some entries, such as no-ops and duplicate writes,
have no row. Row layout:

    offset  bytes
    0       4     length of the row
    4       8     index of the entry = revision
    12      16    wall_ms, log_ms
    28      2     kind: the opcode
    30      4     error code, or 0 for success
    34      24    session, seq, acked (the session's results up to this seq may be dropped)
    58      1     number of separate records that hold the changes (keys: ``spill_key``)
    59      1     length of the address
    60      4     length of the extra part
    64            address of the session's client
                  extra part: empty, or msgpack [who, detail]
                  changes

``who`` holds the client's identities. ``detail`` depends on the entry:

- a transaction with a failed operation: [message, error codes];
- any other failed write: the error message;
- a successful transaction: its opcodes, as bytes;
- the end of a session: the reason.

If an entry has large changes or more than 8 changes, they are all stored outside the block, so that
adding a row to the block does not rewrite them. A change holds the znode's record before and after
the write:

    0       1     kind (``ChangeKind``)
    1       8     previous revision in the history of the path, 0: none
    9       8     lengths of the old and the new record, 0: no such record
    17            the two znode records, without their checksums
"""

from __future__ import annotations

import struct
from collections.abc import Callable, Iterator
from typing import Any, Final, NamedTuple

import msgpack

from coord.model import requests
from coord.model.commands import STAMP
from coord.model.errors import CorruptionError
from coord.model.limits import JOURNAL_BLOCK_ENTRIES
from coord.model.operations import ZNODE_WRITE_OPCODES
from coord.store.tables.schema import CRC_BYTES, NO_CRC, U64
from coord.store.tables.znode_record import STAT_AT, STAT_END, path_of, raw_path_of

ROW: Final = struct.Struct(">IQ16sHiQQQBBI")
ROW_HEAD: Final = struct.Struct(">I8s16sHiQQQBBI")
"""The same layout as ``ROW``, for callers that have already packed the index into 8 bytes."""
CHANGE: Final = struct.Struct(">BQII")
CHANGE_HEAD: Final = struct.Struct(">B8sII")
"""The same layout as ``CHANGE``, for callers that have already packed the previous revision."""
CHANGES_INLINE_MAX: Final = 8
CHANGE_INLINE_BYTES_MAX: Final = 256 * 1_024
"""The largest change that a row may hold. If an entry has a larger one, all of the entry's changes
are stored outside the row. At feature level 1, no change is that large."""
ADDRESS_CHARS_MAX: Final = 63
"""A session's client address is cut to this many characters. Even at 4 bytes per character, the
address's length then fits the row's one-byte field."""

_PATTERN_BYTES_MAX: Final = 1_024
_SPILL_KEY: Final = struct.Struct(">QQ")
_SHIFT: Final = JOURNAL_BLOCK_ENTRIES.bit_length() - 1
assert 1 << _SHIFT == JOURNAL_BLOCK_ENTRIES


class ChangeRow(NamedTuple):
    """One change to a znode. ``old`` and ``new`` are the znode's records before and after it, or
    None if the znode did not exist. The journal stores no checksums for these records, so each
    starts with NO_CRC instead."""

    kind: int
    previous: int
    old: bytes | None
    new: bytes | None

    @property
    def path(self) -> str:
        return path_of(self.new or self.old or b"")


_pack: Final = msgpack.Packer(autoreset=True).pack


class Row(NamedTuple):
    """A decoded journal row. ``tail`` holds the packed changes, unless they are stored
    separately."""

    revision: int
    wall_ms: int
    log_ms: int
    kind: int
    code: int
    session: int
    seq: int
    acked: int
    spilled: int
    address: str
    extra: bytes
    tail: bytes

    @property
    def who(self) -> Any:
        """The writing client's identities, or None if the row records none."""
        return msgpack.unpackb(self.extra, use_list=False)[0] if self.extra else None

    @property
    def detail(self) -> Any:
        return msgpack.unpackb(self.extra, use_list=False)[1] if self.extra else None


def block_of(index: int) -> int:
    return (index - 1) >> _SHIFT


def block_end(block: int) -> int:
    """Index of the last entry of a block."""
    return (block + 1) << _SHIFT


def block_key(block: int) -> bytes:
    return U64.pack(block)


def spill_key(index: int, number: int = 0) -> bytes:
    """The key of a record that holds an entry's changes outside its row."""
    key = _SPILL_KEY.pack((index - 1) >> _SHIFT, index)
    return key + bytes([number]) if number else key


def pack_extra(who: Any, detail: Any) -> bytes:
    if who is None and detail is None:
        return b""
    packed: bytes = _pack((who, detail))
    return packed


def pack_change(kind: int, previous: int, old: bytes, new: bytes) -> bytes:
    """Encode a change. ``old`` and ``new`` are whole records, or empty if there is none."""
    before, after = old[CRC_BYTES:], new[CRC_BYTES:]
    return CHANGE.pack(kind, previous, len(before), len(after)) + before + after


def rows_of(body: bytes) -> Iterator[Row]:
    """The rows of a block's body. Raises CorruptionError."""
    at, end = 0, len(body)
    while at < end:
        try:
            row, at = _row(body, at)
        except (struct.error, UnicodeDecodeError) as error:
            raise CorruptionError(f"a journal row does not decode: {error}") from error
        yield row


def _row(body: bytes, start: int) -> tuple[Row, int]:
    length, revision, stamp, kind, code, session, seq, acked, spilled, address_length, extra = (
        ROW.unpack_from(body, start)
    )
    wall_ms, log_ms = STAMP.unpack(stamp)
    address_at = start + ROW.size
    extra_at = address_at + address_length
    end = start + length
    row = Row(
        revision,
        wall_ms,
        log_ms,
        kind,
        code,
        session,
        seq,
        acked,
        spilled,
        body[address_at:extra_at].decode(),
        body[extra_at : extra_at + extra],
        body[extra_at + extra : end],
    )
    return row, end


def changes_of(row: Row, read: Callable[[bytes], bytes]) -> list[ChangeRow]:
    """The row's changes. ``read(key)`` must return the body of the journal record stored under
    ``key``, or raise if the record is missing."""
    if not row.spilled:
        return unpack_changes(row.tail)
    records = (read(spill_key(row.revision, number)) for number in range(row.spilled))
    return [change for packed in records for change in unpack_changes(packed)]


def unpack_changes(packed: bytes) -> list[ChangeRow]:
    found: list[ChangeRow] = []
    at = 0
    while at < len(packed):
        kind, previous, before, after = CHANGE.unpack_from(packed, at)
        old_at = at + CHANGE.size
        new_at = old_at + before
        at = new_at + after
        old = NO_CRC + packed[old_at:new_at] if before else None
        new = NO_CRC + packed[new_at:at] if after else None
        found.append(ChangeRow(kind, previous, old, new))
    return found


def count_changes(packed: bytes, most: int) -> int:
    at = count = 0
    while at < len(packed) and count < most:
        _, _, before, after = CHANGE.unpack_from(packed, at)
        at, count = at + CHANGE.size + before + after, count + 1
    return count


def search_pattern(path: bytes) -> bytes:
    """A byte string that every record of the znode contains. For a path of up to 1 KiB it includes
    the path's length, so that descendants' paths shorter than 64 KiB do not match."""
    # Only the end of a long path is used, because ``bytes.find`` takes milliseconds to preprocess a
    # very long pattern.
    return (
        path[-_PATTERN_BYTES_MAX:]
        if len(path) > _PATTERN_BYTES_MAX
        else len(path).to_bytes(2) + path
    )


def changes_to(packed: bytes, path: bytes) -> Iterator[ChangeRow]:
    """The changes in ``packed`` that affect ``path``. Only changes that contain its
    ``search_pattern`` are decoded."""
    pattern = search_pattern(path)
    at, hit = 0, packed.find(pattern)
    while hit >= 0:
        _, _, before, after = CHANGE.unpack_from(packed, at)
        end = at + CHANGE.size + before + after
        if hit < end:
            (change,) = unpack_changes(packed[at:end])
            if raw_path_of(change.new or change.old or b"") == path:
                yield change
            hit = packed.find(pattern, end)
        at = end


def body_of(row: Row, changes: list[ChangeRow]) -> tuple[Any, ...]:
    """Reconstruct a write's reply body from its row and changes."""
    detail = row.detail
    if row.code:
        return detail if isinstance(detail, tuple) else (detail,)
    following = iter(changes)
    if row.kind != requests.MULTI:
        return _operation_body(row.kind, following)
    return tuple((0, *_operation_body(kind, following)) for kind in detail)


def _operation_body(kind: int, changes: Iterator[ChangeRow]) -> tuple[Any, ...]:
    if kind == requests.CREATE:
        created = next(changes)
        assert created.new is not None, "a created node has a record"
        return (created.path, created.new[STAT_AT:STAT_END])
    if kind == requests.DELETE:
        next(changes)
    elif kind in ZNODE_WRITE_OPCODES:
        written = next(changes)
        assert written.new is not None, "a written node has a record"
        return (written.new[STAT_AT:STAT_END],)
    return ()
