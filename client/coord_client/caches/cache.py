"""Caches that hold a consistent local copy of part of the tree.

To load, a cache opens a watch, reads the znodes in pages, and syncs. The pages can reflect
different revisions, but the watch has reported the latest state of the znodes that changed
meanwhile. Applying those events to the pages therefore gives the tree at a single revision.

Readers see the previous contents during a load. Later revisions are applied atomically. If the
watch cannot resume after a reconnect, the cache loads again.

Znodes that become readable are read in the same way, while the rest of the cache goes on following
the watch; see ``repair``.

If the client may no longer read the cache's own znode, the server cancels the watch, and the next
load is refused. The cache keeps that load's watch, and loads again when it reports the znode.
"""

from __future__ import annotations

import asyncio
import contextlib
import itertools
import math
import weakref
from collections.abc import AsyncIterator, Callable, Iterable, Iterator
from functools import partial
from typing import ClassVar, Final, Self

from coord.model.errors import (
    BadArgumentsError,
    CompactedError,
    ConnectionLostError,
    CoordError,
    ListingExpiredError,
    MisuseError,
    NoAuthError,
)
from coord.model.events import ChangeKind
from coord.model.paths import join
from coord.model.znode import Stat
from coord_client._api.arguments import check_async_client, checked_path
from coord_client._api.client import Client
from coord_client._api.listeners import Callbacks, Progress
from coord_client._api.watches import ChangeFeed
from coord_client._network.retry import TRANSIENT, failed_term_pause_ms
from coord_client._runtime.forks import fork_count
from coord_client._runtime.log import log, repr_of
from coord_client._runtime.loops import check_loop
from coord_client._runtime.statements import ASYNC_ONLY, enterable
from coord_client._runtime.threads import native_lock
from coord_client._session.session import ConnectionState
from coord_client._session.values import WatchBatch, WatchChange
from coord_client.caches.contents import (
    CacheChange,
    CachedNode,
    CacheUpdate,
    Contents,
    Snapshot,
    merge,
)
from coord_client.caches.loading import Scope, pages
from coord_client.caches.repair import Gaps, Records, has_place, reread, still_existing

_RETRIED: Final = (CompactedError, ConnectionLostError, ListingExpiredError)
"""Errors that cause a reload without being reported, in addition to the TRANSIENT codes."""
_REFUSALS_COUNTED: Final = 5
"""Limits the pause after a refused watch to 8 s. No event reports that a role allows it again."""
_RECHECK_S: Final = 60.0
"""How long a refused cache relies on its watch, which does not report a new client address."""


def _record(change: WatchChange) -> bytes | None:
    return None if change.stat is None else change.stat.pack() + (change.data or b"")


class Cache:
    """The base of NodeCache, ChildrenCache and TreeCache. Use ``async with``.

    Reads are local and thread-safe. They keep working while the cache is stale or closed, but raise
    MisuseError before :meth:`start` and in a forked child.

    Two reads can see different revisions; use :meth:`snapshot` to read at a single one.

    A cache omits the descendants that the client may not read, and adds them once it may. A cached
    one that becomes unreadable keeps its last state until access returns or the cache loads again.
    If the znode at ``path`` becomes unreadable, the cache keeps its contents, is stale and has an
    :attr:`error` until access returns.

    Acquiring a lock, leadership, partition or job waits for the client's stale caches to catch up,
    which counts toward the call's ``timeout_s``.
    """

    _DELAYS_HOLDS: ClassVar = True
    _SCOPE: ClassVar[Scope]

    def __init__(self, client: Client, path: str) -> None:
        check_async_client(client)
        self._client = client
        self.path: Final = checked_path(path)
        """The path that this object follows."""
        self._forks = fork_count()
        self._lock = native_lock()
        """Prevents other threads from reading a partly applied revision."""
        self._contents = Contents(path)
        self._frozen: Contents | None = None
        """A copy of ``_contents``, shared by the snapshots taken before the next change."""
        self._revision = 0
        self._feed: ChangeFeed | None = None
        """The watch that keeps ``_contents`` current. None while the cache is loading or closed."""
        self._gaps = Gaps()
        self._repairing = Gaps()
        """The gaps that are being read."""
        self._newer: Records | None = None
        """The events since the running repair began. None if no repair is running."""
        self._task: asyncio.Task[None] | None = None
        self._is_in_use = False
        self._error: CoordError | None = None
        self._loads = 0
        """How many loads have begun."""
        self._failed_load = 0
        """The number of the load that last set ``_error``."""
        self._wanted_load = 0
        """The number of the load that a caller waits for. It begins without the usual pause."""
        self._progress = Progress()
        self._callbacks: Callbacks[CacheUpdate] = Callbacks(path)
        self._iterators: weakref.WeakSet[Updates] = weakref.WeakSet()

    def __repr__(self) -> str:
        return repr_of(self, self.path, revision=self._revision, stale=self.is_stale)

    @enterable
    async def start(self, timeout_s: float | None = None, *, wait: bool = True) -> Self:
        """Load the cache and keep it current. The path need not exist.

        Raises NoAuthError or OperationTimeoutError, after which it can be called again. With
        ``wait=False`` it returns at once, and the cache is stale until it has loaded. A new cache
        is empty until then.
        """
        if not self._is_closed:
            raise MisuseError(f"the cache of {self.path} is already started")
        self._error = None
        self._task = self._client.spawn(self._run(), "coord-cache")
        self._task.add_done_callback(lambda _: self._progress.set())
        if self._DELAYS_HOLDS:
            self._client.copies.add(self._task, f"the cache of {self.path}", self.wait_current)
        self._is_in_use = True
        if wait:
            try:
                await self.wait_for(0, timeout_s)
            except BaseException:
                await self.close()
                raise
        return self

    async def close(self) -> None:
        """Stop following changes and end the iterators. Does not wait for the cluster."""
        if not self._is_closed and self._forks == fork_count():
            self._check_wait()
        if self.close_nowait():
            await self.wait_closed()

    def close_nowait(self) -> bool:
        """Close the cache without waiting for its task. Return whether that was running.

        :meta private:
        """
        self._is_in_use, self._feed = False, None
        return self._task is not None and self._forks == fork_count() and self._task.cancel()

    __enter__ = ASYNC_ONLY

    async def __aenter__(self) -> Self:
        return await self.start() if self._is_closed else self

    async def __aexit__(self, *_: object) -> None:
        await self.close()

    @property
    def _is_closed(self) -> bool:
        return self._task is None or self._task.done()

    def _check_started(self) -> None:
        """Raise MisuseError before ``start``, so that the cache is not mistaken for empty."""
        self._client.check_process()
        if self._task is None:
            raise MisuseError(f"the cache of {self.path} has not been started; call start() first")

    def _check_wait(self) -> None:
        self._check_started()
        if self._task is not None and not self._task.done():
            check_loop(self._task.get_loop())

    def _check_read(self) -> None:
        self._check_started()
        self.warn_if_client_closed()

    def warn_if_client_closed(self) -> None:
        """Warn once if the client was closed while this cache was open.

        :meta private:
        """
        if self._is_in_use and self._is_closed:
            self._is_in_use = False
            log.warning(
                "%s is no longer updated, because its client was closed; "
                "keep the client open for as long as you read it",
                self.path,
            )

    @property
    def revision(self) -> int:
        """The revision that the contents reflect; 0 before the first load."""
        self._client.check_process()
        with self._lock:
            return self._revision

    @property
    def is_stale(self) -> bool:
        """Whether the cache is disconnected, loading, catching up, refused access, closed or in a
        forked child."""
        feed = self._feed
        is_connected = self._client.state is ConnectionState.CONNECTED
        is_forked = self._forks != fork_count()
        # A repair sets _repairing before it resets _gaps, so another thread must read _gaps first.
        has_gaps = bool(self._gaps or self._repairing)
        return is_forked or not is_connected or feed is None or not feed.is_synced or has_gaps

    @property
    def error(self) -> CoordError | None:
        """The error that keeps the cache from loading, or None. It is NoAuthError while the client
        may not read ``path``, and AuthFailedError while the client's login is refused."""
        return self._client.login_error or self._error

    def snapshot(self) -> Snapshot:
        """Return the contents with their revision, unaffected by later changes.

        The first call after a change copies the index of paths, but not the data.
        """
        self._check_read()
        with self._lock:
            if self._frozen is None:
                self._frozen = self._contents.copy()
            return Snapshot(self._frozen, self._revision)

    def on_change(self, callback: Callable[[CacheUpdate], object]) -> Callable[[], None]:
        """Call ``callback`` on the client's event loop after each update. It must not block.

        Returns a function that unregisters the callback.

        Register before the cache first loads to get the initial contents too.
        """
        self._client.check_process()
        return self._callbacks.add(callback)

    def changes(self) -> Updates:
        """Iterate over updates. The first reports the current contents, even if they are empty.

        Updates that arrive before the previous one was read are merged into one.
        """
        updates = Updates(self._progress, self._has_ended)
        if self._revision:
            updates.add(self._update(self._contents.changes_since(Contents(self.path))))
        self._iterators.add(updates)
        return updates

    def _has_ended(self) -> bool:
        self._check_wait()
        return self._is_closed

    async def wait_for(self, revision: int | None = None, timeout_s: float | None = None) -> int:
        """Wait until the cache has reached ``revision``; return the cache's revision.

        Without ``revision``, wait for every write that was acknowledged before the call. Raises
        OperationTimeoutError or NoAuthError. A closed cache raises MisuseError.
        """
        if not isinstance(revision, int | None):
            raise BadArgumentsError("revision must be an int, such as stat.mzxid")
        self._check_wait()
        limit_s = self._client.limit_s(timeout_s)
        try:
            async with asyncio.timeout(limit_s):
                await self._retry_refused_load()
                await self._reach(revision)
        except TimeoutError:
            raise self._client.timed_out(f"waiting for the cache of {self.path}", limit_s) from None
        return self._revision

    async def wait_current(self) -> None:
        """Wait until the cache has caught up, has failed to load or is closed.

        A server sends a watch's events before any reply to a znode read or write that reflects
        them. A cache that is not stale is therefore as recent as those replies, and needs no sync.

        :meta private:
        """
        if self.is_stale:
            with contextlib.suppress(CoordError):
                await self._reach(None)

    async def wait_closed(self) -> None:
        """Wait until the cache or its client is closed.

        :meta private:
        """
        if self._task is not None:
            await asyncio.wait([self._task])

    async def _retry_refused_load(self) -> None:
        """Have a refused cache load again, because access may have returned before this call."""
        if isinstance(self._error, NoAuthError) and self._client.state is ConnectionState.CONNECTED:
            wanted = self._wanted_load = self._loads + 1
            self._progress.set()
            await self._progress.until(
                lambda: self._error is None or self._failed_load >= wanted or self._is_closed
            )

    async def _reach(self, revision: int | None) -> None:
        for attempt in itertools.count(1):
            await self._progress.until(lambda: self._feed or self._error or self._is_closed)
            if self._client.state is ConnectionState.CLOSED:
                await self._client.wait_connected()  # Raises, because the client is closed.
            if self._is_closed:
                raise MisuseError(f"the cache of {self.path} is not open")
            if self._error is not None:
                raise self._error
            feed = self._feed
            assert feed is not None
            if revision is not None and self._revision >= revision:
                if await self._wait_repaired(feed, revision):
                    return
                continue
            # A write to an unwatched znode sends no event, so sync to advance the cache's revision.
            with contextlib.suppress(CoordError):  # _run handles a failed watch.
                if await self._sync(feed) and feed is self._feed:
                    self._apply(feed)
                    wanted = self._revision if revision is None else revision
                    if self._revision >= wanted and await self._wait_repaired(feed, wanted):
                        return
            await self._client.back_off(attempt)

    async def _wait_repaired(self, feed: ChangeFeed, revision: int) -> bool:
        """Wait for the znodes that were readable by ``revision``. Return False if ``feed`` ends."""
        await self._progress.until(
            lambda: (
                feed is not self._feed or revision < min(self._gaps.since, self._repairing.since)
            )
        )
        return feed is self._feed

    async def _sync(self, feed: ChangeFeed) -> bool:
        return await feed.sync(lambda: self._client.sync(timeout_s=math.inf))

    async def _run(self) -> None:
        failures, may_be_lockout = 0, False
        while self._client.state is not ConnectionState.CLOSED:
            self._loads += 1
            feed = None
            try:
                feed = self._client.change_feed(self.path, recursive=self._SCOPE is not Scope.NODE)
                await self._load(feed, keeps_unreadable=may_be_lockout)
                failures, may_be_lockout = 0, False
                while True:
                    if self._gaps:
                        await self._repair(feed)
                    else:
                        await self._advance(feed, partial(self._apply, feed))
            except CoordError as error:
                self._fail(error)
                failures += 1
                if feed is not None and isinstance(error, NoAuthError):
                    may_be_lockout = True
                    if await self._wait_access(feed, failures):
                        continue
                elif feed is not None and feed.was_cancelled:
                    may_be_lockout = True
                    if failures == 1:  # Pause only if a load fails, because locks wait meanwhile.
                        continue
            finally:
                if feed is not None:
                    feed.close()
                self._feed = self._newer = None
                self._progress.set()
            await self._client.back_off(failures)

    def _fail(self, error: CoordError) -> None:
        self._feed = None
        self._progress.set()
        if not isinstance(error, _RETRIED) and error.code not in TRANSIENT:
            is_new, self._error, self._failed_load = self._error is None, error, self._loads
            if is_new:
                self._report(error)

    async def _wait_access(self, feed: ChangeFeed, failures: int) -> bool:
        """Wait until a refused load is worth repeating. Return True if it should begin at once."""

        async def wait_reported() -> bool:
            if feed.is_closed and not feed.was_cancelled:  # The watch was refused too.
                refusals = min(failures, _REFUSALS_COUNTED)
                await asyncio.sleep(failed_term_pause_ms(refusals, self._client.spread()) / 1_000)
                return True
            with contextlib.suppress(CoordError, TimeoutError):
                async with asyncio.timeout(_RECHECK_S):
                    while batch := await feed.next_batch():
                        if any(change.path == self.path for change in self._changes(batch)):
                            return True
            return False

        reported = asyncio.ensure_future(wait_reported())
        reported.add_done_callback(lambda _: self._progress.set())
        try:
            await self._progress.until(lambda: reported.done() or self._wanted_load > self._loads)
            return not reported.done() or reported.result()
        finally:
            reported.cancel()

    def _report(self, error: CoordError) -> None:
        log.warning("cannot load the cache of %s: %s", self.path, error)

    async def _advance(self, feed: ChangeFeed, take: Callable[[], None]) -> None:
        if not feed.watch_id or feed.is_synced:
            await feed.wait()
            take()
            return
        # Consume events during the sync, because the server replays all missed events before it
        # replies. If the events filled the buffer, the watch would pause and need another replay
        # and sync. Under heavy writes, the cache would then never catch up.
        syncing = asyncio.ensure_future(self._sync(feed))
        syncing.add_done_callback(lambda _: feed.wake())
        try:
            while not syncing.done():
                await feed.wait()
                take()
            syncing.result()
        finally:
            if not syncing.cancel() and not syncing.cancelled():
                syncing.exception()  # Mark any error as retrieved; the feed's takes precedence.

    async def _pages(self, feed: ChangeFeed) -> AsyncIterator[list[tuple[str, bytes]]]:
        await feed.wait_established()
        async for page in pages(self._client, self.path, self._SCOPE):
            yield page

    async def _load(self, feed: ChangeFeed, *, keeps_unreadable: bool) -> None:
        contents = Contents(self.path)
        newer: Records = {}
        gaps = Gaps()

        def collect() -> None:
            for batch in iter(feed.next_batch_nowait, None):
                for change in self._changes(batch):
                    if change.kind is not ChangeKind.ACL:
                        newer[change.path] = _record(change)
                    elif change.stat is not None:
                        gaps.add(change.path, change.stat, batch.revision)

        async for page in self._pages(feed):
            for path, record in page:
                contents.put(path, record)
            collect()
        before, is_first = self._contents, not self._revision
        kept = await still_existing(self._client, before, contents) if keeps_unreadable else []
        while not feed.is_synced:
            await self._advance(feed, collect)
        for path in kept:
            if path not in newer:
                contents.take_subtree(before, path)
        for path in sorted(newer):  # Parents first, because put() ignores an orphan.
            contents.put(path, newer[path])
        with self._lock:
            self._contents, self._frozen, self._revision = contents, None, feed.revision
        self._gaps, self._repairing = gaps, Gaps()
        self._feed, self._error = feed, None
        self._publish(contents.changes_since(before), even_if_empty=is_first)

    async def _repair(self, feed: ChangeFeed) -> None:
        self._repairing = self._gaps
        self._gaps = Gaps()
        found: Records = {}
        newer: Records = {}
        self._newer = newer
        roots = self._repairing.roots(self._contents)
        async for page in reread(self._client, self._contents, self._SCOPE, roots):
            found.update(page)
            self._apply(feed)
        while not feed.is_synced:
            await self._advance(feed, partial(self._apply, feed))
        self._apply(feed)
        changes: dict[str, CacheChange] = {}
        with self._lock:
            for path, record in sorted((found | newer).items()):  # Parents first.
                self._put(path, record, changes)
        self._gaps.discard_read(found, newer)
        self._repairing, self._newer = Gaps(), None
        self._publish(changes.values())

    def _changes(self, batch: WatchBatch) -> Iterator[WatchChange]:
        for change in batch.changes:
            is_own = change.kind is not ChangeKind.CHILDREN
            if is_own and self._SCOPE.includes(self.path, change.path):
                yield change

    def _put(self, path: str, record: bytes | None, changes: dict[str, CacheChange]) -> None:
        old = self._contents.get(path)
        self._contents.put(path, record)
        merge(changes, CacheChange(path, old, self._contents.get(path)))
        self._frozen = None

    def _apply_acl(self, path: str, stat: Stat, revision: int) -> None:
        # A running repair may add the parent, after it has found this znode unreadable.
        is_wanted = self._newer is not None or has_place(self._contents, path)
        if is_wanted and not self._contents.follow_acl(path, stat):
            self._gaps.add(path, stat, revision)

    def _apply(self, feed: ChangeFeed) -> None:
        for batch in iter(feed.next_batch_nowait, None):
            changes: dict[str, CacheChange] = {}
            with self._lock:
                for change in self._changes(batch):
                    if change.kind is ChangeKind.ACL:
                        assert change.stat is not None
                        self._apply_acl(change.path, change.stat, batch.revision)
                        continue
                    records = {change.path: _record(change)}
                    if change.kind is not ChangeKind.DATA:
                        # A new or deleted znode has no descendants. Any cached ones were deleted
                        # while they were unreadable.
                        records |= dict.fromkeys(self._contents.subtree(change.path)[1:])
                    for path, record in records.items():
                        self._put(path, record, changes)
                    if self._newer is not None:
                        self._newer |= records
                self._revision = batch.revision
            self._publish(changes.values())
        self._revision = feed.revision

    def _update(self, changes: Iterable[CacheChange]) -> CacheUpdate:
        if self._SCOPE is Scope.CHILDREN:
            changes = (change for change in changes if change.path != self.path)
        return CacheUpdate(self._revision, tuple(sorted(changes)))

    def _publish(self, changes: Iterable[CacheChange], *, even_if_empty: bool = False) -> None:
        self._progress.set()
        if self._callbacks or self._iterators:
            update = self._update(changes)
            if update.changes or even_if_empty:
                for iterator in self._iterators:
                    iterator.add(update)
                self._callbacks.call(update)


class Updates:
    """An async iterator of CacheUpdate. It ends when the cache or its client is closed."""

    def __init__(self, progress: Progress, is_closed: Callable[[], bool]) -> None:
        self._progress = progress
        self._is_closed = is_closed
        self._pending: dict[str, CacheChange] = {}
        self._revision = 0
        self._is_first = True

    def add(self, update: CacheUpdate) -> None:
        """Merge an update into the unread one."""
        self._revision = update.revision
        for change in update.changes:
            merge(self._pending, change)

    def _is_ready(self) -> bool:
        return bool(self._pending or (self._is_first and self._revision))

    def __aiter__(self) -> Self:
        return self

    async def __anext__(self) -> CacheUpdate:
        await self._progress.until(lambda: self._is_ready() or self._is_closed())
        if not self._is_ready():
            raise StopAsyncIteration
        pending, self._pending, self._is_first = self._pending, {}, False
        return CacheUpdate(self._revision, tuple(sorted(pending.values())))


class NodeCache(Cache):
    """A local copy of one znode.

    :param client: The client whose session is used.
    :param path: The absolute path of the znode.
    """

    _SCOPE = Scope.NODE

    @property
    def node(self) -> CachedNode | None:
        """The znode, or None if it is not in the cache."""
        self._check_read()
        with self._lock:
            return self._contents.get(self.path)


class ChildrenCache(Cache):
    """A local copy of a znode's children. Snapshots also include the parent; updates do not.

    :param client: The client whose session is used.
    :param path: The absolute path of the znode.
    """

    _SCOPE = Scope.CHILDREN

    def get(self, name: str) -> CachedNode | None:
        """Return the child called ``name``, or None."""
        self._check_read()
        if name.startswith("/"):
            raise BadArgumentsError(f"expected the name of a child, not the path {name!r}")
        with self._lock:
            return self._contents.get(join(self.path, name))

    def children(self) -> dict[str, CachedNode]:
        """Return the cached children at one revision, sorted by name."""
        snapshot = self.snapshot()
        return {name: snapshot[join(self.path, name)] for name in snapshot.children(self.path)}


class TreeCache(Cache):
    """A local copy of a subtree, without unreadable znodes and their descendants.

    :param client: The client whose session is used.
    :param path: The absolute path of the znode.
    """

    _SCOPE = Scope.TREE

    def get(self, path: str) -> CachedNode | None:
        """Return the znode with this absolute path, or None."""
        self._check_path(path)
        with self._lock:
            return self._contents.get(path)

    def children(self, path: str) -> list[str]:
        """Return the sorted names of a znode's children; empty if it is not in the cache."""
        self._check_path(path)
        with self._lock:
            return self._contents.children(path)

    def _check_path(self, path: str) -> None:
        self._check_read()
        if not path.startswith("/"):
            raise BadArgumentsError(f"expected an absolute path within {self.path}, not {path!r}")
