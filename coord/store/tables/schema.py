"""Defines the tables in the tree's LMDB file (environment), their keys and their record checksums.

The layout of each table is listed in ``docs/internals/storage.md``.

Every record starts with a CRC-32 of its key and its remaining bytes. The state digest covers all
tables except ``meta``, where the digest itself is stored. Servers at the same applied index must
hold the same bytes in the covered tables.

Integers in keys are big-endian, so that keys sort numerically.
"""

from __future__ import annotations

import struct
from functools import lru_cache
from hashlib import blake2b
from typing import Final, NamedTuple
from zlib import crc32

from coord.model.errors import CorruptionError
from coord.model.limits import SHORT_NAME_BYTES_MAX
from coord.model.paths import REMEMBERED_MAX
from coord.store.engine.kv import Environment, Table

FORMAT_VERSION: Final = 1
"""The version of the tree environment's layout."""
NEWEST_FORMAT: Final = 8
"""The highest ``State.format`` that this release opens. Older releases check a tree's format, but
not its feature level. To keep them from opening a tree whose features they lack, the format rises
with the feature level, even if the layout stays the same."""

CRC_BYTES: Final = 4
NO_CRC: Final = bytes(CRC_BYTES)
"""The placeholder for a record's checksum. If the record is written, the real checksum is filled in
when the storage transaction commits."""

U64: Final = struct.Struct(">Q")
_CRC: Final = struct.Struct(">I")
_BLOB: Final = struct.Struct(">QH")

HASH_BYTES: Final = 16
_LONG_NAME_KEPT: Final = 470
"""How many leading bytes of a long znode name are kept in the key. The name's hash follows them.
The result is longer than any name that is stored whole, so it cannot collide with one. The key
still leaves room within LMDB's key size limit for the prefix that a tombstone adds."""
TOMBSTONE_NODE: Final = b"n"
TOMBSTONE_BLOB: Final = b"b"

MEMBERSHIP: Final = b"membership"
CLUSTER: Final = b"cluster"
FEATURE_LEVEL: Final = b"feature_level"
STATE: Final = b"state"
SAMPLES: Final = b"samples"

_LONG_BYTES: Final = 16_384
_PARENTS_CACHED_MAX: Final = 65_536
_FIRST_NAME: Final = b"\x01"


class Tables(NamedTuple):
    """Handles of all tables, in one environment. Field names are table names."""

    nodes: Table
    blobs: Table
    ephemerals: Table
    reap: Table
    gone: Table
    graves: Table
    sessions: Table
    ended: Table
    ended_order: Table
    journal: Table
    facts: Table
    meta: Table


COPIED_BYTES_MAX: Final = 4_096
"""Below this size, copying a record is cheaper than making a view of it."""
SEALED_BY_WRITER: Final = frozenset(("journal", "meta"))
"""The tables for which the tree's write buffer (``WriteBehind``) does not fill in checksums. The
code that writes to these tables computes each record's checksum itself."""
DIGESTED: Final = tuple(name for name in Tables._fields if name != "meta")


def open_tables(env: Environment) -> Tables:
    """Open every table. Missing ones are created unless ``env`` is read-only."""
    return Tables(*(env.table(name) for name in Tables._fields))


def seal(key: bytes, body: bytes) -> bytes:
    return _CRC.pack(crc32(body, crc32(key))) + body


def resealed(key: bytes, record: bytes) -> bytes:
    """Return the record with its real CRC in place of NO_CRC, copying the record only once."""
    body = memoryview(record)[CRC_BYTES:]
    return b"".join((_CRC.pack(crc32(body, crc32(key))), body))


def unseal(table: str, key: bytes, record: bytes) -> bytes:
    """The body of a record. Raises CorruptionError if the checksum does not match."""
    # A value can be as large as 16 MiB, so copy the body only once, then check and return the copy.
    body = record[CRC_BYTES:]
    if not record.startswith(_CRC.pack(crc32(body, crc32(key)))):
        verify(table, key, record)
    return body


def verify(table: str, key: bytes, record: bytes) -> int:
    """The record's checksum. Raises CorruptionError, naming table and key, if it is wrong."""
    body = record[CRC_BYTES:] if len(record) < COPIED_BYTES_MAX else memoryview(record)[CRC_BYTES:]
    computed = crc32(body, crc32(key))
    stored = int.from_bytes(record[:CRC_BYTES], "big")
    if stored != computed or len(record) < CRC_BYTES:
        raise CorruptionError(
            f"tree environment, table {table!r}, key {key.hex()}: checksum is {computed:08x}, "
            f"the record says {stored:08x}"
        )
    return computed


def missing(table: str, key: bytes, what: str) -> CorruptionError:
    """The error for a missing record. ``what`` says why the record should exist."""
    return CorruptionError(
        f"tree environment, table {table!r}, key {key.hex()}: missing, though it is {what}"
    )


class PathKeys:
    """Computes a znode's key: the hash of its parent's path, followed by its ``name_key``.

    The hashes are cached, because most requests involve the same few parents.

    Invariant: the cache holds at most 65,536 parents, of at most 512 bytes each. It is emptied when
    full.
    """

    __slots__ = ("cache",)

    def __init__(self) -> None:
        self.cache: dict[bytes, bytes] = {}

    def prefix(self, parent: bytes) -> bytes:
        """The common key prefix of the children of ``parent``. Pass the path without a trailing
        slash. For the root, pass the empty string."""
        found = self.cache.get(parent)
        if found is None:
            found = parent_hash(parent)
            if len(parent) <= REMEMBERED_MAX:
                if len(self.cache) >= _PARENTS_CACHED_MAX:
                    self.cache.clear()
                self.cache[parent] = found
        return found

    def key(self, path: bytes) -> bytes:
        slash = path.rfind(b"/")
        parent, name = path[:slash], path[slash + 1 :]
        prefix = self.cache.get(parent) or self.prefix(parent)
        return prefix + (name if len(name) <= SHORT_NAME_BYTES_MAX else name_key(name))


def name_key(name: bytes) -> bytes:
    """The part of a znode's key that encodes its name. Children are listed in key order. That is
    also name order, except that a name over 480 bytes may be out of order among names with the same
    first 470 bytes."""
    if len(name) <= SHORT_NAME_BYTES_MAX:
        return name
    return name[:_LONG_NAME_KEPT] + _hash(name)


def listing_order(name: str) -> bytes:
    """The sort key of a name among its siblings."""
    return name_key(name.encode())


def parent_hash(parent: bytes) -> bytes:
    """A 128-bit hash of a parent's path. A collision can be detected, because a znode's record
    holds its full path."""
    return _hash(parent)


def _hash(text: bytes) -> bytes:
    return _long_hash(text) if len(text) > _LONG_BYTES else _blake2b(text)


def _blake2b(text: bytes) -> bytes:
    return blake2b(text, digest_size=HASH_BYTES).digest()


_long_hash: Final = lru_cache(4)(_blake2b)
"""Caches the hashes of very long paths and names. A request computes its znode's key several times,
and hashing a megabyte takes 3 ms."""


def children_range(prefix: bytes, after: bytes = b"") -> tuple[bytes, bytes | None]:
    """The half-open key range of a znode's children that sort after the name ``after``. ``prefix``
    is the hash of the znode's path."""
    start = prefix + name_key(after) + b"\x00" if after else prefix + _FIRST_NAME
    return start, successor(prefix)


def successor(prefix: bytes) -> bytes | None:
    """The lowest key that is as long as ``prefix`` and sorts after all keys that start with
    ``prefix``. None if ``prefix`` is all 0xff bytes."""
    number = int.from_bytes(prefix, "big") + 1
    if number >> (8 * len(prefix)):
        return None
    return number.to_bytes(len(prefix), "big")


def blob_key(revision: int, ordinal: int) -> bytes:
    """The key of a blob, a large value that is stored apart from its znode. It consists of the
    revision that wrote the blob and the blob's number within that revision. An import from
    ZooKeeper takes both numbers from a counter instead."""
    return _BLOB.pack(revision, ordinal)
