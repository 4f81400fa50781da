"""Replays history to watch streams that are behind, until they can receive live events.

The connection is paused meanwhile, so that replies to reads and writes do not overtake the events.
"""

from __future__ import annotations

from functools import partial
from itertools import groupby
from typing import TYPE_CHECKING, Final, NamedTuple

from coord.model.acl import loading_bytes
from coord.model.authorization import HistoryAccess, read_access
from coord.model.errors import CompactedError, LimitError
from coord.model.events import ChangeKind
from coord.model.steps import Steps, advance
from coord.node.gateway.auth.gained_access import GAINED
from coord.node.gateway.base.connection import Pause, Phase
from coord.node.gateway.output.jobs import describe
from coord.node.gateway.watches.history_cache import LONG_REVISION_CHANGES, HistoryCache
from coord.protocol.native.server import push_in_pieces
from coord.watch.lockout import LOCKED_OUT, LOCKOUT_KINDS
from coord.watch.notify import PART_BYTES_MAX, PART_EVENTS_MAX, event_bytes, split
from coord.watch.registry import StreamMode
from coord.watch.replay import events_for

if TYPE_CHECKING:
    from collections.abc import Iterator

    from coord.model.authorization import Who
    from coord.model.events import WatchEvent
    from coord.model.requests import Watch
    from coord.node.gateway.base.connection import Connection
    from coord.node.gateway.context import Context
    from coord.node.gateway.watches.history_cache import Missed
    from coord.node.scheduler import Job
    from coord.store.query.history import Unread
    from coord.store.query.reader import TreeReader
    from coord.watch.registry import Stream

CHECKED_ACL_BYTES: Final = 4 * 1_024 * 1_024
"""Replay yields to the event loop after it has checked ACLs of this total size."""
CHECKED_AT_ONCE: Final = 500
DELETED_AT_ONCE: Final = 128
"""In a revision with many changes, replay yields after checking access to this many deleted znodes.
A check may search history for the znode's last ACL, which takes about 30 µs."""
CONGESTED_MS: Final = 5
"""How long replay waits before it tries a congested connection again."""


class Behind(NamedTuple):
    """A stream that needs the events after ``revision`` replayed."""

    watch_id: int
    request: Watch
    revision: int
    live: Stream | None = None
    """The stream that fell behind. One of its queued events may yet cancel it."""


class CatchUp:
    """Sends watch streams the events that they have missed, with one job per connection."""

    def __init__(self, context: Context) -> None:
        self._registry = context.registry
        self._reader = context.tree.get
        self._scheduler = context.scheduler
        self._replies = context.replies
        self._history = HistoryCache()
        self._access: tuple[TreeReader, int, HistoryAccess] | None = None
        self._running = 0

    def start(self, conn: Connection, streams: list[Behind]) -> None:
        conn.pause(Pause.REPLAY)
        self._running += 1
        job = self._run(conn, streams, conn.identities_here)
        self._scheduler.add(job, partial(describe, conn, streams[0].request))

    def expire(self) -> None:
        if not self._running:
            self._history.forget()
            self._access = None

    def _run(self, conn: Connection, streams: list[Behind], who: Who) -> Job:
        steps = self._replay_all(conn, streams, who)
        while conn.phase is not Phase.CLOSED:
            if conn.is_congested:
                yield CONGESTED_MS
            elif advance(steps):
                self._replies.flush()  # The next step must see whether the socket is full.
                yield None
            else:
                break
        self._running -= 1
        self._replies.resume(conn, Pause.REPLAY)

    def _replay_all(self, conn: Connection, streams: list[Behind], who: Who) -> Steps[None]:
        for number, stream in enumerate(streams):
            if number:
                yield
            try:
                yield from self._replay(conn, stream, who)
            except (CompactedError, LimitError) as error:
                frame = conn.codec.cancelled(stream.watch_id, self._reader().revision, error)
                self._replies.send(conn, frame)

    def _replay(self, conn: Connection, stream: Behind, who: Who) -> Iterator[None]:
        xid, request, revision, live = stream
        access = read_access(request.path, who) if request.with_acls else None
        while True:
            missed = self._history.after(self._reader(), revision, request.path)
            if missed.end == revision < self._reader().revision:
                # The history cache is busy reading a revision with many changes.
                yield
                continue
            events = yield from self._readable(conn, request, missed)
            if events and request.mode == StreamMode.ONE_SHOT:
                yield from self._send(conn, stream, events[:1], missed.unread)
                return
            yield from self._send(conn, stream, events, missed.unread)
            if live is not None and live.is_cancelled:
                return
            if access and access != read_access(request.path, conn.identities_here):
                raise CompactedError(GAINED)
            revision, events = missed.end, []
            is_done = revision == self._reader().revision
            if is_done:
                self._registry.add_stream(
                    conn, xid, request.path, request.mode, request.with_values, request.with_acls
                )
            self._replies.send(conn, bookmark_frame(conn, xid, revision))
            if is_done:
                return
            yield

    def _readable(
        self, conn: Connection, request: Watch, missed: Missed
    ) -> Steps[list[WatchEvent]]:
        readable: list[WatchEvent] = []
        acl_bytes, deleted, is_long = 0, 0, len(missed.changes) >= LONG_REVISION_CHANGES
        for at in range(0, len(missed.changes), CHECKED_AT_ONCE):
            if at or is_long:
                deleted = 0
                yield
            for change in missed.changes[at : at + CHECKED_AT_ONCE]:
                for event in events_for(
                    request.path, request.mode, change, with_acls=request.with_acls
                ):
                    if acl_bytes > CHECKED_ACL_BYTES or (is_long and deleted == DELETED_AT_ONCE):
                        acl_bytes = deleted = 0
                        yield
                    deleted += change.stat is None
                    latest = None
                    if not self._history_access().knows(event.path):
                        yield from self._reader().find_last_acl(event.path)
                        latest = self._reader().last_packed_acl(event.path)
                    for packed in filter(None, (change.acl, latest)):
                        acl_bytes += len(packed)
                        # Skip the loader, which may yield, for a large, cached ACL. A replay that
                        # yielded for every event would never catch up with a busy writer.
                        if loading_bytes(packed):
                            yield from self._reader().acl_loader.load(packed)
                    # Raise CompactedError if the event was dropped from history while this job was
                    # paused. A deleted znode's last ACL could then be missing, and ``may_replay``
                    # could allow an event that this ACL forbids.
                    self._reader_for(event)
                    access = self._history_access()
                    if access.may_replay(event, conn.identities_here):
                        readable.append(event)
                    elif (
                        request.with_acls
                        and event.path == request.path
                        and event.kind in LOCKOUT_KINDS
                        # A lockout that has ended shows as a skipped ``aversion`` instead.
                        and not access.may_read(event.path, conn.identities_here)
                    ):
                        raise CompactedError(LOCKED_OUT)
        return readable

    def _send(
        self, conn: Connection, stream: Behind, events: list[WatchEvent], unread: Unread
    ) -> Iterator[None]:
        codec, with_values, number = conn.codec, stream.request.with_values, 0
        for count, (part, is_last) in enumerate(_parts(events, with_values=with_values)):
            if count:
                yield
            head = (stream.watch_id, part[0].revision, number, is_last)
            whole = [self._with_values(it, unread) for it in part] if with_values else part
            if with_values and event_bytes(part[0], with_values=True) > PART_BYTES_MAX:
                self._replies.send_pieces(conn, push_in_pieces(*head, whole[0]))
            else:
                changes = codec.changes(whole, with_values=with_values)
                self._replies.send(conn, codec.events(*head, changes))
            number = 0 if is_last else number + 1

    def _with_values(self, event: WatchEvent, unread: Unread) -> WatchEvent:
        change = event.change
        keys = unread.get(id(change))
        if keys is None or event.kind == ChangeKind.CHILDREN:
            return event
        read = self._reader_for(event).blob
        data = read(keys[0]) if keys[0] else change.data
        prev_data = read(keys[1]) if keys[1] else change.prev_data
        return event._replace(change=change._replace(data=data, prev_data=prev_data))

    def _reader_for(self, event: WatchEvent) -> TreeReader:
        reader = self._reader()
        if event.revision <= reader.floor:
            raise CompactedError(f"history starts after revision {reader.floor}")
        return reader

    def _history_access(self) -> HistoryAccess:
        """Return the object that checks read access to past events. All replays share it until the
        tree changes, because after a failover many streams need the same paths checked."""
        reader, cached = self._reader(), self._access
        if cached is None or cached[0] is not reader or cached[1] != reader.revision:
            cached = self._access = (reader, reader.revision, HistoryAccess(reader))
        return cached[2]


def _parts(
    events: list[WatchEvent], *, with_values: bool
) -> Iterator[tuple[list[WatchEvent], bool]]:
    """Split the events into parts, and yield each part with whether it is the last of its revision.
    Parts are made lazily, so a revision with many events is not split all at once."""
    for at in range(0, len(events), PART_EVENTS_MAX):
        end = at + PART_EVENTS_MAX
        for revision, of_revision in groupby(events[at:end], lambda event: event.revision):
            is_whole = end >= len(events) or events[end].revision != revision
            parts = split(list(of_revision), with_values=with_values)
            for part in parts:
                yield part, is_whole and part is parts[-1]


def bookmark_frame(conn: Connection, watch_id: int, revision: int) -> bytes:
    """Encode a bookmark, which says that the stream is complete up to ``revision``."""
    nothing = conn.codec.changes((), with_values=False)
    return conn.codec.events(watch_id, revision, 0, True, nothing)
