"""Replays history to watch streams that are behind, in slices, until they can receive live events.

The connection is paused meanwhile, so no reply reflects a change that its streams have not seen.
"""

from __future__ import annotations

from functools import partial
from itertools import groupby
from typing import TYPE_CHECKING, Final, NamedTuple

from coord.model.authorization import HistoryAccess
from coord.model.errors import CompactedError, LimitError
from coord.model.events import ChangeKind
from coord.node.gateway.connection import Pause, Phase
from coord.node.gateway.time_slices import describe
from coord.node.gateway.watch_replay import Past
from coord.watch.notify import split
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

STREAM_WORK: Final = 40
CHANGE_WORK: Final = 5
"""For reading or checking a change, and again for sending it."""
CHECKED_AT_ONCE: Final = 500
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
        self._past = Past()
        self._access: tuple[TreeReader, int, HistoryAccess] | None = None
        self._running = 0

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

    def _queue(self, conn: Connection, steps: Iterator[bool], request: Watch) -> None:
        job = partial(self._step, conn, steps, request)
        self._slices.add(job, partial(describe, conn, request))

    def _step(self, conn: Connection, steps: Iterator[bool], request: Watch) -> bool:
        if conn.phase is not Phase.CLOSED:
            if conn.is_congested:
                again = partial(self._queue, conn, steps, request)
                self._slices.scheduler.call_later(CONGESTED_MS, again)
                return True
            if not next(steps, True):
                self._turns.gateway.flush()
                return False
        self._running -= 1
        self._turns.gateway.release(conn, Pause.REPLAY)
        return True

    def _replay_all(self, conn: Connection, streams: list[Behind]) -> Iterator[bool]:
        for number, stream in enumerate(streams):
            if number and self._slices.left <= 0:
                yield False
            try:
                yield from self._replay(conn, stream)
            except (CompactedError, LimitError) as error:
                frame = conn.codec.cancelled(stream.watch_id, self._reader().revision, error)
                self._turns.gateway.send(conn, frame)

    def _replay(self, conn: Connection, stream: Behind) -> Iterator[bool]:
        xid, request, revision = stream
        while True:
            missed = self._past.after(self._reader(), revision, request.path)
            self._slices.charge(STREAM_WORK + CHANGE_WORK * missed.work)
            if missed.end == revision < self._reader().revision:
                yield False  # The next revision is long, and not read to its end yet.
                continue
            events = yield from self._readable(conn, request, missed)
            if events and request.mode == StreamMode.ONE_SHOT:
                yield from self._send(conn, stream, events[:1], missed.unread)
                return
            yield from self._send(conn, stream, events, missed.unread)
            revision = missed.end
            is_done = revision == self._reader().revision
            if is_done:
                self._registry.add_stream(
                    conn, xid, request.path, request.mode, request.with_values
                )
            self._turns.gateway.send(conn, bookmark_frame(conn, xid, revision))
            if is_done:
                return
            yield False

    def _readable(
        self, conn: Connection, request: Watch, missed: Missed
    ) -> Generator[bool, None, list[WatchEvent]]:
        readable: list[WatchEvent] = []
        for at in range(0, len(missed.changes), CHECKED_AT_ONCE):
            if at:
                yield False
            access = self._history_access()
            for change in missed.changes[at : at + CHECKED_AT_ONCE]:
                for event in events_for(request.path, request.mode, change):
                    if access.may_replay(event, conn.identities_here):
                        readable.append(event)  # noqa: PERF401
        return readable

    def _send(
        self, conn: Connection, stream: Behind, events: list[WatchEvent], unread: Unread
    ) -> Iterator[bool]:
        codec, with_values, is_first = conn.codec, stream.request.with_values, True
        for revision, of_revision in groupby(events, lambda event: event.revision):
            parts = split(list(of_revision), with_values=with_values)
            for number, part in enumerate(parts):
                if not is_first and (self._slices.left <= 0 or conn.is_congested):
                    yield False
                is_first = False
                whole = [self._with_values(it, unread) for it in part] if with_values else part
                changes = codec.changes(whole, with_values=with_values)
                is_last = number == len(parts) - 1
                frame = codec.events(stream.watch_id, revision, number, is_last, changes)
                self._turns.gateway.send(conn, frame)
                self._slices.charge(CHANGE_WORK * len(part) + (len(frame) >> 9))

    def _with_values(self, event: WatchEvent, unread: Unread) -> WatchEvent:
        change, reader = event.change, self._reader()
        keys = unread.get(id(change))
        if keys is None or event.kind == ChangeKind.CHILDREN:
            return event
        if change.revision <= reader.floor:
            raise CompactedError(f"history starts after revision {reader.floor}")
        data = reader.blob(keys[0]) if keys[0] else change.data
        prev_data = reader.blob(keys[1]) if keys[1] else change.prev_data
        return event._replace(change=change._replace(data=data, prev_data=prev_data))

    def _history_access(self) -> HistoryAccess:
        """Shared until the tree changes: after a failover many streams replay the same paths."""
        reader, cached = self._reader(), self._access
        if cached is None or cached[0] is not reader or cached[1] != reader.revision:
            cached = self._access = (reader, reader.revision, HistoryAccess(reader))
        return cached[2]


def bookmark_frame(conn: Connection, watch_id: int, revision: int) -> bytes:
    """Tells a stream that it has received everything up to ``revision``."""
    nothing = conn.codec.changes((), with_values=False)
    return conn.codec.events(watch_id, revision, 0, True, nothing)
