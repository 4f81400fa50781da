"""Blocking caches and LiveConfig, created through ``SyncClient``.

Reads are cheap, because they bypass the client's event loop. However, reading a
LiveConfig can wait for its ``decode`` and ``convert`` functions.
"""

from __future__ import annotations

import asyncio
import time
from collections.abc import AsyncIterator, Callable, Coroutine
from typing import Any, Final, Generic, Protocol, Self, TypeVar

from coord.model.errors import ConnectionLostError, CoordError, MisuseError
from coord_client._api.client import Client
from coord_client._blocking.callbacks import CLOSE_WAIT_S, Overflow, time_left_s
from coord_client._blocking.loop_thread import Background
from coord_client._runtime.log import repr_like
from coord_client._runtime.statements import BLOCKING_ONLY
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
from coord_client.caches.contents import CacheChange, merge

T = TypeVar("T")
R = TypeVar("R")
V = TypeVar("V")
U_co = TypeVar("U_co", covariant=True)
R_co = TypeVar("R_co", covariant=True)
C = TypeVar("C", bound=Cache)


class SyncChanges(Generic[T]):
    """A blocking iterator of the changes of a cache, view or LiveConfig."""

    def __init__(self, background: Background, inner: AsyncIterator[T]) -> None:
        self._background = background
        self._inner = inner
        self._unread: list[T] = []
        """The fetched item, kept here in case :meth:`next` is interrupted."""

    def next(self, timeout_s: float | None = None) -> T:
        """Wait for the next item. Raises OperationTimeoutError, or StopIteration after the last."""
        if not self._unread:
            self._background.run_or(self._fetch(timeout_s), None)
        if not self._unread:
            raise StopIteration
        return self._unread.pop(0)

    async def _fetch(self, timeout_s: float | None) -> None:
        waits = self._background.waits
        try:
            async with asyncio.timeout(timeout_s):
                self._unread.append(await waits.run(lambda: anext(self._inner)))
        except StopAsyncIteration:
            return
        except (ConnectionLostError, MisuseError):
            if not waits.is_ended:
                raise
        except TimeoutError:
            raise Client.timed_out("waiting for a change", timeout_s) from None

    def __iter__(self) -> Self:
        return self

    def __next__(self) -> T:
        return self.next()


class Follower(Protocol[U_co, R_co]):
    """A cache, view or LiveConfig."""

    @property
    def revision(self) -> int:
        """The local copy's revision."""

    @property
    def is_stale(self) -> bool:
        """Whether the data may be outdated."""

    async def __aenter__(self) -> object: ...

    async def close(self) -> None:
        """Stop following changes."""

    def changes(self) -> AsyncIterator[U_co]:
        """Iterate over changes."""

    async def wait_for(self, revision: int | None, timeout_s: float | None) -> R_co:
        """Wait to reach ``revision``."""

    def on_change(self, callback: Callable[[U_co], object]) -> Callable[[], None]:
        """Register a change callback."""


class SyncFollower(Generic[T, R]):
    """The base of blocking caches, views and LiveConfig."""

    def __init__(
        self, background: Background, client: Client, inner: Follower[T, R], what: str
    ) -> None:
        self._background = background
        self._client = client
        self._inner = inner
        self._what = what

    def __repr__(self) -> str:
        return repr_like(self, self._inner)

    def close(self) -> None:
        """Stop following changes, end the iterators and wait up to 5 s for pending callbacks."""
        self._background.finish(self._inner.close())
        self._background.callbacks.catch_up(self, CLOSE_WAIT_S, f"closing {self._what}")

    def _start(
        self, start: Coroutine[Any, Any, object], timeout_s: float | None, *, wait: bool = True
    ) -> Self:
        started_s = time.monotonic()
        self._background.run(start)
        if wait:
            left_s = time_left_s(started_s, self._client.limit_s(timeout_s))
            self._background.callbacks.catch_up(self, left_s, f"starting {self._what}")
        return self

    def _listen(
        self,
        register: Callable[[Callable[[V], object]], Callable[[], None]],
        callback: Callable[[V], object],
        overflow: Callable[[], Overflow[V]] = Overflow,
    ) -> Callable[[], None]:
        return self._background.callbacks.listen(register, callback, self, self._what, overflow)

    __aenter__ = BLOCKING_ONLY

    def __enter__(self) -> Self:
        return self._start(self._inner.__aenter__(), None)

    def __exit__(self, *_: object) -> None:
        self.close()

    def changes(self) -> SyncChanges[T]:
        """Iterate over the current state and later changes, until this object is closed.

        A cache merges unread updates into one. A LiveConfig or view yields only its latest value.
        """
        return SyncChanges(self._background, self._background.read(self._inner.changes))

    def wait_for(self, revision: int | None = None, timeout_s: float | None = None) -> R:
        """Wait until this object and its callbacks have seen ``revision``, such as ``stat.mzxid``.

        Without ``revision``, wait for every write that was acknowledged before the call. Returns a
        cache's revision, a configuration's value or a view's state. A call from a callback does not
        wait for callbacks. Raises OperationTimeoutError or NoAuthError. A closed object raises
        MisuseError or the client's fatal error.
        """
        started_s = time.monotonic()
        result = self._background.run(self._inner.wait_for(revision, timeout_s))
        limit_s = self._client.limit_s(timeout_s)
        if delay := self._background.callbacks.wait_called(self, time_left_s(started_s, limit_s)):
            raise Client.timed_out(f"waiting for {self._what} while {delay}", limit_s)
        return result

    def on_change(self, callback: Callable[[T], object]) -> Callable[[], None]:
        """Call ``callback`` with a CacheUpdate, configuration value or view state on a change.

        Callbacks run in order on the client's callback thread, so they may block and use the
        client. An exception is logged. Changes are merged for a callback that is 1,000 calls
        behind. Returns a function that unregisters the callback.

        Register before ``start()`` to get the initial state too. A LiveConfig reports a return to
        its default. It does not report the initial default or the value loaded from its file, even
        if the znode turns out to hold the same data as the file.
        """
        return self._listen(self._inner.on_change, callback, self._new_overflow)

    def _new_overflow(self) -> Overflow[T]:
        return Overflow()

    @property
    def revision(self) -> int:
        """The revision that a cache or view reflects, or that wrote a LiveConfig's value; 0 until
        the cluster provides data."""
        return self._inner.revision

    @property
    def is_stale(self) -> bool:
        """Whether this object is disconnected, loading, catching up, refused access, closed or in
        a forked child."""
        return self._inner.is_stale


class _NetUpdate(Overflow[CacheUpdate]):
    def __init__(self) -> None:
        self._revision = 0
        self._changes: dict[str, CacheChange] = {}

    def add(self, value: CacheUpdate) -> None:
        self._revision = value.revision
        for change in value.changes:
            merge(self._changes, change)

    def merged(self) -> CacheUpdate:
        return CacheUpdate(self._revision, tuple(sorted(self._changes.values())))


class SyncCache(SyncFollower[CacheUpdate, int], Generic[C]):
    """A local copy of znodes at one revision. Loading skips those that the client may not read.

    Reads are thread-safe, and keep working during an outage. They raise MisuseError in a forked
    child, and before ``with`` or ``start()``.
    """

    _inner: C

    def __init__(self, background: Background, client: Client, inner: C) -> None:
        super().__init__(background, client, inner, f"the cache of {inner.path}")
        self.path: Final = inner.path

    def _new_overflow(self) -> Overflow[CacheUpdate]:
        return _NetUpdate()

    def start(self, timeout_s: float | None = None, *, wait: bool = True) -> Self:
        """Load the cache and keep it current. The path need not exist.

        Raises NoAuthError or OperationTimeoutError; you may then retry. With ``wait=False``, the
        call returns at once, and the cache is stale (and empty, if new) until loaded.
        """
        return self._start(self._inner.start(timeout_s, wait=wait), timeout_s, wait=wait)

    @property
    def error(self) -> CoordError | None:
        """The error that keeps the cache from loading, such as NoAuthError, or None."""
        return self._inner.error

    def snapshot(self) -> Snapshot:
        """Return an immutable mapping from path to znode, with its revision."""
        return self._inner.snapshot()


class SyncNodeCache(SyncCache[NodeCache]):
    """A local copy of one znode, kept current. Use ``with`` or ``start()``."""

    @property
    def node(self) -> CachedNode | None:
        """The znode, or None if it is not in the cache."""
        return self._inner.node


class SyncChildrenCache(SyncCache[ChildrenCache]):
    """A local copy of a znode's children, kept current. Use ``with`` or ``start()``."""

    def get(self, name: str) -> CachedNode | None:
        """Return the child called ``name``, or None."""
        return self._inner.get(name)

    def children(self) -> dict[str, CachedNode]:
        """Return the cached children at one revision, sorted by name."""
        return self._inner.children()


class SyncTreeCache(SyncCache[TreeCache]):
    """A local copy of a znode and its descendants, kept current. Use ``with`` or ``start()``."""

    def get(self, path: str) -> CachedNode | None:
        """Return the znode with this absolute path, or None."""
        return self._inner.get(path)

    def children(self, path: str) -> list[str]:
        """Return the sorted names of a znode's children; empty if it is not in the cache."""
        return self._inner.children(path)


class SyncLiveConfig(SyncFollower[T, T]):
    """A znode's decoded value, kept current. Use ``with`` or ``start()``, and read ``value``."""

    _inner: LiveConfig[T]

    def __init__(self, background: Background, client: Client, inner: LiveConfig[T]) -> None:
        super().__init__(background, client, inner, f"the configuration at {inner.path}")
        self.path: Final = inner.path
        """The path that this object follows."""

    def start(self, timeout_s: float | None = None) -> Self:
        """Get the first value and follow changes.

        With a fallback (a usable ``file`` or a ``default``), this waits up to ``timeout_s``
        (default: 1 s) for the cluster. Loading then continues in the background.

        Without a fallback, a bad value raises DecodeError, and a timeout raises NoNodeError or
        OperationTimeoutError. NoAuthError is possible even with a fallback.
        """
        return self._start(self._inner.start(timeout_s), timeout_s)

    @property
    def value(self) -> T:
        """The last good value. All readers share the object, so do not modify it.

        It is the default while the znode is absent, and until a good value is read; see
        :meth:`require`. Raises MisuseError if there is no value yet, and in a forked child.
        """
        return self._inner.value

    @property
    def is_loaded(self) -> bool:
        """Whether ``value`` came from the cluster or the file.

        The default also counts while the znode is known to be absent. An outage does not reset this
        property; see :attr:`is_stale`.
        """
        return self._inner.is_loaded

    def require(self) -> T:
        """Return ``value`` if :attr:`is_loaded`. Otherwise raise NotLoadedError with the reason."""
        return self._inner.require()

    def wait_loaded(self, timeout_s: float | None = None) -> T:
        """Wait for :attr:`is_loaded` for up to ``timeout_s`` (None: no limit); return ``value``.

        The wait continues through outages and bad values. Raises OperationTimeoutError. A
        configuration that is neither loaded nor open raises MisuseError or the client's fatal
        error.
        """
        wait = self._background.waits.run(lambda: self._inner.wait_loaded(timeout_s))
        return self._background.run(wait)

    @property
    def source(self) -> Source:
        """Where ``value`` came from: "cluster", "file" or "default"."""
        return self._inner.source

    @property
    def error(self) -> Exception | None:
        """The error that makes the znode unusable, such as DecodeError or NoNodeError, or None."""
        return self._inner.error

    def on_error(self, callback: Callable[[Exception], object]) -> Callable[[], None]:
        """Call ``callback`` with errors of the znode (see :attr:`error`) and of ``file``.

        If the znode is absent at the first load, NoNodeError is reported only if ``value`` came
        from the file. Callbacks run on the client's callback thread. Returns a function that
        unregisters the callback.
        """
        return self._listen(self._inner.on_error, callback)
