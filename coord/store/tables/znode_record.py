"""Encodes znode records, laid out so that a reply's stat and data can be sliced from them.

offset  bytes
0       4      CRC-32 computed over the record's key and the rest of the record
4       68     Stat, encoded as in a reply
72      8      ``changed``: revision of the last create, set or set_acl (mzxid after an import)
80      1      flags: BLOB, TTL, CONTAINER, NULL, WIDE, WAITER
81      2      length of the ACL
83      2      length of the path
85      8      with WIDE only: the ACL and path lengths as u32 (both fields above then hold 65,535)
        any    path
        any    ACL in msgpack, or nothing for the open ACL (world:anyone may do everything)
        16     with TTL only: ttl_ms (u64), and log_ms of the last create or set (u64)
        any    data, or with BLOB the 10-byte key of the data in table ``blobs``
"""

from __future__ import annotations

import struct
from typing import Any, Final, NamedTuple

import msgpack

from coord.model import acl as acls
from coord.model.acl import Acl
from coord.model.errors import InvalidAclError
from coord.model.features import LEVEL_2, Bounds
from coord.model.znode import CreateMode

BLOB: Final = 1
TTL: Final = 2
CONTAINER: Final = 4
NULL: Final = 8
"""Flags a znode whose data is null for ZooKeeper clients. The stored data is empty."""
WIDE: Final = 16
"""Flags a znode whose path or ACL is longer than 65,535 bytes."""
WAITER: Final = 32
"""Flags a lock contender to which the server may pass the lock directly (``apply.lock_grants``)."""

NODE: Final = struct.Struct(">IqqqqiiiQiiqQBHH")
"""A record's fixed-size fields: crc, Stat, changed, flags, ACL length, path length."""
STAMPED: Final = struct.Struct(">IqqqqiiiQiiqQ")
"""The start of a record: crc, Stat and ``changed``."""
INITIAL: Final = struct.Struct(">4x8s8s8s8s12xQi4x8s8s")
"""``STAMPED`` for a new znode, with the revisions and times already packed: czxid, mzxid, ctime,
mtime, owner, data length, pzxid, changed."""
WRITTEN: Final = struct.Struct(">4x8s8x8s8xi16s4x12s8sBHH")
"""Fields that a set reads from the old record: czxid, ctime, version, (cversion, aversion,
owner), (child count, pzxid), changed, flags, ACL length, path length."""
WrittenFields = tuple[bytes, bytes, int, bytes, bytes, bytes, int, int, int]
"""The result of unpacking ``WRITTEN``. With these types, mypyc computes with machine integers."""
REWRITTEN: Final = struct.Struct(">4x8s8s8s8si16si12s8s")
"""Fields that a set writes: czxid, mzxid, ctime, mtime, version, (cversion, aversion, owner),
data length, (child count, pzxid), changed. Fields that are only copied stay packed."""
CHILDREN: Final = struct.Struct(">iiQiiq")
"""The fields at CHILDREN_AT: cversion, aversion, owner, data length, child count, pzxid."""
DELETABLE: Final = struct.Struct(">36xi8xQ4xi")
"""Fields that a delete reads before its version check: version, ephemeral owner, child count."""
REMOVED: Final = struct.Struct(">72x8sBHH")
"""Fields that a delete reads after its checks: changed, flags, ACL length, path length."""
TTL_FIELDS: Final = struct.Struct(">QQ")
_SHAPE: Final = struct.Struct(">BHH")
_WIDE_LENGTHS: Final = struct.Struct(">II")

STAT_AT: Final = 4
STAT_END: Final = 72
FLAGS_AT: Final = 80
PATH_AT: Final = 85
CHILDREN_AT: Final = 40
OWNER_AT: Final = 48
OWNER_END: Final = 56
assert NODE.size == WRITTEN.size == REMOVED.size == PATH_AT
assert STAMPED.size == INITIAL.size == REWRITTEN.size == FLAGS_AT
assert CHILDREN_AT + CHILDREN.size == STAT_END

_U16_MAX: Final = 2**16 - 1
_OPEN_WIRE: Final = [[31, "world", "anyone"]]


class Node(NamedTuple):
    """The decoded fixed-size fields of a znode record, in the order of ``NODE``."""

    crc: int
    czxid: int
    mzxid: int
    ctime_ms: int
    mtime_ms: int
    version: int
    cversion: int
    aversion: int
    owner: int
    data_length: int
    children: int
    pzxid: int
    changed: int
    flags: int
    acl_length: int
    path_length: int

    @classmethod
    def of(cls, record: bytes) -> Node:
        fields = NODE.unpack_from(record)
        if record[FLAGS_AT] & WIDE:
            fields = fields[:-2] + _WIDE_LENGTHS.unpack_from(record, PATH_AT)
        return tuple.__new__(cls, fields)

    def head(self) -> bytes:
        """Encode the part of the record that precedes the path."""
        return STAMPED.pack(*self[:-3]) + pack_shape(self.flags, self.acl_length, self.path_length)

    @property
    def path_at(self) -> int:
        return PATH_AT + _WIDE_LENGTHS.size if self.flags & WIDE else PATH_AT

    @property
    def acl_at(self) -> int:
        return self.path_at + self.path_length

    @property
    def ttl_at(self) -> int:
        """The offset just after the ACL, where a TTL znode has its ``TTL_FIELDS``."""
        return self.path_at + self.path_length + self.acl_length

    @property
    def data_at(self) -> int:
        return self.ttl_at + (TTL_FIELDS.size if self.flags & TTL else 0)


def pack_shape(flags: int, acl_length: int, path_length: int) -> bytes:
    """Pack the flags and the ACL and path lengths, which precede the path in a record. Sets WIDE if
    a length needs more than 16 bits, and clears it otherwise."""
    if acl_length <= _U16_MAX and path_length <= _U16_MAX:
        return _SHAPE.pack(flags & ~WIDE, acl_length, path_length)
    short = _SHAPE.pack(flags | WIDE, _U16_MAX, _U16_MAX)
    return short + _WIDE_LENGTHS.pack(acl_length, path_length)


def offsets_of(record: bytes) -> tuple[int, int, int]:
    """The offsets of the path, of the ACL, and of the end of the ACL."""
    flags, acl_length, path_length = _SHAPE.unpack_from(record, FLAGS_AT)
    at = PATH_AT
    if flags & WIDE:
        acl_length, path_length = _WIDE_LENGTHS.unpack_from(record, at)
        at += _WIDE_LENGTHS.size
    return at, at + path_length, at + path_length + acl_length


def is_at(record: bytes, path: bytes) -> bool:
    """Whether the record belongs to ``path``. Keys contain hashes, so two paths can share a key."""
    if record[FLAGS_AT] & WIDE:
        return raw_path_of(record) == path
    length = record[PATH_AT - 2] << 8 | record[PATH_AT - 1]
    return length == len(path) and record.startswith(path, PATH_AT)


def raw_path_of(record: bytes) -> bytes:
    start, end, _ = offsets_of(record)
    return record[start:end]


def path_of(record: bytes) -> str:
    return raw_path_of(record).decode()


def type_of(record: bytes) -> tuple[CreateMode, int]:
    """The znode's create mode (never a sequential one) and its TTL in milliseconds, or 0."""
    node = Node.of(record)
    if node.flags & CONTAINER:
        return CreateMode.CONTAINER, 0
    if node.flags & TTL:
        return CreateMode.PERSISTENT_TTL, TTL_FIELDS.unpack_from(record, node.ttl_at)[0]
    return CreateMode.EPHEMERAL if node.owner else CreateMode.PERSISTENT, 0


def acl_of(record: bytes) -> tuple[Acl, ...]:
    return acls.unpack(packed_acl_of(record))


def packed_acl_of(record: bytes) -> bytes:
    _, start, end = offsets_of(record)
    return record[start:end]


def pack_acl(entries: Any, bounds: Bounds = LEVEL_2) -> bytes:
    """Convert a command's ACL to its stored form, which is empty for the open ACL.

    ``acl.unpack`` decodes it. Raises InvalidAclError if the ACL is empty or too long, has a
    malformed entry, or is a string. A string is an error message that the gateway has put in place
    of an invalid ACL. The gateway does not refuse the write itself, because the state machine may
    find another error that takes precedence.
    """
    if entries == _OPEN_WIRE:
        return b""
    if isinstance(entries, str):
        raise InvalidAclError(entries)
    if not isinstance(entries, list | tuple) or not 0 < len(entries) <= bounds.acl_entries:
        raise InvalidAclError(f"an ACL has 1 to {bounds.acl_entries} entries")
    for entry in entries:
        if not _is_entry(entry, bounds.permissions):
            raise InvalidAclError(f"not an ACL entry (permissions, scheme, id): {entry!r}")
    kept = entries if bounds.acl_repeats else list(dict.fromkeys(map(tuple, entries)))
    packed: bytes = msgpack.packb(kept)
    if len(packed) > bounds.acl_bytes:
        raise InvalidAclError(f"the ACL is longer than {bounds.acl_bytes} bytes")
    return b"" if len(kept) == 1 and list(kept[0]) == _OPEN_WIRE[0] else packed


def _is_entry(entry: Any, permissions: range) -> bool:
    return (
        isinstance(entry, (list, tuple))
        and len(entry) == 3
        and isinstance(entry[0], int)
        and entry[0] in permissions
        and isinstance(entry[1], str)
        and isinstance(entry[2], str)
        and bool(entry[1])
    )
