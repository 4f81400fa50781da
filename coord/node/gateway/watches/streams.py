"""Opens, resumes and closes watch streams, and sends their bookmarks (progress notifications).

Streams are opened on the event loop between apply batches. Each stream therefore starts exactly
after some revision R. A listing requested with the stream shows the tree at R.
"""

from __future__ import annotations

from itertools import islice
from typing import TYPE_CHECKING, Any, ClassVar, Final

from coord.model import requests as rq
from coord.model.authorization import read_access
from coord.model.errors import CompactedError, NotReadyError
from coord.node.gateway.base.connection import Pause
from coord.node.gateway.watches.catch_up import Behind, CatchUp, bookmark_frame
from coord.node.gateway.watches.subtrees import Subtrees
from coord.node.scheduler import named
from coord.watch.notify import idle_streams

if TYPE_CHECKING:
    from coord.model.events import Change
    from coord.model.steps import Steps
    from coord.node.gateway.base.connection import Connection
    from coord.node.gateway.context import Context
    from coord.node.gateway.reads.listings import Listings
    from coord.watch.matching import Heard

DROPPED_AT_ONCE: Final = 500
BOOKMARKS_AT_ONCE: Final = 100


class Streams:
    """Serves the watch requests of native and HTTP clients."""

    KINDS: ClassVar[tuple[type, ...]] = (rq.Watch, rq.ListWatch, rq.Unwatch)

    def __init__(self, context: Context, listings: Listings) -> None:
        self._registry = context.registry
        self._tree = context.tree
        self._store = context.store
        self._scheduler = context.scheduler
        self._replies = context.replies
        self._jobs = context.jobs
        self._listings = listings
        self._catch_up = CatchUp(context)
        self._subtrees = Subtrees()
        self._bookmarked = 0

    # --- requests -------------------------------------------------------------------------------

    def serve(self, conn: Connection, xid: int, request: Any) -> None:
        """Answer a request whose type is in KINDS. Raises CoordError."""
        if isinstance(request, rq.ListWatch):
            steps = self.list_watch(conn, xid, request, self._tree.reader.revision)
            self._jobs.add(conn, xid, request, steps)
        elif isinstance(request, rq.Unwatch):
            self._registry.remove_stream(conn, request.watch_id)
            self._replies.reply(conn, xid)
        else:
            self._watch(conn, xid, request)

    def _watch(self, conn: Connection, xid: int, request: rq.Watch) -> None:
        if request.resume is None:
            self._registry.add_stream(
                conn, xid, request.path, request.mode, request.with_values, request.with_acls
            )
            self._accept(conn, xid, request)
            return
        history_id, revision = request.resume
        if history_id != self._store.machine.history_id:
            raise CompactedError("the resume token is from another history (a restored cluster)")
        if revision > self._tree.reader.revision:
            raise NotReadyError(
                f"this server has not applied revision {revision} yet; try another server"
            )
        if revision < self._tree.reader.floor:
            raise CompactedError(f"history starts after revision {self._tree.reader.floor}")
        self._accept(conn, xid, request)
        self._catch_up.start(conn, [Behind(xid, request, revision)])

    def _accept(self, conn: Connection, xid: int, request: rq.Watch) -> None:
        history_id = self._store.machine.history_id
        if request.with_acls:
            access = read_access(request.path, conn.identities_here)
            self._replies.reply(conn, xid, (history_id, access))
        else:
            self._replies.reply(conn, xid, (history_id,))

    def list_watch(
        self, conn: Connection, xid: int, request: rq.ListWatch, since: int
    ) -> Steps[None]:
        """List znodes at a revision no older than ``since``, and open a watch stream from that
        revision. The reply is (history id, True, entries), where True marks the listing as
        complete."""
        mode = 2 if request.recursive else 1
        listing = yield from self._subtrees.build(self._tree.reader, request, conn, since)
        if listing.is_current:
            self._registry.add_stream(conn, xid, request.path, mode, request.with_values)
        revision = self._tree.reader.revision if listing.is_current else listing.revision
        body = (self._store.machine.history_id, True, listing.entries)
        self._replies.send(conn, conn.codec.reply(xid, revision, body))
        if not listing.is_current:
            watch = rq.Watch(request.path, mode, request.with_values, None)
            self._catch_up.start(conn, [Behind(xid, watch, revision)])

    # --- events ---------------------------------------------------------------------------------

    def update_listings(self, changes: list[Change]) -> None:
        """Update the cached listings. Call this with every applied change, before any request can
        see the change."""
        self._listings.update(self._tree.reader, changes)
        self._subtrees.update(changes)

    def fall_behind(self, conn: Connection, heard: Heard, revision: int) -> Heard:
        """Stop queueing events for the streams of a client that reads too slowly.

        ``heard`` holds the client's new events, by stream. Its open streams switch to
        replaying the history after ``revision``, at the client's pace. Returns the events that must
        still be queued. No stream switches if the connection is busy or that history is compacted.
        """
        # A client must receive an event before any reply that reflects the change. A pending reply
        # could overtake the replayed events, so a busy connection does not switch to replay.
        is_busy = conn.in_flight or conn.pause_reasons & ~int(Pause.CONGESTED)
        if is_busy or revision < self._tree.reader.floor:
            return heard
        behind: list[Behind] = []
        rest: Heard = []
        for stream, feed in heard:
            if stream is None or not self._registry.is_open(stream):
                rest.append((stream, feed))
            else:
                self._registry.remove_stream(conn, stream.watch_id)
                watch = rq.Watch(
                    stream.path, int(stream.mode), stream.with_values, None, stream.with_acls
                )
                behind.append(Behind(stream.watch_id, watch, revision, stream))
        if behind:
            self._catch_up.start(conn, behind)
        return rest

    def bookmark(self) -> None:
        """Send bookmarks to idle streams, and drop unused caches. Called twice per BOOKMARK_MS."""
        since, self._bookmarked = self._bookmarked, self._tree.reader.revision
        self._scheduler.run(self._send_bookmarks(since), named("bookmarks"))
        self._catch_up.expire()
        self._subtrees.expire()
        self._listings.expire()

    def _send_bookmarks(self, since: int) -> Steps[None]:
        streams = self._registry.streams()
        while some := list(islice(streams, BOOKMARKS_AT_ONCE)):
            for stream in idle_streams(some, since):
                conn: Connection = stream.owner  # type: ignore[assignment]
                if self._registry.is_open(stream):
                    frame = bookmark_frame(conn, stream.watch_id, self._tree.reader.revision)
                    self._replies.send(conn, frame)
            # Write to the sockets now, so that the time spent writing counts towards this step.
            self._replies.flush()
            yield

    def has_any(self, conn: Connection) -> bool:
        """Whether the connection watches anything."""
        return self._registry.count_of(conn) > 0 or bool(conn.pause_reasons & int(Pause.REPLAY))

    def drop(self, conn: Connection) -> None:
        """Remove the watches of a closed connection. This runs in steps, so changes may still match
        some of the watches until it finishes."""
        if self._registry.count_of(conn):
            self._scheduler.run(self._drop(conn), named("drop watches"))

    def _drop(self, conn: Connection) -> Steps[None]:
        while not self._registry.drop_some(conn, DROPPED_AT_ONCE):
            yield
