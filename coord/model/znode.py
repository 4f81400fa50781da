"""Znode metadata. A ``Stat`` is sent and stored in ZooKeeper's 68-byte big-endian format."""

from __future__ import annotations

import struct
from enum import IntEnum
from typing import Final, NamedTuple

_STAT: Final = struct.Struct(">qqqqiiiQiiq")
STAT_BYTES: Final = _STAT.size
assert STAT_BYTES == 68
INT32_MIN: Final = -(2**31)
INT32_MAX: Final = 2**31 - 1
CHILDREN_CREATED_MAX: Final = 2**32 - 1
"""From feature level 4, a sequence counter stops at this value instead of wrapping. Sequential
creates then fail, so that no suffix is used twice."""


def cversion_of(created: int, children: int) -> int:
    """The ``cversion`` of a znode that has had ``created`` children and still has ``children``.

    As in ZooKeeper, it is 2 × created − children, wrapped to a signed 32-bit integer. Wrapping
    would lose bit 31 of ``created``, so that bit is stored in bit 0 of the doubled value.
    ZooKeeper's counter stays below 2**31, and in that range the result is the same as ZooKeeper's.
    """
    return (2 * created + (created >> 31) - children - INT32_MIN & 0xFFFF_FFFF) + INT32_MIN


def children_created(cversion: int, children: int) -> int:
    """The sequence number for a znode's next sequential child. The inverse of ``cversion_of``."""
    doubled = cversion + children & 0xFFFF_FFFF
    return doubled >> 1 | (doubled & 1) << 31


class CreateMode(IntEnum):
    """The type of a znode. The values are ZooKeeper's create flags.

    The cluster looks for expired znodes and emptied containers every ``tree.reap_interval_ms``, by
    default once a minute.
    """

    PERSISTENT = 0
    """The znode stays until a client deletes it."""
    EPHEMERAL = 1
    """The znode is deleted when the session that created it ends. It cannot have children."""
    PERSISTENT_SEQUENTIAL = 2
    """Persistent, with the next number of the parent's ten-digit counter appended to the name."""
    EPHEMERAL_SEQUENTIAL = 3
    """Ephemeral, with a number appended as for :attr:`PERSISTENT_SEQUENTIAL`."""
    CONTAINER = 4
    """The znode is deleted some time after its last child has been deleted."""
    PERSISTENT_TTL = 5
    """The znode is deleted once it has no children and its data is older than its TTL."""
    PERSISTENT_SEQUENTIAL_TTL = 6
    """Like :attr:`PERSISTENT_TTL`, with a number appended as for :attr:`PERSISTENT_SEQUENTIAL`."""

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
    """A znode's metadata. Its times come from a wall clock, so use revisions to order changes. Its
    three versions wrap as signed 32-bit integers."""

    czxid: int
    """The revision that created the znode."""
    mzxid: int
    """The revision that last set the data, or else the one that created the znode."""
    ctime_ms: int
    """When the znode was created, in milliseconds since the epoch."""
    mtime_ms: int
    """When the data was last set, or else ``ctime_ms``, in milliseconds since the epoch. A
    membership change sets it to 0 for ``/zookeeper/config``."""
    version: int
    """How often the data has been set. Pass it as ``version`` to make a write conditional."""
    cversion: int
    """How often a child has been created or deleted. ``/`` and ``/zookeeper`` start below 0."""
    aversion: int
    """How often the ACL has been set."""
    ephemeral_owner: int
    """The id of the session that owns an ephemeral znode; 0 for a persistent one."""
    data_length: int
    """The size of the data in bytes."""
    num_children: int
    """The number of children."""
    pzxid: int
    """The revision that last created or deleted a child, or else ``czxid``.

    When the cluster grants a lock by creating a ``holder`` znode, that znode's ``pzxid`` is instead
    the ``czxid`` of the waiter's znode. A read of a past revision may give only an upper bound."""

    def pack(self) -> bytes:
        """The 68-byte wire and disk form."""
        return _STAT.pack(*self)

    @classmethod
    def unpack(cls, raw: bytes | memoryview, offset: int = 0) -> Stat:
        """Inverse of :meth:`pack`."""
        return cls._make(_STAT.unpack_from(raw, offset))

    @property
    def children_created(self) -> int:
        """The sequence number for the next sequential child."""
        return children_created(self.cversion, self.num_children)
