"""Defines the tables of the tree environment, their keys and their record checksums.

The layout of each table is listed in ``docs/internals/storage.md``.

Every record starts with the CRC-32 of key ‖ rest, which is checked on each read. The digest covers
all tables except ``meta``, where it is stored. Records depend only on the log: servers at the same
applied index hold the same bytes.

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
"""Layout of the tree environment."""
NEWEST_FORMAT: Final = 3
"""The format in the state record follows the feature level. The layout is the same, but an older
release checks only this number when it opens a tree. This version refuses a newer one."""

CRC_BYTES: Final = 4
NO_CRC: Final = bytes(CRC_BYTES)
"""Stands in front of a record that has been changed and not been committed yet."""

U64: Final = struct.Struct(">Q")
_CRC: Final = struct.Struct(">I")
_BLOB: Final = struct.Struct(">QH")

HASH_BYTES: Final = 16
_LONG_NAME_KEPT: Final = 470
"""With its hash this is longer than any short name, and still fits the key of a grave."""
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
"""Tables whose records already have a checksum when they are stored, so the commit adds none."""
DIGESTED: Final = tuple(name for name in Tables._fields if name != "meta")


def open_tables(env: Environment) -> Tables:
    """Open every table, making the missing ones."""
    return Tables(*(env.table(name) for name in Tables._fields))


def seal(key: bytes, body: bytes) -> bytes:
    """The record of ``body`` under ``key``: its CRC and itself."""
    return _CRC.pack(crc32(body, crc32(key))) + body


def resealed(key: bytes, record: bytes) -> bytes:
    """A record with its real CRC in place of the placeholder. It is copied only once."""
    body = memoryview(record)[CRC_BYTES:]
    return b"".join((_CRC.pack(crc32(body, crc32(key))), body))


def unseal(table: str, key: bytes, record: bytes) -> bytes:
    """The body of a record. Raises CorruptionError if the checksum does not match."""
    body = record[CRC_BYTES:]  # A value can have 16 MiB, so it is copied only once.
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
    """The error of a record that another one names, and that is not there."""
    return CorruptionError(
        f"tree environment, table {table!r}, key {key.hex()}: missing, though it is {what}"
    )


class PathKeys:
    """Keys of nodes. Remembers the hashes of parents: most requests share few of them.

    Invariant: the cache never holds more than 65,536 parents, none of them long; it is
    emptied when full.
    """

    __slots__ = ("cache",)

    def __init__(self) -> None:
        self.cache: dict[bytes, bytes] = {}

    def prefix(self, parent: bytes) -> bytes:
        """What the keys of all children of ``parent`` (no trailing slash) start with."""
        found = self.cache.get(parent)
        if found is None:
            found = parent_hash(parent)
            if len(parent) <= REMEMBERED_MAX:
                if len(self.cache) >= _PARENTS_CACHED_MAX:
                    self.cache.clear()
                self.cache[parent] = found
        return found

    def key(self, path: bytes) -> bytes:
        """Key of the node at an absolute path."""
        slash = path.rfind(b"/")
        parent, name = path[:slash], path[slash + 1 :]
        prefix = self.cache.get(parent) or self.prefix(parent)
        return prefix + (name if len(name) <= SHORT_NAME_BYTES_MAX else name_key(name))


def name_key(name: bytes) -> bytes:
    """What follows the parent's hash in a key. Children are listed in this order, which is that of
    their names unless a long name shares its first 470 bytes with another."""
    if len(name) <= SHORT_NAME_BYTES_MAX:
        return name
    return name[:_LONG_NAME_KEPT] + _hash(name)


def listing_order(name: str) -> bytes:
    """The sort key of a name among its siblings."""
    return name_key(name.encode())


def parent_hash(parent: bytes) -> bytes:
    """128 bits of a parent's path; a record holds its whole path and is compared with it."""
    return _hash(parent)


def _hash(text: bytes) -> bytes:
    return _long_hash(text) if len(text) > _LONG_BYTES else _blake2b(text)


def _blake2b(text: bytes) -> bytes:
    return blake2b(text, digest_size=HASH_BYTES).digest()


_long_hash: Final = lru_cache(4)(_blake2b)
"""A request needs its key several times, and hashing a megabyte takes 3 ms."""


def children_range(prefix: bytes, after: bytes = b"") -> tuple[bytes, bytes | None]:
    """Half-open range of the keys of the children sorted behind ``after``."""
    start = prefix + name_key(after) + b"\x00" if after else prefix + _FIRST_NAME
    return start, successor(prefix)


def successor(prefix: bytes) -> bytes | None:
    """The first key behind all keys that start with ``prefix``; None: there is none."""
    number = int.from_bytes(prefix, "big") + 1
    if number >> (8 * len(prefix)):
        return None
    return number.to_bytes(len(prefix), "big")


def blob_key(revision: int, ordinal: int) -> bytes:
    """Key of node data that lies apart: who wrote it, and the how-manyth of that entry."""
    return _BLOB.pack(revision, ordinal)
