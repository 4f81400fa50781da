"""Replays history to watch streams that are behind, in slices, until they can receive live events.

The connection is paused meanwhile, so no reply reflects a change that its streams have not seen.
"""

from __future__ import annotations

from functools import partial
from itertools import groupby
from typing import TYPE_CHECKING, Final, NamedTuple

from coord.model.acl import loading_bytes
from coord.model.authorization import HistoryAccess
from coord.model.copying import COPIED_AT_ONCE
from coord.model.errors import CompactedError, LimitError
from coord.model.events import ChangeKind
from coord.node.gateway.connection import Pause, Phase
from coord.node.gateway.time_slices import describe
from coord.node.gateway.watch_replay import LONG_REVISION_CHANGES, Past
from coord.protocol.native.server import push_in_pieces
from coord.watch.notify import PART_EVENTS_MAX, event_bytes, split
from coord.watch.registry import StreamMode
from coord.watch.replay import events_for

if TYPE_CHECKING:
    from collections.abc import Callable, Generator, Iterator

    from coord.model.events import WatchEvent
    from coord.model.requests import Watch
    from coord.node.gateway.connection import Connection
    from coord.node.gateway.time_slices import Turns
    from coord.node.gateway.watch_replay import Missed
    from coord.store.query.history import Unread
    from coord.store.query.reader import TreeReader
    from coord.watch.registry import WatchRegistry

    Steps = Generator[None, None, None]

STREAM_WORK: Final = 40
CHANGE_WORK: Final = 5
"""For reading or checking a change, and again for sending it."""
CHECKED_ACL_BYTES: Final = 4 * 1_024 * 1_024
"""Of cached ACLs, in one step."""
CHECKED_AT_ONCE: Final = 500
DELETED_AT_ONCE: Final = 128
"""Of a long revision. Checking a deleted znode searches history, and takes about 30 µs."""
CONGESTED_MS: Final = 5
"""How long replay waits before it tries a full socket again."""


class Behind(NamedTuple):
    """A stream that has received everything up to ``revision``."""

    watch_id: int
    request: Watch
    revision: int


class CatchUp:
    """The replays of one server."""

    def __init__(
        self, registry: WatchRegistry, reader: Callable[[], TreeReader], turns: Turns
    ) -> None:
        self._registry = registry
        self._reader = reader
        self._turns = turns
        self._slices = turns.slices
        self._past = Past(turns.disposal.take)
        self._access: tuple[TreeReader, int, HistoryAccess] | None = None
        self._running = 0
        self._loader: Connection | None = None
        """The connection whose large values are being read. Others wait, to bound the memory."""

    def start(self, conn: Connection, streams: list[Behind]) -> None:
        """Pause the connection and replay its streams one after another."""
        conn.pause(Pause.REPLAY)
        self._running += 1
        self._queue(conn, self._replay_all(conn, streams), streams[0].request)

    def expire(self) -> None:
        """Drop the cached history if no stream is behind."""
        if not self._running:
            self._past.forget()
            self._access = None

    def _queue(self, conn: Connection, steps: Steps, request: Watch) -> None:
        job = partial(self._step, conn, steps, request)
        self._slices.add(job, partial(describe, conn, request))

    def _step(self, conn: Connection, steps: Steps, request: Watch) -> bool:
        if conn.phase is not Phase.CLOSED:
            if conn.is_congested and conn is not self._loader:
                again = partial(self._queue, conn, steps, request)
                self._slices.scheduler.call_later(CONGESTED_MS, again)
                return True
            if next(steps, True) is None:
                self._turns.gateway.flush()
                return False
        steps.close()
        self._running -= 1
        self._turns.gateway.release(conn, Pause.REPLAY)
        return True

    def _replay_all(self, conn: Connection, streams: list[Behind]) -> Steps:
        for number, stream in enumerate(streams):
            if number and self._slices.left <= 0:
                yield
            try:
                yield from self._replay(conn, stream)
            except (CompactedError, LimitError) as error:
                frame = conn.codec.cancelled(stream.watch_id, self._reader().revision, error)
                self._turns.gateway.send(conn, frame)

    def _replay(self, conn: Connection, stream: Behind) -> Iterator[None]:
        xid, request, revision = stream
        while True:
            missed = self._past.after(self._reader(), revision, request.path)
            self._slices.charge(STREAM_WORK + CHANGE_WORK * missed.work)
            if missed.end == revision < self._reader().revision:
                yield  # The next revision is long, and not read to its end yet.
                continue
            events = yield from self._readable(conn, request, missed)
            if events and request.mode == StreamMode.ONE_SHOT:
                yield from self._send(conn, stream, events[:1], missed.unread)
                return
            yield from self._send(conn, stream, events, missed.unread)
            self._turns.disposal.take(events)
            revision, events = missed.end, []
            is_done = revision == self._reader().revision
            if is_done:
                self._registry.add_stream(
                    conn, xid, request.path, request.mode, request.with_values
                )
            self._turns.gateway.send(conn, bookmark_frame(conn, xid, revision))
            if is_done:
                return
            yield

    def _readable(
        self, conn: Connection, request: Watch, missed: Missed
    ) -> Generator[None, None, list[WatchEvent]]:
        readable: list[WatchEvent] = []
        acl_bytes, deleted, is_long = 0, 0, len(missed.changes) >= LONG_REVISION_CHANGES
        for at in range(0, len(missed.changes), CHECKED_AT_ONCE):
            if at or is_long:
                deleted = 0
                yield
            for change in missed.changes[at : at + CHECKED_AT_ONCE]:
                for event in events_for(request.path, request.mode, change):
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
                        # A stream that paused for every event would never catch up with a writer.
                        if loading_bytes(packed):
                            yield from self._reader().acl_loader.load(packed)
                    # The latest ACL of a znode whose delete was trimmed would count as open.
                    self._reader_for(event)
                    access = self._history_access()
                    if access.may_replay(event, conn.identities_here):
                        readable.append(event)
        return readable

    def _send(
        self, conn: Connection, stream: Behind, events: list[WatchEvent], unread: Unread
    ) -> Iterator[None]:
        codec, with_values, number = conn.codec, stream.request.with_values, 0
        for count, (part, is_last) in enumerate(_parts(events, with_values=with_values)):
            if count and (self._slices.left <= 0 or conn.is_congested):
                yield
            head = (stream.watch_id, part[0].revision, number, is_last)
            size = event_bytes(part[0], with_values=with_values)
            if size > COPIED_AT_ONCE and with_values:
                yield from self._send_large(conn, head, part[0], unread)
            else:
                whole = [self._with_values(it, unread) for it in part] if with_values else part
                frame = codec.events(*head, codec.changes(whole, with_values=with_values))
                self._turns.gateway.send(conn, frame)
                size = len(frame)
            self._slices.charge(CHANGE_WORK * len(part) + (size >> 9))
            number = 0 if is_last else number + 1

    def _send_large(
        self, conn: Connection, head: tuple[int, int, int, bool], event: WatchEvent, unread: Unread
    ) -> Iterator[None]:
        while self._loader is not None:
            yield
        self._loader = conn
        values: dict[bytes, bytes] = {}
        try:
            for key in filter(None, unread.get(id(event.change), ())):
                values[key] = yield from self._reader_for(event).blob_in_steps(key)
                yield
        finally:
            self._loader = None
        whole = self._with_values(event, unread, values)
        self._turns.gateway.send_pieces(conn, push_in_pieces(*head, whole))

    def _with_values(
        self, event: WatchEvent, unread: Unread, values: dict[bytes, bytes] | None = None
    ) -> WatchEvent:
        change = event.change
        keys = unread.get(id(change))
        if keys is None or event.kind == ChangeKind.CHILDREN:
            return event
        read = self._reader_for(event).blob if values is None else values.__getitem__
        data = read(keys[0]) if keys[0] else change.data
        prev_data = read(keys[1]) if keys[1] else change.prev_data
        return event._replace(change=change._replace(data=data, prev_data=prev_data))

    def _reader_for(self, event: WatchEvent) -> TreeReader:
        reader = self._reader()
        if event.revision <= reader.floor:
            raise CompactedError(f"history starts after revision {reader.floor}")
        return reader

    def _history_access(self) -> HistoryAccess:
        """Shared until the tree changes: after a failover many streams replay the same paths."""
        reader, cached = self._reader(), self._access
        if cached is None or cached[0] is not reader or cached[1] != reader.revision:
            cached = self._access = (reader, reader.revision, HistoryAccess(reader))
        return cached[2]


def _parts(
    events: list[WatchEvent], *, with_values: bool
) -> Iterator[tuple[list[WatchEvent], bool]]:
    """Each part, with whether it ends its revision. A long revision is split as it is sent."""
    for at in range(0, len(events), PART_EVENTS_MAX):
        end = at + PART_EVENTS_MAX
        for revision, of_revision in groupby(events[at:end], lambda event: event.revision):
            is_whole = end >= len(events) or events[end].revision != revision
            parts = split(list(of_revision), with_values=with_values)
            for part in parts:
                yield part, is_whole and part is parts[-1]


def bookmark_frame(conn: Connection, watch_id: int, revision: int) -> bytes:
    """Tells a stream that it has received everything up to ``revision``."""
    nothing = conn.codec.changes((), with_values=False)
    return conn.codec.events(watch_id, revision, 0, True, nothing)
