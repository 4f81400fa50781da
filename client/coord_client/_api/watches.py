"""Resumable watch streams.

The server may push a revision's changes in several parts, which a subscription delivers as one
batch. After a reconnect, the subscription resumes from the last complete revision. If that revision
has been compacted, it delivers a new listing instead (a ChangeFeed fails). Large listings are read
in pages while events are buffered.

A history id identifies the cluster's sequence of revisions. It changes when the cluster is
restored.
"""

from __future__ import annotations

import asyncio
from collections import deque
from collections.abc import Awaitable, Callable
from types import TracebackType
from typing import Any, Final, Self

from coord.model.errors import (
    CompactedError,
    ConnectionLostError,
    CoordError,
    MisuseError,
    NoNodeError,
    TooLargeError,
)
from coord.model.events import Change, ChangeKind
from coord.model.requests import ListWatch, Request, Unwatch, Watch
from coord.model.znode import Stat
from coord.protocol.native.client import CancelledPush, Incoming, Reply, StreamPush
from coord_client._api.arguments import wait_limit_s
from coord_client._runtime.forks import check_not_forked, fork_count
from coord_client._runtime.log import repr_of
from coord_client._runtime.loops import check_loop, running_loop
from coord_client._runtime.statements import ASYNC_ONLY, time_limit
from coord_client._session.operations import NEVER_MS, Kind, Operation
from coord_client._session.values import ListedNode, WatchBatch, WatchChange

BUFFER_CHANGES_MAX: Final = 10_000
BUFFER_BYTES_MAX: Final = 16 << 20
"""A stream pauses when its unread changes exceed this size or ``BUFFER_CHANGES_MAX``."""

PERSISTENT: Final = 1
RECURSIVE: Final = 2


class WatchTable:
    """The watch streams of one client."""

    def __init__(
        self,
        submit: Callable[..., None],
        strip: Callable[[str], str],
        position: Callable[[], tuple[Any, int]],
        walk: Callable[[Subscription], None],
    ) -> None:
        """``submit`` queues an Operation, and ``strip`` removes the chroot from a path.
        ``position`` returns (history id, highest revision seen). ``walk`` starts a paged listing,
        whose result goes to :meth:`Subscription.walked`."""
        self._submit = submit
        self.strip = strip
        self.position = position
        self.walk = walk
        self._epoch = 0
        self._by_id: dict[int, Subscription] = {}
        self._all: dict[Subscription, None] = {}

    def add(self, subscription: Subscription) -> None:
        """Add a stream and queue its first request."""
        self._all[subscription] = None
        try:
            self.ask(subscription, bounded=True)
        except CoordError:
            del self._all[subscription]
            raise

    def discard(self, subscription: Subscription) -> None:
        """Forget a stream, and remove the server's watch."""
        self._all.pop(subscription, None)
        if subscription.watch_id:
            self._unwatch(subscription.watch_id)
            subscription.watch_id = 0

    def ask(
        self, subscription: Subscription, *, first: bool = False, bounded: bool = False
    ) -> None:
        """Submit the request that starts or resumes the stream."""
        subscription.note_beginning()
        operation = Operation(subscription.request(), subscription, Kind.STREAM, NEVER_MS)
        subscription.question = operation
        self._submit(operation, first=first, bounded=bounded)
        subscription.is_asked = True

    def established(self, subscription: Subscription, watch_id: int) -> None:
        """Record that the server has registered the stream as ``watch_id``."""
        if subscription.is_closed:
            self._unwatch(watch_id)
            return
        subscription.watch_id = watch_id
        self._by_id[watch_id] = subscription

    def suspend(self, subscription: Subscription) -> None:
        """Remove the server's watch while the stream's consumer catches up."""
        if subscription.watch_id:
            self._unwatch(subscription.watch_id)
            subscription.watch_id = 0

    def on_push(self, push: Incoming) -> None:
        """Pass events or a cancellation to their stream, unless its watch has been removed."""
        if isinstance(push, StreamPush):
            subscription = self._by_id.get(push.watch_id)
            if subscription is not None:
                subscription.heard(push)
        elif isinstance(push, CancelledPush):
            subscription = self._by_id.pop(push.watch_id, None)
            if subscription is not None:
                subscription.watch_id, subscription.was_cancelled = 0, True
                subscription.set_exception(push.error())

    def renew(self, epoch: int = 0) -> None:
        """Register the unpaused streams on a new connection.

        If ``epoch`` has changed, the cluster was replaced, and each stream starts over or fails.
        """
        if epoch != self._epoch:
            self._epoch = epoch
            for subscription in tuple(self._all):
                subscription.start_over()
        self._by_id.clear()
        for subscription in reversed(self._all):
            subscription.reconnected()
            if subscription.is_asked:
                subscription.asked_again()
            elif not subscription.is_behind:
                self.ask(subscription, first=True)

    def close(self, error: CoordError) -> None:
        """Fail every stream with ``error``."""
        for subscription in tuple(self._all):
            subscription.fail(error)
        self._all.clear()
        self._by_id.clear()

    def _unwatch(self, watch_id: int) -> None:
        self._by_id.pop(watch_id, None)
        try:
            unwatch = Operation(Unwatch(watch_id), _Nobody(), Kind.ONCE, NEVER_MS)
            self._submit(unwatch, bounded=False)
        except CoordError:
            return  # The client is closed, so the server drops the watch.


class _Nobody:
    def done(self) -> bool:
        return False

    def set_result(self, result: Any, /) -> None:
        pass

    def set_exception(self, error: BaseException, /) -> None:
        pass


class Subscription:
    """One stream's state and buffer. It also receives the replies to the stream's requests.

    ``_resume`` is the history id and the revision from which the stream resumes.
    """

    def __init__(
        self, table: WatchTable, path: str, mode: int, *, values: bool, listing: bool
    ) -> None:
        self._table = table
        self.path = path
        self.mode = mode
        self.values = values
        self._wants_listing = listing
        self._resume: tuple[Any, int] | None = None
        self._beginning: tuple[Any, int] | None = None
        """The history id and highest revision seen when the stream started or started over. It is
        None until the history id is known."""
        self._listed: list[ListedNode] = []
        self._listing_xid = 0
        self._parts: list[WatchChange] = []
        self._buffer: deque[WatchBatch] = deque()
        self._held_back: list[WatchBatch] | None = None
        """The batches that arrive during a paged listing, or None if none is in progress."""
        self.listing_revision = 0
        """The revision at which the watch for a paged listing was registered."""
        self._buffered_changes = self._buffered_bytes = 0
        self._wake: asyncio.Future[None] | None = None
        self._error: BaseException | None = None
        self.watch_id = 0
        self.question: Operation | None = None
        """The latest request to start or resume the stream."""
        self.is_asked = False
        self.is_behind = False
        self.is_closed = False
        self.was_cancelled = False
        """Whether the server has ever ended a registered watch of this stream."""

    def request(self) -> Request:
        """Build the next request, and discard the parts of an incomplete revision."""
        self._parts = []
        if self._wants_listing:
            return ListWatch(self.path, self.mode == RECURSIVE, self.values)
        return Watch(self.path, self.mode, self.values, self._resume)

    def note_beginning(self) -> None:
        """Record where the stream starts, in case its first request has to be sent again."""
        if self._beginning is None and self._table.position()[0] is not None:
            self._beginning = self._table.position()

    def reconnected(self) -> None:
        """Forget what belonged to the previous connection."""
        self.watch_id = 0

    def asked_again(self) -> None:
        """Prepare an unanswered request for a new connection, so that it misses no change."""
        if self._beginning is None:  # The history id was unknown when the stream was opened.
            self.note_beginning()
        elif self._resume is None and not self._wants_listing and self._held_back is None:
            self._resume = self._beginning
            assert self.question is not None
            self.question.request = self.request()

    def start_over(self) -> None:
        """Restart with a listing, because the cluster was replaced."""
        for batch in self._held_back or ():
            self._release(batch)
        if self._held_back is not None and not self._buffer:
            self.is_behind = False
        self._held_back, self.listing_revision = None, 0
        self._beginning = self._table.position()
        if not self._wants_listing:
            # With _resume set, a missing znode gives an empty listing instead of an error.
            self._resume, self._wants_listing = self._beginning, True
        if self.is_asked:
            assert self.question is not None
            self.question.request = self.request()

    # --- Waiter --------------------------------------------------------------------------------

    def done(self) -> bool:
        """Whether the stream is closed and its request can be dropped. A request in flight is kept,
        because its reply names the watch to remove."""
        return self.is_closed and self.question is not None and not self.question.in_flight

    def set_result(self, reply: Reply, /) -> None:
        """Handle the reply to a Watch or ListWatch request."""
        if not self._wants_listing:
            if self._resume is None:
                self._resume = (reply.body[0], reply.revision)
                if self._held_back is not None:
                    self.listing_revision = reply.revision
                    self._table.walk(self)
        elif not self._listing_arrived(reply):
            return
        self.is_asked = False
        if not self.is_behind:
            self._table.established(self, reply.xid)
        self._notify()

    def _listing_arrived(self, reply: Reply) -> bool:
        """Collect one part of a listing, and return whether the listing is complete."""
        history_id, complete, entries = reply.body
        if reply.xid != self._listing_xid:
            self._listed, self._listing_xid = [], reply.xid
        strip = self._table.strip
        self._listed += [
            ListedNode(strip(path), data, Stat.unpack(stat)) for path, data, stat in entries
        ]
        if complete:
            self._resume, self._wants_listing = (history_id, reply.revision), False
            self._deliver(WatchBatch(reply.revision, (), tuple(self._listed)))
            self._listed = []
        return bool(complete)

    def set_exception(self, error: BaseException, /) -> None:
        """Handle a rejected or cancelled watch: request it again, or fail the stream."""
        self.is_asked = False
        if self.is_closed:
            return
        if isinstance(error, CompactedError):
            self._wants_listing = True
            self._table.ask(self)
        elif isinstance(error, TooLargeError) and self._wants_listing:
            # Register the watch first, so that no change is missed while the pages are read.
            self._resume, self._wants_listing, self._held_back = None, False, []
            self._table.ask(self)
        elif isinstance(error, NoNodeError) and self._resume is not None:
            # Deliver an empty listing, and watch from the highest revision seen.
            self._resume, self._wants_listing = self._table.position(), False
            self._deliver(WatchBatch(self._resume[1], (), ()))
            self._table.ask(self)
        else:
            self._table.discard(self)
            self.fail(error)

    def walked(self, revision: int, nodes: list[ListedNode]) -> None:
        """Deliver the paged listing that began at ``revision``, and then the batches that arrived
        during it. An outdated listing is ignored."""
        if self._held_back is not None and revision == self.listing_revision:
            batches, self._held_back = self._held_back, None
            self._buffer.append(WatchBatch(revision, (), tuple(nodes)))
            self._buffer.extend(batches)
            self._notify()

    # --- events --------------------------------------------------------------------------------

    def heard(self, push: StreamPush) -> None:
        """Collect a revision's changes, and deliver them once complete. A revision without changes
        only advances ``_resume``."""
        self._parts += [self._change(change) for change in push.changes]
        if not push.complete:
            return
        assert self._resume is not None, "events before the stream was established"
        self._resume = (self._resume[0], push.revision)
        if self._parts:
            batch = WatchBatch(push.revision, tuple(self._parts), None)
            self._parts = []
            self._deliver(batch)

    def _change(self, change: Change) -> WatchChange:
        stat, prev_stat = change.stat, change.prev_stat
        return WatchChange(
            ChangeKind(change.kind),
            self._table.strip(change.path),
            None if stat is None else Stat.unpack(stat),
            change.data,
            None if prev_stat is None else Stat.unpack(prev_stat),
            change.prev_data,
        )

    def _deliver(self, batch: WatchBatch) -> None:
        changes, size = _weight(batch)
        (self._buffer if self._held_back is None else self._held_back).append(batch)
        self._buffered_changes += changes
        self._buffered_bytes += size
        if (
            self._buffered_changes > BUFFER_CHANGES_MAX or self._buffered_bytes > BUFFER_BYTES_MAX
        ) and batch.listing is None:
            self._overflow()
        self._notify()

    def _overflow(self) -> None:
        self.is_behind = True
        self._table.suspend(self)

    def _notify(self) -> None:
        if self._wake is not None and not self._wake.done():
            self._wake.set_result(None)

    # --- consumer ------------------------------------------------------------------------------

    @property
    def client_path(self) -> str:
        """``path`` without the chroot."""
        return self._table.strip(self.path)

    @property
    def is_listening(self) -> bool:
        """Whether the watch is registered on the latest connection, and no listing is pending."""
        return self.watch_id != 0 and self._held_back is None

    async def wait_established(self) -> None:
        """Wait until the watch is registered, a batch is buffered or the stream is closed. Raises
        the stream's error."""
        while not (self._error or self.watch_id or self._buffer or self.is_closed):
            await self._wait()
        if self._error is not None:
            raise self._error

    async def next_batch(self) -> WatchBatch | None:
        """Return the next batch, or None once closed and drained. Raises the stream's error."""
        while not self._buffer:
            if self._error is not None:
                raise self._error
            if self.is_closed:
                return None
            self._catch_up()
            await self._wait()
        return self._take()

    def next_batch_nowait(self) -> WatchBatch | None:
        """Return a buffered batch, or None. Raises the stream's error once the buffer is empty."""
        if self._buffer:
            return self._take()
        if self._error is not None:
            raise self._error
        if not self.is_closed:
            self._catch_up()
        return None

    def _catch_up(self) -> None:
        if self.is_behind:
            self.is_behind = False
            if not self.is_asked:
                self._table.ask(self)

    def _take(self) -> WatchBatch:
        batch = self._buffer.popleft()
        self._release(batch)
        return batch

    def _release(self, batch: WatchBatch) -> None:
        changes, size = _weight(batch)
        self._buffered_changes -= changes
        self._buffered_bytes -= size

    async def _wait(self) -> None:
        if self._wake is not None and not self._wake.done():
            raise MisuseError("two tasks or threads cannot read one stream; open a watch for each")
        self._wake = asyncio.get_running_loop().create_future()
        await self._wake

    def fail(self, error: BaseException) -> None:
        """Fail the stream with ``error``. Buffered batches can still be read."""
        self._error = error
        self._notify()

    def close(self) -> None:
        """End the stream. Buffered batches can still be read."""
        if not self.is_closed:
            self.is_closed = True
            self._table.discard(self)
            self._notify()


class ChangeFeed(Subscription):
    """A stream that includes znode data and ACL events. It fails with CompactedError instead of
    listing again.

    It also fails if it resumes with other read access, because no event says what has become
    readable. The server cancels it if the client may no longer read the znode at ``path``.
    """

    def __init__(self, table: WatchTable, path: str, mode: int) -> None:
        super().__init__(table, path, mode, values=True, listing=False)
        self._synced_id = 0
        self._is_awaited = False
        self._access: bytes | None = None
        """The digest of the client's read access in the latest reply."""

    def request(self) -> Request:
        """Build the next request, and discard the parts of an incomplete revision."""
        request = super().request()
        assert isinstance(request, Watch), "a feed never lists"
        return request._replace(with_acls=True)

    def set_result(self, reply: Reply, /) -> None:
        """Handle the reply to the Watch request."""
        super().set_result(reply)
        before, self._access = self._access, reply.body[1]
        if before not in (None, self._access):
            self.set_exception(CompactedError("the client may now read other znodes"))

    @property
    def revision(self) -> int:
        """The revision up to which every change has been buffered."""
        return 0 if self._resume is None else self._resume[1]

    @property
    def is_synced(self) -> bool:
        """Whether :meth:`sync` has succeeded since the current watch was registered."""
        return self.watch_id == self._synced_id != 0

    async def sync(self, send_sync: Callable[[], Awaitable[int]]) -> bool:
        """Catch up with the cluster's revision. Return False if the watch was interrupted.

        A server sends a watch's earlier events before the sync's reply. So no event is missing
        if the same watch stayed registered throughout the sync.
        """
        watch_id = self.watch_id
        revision = await send_sync()
        if not watch_id or watch_id != self.watch_id:
            return False
        assert self._resume is not None
        self._resume = (self._resume[0], max(revision, self.revision))
        self._synced_id = watch_id
        return True

    async def wait(self) -> None:
        """Wait for a batch, a failure, the next registration of the watch or :meth:`wake`.
        The caller must then empty the buffer."""
        if not self._buffer and self._error is None:
            self._is_awaited = True
            try:
                await self._wait()
            finally:
                self._is_awaited = False

    def wake(self) -> None:
        """End :meth:`wait`."""
        self._notify()

    def _overflow(self) -> None:
        if not self._is_awaited:  # Do not pause if a waiting consumer will empty the buffer.
            super()._overflow()

    def start_over(self) -> None:
        """Fail the stream, because the cluster was replaced."""
        self.watch_id = 0
        self.set_exception(CompactedError("the cluster was replaced"))

    def set_exception(self, error: BaseException, /) -> None:
        """End the stream with ``error``."""
        self.is_asked = False
        self.fail(error)
        self.close()


def _weight(batch: WatchBatch) -> tuple[int, int]:
    if batch.listing is not None:
        return 0, 0  # A listing is delivered whole, so the buffer's limits do not apply.
    size = sum(len(each.data or b"") + len(each.prev_data or b"") for each in batch.changes)
    return len(batch.changes), size


class WatchStream:
    """An async iterator of WatchBatch for a znode or subtree.

    The watch request is sent in order with the client's other requests. The watch survives
    reconnects, server failures and session expiry. Use ``async with``, or call :meth:`close` when
    done.

    If more than 10,000 changes or 16 MiB are unread, the stream pauses until all have been read.

    Once registered, the stream receives a change before a znode read or write returns a result that
    reflects it, unless the stream has paused or a listing replaces missed changes.
    """

    def __init__(self, subscription: Subscription, limit_s: float | None = None) -> None:
        self._subscription = subscription
        self._limit_s = limit_s
        self._forks = fork_count()
        self._loop = running_loop()

    def __repr__(self) -> str:
        return repr_of(self, self._subscription.client_path, closed=self._subscription.is_closed)

    def _check_wait(self) -> None:
        check_not_forked(self._forks)
        if self._loop is not None:
            check_loop(self._loop)

    __enter__ = ASYNC_ONLY

    async def __aenter__(self) -> Self:
        try:
            await self.wait_established()
        except TimeoutError:
            self.close()  # The caller may have no reference with which to close the stream.
            raise
        return self

    async def __aexit__(
        self,
        kind: type[BaseException] | None,
        error: BaseException | None,
        trace: TracebackType | None,
    ) -> None:
        self.close()

    def __aiter__(self) -> Self:
        return self

    async def __anext__(self) -> WatchBatch:
        """Return the next batch. Raises the server's error if the watch was rejected."""
        self._check_wait()
        batch = await self._subscription.next_batch()
        if batch is None:
            raise StopAsyncIteration
        return batch

    async def wait_established(self, timeout_s: float | None = None) -> None:
        """Wait until the server has registered the watch, or the stream is closed.

        Raises the server's error on a rejection. After ``timeout_s`` (None: the limit given to
        ``watch``), raises OperationTimeoutError and leaves the stream open.
        """
        self._check_wait()
        limit_s = self._limit_s if timeout_s is None else wait_limit_s(timeout_s)
        async with time_limit(f"watch {self._subscription.client_path}", limit_s):
            await self._subscription.wait_established()

    @property
    def is_listening(self) -> bool:
        """Whether the watch is registered on the latest connection, and no listing is pending.

        :meta private:
        """
        return self._subscription.is_listening

    def next_nowait(self) -> WatchBatch | None:
        """Return a buffered batch, or None. Like iteration, raises the stream's error."""
        check_not_forked(self._forks)
        return self._subscription.next_batch_nowait()

    def close(self) -> None:
        """Close the stream. Iteration ends after the buffered batches."""
        if self._forks == fork_count():  # A forked child must not use its parent's connection.
            self._subscription.close()


def closed_error() -> ConnectionLostError:
    """The error for a closed client."""
    return ConnectionLostError("the client was closed", definite=True)
