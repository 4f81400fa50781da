"""The blocking client, for programs without an event loop.

Example::

    with coord_client.sync.connect("h1:2181,h2:2181") as client:
        client.put("/a", b"x")

A background thread runs the asyncio client. Methods may be called from any thread, inside a running
event loop (which they block), and during interpreter exit. A forked child must create its own
client: using the parent's raises MisuseError.
"""

from __future__ import annotations

import asyncio
import atexit
import os
import ssl
import threading
import weakref
from collections.abc import Callable, Coroutine, Iterable, Iterator, Mapping, Sequence
from types import TracebackType
from typing import Any, Final, Self, TypeVar

from coord.model.acl import Acl
from coord.model.errors import MisuseError, OperationTimeoutError
from coord.model.limits import SESSION_TIMEOUT_MS
from coord.model.types import ReadLevel
from coord.model.znode import CreateMode, Stat
from coord_client import opening
from coord_client.background import Background
from coord_client.caches import ChildrenCache, LiveConfig, NodeCache, TreeCache
from coord_client.caches.config import NO_DEFAULT, Format
from coord_client.client import REQUEST_TIMEOUT_S, Client
from coord_client.discovery import SERVICES_ROOT, Catalog, Service, ServiceView
from coord_client.discovery.retention import RETAIN_S
from coord_client.recipes import (
    Barrier,
    Counter,
    DoubleBarrier,
    Group,
    LeaderElection,
    Lock,
    MultiLock,
    Partitioner,
    ReadWriteLock,
    Semaphore,
    WorkQueue,
)
from coord_client.session import ConnectionState
from coord_client.sync_caches import SyncChildrenCache, SyncLiveConfig, SyncNodeCache, SyncTreeCache
from coord_client.sync_discovery import SyncCatalog, SyncService, SyncServiceView
from coord_client.sync_locks import SyncMultiHold, SyncReadWriteLock
from coord_client.sync_recipes import SyncBaseLock, SyncElection, SyncGroup, SyncHold, SyncLock
from coord_client.sync_work import (
    SyncBarrier,
    SyncCounter,
    SyncDoubleBarrier,
    SyncPartitioner,
    SyncWorkQueue,
)
from coord_client.transaction import Operations, Result
from coord_client.values import Created, Listing, Node, WatchBatch
from coord_client.watches import WatchStream

T = TypeVar("T")

_open_clients: Final[weakref.WeakSet[SyncClient]] = weakref.WeakSet()


@atexit.register
def _close_all() -> None:
    """Handlers that were registered after this import run before it, with clients still open."""
    for client in tuple(_open_clients):
        client.close()


def connect(
    hosts: str | Sequence[str],
    *,
    session_timeout_s: float = SESSION_TIMEOUT_MS / 1_000,
    request_timeout_s: float = REQUEST_TIMEOUT_S,
    client_name: str = "",
    session: bool = True,
    tls: ssl.SSLContext | None = None,
    auth: Iterable[tuple[str, str | bytes]] = (),
    default_acl: Iterable[Acl] | None = None,
    background: bool = False,
) -> SyncClient:
    """Create a blocking client. Use it with ``with``, or call ``start()`` and ``close()``.

    The arguments are those of :func:`coord_client.connect`.
    """
    return SyncClient(
        lambda: opening.connect(
            hosts,
            session_timeout_s=session_timeout_s,
            request_timeout_s=request_timeout_s,
            client_name=client_name,
            session=session,
            tls=tls,
            auth=auth,
            default_acl=default_acl,
            background=background,
        )
    )


class SyncClient:
    """The blocking version of :class:`coord_client.Client`, which documents the operations."""

    def __init__(self, make: Callable[[], Client]) -> None:
        """``make`` is called on the background thread."""
        self._make = make
        self._background: Background | None = None
        self._inner: Client | None = None
        self._starting = threading.RLock()  # Reentrant for signal handlers.

    # --- life ----------------------------------------------------------------------------------

    def start(self, timeout_s: float | None = None) -> Self:
        """Connect and open the session. Raises as Client.start does, and MisuseError if a signal
        handler closes the client meanwhile."""
        with self._starting:
            if self._background is not None:
                raise MisuseError("the client is already started")
            background = Background()
            try:
                inner = self._inner = background.read(self._make)
                self._background = background  # Before the wait, so that close() can end it.
                background.run(inner.start(timeout_s))
            except BaseException:
                self._background = None
                background.stop()
                raise
            _open_clients.add(self)
        return self

    def close(self) -> None:
        """Close the session and disconnect. Does nothing if already closed, or after a fork.

        In a client callback, raises MisuseError and leaves the client open.
        """
        with self._starting:
            background, inner = self._background, self._inner
            if background is not None:
                background.refuse_callbacks()
            _open_clients.discard(self)
            self._background = None
        if background is None or inner is None:
            return
        try:
            background.run(inner.close())
        except MisuseError:
            return  # after a fork: the session is the parent's, and so is the thread
        background.stop()

    def __enter__(self) -> Self:
        return self.start()

    def __exit__(
        self,
        kind: type[BaseException] | None,
        error: BaseException | None,
        trace: TracebackType | None,
    ) -> None:
        self.close()

    def _started(self) -> tuple[Background, Client]:
        background, inner = self._background, self._inner
        if background is None or inner is None:
            raise MisuseError("the client is not open: use `with connect(…)`")
        return background, inner

    def call(self, work: Callable[[Client], Coroutine[Any, Any, T]]) -> T:
        """Run an operation of the asyncio client: ``client.call(lambda c: c.admin.status())``."""
        background, inner = self._started()
        return background.run(work(inner))

    def read(self, function: Callable[[Client], T]) -> T:
        """Call a non-blocking function with the asyncio client and return its result."""
        background, inner = self._started()
        return background.read(lambda: function(inner))

    @property
    def state(self) -> ConnectionState:
        """See Client.state."""
        return self.read(lambda inner: inner.state)

    @property
    def session_id(self) -> int:
        """See Client.session_id."""
        return self.read(lambda inner: inner.session_id)

    @property
    def hold_remaining_s(self) -> float:
        """See Client.hold_remaining_s."""
        return self.read(lambda inner: inner.hold_remaining_s)

    @property
    def default_acl(self) -> tuple[Acl, ...] | None:
        """See Client.default_acl."""
        return self.read(lambda inner: inner.default_acl)

    def wait_connected(self, timeout_s: float | None = None) -> None:
        """See Client.wait_connected."""
        self.call(lambda inner: inner.wait_connected(timeout_s))

    def on_state(self, callback: Callable[[ConnectionState], None]) -> Callable[[], None]:
        """Like Client.on_state; ``callback`` runs on the background thread and must not block."""
        stop = self.read(lambda inner: inner.on_state(callback))
        return lambda: self.read(lambda _: stop())

    # --- operations ----------------------------------------------------------------------------

    def add_auth(
        self, scheme: str, credential: str | bytes, *, timeout_s: float | None = None
    ) -> None:
        """See Client.add_auth."""
        return self.call(lambda inner: inner.add_auth(scheme, credential, timeout_s=timeout_s))

    def who_am_i(self, *, timeout_s: float | None = None) -> list[tuple[str, str]]:
        """See Client.who_am_i."""
        return self.call(lambda inner: inner.who_am_i(timeout_s=timeout_s))

    def get(
        self,
        path: str,
        *,
        level: ReadLevel = ReadLevel.LINEARIZABLE,
        timeout_s: float | None = None,
    ) -> Node:
        """See Client.get."""
        background, inner = self._started()
        return background.request(inner.get(path, level=level, timeout_s=timeout_s))

    def exists(
        self,
        path: str,
        *,
        level: ReadLevel = ReadLevel.LINEARIZABLE,
        timeout_s: float | None = None,
    ) -> Stat | None:
        """See Client.exists."""
        background, inner = self._started()
        return background.request(inner.exists(path, level=level, timeout_s=timeout_s))

    def children(
        self,
        path: str,
        *,
        level: ReadLevel = ReadLevel.LINEARIZABLE,
        timeout_s: float | None = None,
    ) -> list[str]:
        """See Client.children."""
        return self.call(lambda inner: inner.children(path, level=level, timeout_s=timeout_s))

    def get_acl(
        self,
        path: str,
        *,
        level: ReadLevel = ReadLevel.LINEARIZABLE,
        timeout_s: float | None = None,
    ) -> tuple[tuple[Acl, ...], Stat]:
        """See Client.get_acl."""
        return self.call(lambda inner: inner.get_acl(path, level=level, timeout_s=timeout_s))

    def sync(self, path: str = "/", *, timeout_s: float | None = None) -> int:
        """See Client.sync."""
        return self.call(lambda inner: inner.sync(path, timeout_s=timeout_s))

    def create(
        self,
        path: str,
        data: bytes = b"",
        *,
        mode: CreateMode = CreateMode.PERSISTENT,
        acl: tuple[Acl, ...] | None = None,
        make_parents: bool = False,
        ttl_s: float | None = None,
        timeout_s: float | None = None,
    ) -> Created:
        """See Client.create."""
        return self.call(
            lambda inner: inner.create(
                path,
                data,
                mode=mode,
                acl=acl,
                make_parents=make_parents,
                ttl_s=ttl_s,
                timeout_s=timeout_s,
            )
        )

    def set(
        self, path: str, data: bytes, *, version: int = -1, timeout_s: float | None = None
    ) -> Stat:
        """See Client.set."""
        background, inner = self._started()
        return background.request(inner.set(path, data, version=version, timeout_s=timeout_s))

    def put(
        self,
        path: str,
        data: bytes,
        *,
        make_parents: bool = False,
        timeout_s: float | None = None,
    ) -> Stat:
        """See Client.put."""
        return self.call(
            lambda inner: inner.put(path, data, make_parents=make_parents, timeout_s=timeout_s)
        )

    def update(
        self,
        path: str,
        fn: Callable[[bytes], bytes],
        *,
        default: bytes | None = None,
        timeout_s: float | None = None,
    ) -> Node:
        """See Client.update. ``fn`` runs on a worker thread, so it may block and use the client."""
        return self.call(
            lambda inner: inner.update(
                path, lambda data: asyncio.to_thread(fn, data), default=default, timeout_s=timeout_s
            )
        )

    def set_acl(
        self,
        path: str,
        acl: tuple[Acl, ...],
        *,
        version: int = -1,
        timeout_s: float | None = None,
    ) -> Stat:
        """See Client.set_acl."""
        return self.call(
            lambda inner: inner.set_acl(path, acl, version=version, timeout_s=timeout_s)
        )

    def delete(
        self,
        path: str,
        *,
        version: int = -1,
        recursive: bool = False,
        timeout_s: float | None = None,
    ) -> None:
        """See Client.delete."""
        return self.call(
            lambda inner: inner.delete(
                path, version=version, recursive=recursive, timeout_s=timeout_s
            )
        )

    def transaction(self) -> SyncTransaction:
        """See Client.transaction."""
        return SyncTransaction(self)

    def watch(self, path: str, *, recursive: bool = False, values: bool = False) -> SyncStream:
        """See Client.watch."""
        background, inner = self._started()
        stream = background.read(
            lambda: inner.watch(path, recursive=recursive, values=values), WatchStream.close
        )
        return SyncStream(background, stream)

    def list_and_watch(
        self,
        path: str,
        *,
        recursive: bool = True,
        values: bool = True,
        timeout_s: float | None = None,
    ) -> tuple[Listing, SyncStream]:
        """See Client.list_and_watch."""
        background, inner = self._started()
        listing, stream = background.run(
            inner.list_and_watch(path, recursive=recursive, values=values, timeout_s=timeout_s),
            lambda unclaimed: unclaimed[1].close(),
        )
        return listing, SyncStream(background, stream)

    def history(
        self, path: str, *, before: int | None = None, limit: int = 100
    ) -> list[dict[str, Any]]:
        """See Client.history."""
        return self.call(lambda inner: inner.history(path, before=before, limit=limit))

    def why_session(self, session_id: int) -> dict[str, Any]:
        """See Client.why_session."""
        return self.call(lambda inner: inner.why_session(session_id))

    # --- data sync -------------------------------------------------------------------------------

    def node_cache(self, path: str) -> SyncNodeCache:
        """See coord_client.NodeCache."""
        background, inner = self._started()
        return SyncNodeCache(background, NodeCache(inner, path))

    def children_cache(self, path: str) -> SyncChildrenCache:
        """See coord_client.ChildrenCache."""
        background, inner = self._started()
        return SyncChildrenCache(background, ChildrenCache(inner, path))

    def tree_cache(self, path: str) -> SyncTreeCache:
        """See coord_client.TreeCache."""
        background, inner = self._started()
        return SyncTreeCache(background, TreeCache(inner, path))

    def live_config(
        self,
        path: str,
        decode: Format | Callable[[bytes], T] = "json",
        *,
        convert: Callable[[Any], T] | None = None,
        default: T = NO_DEFAULT,
        file: str | os.PathLike[str] | None = None,
    ) -> SyncLiveConfig[T]:
        """See coord_client.LiveConfig."""
        background, inner = self._started()
        config = LiveConfig(inner, path, decode, convert=convert, default=default, file=file)
        return SyncLiveConfig(background, config)

    # --- recipes -------------------------------------------------------------------------------

    def lock(self, path: str, data: bytes = b"", *, acl: Iterable[Acl] | None = None) -> SyncLock:
        """See coord_client.Lock."""
        background, inner = self._started()
        return SyncLock(background, inner, Lock(inner, path, data, acl=acl))

    def read_write_lock(
        self, path: str, data: bytes = b"", *, acl: Iterable[Acl] | None = None
    ) -> SyncReadWriteLock:
        """See coord_client.ReadWriteLock."""
        background, inner = self._started()
        return SyncReadWriteLock(background, inner, ReadWriteLock(inner, path, data, acl=acl))

    def semaphore(
        self, path: str, permits: int, data: bytes = b"", *, acl: Iterable[Acl] | None = None
    ) -> SyncBaseLock[SyncHold]:
        """See coord_client.Semaphore."""
        background, inner = self._started()
        semaphore = Semaphore(inner, path, permits, data, acl=acl)
        return SyncBaseLock(background, inner, semaphore, SyncHold)

    def multi_lock(
        self, paths: Iterable[str], data: bytes = b"", *, acl: Iterable[Acl] | None = None
    ) -> SyncBaseLock[SyncMultiHold]:
        """See coord_client.MultiLock."""
        background, inner = self._started()
        lock = MultiLock(inner, paths, data, acl=acl)
        return SyncBaseLock(background, inner, lock, SyncMultiHold)

    def election(
        self, path: str, identity: str, *, acl: Iterable[Acl] | None = None
    ) -> SyncElection:
        """See coord_client.LeaderElection."""
        background, inner = self._started()
        return SyncElection(background, inner, LeaderElection(inner, path, identity, acl=acl))

    def group(self, path: str, *, acl: Iterable[Acl] | None = None) -> SyncGroup:
        """See coord_client.Group."""
        background, inner = self._started()
        return SyncGroup(background, inner, Group(inner, path, acl=acl))

    def service(
        self,
        name: str,
        *,
        address: str,
        port: int,
        id: str = "",
        weight: int = 1,
        tags: Sequence[str] = (),
        backup: bool = False,
        healthy: bool = True,
        root: str = SERVICES_ROOT,
        acl: Iterable[Acl] | None = None,
        meta: Mapping[str, str] | None = None,
    ) -> SyncService:
        """See coord_client.Service."""
        background, inner = self._started()
        service = Service(
            inner,
            name,
            address=address,
            port=port,
            id=id,
            weight=weight,
            tags=tags,
            backup=backup,
            healthy=healthy,
            root=root,
            acl=acl,
            meta=meta,
        )
        return SyncService(background, inner, service)

    def service_view(
        self, name: str, *, root: str = SERVICES_ROOT, retain_s: float = RETAIN_S
    ) -> SyncServiceView:
        """See coord_client.ServiceView."""
        background, inner = self._started()
        return SyncServiceView(background, ServiceView(inner, name, root=root, retain_s=retain_s))

    def catalog(self, *, root: str = SERVICES_ROOT, retain_s: float = RETAIN_S) -> SyncCatalog:
        """See coord_client.Catalog."""
        background, inner = self._started()
        return SyncCatalog(background, Catalog(inner, root=root, retain_s=retain_s))

    def barrier(self, path: str, *, acl: Iterable[Acl] | None = None) -> SyncBarrier:
        """See coord_client.Barrier."""
        background, inner = self._started()
        return SyncBarrier(background, Barrier(inner, path, acl=acl))

    def double_barrier(
        self, path: str, parties: int, *, acl: Iterable[Acl] | None = None
    ) -> SyncDoubleBarrier:
        """See coord_client.DoubleBarrier."""
        background, inner = self._started()
        return SyncDoubleBarrier(background, DoubleBarrier(inner, path, parties, acl=acl))

    def counter(self, path: str, *, acl: Iterable[Acl] | None = None) -> SyncCounter:
        """See coord_client.Counter."""
        background, inner = self._started()
        return SyncCounter(background, Counter(inner, path, acl=acl))

    def work_queue(self, path: str, *, acl: Iterable[Acl] | None = None) -> SyncWorkQueue:
        """See coord_client.WorkQueue."""
        background, inner = self._started()
        return SyncWorkQueue(background, inner, WorkQueue(inner, path, acl=acl))

    def partitioner(
        self,
        path: str,
        partitions: Iterable[str],
        identity: str,
        *,
        acl: Iterable[Acl] | None = None,
    ) -> SyncPartitioner:
        """See coord_client.Partitioner."""
        background, inner = self._started()
        return SyncPartitioner(
            background, inner, Partitioner(inner, path, partitions, identity, acl=acl)
        )


class SyncTransaction(Operations):
    """See coord_client.Transaction; commits at the end of a ``with`` block."""

    def __init__(self, client: SyncClient) -> None:
        self._client = client
        inner = client.read(lambda inner: inner.transaction())
        super().__init__(inner.full, inner.strip, inner.default_acl)
        self._inner = inner

    def commit(self, timeout_s: float | None = None) -> list[Result]:
        """Apply all operations. If one fails, applies none and raises TransactionError."""
        request = self.request()

        async def send(_: Client) -> list[Result]:
            return self.committed(await self._inner.send(request, timeout_s))

        return self._client.call(send)

    def __enter__(self) -> Self:
        return self

    def __exit__(
        self,
        kind: type[BaseException] | None,
        error: BaseException | None,
        trace: TracebackType | None,
    ) -> None:
        if kind is None and not self.was_tried:
            self.commit()


class SyncStream:
    """Blocking iterator of WatchBatch; close it when done (``with`` does)."""

    def __init__(self, background: Background, inner: WatchStream) -> None:
        self._background = background
        self._inner = inner
        self._unread: WatchBatch | None = None
        """What an interrupted :meth:`next` had taken already."""

    def next(self, timeout_s: float | None = None) -> WatchBatch | None:
        """The next batch; None if the stream is closed. Raises OperationTimeoutError."""
        return self._background.run(self._next(timeout_s), self._put_back)

    def _put_back(self, batch: WatchBatch | None) -> None:
        self._unread = batch

    async def _next(self, timeout_s: float | None) -> WatchBatch | None:
        batch, self._unread = self._unread, None
        if batch is not None:
            return batch
        try:
            async with asyncio.timeout(timeout_s):
                return await anext(self._inner, None)
        except TimeoutError:
            text = f"no change within {timeout_s:g} s"
            raise OperationTimeoutError(text, definite=True) from None

    def __iter__(self) -> Iterator[WatchBatch]:
        while (batch := self.next()) is not None:
            yield batch

    def close(self) -> None:
        """Close the stream."""
        self._background.read(self._inner.close)

    def __enter__(self) -> Self:
        self._background.run(self._inner.wait_established())
        return self

    def __exit__(
        self,
        kind: type[BaseException] | None,
        error: BaseException | None,
        trace: TracebackType | None,
    ) -> None:
        self._background.finish(self._inner.__aexit__(kind, error, trace))
