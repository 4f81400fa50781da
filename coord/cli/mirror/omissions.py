"""Tells the znodes that a cache lacks because it could not read them from the deleted ones."""

from __future__ import annotations

import asyncio
from collections.abc import Awaitable, Callable, Iterable
from dataclasses import dataclass, field
from typing import Final

from coord.model.errors import NoAuthError, NoNodeError
from coord.model.paths import join
from coord_client import Client
from coord_client.caches.contents import Snapshot

_AT_ONCE: Final = 256
"""The maximum number of concurrent reads."""


@dataclass(slots=True)
class Omissions:
    """The znodes that exist although a snapshot lacks them, by path, without their descendants."""

    missing: set[str] = field(default_factory=set)
    """All of them, including excluded znodes and those that are newer than the snapshot."""
    unreadable: set[str] = field(default_factory=set)
    """The znodes that the client may not read, apart from excluded ones. The snapshot can have such
    a znode, if it was readable before."""
    deleted: set[str] = field(default_factory=set)
    """The snapshot's znodes that their parents no longer list."""
    leaves: set[str] = field(default_factory=set)
    """The snapshot's znodes that have no children."""


async def find_omissions(
    client: Client, snapshot: Snapshot, paths: Iterable[str], is_excluded: Callable[[str], bool]
) -> Omissions:
    """Compare the children of ``paths`` with ``snapshot``. A listing includes unreadable children,
    because it needs only the parent's READ permission. Raises CoordError."""
    found = Omissions()

    async def compare(path: str) -> None:
        names = await client.children(path)
        if not names:
            found.leaves.add(path)
        found.deleted.update(join(path, it) for it in set(snapshot.children(path)) - set(names))
        found.missing.update(it for name in names if (it := join(path, name)) not in snapshot)

    async def read_all(read: Callable[[str], Awaitable[object]], paths: Iterable[str]) -> None:
        wanted = [it for it in paths if not is_excluded(it)]
        for at in range(0, len(wanted), _AT_ONCE):
            batch = wanted[at : at + _AT_ONCE]
            errors = await asyncio.gather(*map(read, batch), return_exceptions=True)
            for path, error in zip(batch, errors, strict=True):
                if isinstance(error, NoAuthError):
                    found.unreadable.add(path)
                elif isinstance(error, NoNodeError):
                    found.missing.discard(path)
                elif isinstance(error, BaseException):
                    raise error

    await read_all(compare, paths)
    await read_all(client.get, found.missing)
    return found
