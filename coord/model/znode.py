"""Znode metadata. Both protocols and the disk use ZooKeeper's 68-byte big-endian ``Stat``."""

from __future__ import annotations

import struct
from enum import IntEnum
from typing import Final, NamedTuple

_STAT: Final = struct.Struct(">qqqqiiiQiiq")
STAT_BYTES: Final = _STAT.size
assert STAT_BYTES == 68


class CreateMode(IntEnum):
    """The type of a znode. The values are ZooKeeper's create flags."""

    PERSISTENT = 0
    EPHEMERAL = 1
    PERSISTENT_SEQUENTIAL = 2
    EPHEMERAL_SEQUENTIAL = 3
    CONTAINER = 4
    PERSISTENT_TTL = 5
    PERSISTENT_SEQUENTIAL_TTL = 6

    @property
    def is_ephemeral(self) -> bool:
        """Whether the znode is deleted when its session ends."""
        return self in (CreateMode.EPHEMERAL, CreateMode.EPHEMERAL_SEQUENTIAL)

    @property
    def is_sequential(self) -> bool:
        """Whether the server appends a ten-digit sequence number to the name."""
        return self in (
            CreateMode.PERSISTENT_SEQUENTIAL,
            CreateMode.EPHEMERAL_SEQUENTIAL,
            CreateMode.PERSISTENT_SEQUENTIAL_TTL,
        )

    @property
    def has_ttl(self) -> bool:
        """Whether the znode is deleted once it is childless and unmodified for its TTL."""
        return self in (CreateMode.PERSISTENT_TTL, CreateMode.PERSISTENT_SEQUENTIAL_TTL)


class Stat(NamedTuple):
    """Metadata as a client sees it.

    ``cversion`` is the client's form, 2 × creations − ``num_children``; the number of children
    ever created is therefore ``(cversion + num_children) // 2`` and needs no field of its own.
    Times are wall-clock milliseconds, for display only.
    """

    czxid: int
    mzxid: int
    ctime_ms: int
    mtime_ms: int
    version: int
    cversion: int
    aversion: int
    ephemeral_owner: int
    data_length: int
    num_children: int
    pzxid: int

    def pack(self) -> bytes:
        """The 68-byte wire and disk form."""
        return _STAT.pack(*self)

    @classmethod
    def unpack(cls, raw: bytes | memoryview, offset: int = 0) -> Stat:
        """Inverse of :meth:`pack`."""
        return cls._make(_STAT.unpack_from(raw, offset))

    @property
    def children_created(self) -> int:
        """Counter that numbers sequential children."""
        return (self.cversion + self.num_children) // 2
