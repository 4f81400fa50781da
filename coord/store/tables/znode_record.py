"""Encodes znode records, laid out so that a reply's stat and data are slices of the record.

offset  bytes
0       4      CRC-32 of key ‖ the remaining bytes
4       68     Stat, as every reply carries it
72      8      revision of the last change that history recorded (data or ACL)
80      1      flags: BLOB, TTL, CONTAINER, NULL, WIDE, WAITER
81      2      length of the ACL
83      2      length of the path
85             with WIDE: the two lengths as u32, in place of those above, which are 65,535,
               path, ACL (msgpack; empty: world:anyone may do everything),
               with TTL: ttl_ms u64, log_ms of the last write u64,
               data, or with BLOB the 10-byte key of the data in table ``blobs``
"""

from __future__ import annotations

import struct
from typing import Any, Final, NamedTuple

import msgpack

from coord.model import acl as acls
from coord.model.acl import Acl
from coord.model.errors import InvalidAclError
from coord.model.features import LEVEL_2, Bounds

BLOB: Final = 1
TTL: Final = 2
CONTAINER: Final = 4
NULL: Final = 8
"""The data is empty, and null to ZooKeeper clients."""
WIDE: Final = 16
"""The path or the ACL is longer than 65,535 bytes."""
WAITER: Final = 32
"""A contender that accepts a grant from ``coord.store.apply.lock_grants``."""

NODE: Final = struct.Struct(">IqqqqiiiQiiqQBHH")
"""crc, the eleven fields of Stat, changed, flags, ACL length, path length."""
STAMPED: Final = struct.Struct(">IqqqqiiiQiiqQ")
"""crc, Stat and changed: what a new node begins with."""
INITIAL: Final = struct.Struct(">4x8s8s8s8s12xQi4x8s8s")
"""``STAMPED`` of a new node, with the revision and the time already packed: czxid, mzxid, ctime,
mtime, owner, data length, pzxid, changed."""
WRITTEN: Final = struct.Struct(">4x8s8x8s8xi16s4x12s8sBHH")
"""What a write reads of the old record: czxid, ctime, version, (cversion, aversion, owner),
(child count, pzxid), changed, flags, ACL length, path length."""
REWRITTEN: Final = struct.Struct(">4x8s8s8s8si16si12s8s")
"""What it makes: czxid, mzxid, ctime, mtime, version, (…), data length, (…), changed. Numbers that
are only passed on stay bytes."""
CHILDREN: Final = struct.Struct(">iiQiiq")
"""cversion, aversion, ephemeral owner, data length, child count, pzxid: at CHILDREN_AT."""
DELETABLE: Final = struct.Struct(">36xi8xQ4xi")
"""What a delete checks: version, ephemeral owner, child count."""
REMOVED: Final = struct.Struct(">72x8sBHH")
"""What it then reads: changed, flags, ACL length, path length."""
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

INT32_MAX: Final = 2**31 - 1
_U16_MAX: Final = 2**16 - 1
_OPEN_WIRE: Final = [[31, "world", "anyone"]]


class Node(NamedTuple):
    """A stored node, taken apart. Field order is that of ``NODE``."""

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
        """Take a record apart."""
        fields = NODE.unpack_from(record)
        if record[FLAGS_AT] & WIDE:
            fields = fields[:-2] + _WIDE_LENGTHS.unpack_from(record, PATH_AT)
        return tuple.__new__(cls, fields)

    def head(self) -> bytes:
        """The record up to its path."""
        return STAMPED.pack(*self[:-3]) + pack_shape(self.flags, self.acl_length, self.path_length)

    @property
    def path_at(self) -> int:
        """Offset of the path."""
        return PATH_AT + _WIDE_LENGTHS.size if self.flags & WIDE else PATH_AT

    @property
    def acl_at(self) -> int:
        """Offset of the ACL."""
        return self.path_at + self.path_length

    @property
    def ttl_at(self) -> int:
        """Offset of the time to live, if it has one."""
        return self.path_at + self.path_length + self.acl_length

    @property
    def data_at(self) -> int:
        """Offset of the data, or of the key of the data that lies apart."""
        return self.ttl_at + (TTL_FIELDS.size if self.flags & TTL else 0)


def pack_shape(flags: int, acl_length: int, path_length: int) -> bytes:
    """The record from FLAGS_AT up to its path. The lengths decide the flag WIDE."""
    if acl_length <= _U16_MAX and path_length <= _U16_MAX:
        return _SHAPE.pack(flags & ~WIDE, acl_length, path_length)
    short = _SHAPE.pack(flags | WIDE, _U16_MAX, _U16_MAX)
    return short + _WIDE_LENGTHS.pack(acl_length, path_length)


def offsets_of(record: bytes) -> tuple[int, int, int]:
    """Where the path starts, where the ACL starts, and where it ends."""
    flags, acl_length, path_length = _SHAPE.unpack_from(record, FLAGS_AT)
    at = PATH_AT
    if flags & WIDE:
        acl_length, path_length = _WIDE_LENGTHS.unpack_from(record, at)
        at += _WIDE_LENGTHS.size
    return at, at + path_length, at + path_length + acl_length


def is_at(record: bytes, path: bytes) -> bool:
    """Whether a record is that of the node at ``path`` and not of one whose key collides."""
    if record[FLAGS_AT] & WIDE:
        return raw_path_of(record) == path
    length = record[PATH_AT - 2] << 8 | record[PATH_AT - 1]
    return length == len(path) and record.startswith(path, PATH_AT)


def raw_path_of(record: bytes) -> bytes:
    """The node's path as it is stored."""
    start, end, _ = offsets_of(record)
    return record[start:end]


def path_of(record: bytes) -> str:
    """The node's path."""
    return raw_path_of(record).decode()


def acl_of(record: bytes) -> tuple[Acl, ...]:
    """The node's ACL."""
    return acls.unpack(packed_acl_of(record))


def packed_acl_of(record: bytes) -> bytes:
    """The node's ACL as it is stored."""
    _, start, end = offsets_of(record)
    return record[start:end]


def pack_acl(entries: Any, bounds: Bounds = LEVEL_2) -> bytes:
    """The stored form of an ACL as it came in a command; an open one is empty. ``acl.unpack`` is
    the inverse.

    Raises InvalidAclError if it is empty, too long, has an entry that is none, or is a text: the
    gateway's reason why the caller's ACL does not stand for one (it could not refuse it at once,
    because other errors come first).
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


def wrap32(value: int) -> int:
    """A counter of the Stat after it grew: 32 bits, signed, as ZooKeeper's overflow."""
    return value - 2**32 if value > INT32_MAX else value


def children_created(cversion: int, children: int) -> int:
    """How many children a node ever had: numbers its sequential children.

    ``cversion`` is the client's form, 2 × created − children (``model.znode.Stat``). Counts 2³¹
    children and starts again at 0.
    """
    return (cversion + children & 0xFFFF_FFFF) >> 1
