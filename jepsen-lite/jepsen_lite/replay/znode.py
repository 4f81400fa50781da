"""A znode of the reference model, its change records and ACL evaluation."""

from __future__ import annotations

import struct
from dataclasses import dataclass, field
from typing import Any, Final, NamedTuple

_STAT: Final = struct.Struct(">qqqqiiiqiiq")


class PackedStat(bytes):
    """A Stat in its wire encoding. The type distinguishes it from znode data in a reply."""

    def fields(self) -> list[int]:
        return list(_STAT.unpack(self))


@dataclass(slots=True)
class ModelNode:
    """A znode. ``created`` counts the children ever created, and ``names`` has the current ones."""

    data: bytes
    acl: Any
    czxid: int
    mzxid: int
    ctime: int
    mtime: int
    version: int = 0
    created: int = 0
    aversion: int = 0
    owner: int = 0
    pzxid: int = 0
    names: set[str] = field(default_factory=set)
    is_waiter: bool = False

    @property
    def children(self) -> int:
        return len(self.names)

    def stat(self) -> PackedStat:
        """Pack the Stat in ZooKeeper's format. Clients see 2 × created − children as cversion."""
        packed = _STAT.pack(
            self.czxid,
            self.mzxid,
            self.ctime,
            self.mtime,
            self.version,
            2 * self.created - self.children,
            self.aversion,
            self.owner,
            len(self.data),
            self.children,
            self.pzxid,
        )
        return PackedStat(packed)


class ModelChange(NamedTuple):
    """One change to a znode. ``Tree`` records the kinds CREATED, DELETED and DATA. ``stat`` and
    ``data`` are None for DELETED, and the ``prev_`` fields are None for CREATED."""

    kind: int
    path: str
    stat: bytes | None
    data: bytes | None
    prev_stat: bytes | None
    prev_data: bytes | None
    hidden: bool
    """Whether ACLs are checked and the znode's ACL denies reads to anonymous clients."""


Identities = tuple[tuple[str, str], ...]
"""A caller's authenticated identities, as (scheme, id)."""


def permits(acl: Any, wanted: int, who: Identities) -> bool:
    """Whether ``acl`` grants ``who`` a permission in ``wanted``. True if ``acl`` is None or
    ``wanted`` is 0."""
    return (
        acl is None
        or not wanted
        or any(
            perms & wanted and (scheme == "world" or (scheme, name) in who)
            for perms, scheme, name in acl
        )
    )


def parent_path(path: str) -> str:
    """Return the parent's path. The root is its own parent."""
    head = path.rsplit("/", 1)[0]
    return head or "/"


def name_of(path: str) -> str:
    return path.rpartition("/")[2]


def reserved(*names: str, acl: Any = None) -> ModelNode:
    return ModelNode(b"", acl, 0, 0, 0, 0, names=set(names))
