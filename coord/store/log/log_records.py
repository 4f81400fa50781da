"""Encodes the records in the Raft log's LMDB file: entry batches, and metadata (table ``meta``).

A batch is one record. Its key is the first index (u64, big-endian) and its value is
``crc32 ‖ term ‖ kind ‖ count ‖ msgpack array of payloads``. LMDB has no checksums, so decoding
checks this CRC. It covers the key too, to detect data read from the wrong location.
"""

from __future__ import annotations

import struct
from collections.abc import Callable
from typing import Any, Final, NamedTuple
from zlib import crc32

import msgpack

from coord.model.errors import CorruptionError
from coord.raft.types import (
    EntryKind,
    HardState,
    Incarnation,
    Index,
    LogSlice,
    Membership,
    NodeId,
    SnapshotMeta,
    Term,
)

STORED_SLICE_BYTES_MAX: Final = 1 << 20
"""Larger entry batches are split if possible, to bound what a truncation rewrites and a lookup
decodes."""

_KEY: Final = struct.Struct(">Q")
_CRC: Final = struct.Struct(">I")
_HEAD: Final = struct.Struct(">QBI")
_BODY_AT: Final = _CRC.size
_ENTRIES_AT: Final = _CRC.size + _HEAD.size

key_of: Final = _KEY.pack

_pack: Final[Callable[[Any], bytes]] = msgpack.Packer().pack
"""A shared msgpack packer, because ``packb`` allocates a packer and its buffer for each call."""


def index_of(key: bytes) -> Index:
    return Index(_KEY.unpack(key)[0])


def encode_slice(entries: LogSlice) -> tuple[bytes, bytes]:
    key = key_of(entries.first)
    body = _HEAD.pack(entries.term, entries.kind, len(entries.payloads)) + _pack(entries.payloads)
    return key, _CRC.pack(crc32(body, crc32(key))) + body


def decode_slice(name: str, key: bytes, value: bytes) -> LogSlice:
    """Inverse of ``encode_slice``. Raises CorruptionError."""
    _check_slice(name, key, value)
    term, kind, count = _HEAD.unpack_from(value, _BODY_AT)
    payloads = msgpack.unpackb(memoryview(value)[_ENTRIES_AT:])
    assert len(payloads) == count, "a batch with a valid checksum has the wrong number of entries"
    return LogSlice(index_of(key), Term(term), EntryKind(kind), payloads)


def slice_head(name: str, key: bytes, value: bytes) -> tuple[Index, Index, Term]:
    """Verify an entry batch's checksum, and return its first index, last index and term."""
    _check_slice(name, key, value)
    term, _, count = _HEAD.unpack_from(value, _BODY_AT)
    first = index_of(key)
    return first, Index(first + count - 1), Term(term)


def _check_slice(name: str, key: bytes, value: bytes) -> None:
    if len(key) != _KEY.size:
        raise CorruptionError(f"{name}: table log: key {key.hex()} is not a valid index")
    check_record(name, "log", f"entry {index_of(key)}", key, value)


def split_slice(entries: LogSlice) -> list[LogSlice]:
    """Split an entry batch into parts with at most STORED_SLICE_BYTES_MAX of payload. A larger
    entry gets a part of its own."""
    if sum(map(len, entries.payloads)) <= STORED_SLICE_BYTES_MAX:
        return [entries]
    slices: list[LogSlice] = []
    begin = size = 0
    for at, payload in enumerate(entries.payloads):
        if size and size + len(payload) > STORED_SLICE_BYTES_MAX:
            slices.append(_sub_slice(entries, begin, at))
            begin, size = at, 0
        size += len(payload)
    slices.append(_sub_slice(entries, begin, len(entries.payloads)))
    return slices


def _sub_slice(entries: LogSlice, begin: int, end: int) -> LogSlice:
    return LogSlice(
        Index(entries.first + begin), entries.term, entries.kind, entries.payloads[begin:end]
    )


def seal(key: bytes, body: bytes) -> bytes:
    return _CRC.pack(crc32(body, crc32(key))) + body


def check_record(name: str, table: str, what: str, key: bytes, value: bytes) -> None:
    """Raise CorruptionError unless the checksum in front of ``value`` is right."""
    if len(value) < _BODY_AT:
        raise CorruptionError(f"{name}: table {table}, {what}: only {len(value)} bytes")
    stored: int = _CRC.unpack_from(value)[0]
    actual = crc32(memoryview(value)[_BODY_AT:], crc32(key))
    if stored != actual:
        raise CorruptionError(
            f"{name}: table {table}, {what}: checksum is {actual:08x}, recorded {stored:08x}"
        )


class CleanShutdownMarker(NamedTuple):
    """A record in the log's metadata that tells startup whether the tree's file is safe to open.

    Invariant: ``clean`` is False whenever the file may have unsynced changes.
    """

    clean: bool = True
    boot_id: str = ""
    """The operating system's boot id when the tree was last built or opened for writing, or "" if
    unknown."""
    device: int = 0
    inode: int = 0
    """``device`` and ``inode`` identify the tree's data file. Both are 0 while a new tree is being
    built, and after the tree was marked for a rebuild."""
    generation: int = 0
    """The number in the name of the tree's directory, or 0 if there has never been a tree."""


class Identity(NamedTuple):
    """The server that owns a data directory, and the directory's random id (its incarnation)."""

    node_id: NodeId
    incarnation: Incarnation


class MetaRecord:
    """Codec of one record of the table ``meta``."""

    __slots__ = ("_from", "_to", "key")

    def __init__(self, key: bytes, to: Callable[[Any], Any], back: Callable[[Any], Any]) -> None:
        self.key = key
        self._to = to
        self._from = back

    def encode(self, value: Any) -> bytes:
        return seal(self.key, _pack(self._to(value)))

    def decode(self, name: str, record: bytes) -> Any:
        """Verify the checksum and decode. Raises CorruptionError."""
        check_record(name, "meta", self.key.decode(), self.key, record)
        return self._from(msgpack.unpackb(memoryview(record)[_BODY_AT:]))


def _plain(value: Any) -> Any:
    return value


def meta_to_list(meta: SnapshotMeta) -> list[Any]:
    return [meta.index, meta.term, meta.membership.encode(), meta.checksum, meta.length]


def meta_from_list(parts: list[Any]) -> SnapshotMeta:
    index, term, membership, checksum, length = parts
    return SnapshotMeta(index, term, Membership.decode(membership), checksum, length)


FORMAT: Final = MetaRecord(b"format", _plain, _plain)
IDENTITY: Final = MetaRecord(b"identity", list, lambda parts: Identity(*parts))
CLUSTER: Final = MetaRecord(b"cluster", _plain, _plain)
HARD_STATE: Final = MetaRecord(
    b"hard_state", lambda state: [state.term, state.vote], lambda parts: HardState(*parts)
)
MEMBERSHIP: Final = MetaRecord(b"membership", Membership.encode, Membership.decode)
GUEST: Final = MetaRecord(b"guest", _plain, _plain)
"""Stores whether a joining server has yet to record that a committed membership lists it."""
MARKER: Final = MetaRecord(b"marker", meta_to_list, meta_from_list)
SHUTDOWN_MARKER: Final = MetaRecord(b"trust", list, lambda parts: CleanShutdownMarker(*parts))
