"""Opens watch streams and publishes events to connections.

This runs on the event loop between apply batches. A stream opened at revision R therefore receives
exactly the changes after R, and a listing taken with it shows the tree at R.
"""

from __future__ import annotations

from functools import partial
from typing import TYPE_CHECKING, Any, ClassVar, Final

from coord.model import requests as rq
from coord.model.authorization import HistoryAccess
from coord.model.errors import CompactedError, CoordError, NotReadyError, StorageError
from coord.model.events import ChangeKind
from coord.model.limits import CONNECTION_OUTBOX_BYTES_MAX, KIB, MIB
from coord.node.gateway.catch_up import Behind, CatchUp, bookmark_frame
from coord.node.gateway.connection import Pause
from coord.node.gateway.subtrees import Subtrees
from coord.watch.notify import Shared, event_bytes, idle_streams, pushes
from coord.watch.registry import ONE_SHOT_ID, StreamMode

if TYPE_CHECKING:
    from collections.abc import Callable, Iterator

    from coord.model.events import WatchEvent
    from coord.node.gateway.connection import Connection
    from coord.node.gateway.interfaces import Responder
    from coord.node.gateway.outboxes import Outboxes
    from coord.node.gateway.time_slices import Turns
    from coord.store.apply.applied import AppliedBatch
    from coord.store.query.reader import TreeReader
    from coord.store.store import MemberStore
    from coord.watch.registry import Stream, WatchRegistry

    _Heard = list[tuple[int, WatchEvent]]

TOLD_AT_ONCE_MAX: Final = 64 * MIB
"""Bytes of one batch's events for one connection. Hundreds of streams may want the same megabyte;
whoever comes back is told stream by stream, as fast as it reads."""
CROWD: Final = 64
"""Connections that hear of one batch: writing to so many takes about a millisecond."""
PUBLISHED_BYTES_MAX: Final = 4 * MIB
"""Events published at once for one batch. Streams with much more to hear read it from history."""
PUBLISHED_EVENTS_MAX: Final = 2_500
"""The same in events, for one connection."""
HEAVY_BYTES: Final = 8 * KIB
"""A connection with fewer bytes of events always gets them at once: replay would cost more."""
SAMPLED_EVENTS: Final = 16
DROPPED_ON_CLOSE: Final = 64
DROPPED_AT_ONCE: Final = 2_000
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
            self.gateway.send(conn, conn.codec.error(xid, self.reader.revision, error))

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
            self.gateway.send(conn, conn.codec.error(xid, self.reader.revision, error))
            return
        revision = self.reader.revision if listing.is_current else listing.revision
        body = (self._store.machine.history_id, True, listing.entries)
        self.gateway.send(conn, conn.codec.reply(xid, revision, body))
        if not listing.is_current:
            watch = rq.Watch(request.path, mode, request.with_values, None)
            self._catch_up.start(conn, [Behind(xid, watch, revision)])

    # --- events ---------------------------------------------------------------------------------

    def publish(self, batch: AppliedBatch, outboxes: Outboxes) -> None:
        """Tell the connections that watch what an applied batch has changed."""
        self._turns.listings.update(self.reader, batch.changes)
        self._subtrees.update(batch.changes)
        matches = self.registry.match(batch.changes)
        if not matches:
            return
        if len(matches) > CROWD:
            self.on_crowd()
        shared: tuple[dict[int, bytes], dict[int, bytes]] = ({}, {})
        encoded: Shared = {}
        access = HistoryAccess(self.reader)
        loaded: dict[int, WatchEvent] = {}
        room = PUBLISHED_BYTES_MAX
        for owner, heard in matches:
            conn: Connection = owner  # type: ignore[assignment]  # owners are our connections
            frames = shared[conn.is_zookeeper]
            watch_id, event = heard[0]
            if len(heard) == 1 and watch_id == ONE_SHOT_ID:
                if access.may_receive(event, conn.identities_here):
                    outboxes.tell(conn, event.revision, _one_shot(conn, event, frames))
                continue
            size = self._bytes_of(conn, heard)
            if size > max(room, HEAVY_BYTES) and self._may_fall_behind(conn, batch):
                heard = self._fall_behind(conn, heard, batch.first - 1)  # noqa: PLW2901
            else:
                room -= size
            events = [pair for pair in heard if access.may_receive(pair[1], conn.identities_here)]
            whole = self._with_values(conn, events, batch, loaded) if batch.unread else events
            told = None if whole is None else self._frames(conn, whole, frames, encoded)
            if told is None:
                self.registry.drop_owner(conn)  # It hears of nothing behind what it has missed.
                self._turns.slices.scheduler.call_soon(partial(self.gateway.close, conn))
                continue
            conn.events.extend(told)
            outboxes.mark(conn)

    def _has_values(self, conn: Connection, watch_id: int) -> bool:
        stream = self.registry.stream(conn, watch_id)
        return stream is not None and stream.with_values

    def _bytes_of(self, conn: Connection, heard: _Heard) -> int:
        """About the size of a connection's events. Of many, only a sample is looked at."""
        if len(heard) > PUBLISHED_EVENTS_MAX:
            return PUBLISHED_BYTES_MAX + 1
        sample = heard[:: 1 + len(heard) // SAMPLED_EVENTS]
        size = sum(event_bytes(it, with_values=self._has_values(conn, at)) for at, it in sample)
        return size * len(heard) // len(sample)

    def _may_fall_behind(self, conn: Connection, batch: AppliedBatch) -> bool:
        """Events must precede the replies that reflect them, so no reply may be pending."""
        return (
            not conn.is_zookeeper
            and not conn.in_flight
            and not conn.pause_reasons & ~int(Pause.CONGESTED)
            and batch.first > self.reader.floor
        )

    def _fall_behind(self, conn: Connection, heard: _Heard, revision: int) -> _Heard:
        """Let a connection's lasting streams replay the batch. Returns the other events."""
        behind: dict[int, Behind] = {}
        for watch_id in dict.fromkeys([watch_id for watch_id, _ in heard]):
            stream = self.registry.stream(conn, watch_id)
            if stream is not None and stream.mode is not StreamMode.ONE_SHOT:
                self.registry.remove_stream(conn, watch_id)
                watch = rq.Watch(stream.path, int(stream.mode), stream.with_values, None)
                behind[watch_id] = Behind(watch_id, watch, revision)
        if behind:
            self._catch_up.start(conn, list(behind.values()))
        return [pair for pair in heard if pair[0] not in behind]

    def _with_values(
        self, conn: Connection, events: _Heard, batch: AppliedBatch, loaded: dict[int, WatchEvent]
    ) -> _Heard | None:
        """Read the old values that apply left out. None if the connection could not hold them."""
        whole: _Heard = []
        size = 0
        for watch_id, event in events:
            change = event.change
            key = batch.unread.get((change.path, change.prev_stat or b""))
            if (
                key is None
                or change.prev_data is not None
                or event.kind == ChangeKind.CHILDREN
                or not self._has_values(conn, watch_id)
            ):
                whole.append((watch_id, event))
                continue
            if id(event) not in loaded:
                value = self.reader.flushed_blob(key)
                size += len(value)
                if size > CONNECTION_OUTBOX_BYTES_MAX:
                    return None
                loaded[id(event)] = event._replace(change=change._replace(prev_data=value))
            whole.append((watch_id, loaded[id(event)]))
        return whole

    def _frames(
        self,
        conn: Connection,
        events: list[tuple[int, WatchEvent]],
        shared: dict[int, bytes],
        encoded: Shared,
    ) -> list[tuple[int, bytes]] | None:
        """(revision, frame) in order; a stream's events of one revision share a push. None: more
        than TOLD_AT_ONCE_MAX."""
        frames: list[tuple[int, bytes]] = []
        size = 0
        by_stream: dict[int, list[WatchEvent]] = {}
        for watch_id, event in events:
            if watch_id == ONE_SHOT_ID:
                frames.append((event.revision, _one_shot(conn, event, shared)))
            else:
                by_stream.setdefault(watch_id, []).append(event)
        for watch_id, own in by_stream.items():
            with_values = self._has_values(conn, watch_id)
            for revision, frame in pushes(
                conn.codec, watch_id, own, with_values=with_values, shared=encoded
            ):
                frames.append((revision, frame))
                size += len(frame)
            if size > TOLD_AT_ONCE_MAX:
                return None
        return frames

    def bookmark(self, send: Callable[[Connection, bytes], None]) -> None:
        """Tell idle streams how far they have got: called every half BOOKMARK_MS."""
        idle = list(idle_streams(self.registry, self._bookmarked))
        self._bookmarked = self.reader.revision
        if not self._send_bookmarks(idle, send):
            job = partial(self._send_bookmarks, idle, send)
            self._turns.slices.add(job, lambda: {"request": "bookmarks"})
        self._catch_up.expire()
        self._subtrees.expire()
        self._turns.listings.expire()

    def _send_bookmarks(
        self, idle: list[Stream], send: Callable[[Connection, bytes], None]
    ) -> bool:
        for stream in idle[:BOOKMARKS_AT_ONCE]:
            conn: Connection = stream.owner  # type: ignore[assignment]  # see publish()
            if self.registry.is_open(stream):
                send(conn, bookmark_frame(conn, stream.watch_id, self.reader.revision))
        del idle[:BOOKMARKS_AT_ONCE]
        self.gateway.flush()
        return not idle

    def has_any(self, conn: Connection) -> bool:
        """Whether the connection watches anything."""
        return self.registry.count_of(conn) > 0 or bool(conn.pause_reasons & int(Pause.REPLAY))

    def drop(self, conn: Connection) -> None:
        """The connection is gone, its watches with it. Until all are, their events go nowhere."""
        if not self.registry.drop_some(conn, DROPPED_ON_CLOSE):
            job = partial(self.registry.drop_some, conn, DROPPED_AT_ONCE)
            self._turns.slices.add(job, lambda: {"request": "drop watches"})


def _one_shot(conn: Connection, event: WatchEvent, shared: dict[int, bytes]) -> bytes:
    """The event's frame, made once for all connections on one wire."""
    frame = shared.get(id(event))
    if frame is None:
        frame = shared[id(event)] = conn.codec.one_shot(event)
    return frame
