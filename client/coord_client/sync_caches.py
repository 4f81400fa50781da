"""Blocking caches and LiveConfig, created through ``SyncClient``.

Reads do not go through the client's thread, so they are cheap and callbacks may use them.
"""

from __future__ import annotations

import asyncio
from collections.abc import AsyncIterator, Callable
from typing import Final, Generic, Protocol, Self, TypeVar

from coord_client.background import Background, relayed
from coord_client.caches import (
    Cache,
    CachedNode,
    CacheUpdate,
    ChildrenCache,
    LiveConfig,
    NodeCache,
    Snapshot,
    TreeCache,
)
from coord_client.caches.config import Source
from coord_client.client import Client

T = TypeVar("T")
R = TypeVar("R")
U_co = TypeVar("U_co", covariant=True)
R_co = TypeVar("R_co", covariant=True)
C = TypeVar("C", bound=Cache)


class SyncChanges(Generic[T]):
    """A blocking iterator of a cache's updates or a LiveConfig's values."""

    def __init__(self, background: Background, inner: AsyncIterator[T]) -> None:
        self._background = background
        self._inner = inner
        self._unread: list[T] = []
        """Keeps the item if the caller is interrupted."""

    def next(self, timeout_s: float | None = None) -> T:
        """Return the next item. Raises OperationTimeoutError, or StopIteration once closed."""
        if not self._unread:
            self._background.run_or(self._fetch(timeout_s), None)
        if not self._unread:
            raise StopIteration
        return self._unread.pop(0)

    async def _fetch(self, timeout_s: float | None) -> None:
        try:
            async with asyncio.timeout(timeout_s):
                self._unread.append(await anext(self._inner))
        except StopAsyncIteration:
            return
        except TimeoutError:
            raise Client.timed_out("waiting for a change", timeout_s) from None

    def __iter__(self) -> Self:
        return self

    def __next__(self) -> T:
        return self.next()


class Follower(Protocol[U_co, R_co]):
    """A cache, view or LiveConfig. Its changes are ``U_co``; ``wait_for`` returns ``R_co``."""

    @property
    def revision(self) -> int:
        """See Cache.revision."""

    @property
    def is_stale(self) -> bool:
        """See Cache.is_stale."""

    async def __aenter__(self) -> object: ...

    async def close(self) -> None:
        """See Cache.close."""

    def changes(self) -> AsyncIterator[U_co]:
        """See Cache.changes."""

    async def wait_for(self, revision: int | None, timeout_s: float | None) -> R_co:
        """See Cache.wait_for."""

    def on_change(self, callback: Callable[[U_co], object]) -> Callable[[], None]:
        """See Cache.on_change."""


class SyncFollower(Generic[T, R]):
    """The methods that blocking caches, views and LiveConfig share."""

    def __init__(self, background: Background, inner: Follower[T, R]) -> None:
        self._background = background
        self._inner = inner

    def close(self) -> None:
        """Stop following changes and end the iterators."""
        self._background.finish(self._inner.close())

    def __enter__(self) -> Self:
        self._background.run(self._inner.__aenter__())
        return self

    def __exit__(self, *_: object) -> None:
        self.close()

    def changes(self) -> SyncChanges[T]:
        """See ``changes`` of the asyncio class."""
        return SyncChanges(self._background, self._background.read(self._inner.changes))

    def wait_for(self, revision: int | None = None, timeout_s: float | None = None) -> R:
        """See ``wait_for`` of the asyncio class."""
        return self._background.run(self._inner.wait_for(revision, timeout_s))

    def on_change(self, callback: Callable[[T], object]) -> Callable[[], None]:
        """See ``on_change`` of the asyncio class."""
        return self._inner.on_change(relayed(callback))

    @property
    def revision(self) -> int:
        """See Cache.revision."""
        return self._inner.revision

    @property
    def is_stale(self) -> bool:
        """See Cache.is_stale. Always true in a forked child, which receives no changes."""
        return self._inner.is_stale


class SyncCache(SyncFollower[CacheUpdate, int], Generic[C]):
    """See coord_client.caches.Cache."""

    _inner: C

    def __init__(self, background: Background, inner: C) -> None:
        super().__init__(background, inner)
        self.path: Final = inner.path

    def start(self, timeout_s: float | None = None, *, wait: bool = True) -> Self:
        """See Cache.start."""
        self._background.run(self._inner.start(timeout_s, wait=wait))
        return self

    def snapshot(self) -> Snapshot:
        """See Cache.snapshot."""
        return self._inner.snapshot()


class SyncNodeCache(SyncCache[NodeCache]):
    """See coord_client.NodeCache."""

    @property
    def node(self) -> CachedNode | None:
        """See NodeCache.node."""
        return self._inner.node


class SyncChildrenCache(SyncCache[ChildrenCache]):
    """See coord_client.ChildrenCache."""

    def get(self, name: str) -> CachedNode | None:
        """See ChildrenCache.get."""
        return self._inner.get(name)

    def children(self) -> dict[str, CachedNode]:
        """See ChildrenCache.children."""
        return self._inner.children()


class SyncTreeCache(SyncCache[TreeCache]):
    """See coord_client.TreeCache."""

    def get(self, path: str) -> CachedNode | None:
        """See TreeCache.get."""
        return self._inner.get(path)

    def children(self, path: str) -> list[str]:
        """See TreeCache.children."""
        return self._inner.children(path)


class SyncLiveConfig(SyncFollower[T, T]):
    """See coord_client.LiveConfig."""

    _inner: LiveConfig[T]

    def __init__(self, background: Background, inner: LiveConfig[T]) -> None:
        super().__init__(background, inner)
        self.path: Final = inner.path

    def start(self, timeout_s: float | None = None) -> Self:
        """See LiveConfig.start."""
        self._background.run(self._inner.start(timeout_s))
        return self

    @property
    def value(self) -> T:
        """See LiveConfig.value."""
        return self._inner.value

    @property
    def source(self) -> Source:
        """See LiveConfig.source."""
        return self._inner.source

    @property
    def error(self) -> Exception | None:
        """See LiveConfig.error."""
        return self._inner.error

    def on_error(self, callback: Callable[[Exception], object]) -> Callable[[], None]:
        """See LiveConfig.on_error."""
        return self._inner.on_error(relayed(callback))
