"""Opens watch streams, replays missed changes and publishes events to connections.

This runs on the event loop between apply batches. A stream opened at revision R therefore receives
exactly the changes after R, and a listing taken with it shows the tree at R.
"""

from __future__ import annotations

from collections import deque
from functools import partial
from typing import TYPE_CHECKING, Any, ClassVar, Final, NamedTuple

from coord.model import requests as rq
from coord.model.authorization import HistoryAccess, may_read
from coord.model.errors import (
    CompactedError,
    CoordError,
    LimitError,
    NoAuthError,
    NoNodeError,
    NotReadyError,
    StorageError,
    TooLargeError,
)
from coord.model.limits import MIB
from coord.model.paths import join
from coord.model.znode import Stat
from coord.node.gateway.connection import Pause, Phase
from coord.node.gateway.watch_replay import REPLAY_CHANGES, Past
from coord.watch.notify import Shared, idle_streams, pushes
from coord.watch.registry import ONE_SHOT_ID, StreamMode
from coord.watch.replay import events_for

if TYPE_CHECKING:
    from collections.abc import Callable

    from coord.model.events import Change, WatchEvent
    from coord.node.gateway.connection import Connection
    from coord.node.gateway.interfaces import Responder
    from coord.node.gateway.outboxes import Outboxes
    from coord.node.ports import Scheduler
    from coord.store.apply.applied import AppliedBatch
    from coord.store.query.reader import TreeReader
    from coord.store.store import MemberStore
    from coord.watch.registry import WatchRegistry

LIST_ENTRIES_MAX: Final = 10_000
LIST_BYTES_MAX: Final = 1 * MIB
STEP_CHANGES: Final = 4
"""A stream that has missed nothing takes as long as reading so many changes."""
CONGESTED_MS: Final = 5
"""Until a stream looks again whether its client takes more."""
TOLD_AT_ONCE_MAX: Final = 64 * MIB
"""Bytes of one batch's events for one connection. Hundreds of streams may want the same megabyte;
whoever comes back is told stream by stream, as fast as it reads."""
CROWD: Final = 64
"""Connections that hear of one batch: writing to so many takes about a millisecond."""


class _Behind(NamedTuple):
    """A stream that has been told everything up to ``revision``, and has more to hear."""

    conn: Connection
    xid: int
    request: rq.Watch
    revision: int


class Streams:
    """Watch streams and one-shot watches of one node."""

    KINDS: ClassVar[tuple[type, ...]] = (rq.Watch, rq.ListWatch, rq.Unwatch)

    def __init__(
        self, registry: WatchRegistry, reader: TreeReader, store: MemberStore, scheduler: Scheduler
    ) -> None:
        self.gateway: Responder
        self._scheduler = scheduler
        self.registry = registry
        self.reader = reader
        self._store = store
        self._past = Past()
        self._access: tuple[TreeReader, int, HistoryAccess] | None = None
        self._behind: deque[_Behind] = deque()
        """Invariant: the connection of each is held, so that it has one at most."""
        self._has_turn = False
        self._bookmarked = 0
        self.on_crowd: Callable[[], None] = lambda: None
        """Called before a crowd is told. Those who watch on other nodes need not wait for it."""

    # --- requests -------------------------------------------------------------------------------

    def serve(self, conn: Connection, xid: int, request: Any) -> None:
        """Answer Watch, ListWatch or Unwatch."""
        try:
            if isinstance(request, rq.Unwatch):
                self.registry.remove_stream(conn, request.watch_id)
                body: tuple[Any, ...] = ()
            elif isinstance(request, rq.ListWatch):
                body = self._list_watch(conn, xid, request)
            else:
                self._watch(conn, xid, request)
                return
        except StorageError:
            raise
        except CoordError as error:
            self.gateway.send(conn, conn.codec.error(xid, self.reader.revision, error))
            return
        self.gateway.send(conn, conn.codec.reply(xid, self.reader.revision, body))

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
        conn.pause(Pause.REPLAY)
        self._line_up(_Behind(conn, xid, request, revision))

    def _accept(self, conn: Connection, xid: int) -> None:
        body = (self._store.machine.history_id,)
        self.gateway.send(conn, conn.codec.reply(xid, self.reader.revision, body))

    def _line_up(self, behind: _Behind) -> None:
        """The stream goes on in its turn."""
        self._behind.append(behind)
        if not self._has_turn:
            self._has_turn = True
            self._scheduler.call_soon(self._turn)

    def _turn(self) -> None:
        """Let streams catch up, one after the other, for as long as others may wait."""
        work = 0
        while self._behind and work < REPLAY_CHANGES:
            work += STEP_CHANGES + self._catch_up(self._behind.popleft())
        self._has_turn = bool(self._behind)
        if self._has_turn:
            self._scheduler.call_soon(self._turn)

    def _catch_up(self, behind: _Behind) -> int:
        """Send the next slice of what the stream has missed, or let it join the live ones. Until
        then the connection is served nothing that could reflect what the stream has not told yet.
        Returns how many changes were looked at."""
        conn, xid, request, revision = behind
        if conn.phase is Phase.CLOSED:
            return 0
        if conn.is_congested:
            self._scheduler.call_later(CONGESTED_MS, lambda: self._line_up(behind))
            return 0
        work = 0
        try:
            missed = self._past.after(self.reader, revision, request.path)
            revision, work = missed.end, missed.work
            is_over = self._replay(conn, xid, request, missed.changes)
            is_done = is_over or revision == self.reader.revision
            if is_done and not is_over:
                mode, with_values = request.mode, request.with_values
                self.registry.add_stream(conn, xid, request.path, mode, with_values)
            if not is_over:
                self.gateway.send(conn, _bookmark(conn, xid, revision))
        except (CompactedError, LimitError) as error:
            is_done = True
            self.gateway.send(conn, conn.codec.cancelled(xid, self.reader.revision, error))
        if is_done:
            self.gateway.release(conn, Pause.REPLAY)
        else:
            self.gateway.flush()
            self._line_up(_Behind(conn, xid, request, revision))
        return work

    def _replay(self, conn: Connection, xid: int, request: rq.Watch, changes: list[Change]) -> bool:
        """Tell what the stream hears of ``changes``; True: it was for one event and has told it."""
        events: list[WatchEvent] = []
        for change in changes:
            events.extend(events_for(request.path, request.mode, change))
        access = self._replay_access()
        readable = [event for event in events if access.may_replay(event, conn.identities_here)]
        is_over = bool(readable) and request.mode == StreamMode.ONE_SHOT
        if is_over:
            del readable[1:]
        if readable:
            codec, with_values = conn.codec, request.with_values
            for _, frame in pushes(codec, xid, readable, with_values=with_values):
                self.gateway.send(conn, frame)
        return is_over

    def _replay_access(self) -> HistoryAccess:
        """Shared until the tree changes: after a failover many streams replay the same paths."""
        reader, cached = self.reader, self._access
        if cached is None or cached[0] is not reader or cached[1] != reader.revision:
            cached = self._access = (reader, reader.revision, HistoryAccess(reader))
        return cached[2]

    def _list_watch(self, conn: Connection, xid: int, request: rq.ListWatch) -> tuple[Any, ...]:
        """(history id, complete, entries): the node first, then its subtree or children."""
        if self.reader.stat(request.path) is None:
            raise NoNodeError(f"znode {request.path} does not exist")
        if not self._readable(conn, request.path):
            raise NoAuthError(f"the ACL of {request.path} does not allow listing it")
        found, more = self._listing(conn, request)
        # Filter first: the size limit must not reveal the size of a protected value.
        found = [entry for entry in found if self._readable(conn, entry[0])]
        size = sum(len(path) + 80 for path, _ in found)
        if request.with_values:
            size += sum(Stat.unpack(stat).data_length for _, stat in found)
        if more or size > LIST_BYTES_MAX:
            raise TooLargeError(
                f"{request.path} has more than {LIST_ENTRIES_MAX} znodes or 1 MiB below it; list"
                " it in pages and open a watch from the listing's revision"
            )
        mode = 2 if request.recursive else 1
        self.registry.add_stream(conn, xid, request.path, mode, request.with_values)
        entries = [
            (path, self._data(path) if request.with_values else None, stat) for path, stat in found
        ]
        return (self._store.machine.history_id, True, entries)

    def _listing(
        self, conn: Connection, request: rq.ListWatch
    ) -> tuple[list[tuple[str, bytes]], bool]:
        """(path, packed Stat) of what is asked for, whether there is more. Data are read once it
        is known that they are few."""
        if request.recursive:
            return self.reader.look(
                request.path, "", LIST_ENTRIES_MAX, partial(self._readable, conn)
            )
        listed = self.reader.children(request.path, "", LIST_ENTRIES_MAX)
        assert listed is not None, "the caller checked that the znode exists"
        names, _, more = listed
        paths = [request.path, *(join(request.path, name) for name in names)]
        return [(path, stat) for path in paths if (stat := self.reader.stat(path))], more

    def _data(self, path: str) -> bytes:
        found = self.reader.get(path)
        assert found is not None, "the znode was listed at this revision"
        return found[0]

    def _readable(self, conn: Connection, path: str) -> bool:
        """READ on a node that exists; True for one that does not."""
        return may_read(self.reader, path, conn.identities_here)

    # --- events ---------------------------------------------------------------------------------

    def publish(self, batch: AppliedBatch, outboxes: Outboxes) -> None:
        """Tell the connections that watch what an applied batch has changed."""
        matches = self.registry.match(batch.changes)
        if len(matches) > CROWD:
            self.on_crowd()
        shared: tuple[dict[int, bytes], dict[int, bytes]] = ({}, {})
        encoded: Shared = {}
        access = HistoryAccess(self.reader)
        for owner, heard in matches:
            conn: Connection = owner  # type: ignore[assignment]  # owners are our connections
            frames = shared[conn.is_zookeeper]
            watch_id, event = heard[0]
            if len(heard) == 1 and watch_id == ONE_SHOT_ID:
                if access.may_receive(event, conn.identities_here):
                    outboxes.tell(conn, event.revision, _one_shot(conn, event, frames))
                continue
            events = [pair for pair in heard if access.may_receive(pair[1], conn.identities_here)]
            told = self._frames(conn, events, frames, encoded)
            if told is None:
                self.registry.drop_owner(conn)  # It hears of nothing behind what it has missed.
                self._scheduler.call_soon(partial(self.gateway.close, conn))
                continue
            conn.events.extend(told)
            outboxes.mark(conn)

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
            stream = self.registry.stream(conn, watch_id)
            with_values = stream is not None and stream.with_values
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
        revision = self.reader.revision
        for stream in list(idle_streams(self.registry, self._bookmarked)):
            conn: Connection = stream.owner  # type: ignore[assignment]  # see publish()
            send(conn, _bookmark(conn, stream.watch_id, revision))
        self._bookmarked = revision
        if not self._behind:
            self._past.forget()
            self._access = None

    def has_any(self, conn: Connection) -> bool:
        """Whether the connection watches anything."""
        return self.registry.count_of(conn) > 0

    def drop(self, conn: Connection) -> None:
        """The connection is gone, its watches with it."""
        self.registry.drop_owner(conn)


def _one_shot(conn: Connection, event: WatchEvent, shared: dict[int, bytes]) -> bytes:
    """The event's frame, made once for all connections on one wire."""
    frame = shared.get(id(event))
    if frame is None:
        frame = shared[id(event)] = conn.codec.one_shot(event)
    return frame


def _bookmark(conn: Connection, watch_id: int, revision: int) -> bytes:
    nothing = conn.codec.changes((), with_values=False)
    return conn.codec.events(watch_id, revision, 0, True, nothing)
