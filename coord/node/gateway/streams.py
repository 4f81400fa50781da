"""Opens, resumes and closes watch streams, and sends their bookmarks.

This runs on the event loop between apply batches. A stream opened at revision R therefore receives
exactly the changes after R, and a listing taken with it shows the tree at R.
"""

from __future__ import annotations

from functools import partial
from itertools import islice
from typing import TYPE_CHECKING, Any, ClassVar, Final

from coord.model import requests as rq
from coord.model.errors import CompactedError, CoordError, NotReadyError, StorageError
from coord.node.gateway.catch_up import Behind, CatchUp, bookmark_frame
from coord.node.gateway.connection import Pause
from coord.node.gateway.subtrees import Subtrees
from coord.watch.notify import idle_streams

if TYPE_CHECKING:
    from collections.abc import Callable, Iterator

    from coord.model.events import Change
    from coord.node.gateway.connection import Connection
    from coord.node.gateway.interfaces import Responder
    from coord.node.gateway.time_slices import Turns
    from coord.store.query.reader import TreeReader
    from coord.store.store import MemberStore
    from coord.watch.matching import Heard
    from coord.watch.registry import Stream, WatchRegistry

DROPPED_ON_CLOSE: Final = 64
DROPPED_AT_ONCE: Final = 2_000
DROP_WORK: Final = 2
BOOKMARKS_AT_ONCE: Final = 500


class Streams:
    """Watch streams and one-shot watches of one node."""

    KINDS: ClassVar[tuple[type, ...]] = (rq.Watch, rq.ListWatch, rq.Unwatch)

    def __init__(
        self, registry: WatchRegistry, reader: TreeReader, store: MemberStore, turns: Turns
    ) -> None:
        self.gateway: Responder
        self._turns = turns
        self.registry = registry
        self.reader = reader
        self._store = store
        self._catch_up = CatchUp(registry, lambda: self.reader, turns)
        self._subtrees = Subtrees(turns.slices)
        self._bookmarked = 0
        self.on_crowd: Callable[[], None] = lambda: None
        """Called before a crowd is told. Those who watch on other nodes need not wait for it."""
        self.hold_apply: Callable[[bool], None]
        """Stops or resumes applying the log."""

    # --- requests -------------------------------------------------------------------------------

    def serve(self, conn: Connection, xid: int, request: Any) -> None:
        """Answer Watch, ListWatch or Unwatch."""
        if isinstance(request, rq.ListWatch):
            steps = self._list_watch(conn, xid, request, self.reader.revision)
            self._turns.add(conn, lambda: next(steps, True), request)
            return
        try:
            if isinstance(request, rq.Unwatch):
                self.registry.remove_stream(conn, request.watch_id)
                self.gateway.send(conn, conn.codec.reply(xid, self.reader.revision, ()))
            else:
                self._watch(conn, xid, request)
        except StorageError:
            raise
        except CoordError as error:
            self.gateway.refuse(conn, xid, error)

    def _watch(self, conn: Connection, xid: int, request: rq.Watch) -> None:
        if request.resume is None:
            self.registry.add_stream(conn, xid, request.path, request.mode, request.with_values)
            self._accept(conn, xid)
            return
        history_id, revision = request.resume
        if history_id != self._store.machine.history_id:
            raise CompactedError("the resume token is from another history (a restored cluster)")
        if revision > self.reader.revision:
            raise NotReadyError(
                f"this server has not applied revision {revision} yet; try another server"
            )
        if revision < self.reader.floor:
            raise CompactedError(f"history starts after revision {self.reader.floor}")
        self._accept(conn, xid)
        self._catch_up.start(conn, [Behind(xid, request, revision)])

    def _accept(self, conn: Connection, xid: int) -> None:
        body = (self._store.machine.history_id,)
        self.gateway.send(conn, conn.codec.reply(xid, self.reader.revision, body))

    def _list_watch(
        self, conn: Connection, xid: int, request: rq.ListWatch, since: int
    ) -> Iterator[bool]:
        """Reply (history id, complete, entries) at a revision no older than ``since``, and open the
        stream from that revision."""
        mode = 2 if request.recursive else 1
        try:
            listing = yield from self._subtrees.build(self.reader, request, conn, since)
            if listing.is_current:
                self.registry.add_stream(conn, xid, request.path, mode, request.with_values)
        except StorageError:
            raise
        except CoordError as error:
            self.gateway.refuse(conn, xid, error)
            return
        revision = self.reader.revision if listing.is_current else listing.revision
        body = (self._store.machine.history_id, True, listing.entries)
        self.gateway.send(conn, conn.codec.reply(xid, revision, body))
        if not listing.is_current:
            watch = rq.Watch(request.path, mode, request.with_values, None)
            self._catch_up.start(conn, [Behind(xid, watch, revision)])

    # --- events ---------------------------------------------------------------------------------

    def update_listings(self, changes: list[Change]) -> None:
        """Must be called with all applied changes, before any request sees them."""
        self._turns.listings.update(self.reader, changes)
        self._subtrees.update(changes)
        for found in self._turns.found.values():
            found.update(changes)

    def fall_behind(self, conn: Connection, heard: Heard, revision: int) -> Heard:
        """Let a connection's lasting streams replay from history what follows ``revision``, as fast
        as the client reads. Returns the events that must still be sent."""
        # Events must precede the replies that reflect them, so no reply may be pending.
        is_busy = conn.in_flight or conn.pause_reasons & ~int(Pause.CONGESTED)
        if is_busy or revision < self.reader.floor:
            return heard
        behind: list[Behind] = []
        rest: Heard = []
        for stream, feed in heard:
            if stream is None or not self.registry.is_open(stream):
                rest.append((stream, feed))
            else:
                self.registry.remove_stream(conn, stream.watch_id)
                watch = rq.Watch(stream.path, int(stream.mode), stream.with_values, None)
                behind.append(Behind(stream.watch_id, watch, revision))
        if behind:
            self._catch_up.start(conn, behind)
        return rest

    def bookmark(self, send: Callable[[Connection, bytes], None]) -> None:
        """Tell idle streams how far they have got: called every half BOOKMARK_MS."""
        job = partial(self._send_bookmarks, self.registry.streams(), self._bookmarked, send)
        self._bookmarked = self.reader.revision
        if self._turns.slices.is_exclusive or not job():
            self._turns.slices.add(job, lambda: {"request": "bookmarks"})
        self._catch_up.expire()
        self._subtrees.expire()
        self._turns.listings.expire()

    def _send_bookmarks(
        self, streams: Iterator[Stream], since: int, send: Callable[[Connection, bytes], None]
    ) -> bool:
        some = list(islice(streams, BOOKMARKS_AT_ONCE))
        for stream in idle_streams(some, since):
            conn: Connection = stream.owner  # type: ignore[assignment]  # owners are connections
            if self.registry.is_open(stream):
                send(conn, bookmark_frame(conn, stream.watch_id, self.reader.revision))
        self.gateway.flush()
        return len(some) < BOOKMARKS_AT_ONCE

    def has_any(self, conn: Connection) -> bool:
        """Whether the connection watches anything."""
        return self.registry.count_of(conn) > 0 or bool(conn.pause_reasons & int(Pause.REPLAY))

    def drop(self, conn: Connection) -> None:
        """The connection is gone, its watches with it. Until all are, their events go nowhere."""
        slices = self._turns.slices
        must_wait = slices.is_exclusive or (slices.left <= 0 and self.registry.count_of(conn) > 0)
        if must_wait or not self._drop_some(conn, DROPPED_ON_CLOSE):
            job = partial(self._drop_some, conn, DROPPED_AT_ONCE)
            slices.add(job, lambda: {"request": "drop watches"})

    def _drop_some(self, conn: Connection, limit: int) -> bool:
        self._turns.slices.charge(DROP_WORK * min(limit, self.registry.count_of(conn)))
        return self.registry.drop_some(conn, limit)
