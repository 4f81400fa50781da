"""Finds and reads what a cache has missed while its client could not read some znodes.

A watch reports an ACL change if the client may read the znode afterwards. Most such events need no
request, because the cache has followed the znode all along. The other znodes are *gaps*. A repair
reads the subtrees of all known gaps together, and gaps that are found meanwhile wait for the next.
"""

from __future__ import annotations

import asyncio
import math
from collections.abc import AsyncIterator, Container, Iterable

from coord.model.errors import NoAuthError, NoNodeError
from coord.model.paths import ROOT, join, name_of, parent_of
from coord.model.types import ReadLevel
from coord.model.znode import Stat
from coord_client._api.client import Client
from coord_client._api.subtree import READS_IN_FLIGHT
from coord_client.caches.contents import Contents
from coord_client.caches.loading import Scope

Records = dict[str, bytes | None]
"""Packed Stat + data by path. None stands for a znode that does not exist."""


class Gaps:
    """The znodes that have become readable, and that a cache has yet to read."""

    def __init__(self) -> None:
        self._acls: dict[str, tuple[int, int]] = {}
        """The ``czxid`` and ``aversion`` that each znode had in its latest event."""
        self.since: float = math.inf
        """The revision of the first event that revealed one of the gaps."""

    def __bool__(self) -> bool:
        return bool(self._acls)

    def add(self, path: str, stat: Stat, revision: int) -> None:
        """Note a znode that was readable at ``revision``."""
        self._acls[path] = stat.czxid, stat.aversion
        self.since = min(self.since, revision)

    def discard_read(self, found: Records, newer: Records) -> None:
        """Forget the gaps that a repair has filled.

        A gap is filled if ``found`` has its znode with the ACL that made it readable, or a later
        one. A znode with an event in ``newer`` remains a gap: the event replaces what was read, and
        the client may have lost access and missed changes after it.
        """
        for path in (self._acls.keys() & found.keys()) - newer.keys():
            if record := found[path]:
                stat = Stat.unpack(record)
                if (stat.czxid, stat.aversion) >= self._acls[path]:
                    del self._acls[path]
        if not self._acls:
            self.since = math.inf

    def roots(self, contents: Contents) -> list[str]:
        """Return the gaps to read from. Those below an uncached znode are left out, because a cache
        omits the descendants of an unreadable znode."""
        return [
            path
            for path in self._acls
            if has_place(contents, path) and not _is_below(path, self._acls, contents.root)
        ]


def has_place(contents: Contents, path: str) -> bool:
    """Whether ``path`` is the cache's root or the child of a cached znode."""
    return path == contents.root or parent_of(path) in contents


def _is_below(path: str, ancestors: Container[str], root: str) -> bool:
    while path not in (root, ROOT):
        path = parent_of(path)
        if path in ancestors:
            return True
    return False


async def still_existing(client: Client, before: Contents, loaded: Contents) -> list[str]:
    """Return the znodes that a load has left out although their parents list them.

    They are unreadable, as the children are for a moment when a recursive ACL change ends a
    lockout. Dropping them would look like their deletion.
    """
    missing: dict[str, set[str]] = {}
    for path in before:
        if path not in loaded and path != loaded.root and has_place(loaded, path):
            missing.setdefault(parent_of(path), set()).add(name_of(path))
    found: list[str] = []

    async def read(parent: str) -> None:
        names: Iterable[str] = missing[parent]
        try:
            names = await client.children(parent, level=ReadLevel.SESSION, timeout_s=math.inf)
        except NoAuthError:
            pass
        except NoNodeError:
            return
        found.extend(join(parent, name) for name in missing[parent].intersection(names))

    parents = list(missing)
    for start in range(0, len(parents), READS_IN_FLIGHT):
        await asyncio.gather(*map(read, parents[start : start + READS_IN_FLIGHT]))
    return found


async def reread(
    client: Client, contents: Contents, scope: Scope, paths: list[str]
) -> AsyncIterator[Records]:
    """Yield pages of the subtrees at ``paths``, including the cached znodes that no longer exist.

    An unreadable znode is skipped, and not taken for deleted. A recursive ACL change reaches a
    parent before its children, which would otherwise leave the cache for a moment.
    """

    async def read(path: str) -> None:
        names: list[str] = []
        cached = contents.children(path)
        try:
            node = await client.get(path, level=ReadLevel.SESSION, timeout_s=math.inf)
            if node.stat.num_children and scope.includes_children(contents.root, path):
                names = await client.children(path, level=ReadLevel.SESSION, timeout_s=math.inf)
        except NoAuthError:
            below.extend(join(path, name) for name in cached)
            return
        except NoNodeError:
            page.update(dict.fromkeys(contents.subtree(path)))
            return
        page[path] = node.stat.pack() + node.data
        below.extend(join(path, name) for name in names)
        for name in set(cached).difference(names):
            page.update(dict.fromkeys(contents.subtree(join(path, name))))

    while paths:
        below: list[str] = []
        for start in range(0, len(paths), READS_IN_FLIGHT):
            page: Records = {}
            await asyncio.gather(*map(read, paths[start : start + READS_IN_FLIGHT]))
            yield page
        paths = below
