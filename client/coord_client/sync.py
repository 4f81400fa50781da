"""The blocking client, for programs without an event loop.

Example::

    with coord_client.sync.connect("h1:2181,h2:2181") as client:
        client.put("/a", b"x")

One background thread runs the asyncio client, and another runs callbacks. Methods may be called
from the program's threads and callbacks, from greenlets of gevent or eventlet, inside the program's
event loop (which they block), and during interpreter exit.
A forked child must create its own client, for which :func:`per_process` is the usual way.
"""

from __future__ import annotations

import asyncio
import os
import ssl
import threading
import time
from collections.abc import Callable, Coroutine, Iterable, Iterator, Mapping, Sequence
from datetime import datetime
from functools import partial
from types import TracebackType
from typing import TYPE_CHECKING, Any, Self, TypeVar

import coord_client
from coord.model.acl import Acl
from coord.model.errors import MisuseError, OperationTimeoutError
from coord.model.limits import SESSION_TIMEOUT_MS
from coord.model.paths import SERVICES_ROOT
from coord.model.types import ReadLevel
from coord.model.znode import CreateMode, Stat
from coord_client._api import opening
from coord_client._api.arguments import check_callable, check_function, checked_result
from coord_client._api.client import REQUEST_TIMEOUT_S, Client
from coord_client._api.defaults import (
    BACKOFF_S,
    DRAIN_S,
    NO_DEFAULT,
    OFFER_AFTER_S,
    RETAIN_S,
    Format,
)
from coord_client._api.transaction import Operations, Result
from coord_client._api.watches import WatchStream
from coord_client._blocking.callbacks import Listener, time_left_s
from coord_client._blocking.ending import Ending
from coord_client._blocking.loop_thread import Background, on_new_thread
from coord_client._holds.processes import (
    PerProcess,
    check_may_connect,
    close_at_exit,
    forget,
    per_process,
)
from coord_client._holds.work import STOP_TIMEOUT_S
from coord_client._runtime import lazy, uwsgi_support
from coord_client._runtime.log import repr_like
from coord_client._runtime.statements import BLOCKING_ONLY
from coord_client._session.operations import OperationCancelledError
from coord_client._session.session import ConnectionState
from coord_client._session.values import Created, Listing, Node, WatchBatch

# __getattr__ imports the names below on first use, but Python does not call it for a bare name in
# this module. So write ``coord_client.…`` here, even in annotations, which get_type_hints resolves.
if TYPE_CHECKING:
    from coord_client._blocking.caches import (
        SyncChanges,
        SyncChildrenCache,
        SyncLiveConfig,
        SyncNodeCache,
        SyncTreeCache,
    )
    from coord_client._blocking.discovery import SyncCatalog, SyncService, SyncServiceView
    from coord_client._blocking.locks import SyncMultiHold, SyncReadWriteLock
    from coord_client._blocking.recipes import (
        SyncBaseLock,
        SyncElection,
        SyncGroup,
        SyncGroupView,
        SyncHold,
        SyncLeaders,
        SyncLock,
        SyncMembership,
    )
    from coord_client._blocking.scheduler import SyncScheduledRun, SyncScheduler
    from coord_client._blocking.work import (
        SyncBarrier,
        SyncCounter,
        SyncDoubleBarrier,
        SyncJob,
        SyncPartition,
        SyncPartitioner,
        SyncWorkQueue,
    )
    from coord_client.caches import CachedNode, CacheUpdate, Snapshot
    from coord_client.discovery import Instance, ServiceState
    from coord_client.recipes import DeadLetter, Holder
else:
    _LAZY = {
        "coord_client.caches": ["CachedNode", "CacheUpdate", "Snapshot"],
        "coord_client.discovery": ["Instance", "ServiceState"],
        "coord_client.recipes": ["DeadLetter", "Holder"],
        "coord_client._blocking.caches": [
            "SyncChanges", "SyncChildrenCache", "SyncLiveConfig", "SyncNodeCache", "SyncTreeCache",
        ],
        "coord_client._blocking.discovery": ["SyncCatalog", "SyncService", "SyncServiceView"],
        "coord_client._blocking.locks": ["SyncMultiHold", "SyncReadWriteLock"],
        "coord_client._blocking.recipes": [
            "SyncBaseLock", "SyncElection", "SyncGroup", "SyncGroupView", "SyncHold", "SyncLeaders",
            "SyncLock", "SyncMembership",
        ],
        "coord_client._blocking.scheduler": ["SyncScheduledRun", "SyncScheduler"],
        "coord_client._blocking.work": [
            "SyncBarrier", "SyncCounter", "SyncDoubleBarrier", "SyncJob", "SyncPartition",
            "SyncPartitioner", "SyncWorkQueue",
        ],
    }  # fmt: skip

    def __getattr__(name: str) -> object:
        return lazy.load(__name__, _LAZY, name)

    def __dir__() -> list[str]:
        return sorted({*globals(), *__all__})


__all__ = [
    "CacheUpdate",
    "CachedNode",
    "ConnectionState",
    "Created",
    "DeadLetter",
    "Holder",
    "Instance",
    "Listing",
    "Node",
    "OperationCancelledError",
    "PerProcess",
    "ServiceState",
    "Snapshot",
    "Stat",
    "SyncBarrier",
    "SyncBaseLock",
    "SyncCatalog",
    "SyncChanges",
    "SyncChildrenCache",
    "SyncClient",
    "SyncCounter",
    "SyncDoubleBarrier",
    "SyncElection",
    "SyncGroup",
    "SyncGroupView",
    "SyncHold",
    "SyncJob",
    "SyncLeaders",
    "SyncLiveConfig",
    "SyncLock",
    "SyncMembership",
    "SyncMultiHold",
    "SyncNodeCache",
    "SyncPartition",
    "SyncPartitioner",
    "SyncReadWriteLock",
    "SyncScheduledRun",
    "SyncScheduler",
    "SyncService",
    "SyncServiceView",
    "SyncStream",
    "SyncTransaction",
    "SyncTreeCache",
    "SyncWorkQueue",
    "WatchBatch",
    "connect",
    "per_process",
]

T = TypeVar("T")


def connect(
    hosts: str | Sequence[str] | None = None,
    *,
    session_timeout_s: float = SESSION_TIMEOUT_MS / 1_000,
    request_timeout_s: float = REQUEST_TIMEOUT_S,
    client_name: str = "",
    session: bool = True,
    tls: ssl.SSLContext | None = None,
    auth: Iterable[tuple[str, str | bytes]] = (),
    default_acl: Iterable[Acl] | None = None,
    background: bool = False,
    takeover_s: float | None = None,
    stop_timeout_s: float = STOP_TIMEOUT_S,
) -> SyncClient:
    """Create a blocking client. Use it with ``with``, or call ``start()`` and ``close()``.

    ``hosts`` lists servers and an optional chroot: "h1:2181,h2:2181/app". The default is the
    environment variable COORD_HOSTS, or else 127.0.0.1:2181.

    ``session_timeout_s`` is how long the session outlives its last heartbeat, and
    ``request_timeout_s`` is the default timeout of each operation. With ``background``, ``start()``
    does not wait for the connection. With ``takeover_s``, a crashed process's locks are
    released that many seconds after its connection closes. ``stop_timeout_s`` is how long work
    under a lock or leadership may take to end once it is told to stop. The arguments are those of
    :func:`coord_client.connect`.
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
            takeover_s=takeover_s,
            stop_timeout_s=stop_timeout_s,
        )
    )


class SyncClient:
    """A session with the cluster, for programs without an event loop. Threads can share it.

    Create it with :func:`connect`. Most operations take ``timeout_s``: None for the client's
    default, ``math.inf`` for no limit. A timeout raises OperationTimeoutError, whose ``definite``
    is True if the operation certainly was not applied. A denial raises NoAuthError or, from
    ``commit``, TransactionError. Operations raise MisuseError in a forked child, and MisuseError or
    a fatal login error if the client is not open.

    Callbacks run one at a time, in order, so a cache may already be newer than a callback's update.
    If a callback is 1,000 updates behind, further ones are merged. Methods such as a cache's
    ``start``, ``wait_for`` and ``close`` can wait for callbacks. Do not call those methods while
    holding a lock that a callback needs.

    An open client closes at exit. A normal exit first waits for non-daemon threads. After Ctrl-C,
    threads working under a lock or leadership are told to stop when the client's ``with`` block or
    the main thread ends. Nest that block inside any thread pool's block, or the pool waits before
    its threads are told. :class:`coord_client.Client` describes the shutdown.
    """

    def __init__(self, make: Callable[[], Client]) -> None:
        self._make = make
        self._background: Background | None = None
        self._inner: Client | None = None
        self._ending: Ending | None = None
        self._starting = threading.RLock()  # Reentrant for signal handlers.
        self._is_open = False
        self._may_enter = False
        """True after ``start()`` until a ``with`` block is entered. A nested block is refused,
        because leaving it would close the client early."""
        self._listeners: dict[Callable[[ConnectionState], None], Listener[ConnectionState]] = {}

    def __repr__(self) -> str:
        if self._inner is None:
            return f"<{type(self).__name__} state='not started'>"
        return repr_like(self, self._inner)

    # --- lifecycle -------------------------------------------------------------------------------

    def start(self, timeout_s: float | None = None) -> Self:
        """Connect and open the session. A ``background`` client returns without waiting.

        Raises AuthFailedError if a credential is rejected, NoAuthError if a required login is
        missing, OperationTimeoutError on a timeout, and MisuseError or ConnectionLostError if a
        signal handler closes the client meanwhile.
        """
        if self._is_open:
            self._started()[0].check_process()
        uwsgi_support.check_settings()
        check_may_connect()
        with self._starting:
            if self._is_open:
                raise MisuseError("the client is already started")
            background = Background()
            try:
                inner = background.read(self._make)
                background.read(partial(self._connect, background, inner))
                # Set these first, so that a signal handler's close() can interrupt the start.
                self._background, self._inner, self._is_open = background, inner, True
                self._ending = Ending(background, inner, lambda: self.close())  # noqa: PLW0108
                close_at_exit(self._ending)
                try:
                    background.run(inner.start(timeout_s))
                except BaseException:
                    # A signal ends only the caller's wait, so the session may be open by now.
                    background.finish(inner.close())
                    raise
            except BaseException:
                self._is_open = False
                forget(self._ending)
                background.stop()
                raise
        try:
            background.callbacks.catch_up(self, inner.limit_s(timeout_s), "starting the client")
        except BaseException:
            self.close()
            raise
        self._may_enter = True
        return self

    def _connect(self, background: Background, inner: Client) -> None:
        """Forward state changes to the listeners. During a shutdown, report CLOSED as soon as the
        client starts to refuse requests."""
        report = partial(self._report, background)
        stop_reporting = inner.on_state(report)
        inner.work.on_refusal = lambda: (stop_reporting(), report(ConnectionState.CLOSED))
        background.waits = inner.work.waits

    def _report(self, background: Background, state: ConnectionState) -> None:
        for listener in self._listeners.copy().values():
            background.callbacks.post(listener, state)

    def close(self) -> None:
        """Stop the work under the holds, close the session and disconnect.

        Like the end of the client's ``with`` block, this tells the work to stop and waits up to
        ``stop_timeout_s`` for it. If the work is still running then, the call returns, and the
        session closes when the work ends. Closing waits up to 5 s for pending callbacks.

        In a hold's ``with`` block, or in the function that an election, partitioner or scheduler
        runs, the call tells the work to stop and returns at once. The holds stay, and the session
        closes when the work ends. This also applies to a signal handler that has interrupted such
        work. The call does not wait for a hold that has no block, or that was already lost.

        Callbacks and signal handlers may call this. Does nothing in a forked child.
        """
        if (background := self._background) is not None:
            if background.is_forked:
                return  # The session is the parent's, and so are the threads.
            background.check_thread()
        if self._ending is not None and not self._ending.prepare_close():
            return
        with self._starting:
            background, inner, ending = self._background, self._inner, self._ending
            self._is_open = False
        if background is None or inner is None:
            return
        # A second caller waits too. Otherwise the program could exit before the session has ended.
        background.run_or(inner.close(), None)
        forget(ending)
        background.stop()

    __aenter__ = BLOCKING_ONLY

    def __enter__(self) -> Self:
        if self._may_enter and self._is_open:
            self._started()[0].check_process()
        else:
            self.start()
        self._may_enter = False
        return self

    def __exit__(
        self,
        kind: type[BaseException] | None,
        error: BaseException | None,
        trace: TracebackType | None,
    ) -> None:
        if self._ending is not None:
            self._ending.leave_block(error)

    def _write(self, work: Callable[[Client], Coroutine[Any, Any, T]]) -> T:
        background, inner = self._started()
        return background.run(background.grouped(partial(work, inner), is_write=True))

    def _started(self) -> tuple[Background, Client]:
        background, inner = self._background, self._inner
        if not self._is_open or background is None or inner is None:
            raise MisuseError("the client is not open: use `with connect(…)`")
        return background, inner

    def call(self, work: Callable[[Client], Coroutine[Any, Any, T]]) -> T:
        """Run ``work`` with the asyncio client: ``client.call(lambda c: c.admin.status())``."""
        background, inner = self._started()
        check_callable("work", work)
        if not asyncio.iscoroutine(coroutine := work(inner)):
            raise MisuseError(
                "call() needs a function that returns a coroutine; use read() instead"
            )
        return background.run(coroutine)

    def read(self, function: Callable[[Client], T]) -> T:
        """Return ``function(asyncio_client)``, called on the event loop. It must not block."""
        background, inner = self._started()
        check_function("function", function)
        return checked_result("function", background.read(lambda: function(inner)))

    def _peek(self, function: Callable[[Client], T], before_start: T) -> T:
        if (inner := self._inner) is None:
            return before_start
        inner.check_process()
        return function(inner)

    @property
    def state(self) -> ConnectionState:
        """The current state of the connection and session."""
        if self._peek(lambda inner: inner.work.waits.is_refusing, False):
            return ConnectionState.CLOSED
        return self._peek(lambda inner: inner.state, ConnectionState.SUSPENDED)

    @property
    def session_id(self) -> int:
        """The session id: 0 before the first session and between an expiry and the next session."""
        return self._peek(lambda inner: inner.session_id, 0)

    @property
    def hold_remaining_s(self) -> float:
        """Seconds for which the session is sure not to time out. 0 means no guarantee."""
        if (background := self._background) is None or (inner := self._inner) is None:
            return 0.0
        return background.read_or(lambda: inner.hold_remaining_s, 0.0)

    @property
    def default_acl(self) -> tuple[Acl, ...] | None:
        """The default ACL for new znodes, as given to :func:`connect`, or None."""
        return self.read(lambda inner: inner.default_acl)

    def wait_connected(self, timeout_s: float | None = None) -> None:
        """Wait for the connection (or raise OperationTimeoutError), then for state callbacks."""
        (background, inner), started_s = self._started(), time.monotonic()
        background.run(inner.wait_connected(timeout_s))
        left_s = time_left_s(started_s, inner.limit_s(timeout_s))
        background.callbacks.catch_up(self, left_s, "reporting the connection")

    def on_state(self, callback: Callable[[ConnectionState], None]) -> Callable[[], None]:
        """Register ``callback`` for state changes; return a function that unregisters it.

        This also works before :meth:`start`. Callbacks run in order on the client's callback
        thread, so they may block and use the client. An earlier callback can delay this one, so a
        lock holder should use ``is_held`` or ``wait_lost`` instead.
        """
        if self._is_open:
            self._started()[0].check_process()
        listener = Listener(callback, self, "the session state")
        self._listeners.setdefault(callback, listener)

        def remove() -> None:
            if (removed := self._listeners.pop(callback, None)) is not None:
                removed.is_removed = True

        return remove

    # --- operations ----------------------------------------------------------------------------

    def add_auth(
        self, scheme: str, credential: str | bytes, *, timeout_s: float | None = None
    ) -> None:
        """Add an identity, for example scheme "digest" with credential "user:password".

        The identity applies to later requests, also after a reconnect. Raises AuthFailedError.
        """
        return self.call(lambda inner: inner.add_auth(scheme, credential, timeout_s=timeout_s))

    def who_am_i(self, *, timeout_s: float | None = None) -> list[tuple[str, str]]:
        """Return (scheme, name) for each authenticated identity of this connection."""
        return self.call(lambda inner: inner.who_am_i(timeout_s=timeout_s))

    def get(
        self,
        path: str,
        *,
        revision: int | datetime | None = None,
        level: ReadLevel = ReadLevel.LINEARIZABLE,
        timeout_s: float | None = None,
    ) -> Node:
        """Return a znode's data and stat. Raises NoNodeError.

        With ``revision``, which may also be a timezone-aware datetime, return the znode as it was
        then. Raises CompactedError if the history does not reach back that far.
        """
        background, inner = self._started()
        start = partial(inner.get, path, revision=revision, level=level, timeout_s=timeout_s)
        return background.request(background.grouped(start, is_write=False))

    def exists(
        self,
        path: str,
        *,
        level: ReadLevel = ReadLevel.LINEARIZABLE,
        timeout_s: float | None = None,
    ) -> Stat | None:
        """Return a znode's stat, or None if it does not exist."""
        background, inner = self._started()
        start = partial(inner.exists, path, level=level, timeout_s=timeout_s)
        return background.request(background.grouped(start, is_write=False))

    def children(
        self,
        path: str,
        *,
        level: ReadLevel = ReadLevel.LINEARIZABLE,
        timeout_s: float | None = None,
    ) -> list[str]:
        """Return the sorted names of a znode's children at one revision. Raises NoNodeError."""
        background, inner = self._started()
        start = partial(inner.children, path, level=level, timeout_s=timeout_s)
        return background.run(background.grouped(start, is_write=False))

    def get_acl(
        self,
        path: str,
        *,
        level: ReadLevel = ReadLevel.LINEARIZABLE,
        timeout_s: float | None = None,
    ) -> tuple[tuple[Acl, ...], Stat]:
        """Return a znode's ACL and stat. Raises NoNodeError."""
        return self.call(lambda inner: inner.get_acl(path, level=level, timeout_s=timeout_s))

    def sync(self, path: str = "/", *, timeout_s: float | None = None) -> int:
        """Wait until the server has applied all acknowledged writes; return its revision."""
        return self.call(lambda inner: inner.sync(path, timeout_s=timeout_s))

    def create(
        self,
        path: str,
        data: bytes = b"",
        *,
        mode: CreateMode = CreateMode.PERSISTENT,
        acl: Sequence[Acl] | None = None,
        make_parents: bool = False,
        ttl_s: float | None = None,
        timeout_s: float | None = None,
    ) -> Created:
        """Create a znode; return its path (including any sequence number) and its stat.

        ``make_parents`` also creates missing ancestors. ``acl`` defaults to the client's
        ``default_acl``, or else to a copy of the parent's ACL. The TTL modes need ``ttl_s``. Raises
        NodeExistsError, NoNodeError (missing parent) or NoChildrenForEphemeralsError.
        """
        return self._write(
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
        """Replace a znode's data if its version is ``version`` (-1 matches any).

        Returns the new stat. Raises NoNodeError or BadVersionError.
        """
        background, inner = self._started()
        start = partial(inner.set, path, data, version=version, timeout_s=timeout_s)
        return background.request(background.grouped(start, is_write=True))

    def put(
        self,
        path: str,
        data: bytes,
        *,
        make_parents: bool = False,
        timeout_s: float | None = None,
    ) -> Stat:
        """Set a znode's data, creating the znode if it does not exist; return its stat.

        Raises NoNodeError if the parent is missing, unless ``make_parents`` is true.
        """
        return self._write(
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
        """Replace a znode's data with ``fn(data)`` atomically; return the znode as written.

        ``fn`` runs on a worker thread, so it may block and use the client. It is called again after
        each conflicting write, until the timeout. A missing znode raises NoNodeError, unless
        ``default`` is given: then it is created, with its ancestors, and holds ``fn(default)``.
        """
        check_function("fn", fn)

        def modify(data: bytes) -> asyncio.Future[bytes]:
            return on_new_thread(lambda: checked_result("fn", fn(data)), "coord-update")

        return self.call(
            lambda inner: inner.update(path, modify, default=default, timeout_s=timeout_s)
        )

    def set_acl(
        self,
        path: str,
        acl: Sequence[Acl],
        *,
        version: int = -1,
        timeout_s: float | None = None,
    ) -> Stat:
        """Replace a znode's ACL if its ``aversion`` is ``version`` (-1 matches any).

        Returns the new stat. Raises NoNodeError or BadVersionError.
        """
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
        """Delete a znode. Raises NoNodeError, BadVersionError or NotEmptyError.

        ``recursive`` first deletes its descendants in batches, which is not atomic.
        """
        return self._write(
            lambda inner: inner.delete(
                path, version=version, recursive=recursive, timeout_s=timeout_s
            )
        )

    def transaction(self) -> SyncTransaction:
        """Start building an atomic transaction. Apply it with ``commit()`` or a ``with`` block."""
        return SyncTransaction(self)

    def watch(
        self,
        path: str,
        *,
        recursive: bool = False,
        values: bool = False,
        timeout_s: float | None = None,
    ) -> SyncStream:
        """Watch a znode and its child list or, with ``recursive``, its whole subtree.

        The stream reports the writes sent after this call, or a listing if missed ones were
        compacted. It omits ACL changes and unreadable znodes. With ``values``, it includes
        data. Close it when done (``with`` does).

        ``with stream`` waits until the server has registered the watch. After ``timeout_s`` (None:
        no limit), it closes the stream and raises OperationTimeoutError. The limit does not apply
        to the wait for a change.
        """
        background, inner = self._started()
        stream = background.read(
            lambda: inner.watch(path, recursive=recursive, values=values, timeout_s=timeout_s),
            WatchStream.close,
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
        """Return a listing and a stream of later changes. Raises NoNodeError.

        The listing has the znode first, then its readable descendants (only children without
        ``recursive``). Above 10,000 znodes or 1 MiB it is read in pages, so an entry may be newer
        than the listing's revision. Applying the stream's changes in order corrects this.

        Close the stream when done.
        """
        background, inner = self._started()
        listing, stream = background.run(
            inner.list_and_watch(path, recursive=recursive, values=values, timeout_s=timeout_s),
            lambda unclaimed: unclaimed[1].close(),
        )
        return listing, SyncStream(background, stream)

    def history(
        self,
        path: str,
        *,
        before: int | None = None,
        limit: int = 100,
        timeout_s: float | None = None,
    ) -> list[dict[str, Any]]:
        """Return a znode's latest ``limit`` changes before revision ``before``, newest first.

        The changes of one revision are never split, even if they exceed ``limit``.
        """
        return self.call(
            lambda inner: inner.history(path, before=before, limit=limit, timeout_s=timeout_s)
        )

    def why_session(self, session_id: int, *, timeout_s: float | None = None) -> dict[str, Any]:
        """Describe an open session, or report why a recent one ended."""
        return self.call(lambda inner: inner.why_session(session_id, timeout_s=timeout_s))

    # --- data sync -------------------------------------------------------------------------------

    def node_cache(self, path: str) -> coord_client.sync.SyncNodeCache:
        """Create a local copy of one znode. Start it with ``with`` or ``start()``."""
        background, inner = self._started()
        return coord_client.sync.SyncNodeCache(
            background, inner, coord_client.NodeCache(inner, path)
        )

    def children_cache(self, path: str) -> coord_client.sync.SyncChildrenCache:
        """Create a local copy of a znode's children. Start it with ``with`` or ``start()``."""
        background, inner = self._started()
        return coord_client.sync.SyncChildrenCache(
            background, inner, coord_client.ChildrenCache(inner, path)
        )

    def tree_cache(self, path: str) -> coord_client.sync.SyncTreeCache:
        """Create a local copy of a subtree. Start it with ``with`` or ``start()``."""
        background, inner = self._started()
        return coord_client.sync.SyncTreeCache(
            background, inner, coord_client.TreeCache(inner, path)
        )

    def live_config(
        self,
        path: str,
        decode: Format | Callable[[bytes], T] = "json",
        *,
        convert: Callable[[Any], T] | None = None,
        default: T = NO_DEFAULT,
        file: str | os.PathLike[str] | None = None,
    ) -> coord_client.sync.SyncLiveConfig[T]:
        """Create a live, decoded copy of a znode's data. Start it with ``with`` or ``start()``.

        ``decode`` is "json", "toml" or a function of the znode's bytes. ``convert`` turns its
        result into the application's type. Your functions run on a worker thread, so they may
        block. If decoding or converting fails, the error is reported and the last good value is
        kept.

        While the znode is absent, the value is ``default``, even if there is a ``file``. That file
        is renamed to NAME.old, or NAME.old.2 and so on. Without a default, the last good value and
        the file are kept. An empty znode that does not decode counts as absent if it has never been
        set, and is otherwise a bad value.

        The last good value is saved to ``file``. Until the znode is known to be good or absent, the
        value comes from that file, or else from ``default``. ``require()`` accepts the default only
        if the znode is known to be absent.

        To avoid outdated values, acquiring a lock or leadership waits up to 10 seconds for pending
        updates to be decoded. Reading the configuration also waits if a client operation has ended
        since a pending update arrived, because its result may reflect that update. If the wait
        times out, ``is_stale`` is True until decoding has caught up.
        """
        background, inner = self._started()
        # A child forked during the import could hang. lazy.module makes forks wait.
        lazy.module("coord_client._blocking.config")
        from coord_client._blocking.config import ThreadedConfig  # noqa: PLC0415

        is_plain = isinstance(decode, str) and convert is None
        kind: Callable[..., coord_client.LiveConfig[T]] = (
            coord_client.LiveConfig if is_plain else partial(ThreadedConfig, background)
        )
        config = kind(inner, path, decode, convert=convert, default=default, file=file)
        return coord_client.sync.SyncLiveConfig(background, inner, config)

    # --- recipes -------------------------------------------------------------------------------

    def lock(
        self, path: str, data: bytes = b"", *, acl: Iterable[Acl] | None = None
    ) -> coord_client.sync.SyncLock:
        """Create a fair, exclusive lock. Take it with ``with lock as hold`` or ``acquire()``.

        ``data`` describes this contender to others. ``acl`` is the ACL of the lock's new znodes.
        """
        background, inner = self._started()
        return coord_client.sync.SyncLock(
            background, inner, coord_client.Lock(inner, path, data, acl=acl)
        )

    def read_write_lock(
        self, path: str, data: bytes = b"", *, acl: Iterable[Acl] | None = None
    ) -> coord_client.sync.SyncReadWriteLock:
        """Create a lock whose ``read`` side is shared and whose ``write`` side is exclusive."""
        background, inner = self._started()
        return coord_client.sync.SyncReadWriteLock(
            background, inner, coord_client.ReadWriteLock(inner, path, data, acl=acl)
        )

    def semaphore(
        self, path: str, permits: int, data: bytes = b"", *, acl: Iterable[Acl] | None = None
    ) -> coord_client.sync.SyncBaseLock[coord_client.sync.SyncHold]:
        """Create a lock for up to ``permits`` holders. All clients must give the same number."""
        background, inner = self._started()
        semaphore = coord_client.Semaphore(inner, path, permits, data, acl=acl)
        return coord_client.sync.SyncBaseLock(
            background, inner, semaphore, coord_client.sync.SyncHold
        )

    def multi_lock(
        self, paths: Iterable[str], data: bytes = b"", *, acl: Iterable[Acl] | None = None
    ) -> coord_client.sync.SyncBaseLock[coord_client.sync.SyncMultiHold]:
        """Create a lock that takes the locks of all ``paths``, in sorted order."""
        background, inner = self._started()
        lock = coord_client.MultiLock(inner, paths, data, acl=acl)
        return coord_client.sync.SyncBaseLock(
            background, inner, lock, coord_client.sync.SyncMultiHold
        )

    def election(
        self, path: str, identity: str, *, acl: Iterable[Acl] | None = None
    ) -> coord_client.sync.SyncElection:
        """Create a candidate called ``identity``. Campaign with ``run_forever(work)``."""
        background, inner = self._started()
        return coord_client.sync.SyncElection(
            background, inner, coord_client.LeaderElection(inner, path, identity, acl=acl)
        )

    def group(self, path: str, *, acl: Iterable[Acl] | None = None) -> coord_client.sync.SyncGroup:
        """Create a handle for joining a group and following its members."""
        background, inner = self._started()
        return coord_client.sync.SyncGroup(
            background, inner, coord_client.Group(inner, path, acl=acl)
        )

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
    ) -> coord_client.sync.SyncService:
        """Describe an instance of service ``name``. Register it with ``with`` or ``start()``.

        Consumers reach it at ``address`` and ``port``, and select it by ``tags``. Some balancing
        policies use its ``weight``. A consumer uses a ``backup`` only if it can use no regular
        instance. Raises BadArgumentsError.
        """
        background, inner = self._started()
        service = coord_client.Service(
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
        return coord_client.sync.SyncService(background, inner, service)

    def service_view(
        self, name: str, *, root: str = SERVICES_ROOT, retain_s: float = RETAIN_S
    ) -> coord_client.sync.SyncServiceView:
        """Create a live view of one service's instances. Start it with ``with`` or ``start()``.

        If most instances lose their sessions together, the view keeps them as available. Once some
        instance is registered and healthy, the lost ones remain for up to ``retain_s`` seconds.
        """
        background, inner = self._started()
        view = coord_client.ServiceView(inner, name, root=root, retain_s=retain_s)
        return coord_client.sync.SyncServiceView(background, inner, view, f"the view of {name}")

    def catalog(
        self, *, root: str = SERVICES_ROOT, retain_s: float = RETAIN_S
    ) -> coord_client.sync.SyncCatalog:
        """Create a view like :meth:`service_view` of the readable services under ``root``."""
        background, inner = self._started()
        catalog = coord_client.Catalog(inner, root=root, retain_s=retain_s)
        return coord_client.sync.SyncCatalog(background, inner, catalog, f"the catalog of {root}")

    def barrier(
        self, path: str, *, acl: Iterable[Acl] | None = None
    ) -> coord_client.sync.SyncBarrier:
        """Create a barrier, at which processes wait for as long as it is set."""
        background, inner = self._started()
        return coord_client.sync.SyncBarrier(background, coord_client.Barrier(inner, path, acl=acl))

    def double_barrier(
        self, path: str, parties: int, *, acl: Iterable[Acl] | None = None
    ) -> coord_client.sync.SyncDoubleBarrier:
        """Create a barrier that ``parties`` processes enter together and leave together."""
        background, inner = self._started()
        return coord_client.sync.SyncDoubleBarrier(
            background, coord_client.DoubleBarrier(inner, path, parties, acl=acl)
        )

    def counter(
        self, path: str, *, acl: Iterable[Acl] | None = None
    ) -> coord_client.sync.SyncCounter:
        """Create a handle for a shared integer that is changed atomically."""
        background, inner = self._started()
        return coord_client.sync.SyncCounter(background, coord_client.Counter(inner, path, acl=acl))

    def work_queue(
        self,
        path: str,
        *,
        acl: Iterable[Acl] | None = None,
        max_attempts: int | None = None,
        backoff_s: float = BACKOFF_S,
    ) -> coord_client.sync.SyncWorkQueue:
        """Create a handle for a queue whose jobs are delivered again if their consumer fails.

        A failed job waits for a backoff that starts at ``backoff_s``. After ``max_attempts``, it
        becomes a dead letter.
        """
        background, inner = self._started()
        queue = coord_client.WorkQueue(
            inner, path, acl=acl, max_attempts=max_attempts, backoff_s=backoff_s
        )
        return coord_client.sync.SyncWorkQueue(background, inner, queue)

    def partitioner(
        self,
        path: str,
        partitions: Iterable[str],
        identity: str,
        *,
        acl: Iterable[Acl] | None = None,
        offer_after_s: float | None = OFFER_AFTER_S,
    ) -> coord_client.sync.SyncPartitioner:
        """Create a worker called ``identity`` that shares ``partitions`` with the other workers.

        Its ``run(work)`` calls ``work`` for each partition that it owns.
        """
        background, inner = self._started()
        partitioner = coord_client.Partitioner(
            inner, path, partitions, identity, acl=acl, offer_after_s=offer_after_s
        )
        return coord_client.sync.SyncPartitioner(background, inner, partitioner)

    def scheduler(
        self,
        path: str,
        *,
        cron: str | None = None,
        every_s: float | None = None,
        timezone: str = "UTC",
        identity: str | None = None,
        allow_overlap: bool = False,
        max_delay_s: float = 60.0,
        max_runtime_s: float | None = None,
        drain_s: float = DRAIN_S,
        keep: int = 50,
        acl: Iterable[Acl] | None = None,
    ) -> coord_client.sync.SyncScheduler:
        """Create a job that runs on the schedule ``cron``, or every ``every_s`` seconds.

        Its ``run_forever(work)`` calls ``work`` for each run that this process gets. The options
        are those of :class:`coord_client.Scheduler`.
        """
        background, inner = self._started()
        scheduler = coord_client.Scheduler(
            inner,
            path,
            cron=cron,
            every_s=every_s,
            timezone=timezone,
            identity=identity,
            allow_overlap=allow_overlap,
            max_delay_s=max_delay_s,
            max_runtime_s=max_runtime_s,
            drain_s=drain_s,
            keep=keep,
            acl=acl,
        )
        return coord_client.sync.SyncScheduler(background, inner, scheduler)


class SyncTransaction(Operations):
    """Operations that are applied together, atomically.

    A ``with`` block commits them unless it raises or has tried a commit.
    """

    def __init__(self, client: SyncClient) -> None:
        self._client = client
        inner = client.read(lambda inner: inner.transaction())
        super().__init__(inner.full, inner.strip, inner.default_acl)
        self._inner = inner

    def commit(self, timeout_s: float | None = None) -> list[Result]:
        """Apply all operations. If one fails, applies none and raises TransactionError.

        Malformed operations raise BadArgumentsError or InvalidAclError instead.
        """
        request = self.request()

        async def send(_: Client) -> list[Result]:
            return self.committed(await self._inner.send(request, timeout_s))

        return self._client.call(send)

    __aenter__ = BLOCKING_ONLY

    def __enter__(self) -> Self:
        return self

    def __exit__(
        self,
        kind: type[BaseException] | None,
        error: BaseException | None,
        trace: TracebackType | None,
    ) -> None:
        self._has_raised = kind is not None
        if kind is None and not self.was_tried:
            self.commit()


class SyncStream:
    """A blocking iterator of WatchBatch, for one thread. Close it when done (``with`` does)."""

    def __init__(self, background: Background, inner: WatchStream) -> None:
        self._background = background
        self._inner = inner
        self._unread: WatchBatch | None = None
        """The batch that an interrupted :meth:`next` had fetched."""

    def __repr__(self) -> str:
        return repr_like(self, self._inner)

    def next(self, timeout_s: float | None = None) -> WatchBatch | None:
        """Return the next batch, or None at the end of the stream. Raises OperationTimeoutError."""
        wait = self._background.waits.run(lambda: self._next(timeout_s))
        return self._background.run(wait, self._put_back)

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
        if not self._background.is_forked:
            self._background.read_or(self._inner.close, None)

    __aenter__ = BLOCKING_ONLY

    def __enter__(self) -> Self:
        self._background.run(self._inner.__aenter__())
        return self

    def __exit__(
        self,
        kind: type[BaseException] | None,
        error: BaseException | None,
        trace: TracebackType | None,
    ) -> None:
        self._background.finish(self._inner.__aexit__(kind, error, trace))
