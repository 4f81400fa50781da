"""Stores watches of one type by path and by owner, and accounts for their memory.

Python copies a whole dict when it grows, which takes 50 ms at a million entries. Both indexes are
therefore split into small dicts.
"""

from __future__ import annotations

from collections.abc import Hashable, Iterator
from itertools import chain
from typing import Any, Final

Owner = Hashable
"""The connection that holds a watch. This package only compares and hashes it."""
Chunk = dict[str, None]
"""A bounded subset of the paths that one owner watches."""
Holders = dict[Owner, Chunk]
"""Maps each owner that watches a path to the owner's chunk that contains the path."""

WATCH_BYTES: Final = 400
"""The estimated memory of a watch, apart from its path."""
CHUNK_PATHS_MAX: Final = 20_000
SHARDS: Final = 256
_SHARD_MASK: Final = SHARDS - 1


class Usage:
    """The number and size of the watches in a registry. ``counts`` and ``sizes`` hold no zeros."""

    def __init__(self) -> None:
        self.counts: dict[Owner, int] = {}
        self.sizes: dict[Owner, int] = {}
        self.watches = 0
        self.size = 0
        self.paths = 0
        self._indexes: list[list[dict[str, Any]]] = [[] for _ in range(SHARDS)]

    def track(self, shards: list[dict[str, Any]]) -> None:
        """Register an index for ``count_path`` to search. Each shard is a dict keyed by path."""
        for indexes, shard in zip(self._indexes, shards, strict=True):
            indexes.append(shard)

    def count_path(self, path: str, change: int) -> None:
        """Update the count of distinct paths. Call with 1 before a path enters an index, and with
        -1 after it has left one."""
        for index in self._indexes[hash(path) & _SHARD_MASK]:
            if path in index:
                return
        self.paths += change

    def add(self, owner: Owner, path: str) -> None:
        self.counts[owner] = self.counts.get(owner, 0) + 1
        size = WATCH_BYTES + len(path)
        self.sizes[owner] = self.sizes.get(owner, 0) + size
        self.watches += 1
        self.size += size

    def remove(self, owner: Owner, path: str) -> None:
        left, size = self.counts[owner] - 1, WATCH_BYTES + len(path)
        if left:
            self.counts[owner] = left
            self.sizes[owner] -= size
        else:
            del self.counts[owner], self.sizes[owner]
        self.watches -= 1
        self.size -= size


class WatchTable:
    """The watches of one type. An owner has at most one per path."""

    def __init__(self, usage: Usage) -> None:
        self.watches = 0
        self._usage = usage
        self._shards: list[dict[str, Holders]] = [{} for _ in range(SHARDS)]
        usage.track(self._shards)
        self._chunks: dict[Owner, list[Chunk]] = {}

    def holders(self, path: str) -> Holders | None:
        """The owners that watch a path, in the order of arrival."""
        return self._shards[hash(path) & _SHARD_MASK].get(path)

    def has(self, owner: Owner, path: str) -> bool:
        holders = self.holders(path)
        return holders is not None and owner in holders

    def add(self, owner: Owner, path: str) -> None:
        """Add a watch, which must not exist yet."""
        chunks = self._chunks.get(owner)
        if chunks is None:
            chunks = self._chunks[owner] = [{}]
        elif len(chunks[-1]) >= CHUNK_PATHS_MAX:
            chunks.sort(key=len, reverse=True)
            if len(chunks[-1]) >= CHUNK_PATHS_MAX:
                chunks.append({})
        chunk = chunks[-1]
        chunk[path] = None
        shard = self._shards[hash(path) & _SHARD_MASK]
        if path not in shard:
            self._usage.count_path(path, 1)
            shard[path] = {}
        shard[path][owner] = chunk
        self.watches += 1
        self._usage.add(owner, path)

    def remove(self, owner: Owner, path: str) -> None:
        """Remove a watch, which must exist."""
        del self._unlink(owner, path)[path]

    def take(self, path: str) -> Holders | None:
        """Start to remove all watches of a path. The caller passes each holder to ``release``."""
        holders = self._shards[hash(path) & _SHARD_MASK].pop(path, None)
        if holders is not None:
            self._usage.count_path(path, -1)
        return holders

    def release(self, owner: Owner, path: str, chunk: Chunk) -> None:
        """Finish removing one of the watches that ``take`` returned."""
        del chunk[path]
        self.watches -= 1
        self._usage.remove(owner, path)

    def drop_some(self, owner: Owner, limit: int) -> int:
        """Remove up to ``limit`` of an owner's watches. Returns what is left of ``limit``."""
        chunks = self._chunks.get(owner)
        while chunks:
            chunk = chunks[-1]
            while chunk:
                if not limit:
                    return 0
                self._unlink(owner, chunk.popitem()[0])
                limit -= 1
            chunks.pop()
        self._chunks.pop(owner, None)
        return limit

    def _unlink(self, owner: Owner, path: str) -> Chunk:
        shard = self._shards[hash(path) & _SHARD_MASK]
        holders = shard[path]
        chunk = holders.pop(owner)
        if not holders:
            del shard[path]
            self._usage.count_path(path, -1)
        self.watches -= 1
        self._usage.remove(owner, path)
        return chunk

    def paths_of(self, owner: Owner) -> Iterator[str]:
        return chain.from_iterable(self._chunks.get(owner, ()))
