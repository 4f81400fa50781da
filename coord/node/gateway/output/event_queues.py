"""Queues watch events that cannot be sent at once, and keeps replies from overtaking them.

A client must receive the event for a change before any reply that reflects the change. A
connection's queue therefore holds both events and the replies that must follow them, in revision
order. One background job sends from the queues in turn.

Log entries are applied in *batches*. *Matching* a batch means finding the watches that its changes
trigger. While a batch is being matched, replies are also queued for any connection that might get
an event from the batch. Heartbeat replies bypass the queue.

A *share* is one connection's part of the events of one batch.
"""

from __future__ import annotations

from collections import deque
from functools import partial
from heapq import nlargest
from typing import TYPE_CHECKING, Final

from coord.model.errors import CompactedError, LimitError
from coord.model.limits import CONNECTION_OUTBOX_BYTES_MAX, KIB, MIB, REPLY_BURST_BYTES
from coord.node.gateway.base.connection import Pause, Phase
from coord.node.scheduler import Job, Priority, Scheduler, named

if TYPE_CHECKING:
    from collections.abc import Callable, Iterator

    from coord.node.gateway.base.connection import Connection
    from coord.node.gateway.base.events import GatewayEvents
    from coord.node.gateway.base.traffic import NodeTraffic
    from coord.node.gateway.base.tree import CurrentTree
    from coord.node.gateway.output.publication import Publication
    from coord.node.ports import Loop
    from coord.watch.matching import Heard
    from coord.watch.notify import Frame

SENT_BYTES_AT_ONCE: Final = 256 * KIB
QUEUED_BYTES_MAX: Final = 64 * MIB
"""The memory limit for all queued events. Above it, the queues are *full*: the server stops
applying the log, and writes events even to congested sockets. A client that does not read may then
overflow its send buffer and be disconnected."""
HOLD_MS: Final = 50
"""How long the queues may stay full before ``_shed`` can close the connections furthest behind."""
SPARED_BYTES: Final = 1 * MIB
SPARED_MS: Final = 500
"""For this long after the queues become full, ``_shed`` does not close connections that have at
most SPARED_BYTES queued. Such short queues usually drain in time."""
CLOSED_AT_ONCE: Final = 200
BEHIND_BYTES: Final = 8 * MIB
"""When a connection's queued events exceed this size, its watch streams may stop receiving live
events and catch up from history instead."""
_SHARE_BYTES: Final = 300
_FEED_BYTES: Final = 100


class _Queue:
    __slots__ = (
        "closed_at",
        "event",
        "frames",
        "is_closing",
        "replies",
        "revision",
        "shares",
        "size",
        "unsent",
    )

    def __init__(self, revision: int) -> None:
        self.shares: list[tuple[Publication, Heard]] = []
        self.size = 0
        """The estimated memory of ``shares`` in bytes. Each ``Publication`` counts in full,
        although other queues may refer to it too."""
        self.frames: Iterator[tuple[int, Frame]] | None = None
        """The frames of ``shares[0]`` that follow the one in ``self.event``."""
        self.event: tuple[int, Frame] = (0, b"")
        """The next event as (revision, frame). The frame is empty if it has not been produced
        yet."""
        self.replies: deque[tuple[int, bytes]] | None = None
        self.unsent = 0
        """Bytes in ``replies``."""
        self.revision = revision
        """The queued events up to this revision have all been sent."""
        self.is_closing = False
        self.closed_at = 0
        """The tree's revision when ``is_closing`` was set."""

    @property
    def is_empty(self) -> bool:
        return not (self.shares or self.replies)


class EventQueues:
    """The undelivered events of one server, and the replies that wait behind them.

    Invariant: a connection with a queue is in ``_ready`` unless it waits for its socket to drain.
    """

    def __init__(
        self,
        tree: CurrentTree,
        traffic: NodeTraffic,
        loop: Loop,
        scheduler: Scheduler,
        events: GatewayEvents,
    ) -> None:
        self.is_active = False
        """Whether any connection has a queue or ``is_matching`` is true. While this is false, no
        reply has to wait for events."""
        self.holds_apply = False
        """Whether applying log entries must wait, because a batch is being matched or the queues
        are full."""
        self._tree = tree
        self._traffic = traffic
        self._loop = loop
        self._scheduler = scheduler
        self._events = events
        self._queues: dict[Connection, _Queue] = {}
        self._ready: deque[Connection] = deque()
        self._congested: dict[Connection, None] = {}
        self._size = 0
        self._matching: tuple[int, Callable[[Connection], bool]] | None = None
        self._full_count = 0
        """How often the queues have switched between full and not full. The count is odd while they
        are full. ``_shed`` uses it to check that they have stayed full since it was scheduled."""
        self._has_job = False

    # --- adding events --------------------------------------------------------------------------

    @property
    def is_matching(self) -> bool:
        """Whether ``Delivery`` is preparing or matching a batch in several steps."""
        return self._matching is not None

    def begin_matching(self, first: int, may_hear: Callable[[Connection], bool]) -> None:
        """Queue the replies of each connection for which ``may_hear`` is true, while the batch that
        starts at revision ``first`` is matched against the watches."""
        self._matching = (first, may_hear)
        self._update()

    def end_matching(self) -> None:
        """Start sending from the queues. Called once all events of the batch have been added."""
        self._matching = None
        self._update()

    def has_queue(self, conn: Connection) -> bool:
        """Whether the connection has a queue. If so, new events must be queued too, to keep
        order."""
        return conn in self._queues

    def is_far_behind(self, conn: Connection) -> bool:
        """Whether a connection's watch streams should stop receiving live events and catch up from
        history. They must not do so while a reply is queued, because the reply could then be sent
        before the events that it reflects."""
        queue = self._queues.get(conn)
        return queue is not None and queue.size > BEHIND_BYTES and not queue.replies

    def is_owed(self, conn: Connection, first: int) -> bool:
        """Whether a closed connection must still get the events of the batch at revision ``first``.

        If the batch was applied before the close, the connection's queued replies may reflect its
        changes, so the events must be sent. The events of a later batch must not be sent. They
        could be incomplete, because a closed connection's watches are removed gradually.
        """
        queue = self._queues.get(conn)
        return queue is not None and first <= queue.closed_at

    def add(self, conn: Connection, publication: Publication, heard: Heard) -> None:
        queue = self._queues.get(conn) or self._open(conn, publication.first - 1)
        if queue.is_empty:
            queue.revision = publication.first - 1
        if heard:
            queue.shares.append((publication, heard))
            queue.size += publication.size + _bytes_of(heard)
            self._size += _bytes_of(heard) + (0 if publication.readers else publication.size)
            publication.readers += 1

    def _open(self, conn: Connection, revision: int) -> _Queue:
        queue = self._queues[conn] = _Queue(revision)
        self._ready.append(conn)
        return queue

    def _update(self) -> None:
        is_matching, is_full = self._matching is not None, self._size > QUEUED_BYTES_MAX
        self.is_active = is_matching or bool(self._queues)
        was_holding, self.holds_apply = self.holds_apply, is_matching or is_full
        if was_holding and not self.holds_apply:
            self._events.on_apply_released()
        if is_full != bool(self._full_count % 2):
            self._full_count += 1
            if is_full:
                self._loop.call_later(HOLD_MS, partial(self._shed, self._full_count, 0))
        if is_full:
            self._ready.extend(self._congested)
            self._congested.clear()
        if self._ready and not self._has_job:
            self._has_job = True
            self._scheduler.add(self._send_all(), named("send watch events"), Priority.APPLY)

    def _shed(self, full_count: int, waited_ms: int) -> None:
        """Close connections whose events are produced faster than they can be sent."""
        if full_count != self._full_count:
            return
        waited_ms += HOLD_MS
        spared = SPARED_BYTES if waited_ms < SPARED_MS else 0
        error = LimitError(
            "closing connection: its watch events arrive faster than they can be sent"
        ).at_limit("unsent_events")
        behind = [pair for pair in self._queues.items() if pair[1].size > spared]
        for conn, queue in nlargest(CLOSED_AT_ONCE, behind, key=lambda pair: pair[1].size):
            if self._size > QUEUED_BYTES_MAX - QUEUED_BYTES_MAX // 4:
                self._traffic.limits.refused(conn, error)
                self._abandon(conn, queue)
        self._loop.call_later(HOLD_MS, partial(self._shed, full_count, waited_ms))
        self._update()

    def _abandon(self, conn: Connection, queue: _Queue) -> None:
        self._discard(queue)
        if queue.is_closing or conn.phase is not Phase.CLOSED:
            conn.link.close()
        queue.is_closing = False
        # Send no more replies, since they could show changes whose events were just discarded.
        conn.mark_closed()
        self._loop.call_soon(partial(self._events.on_closed, conn))

    # --- connections ----------------------------------------------------------------------------

    def revision_of(self, conn: Connection) -> int | None:
        """Return the revision up to which the connection's queued events have all been sent.

        A reply that bypasses the queue must not report a later revision. Return None if the
        connection's replies need not wait for events.
        """
        queue = self._queues.get(conn)
        if queue is not None and not queue.is_empty:
            return queue.revision
        if self._matching is None or not self._matching[1](conn):
            return None
        return self._matching[0] - 1

    def divert(self, conn: Connection, newest: int | None) -> bool:
        """Queue the replies in the connection's outbox behind its events, and send from the queue
        while the time slice and the socket allow.

        Returns False, and does nothing, if the connection is closed or its replies need not wait
        for events. ``newest`` is the newest revision whose changes the replies can show, or None
        for the tree's current revision.
        """
        queue = self._queues.get(conn)
        revision = None if conn.phase is Phase.CLOSED else self.revision_of(conn)
        if revision is None:
            return False
        if queue is None:
            queue = self._open(conn, revision)
            self._update()
        if newest is None:
            newest = self._tree.reader.revision
        if replies := conn.outbox.take_with_revisions(newest):
            if queue.replies is None:
                queue.replies = deque()
            queue.replies.extend(replies)
            queue.unsent += sum(len(frame) for _, frame in replies)
        while self._scheduler.has_time() and self._may_send(conn, queue):
            if not self._send(conn, queue):
                break
        if queue.unsent > REPLY_BURST_BYTES:
            conn.pause(Pause.EVENTS)
        return True

    def limit_replies(self, conn: Connection) -> None:
        """Close the connection if the replies behind its events would overflow its send buffer.
        ``Pause.EVENTS`` prevents that, so this check is for code that keeps producing
        replies while the connection is paused."""
        queue = self._queues.get(conn)
        if queue is not None and queue.unsent > CONNECTION_OUTBOX_BYTES_MAX:
            error = LimitError("closing connection: too many replies wait behind its watch events")
            self._traffic.limits.refused(conn, error.at_limit("unsent_events"))
            self._abandon(conn, queue)
            self._update()

    def close(self, conn: Connection) -> None:
        """Close the connection's socket once everything in its queue is sent or discarded."""
        queue = self._queues.get(conn)
        if queue is None or queue.is_empty:
            conn.link.close()
        else:
            queue.is_closing = True
            queue.closed_at = self._tree.reader.revision
            self.drained(conn)

    def drained(self, conn: Connection) -> None:
        """Return a congested connection to the sending job, because its socket has drained or the
        connection is ending."""
        if conn in self._congested:
            del self._congested[conn]
            self._ready.append(conn)
            self._update()

    # --- sending --------------------------------------------------------------------------------

    def write(self, conn: Connection, frames: list[bytes]) -> None:
        """Send frames at once, ahead of any that are queued."""
        traffic = conn.traffic
        traffic.count_sent(len(frames))
        if traffic.awaited:
            self._traffic.answered(traffic, conn.backlog, self._tree.reader.revision)
        conn.link.write(b"".join(frames))

    def write_pieces(self, conn: Connection, pieces: tuple[bytes, ...]) -> None:
        """Like ``write``, for one frame that comes in pieces so that its large value is not
        copied."""
        self.write(conn, [pieces[0]])
        for piece in pieces[1:]:
            conn.link.write(piece)

    def _send_all(self) -> Job:
        while self._ready:
            self._serve(self._ready.popleft())
            self._update()
            yield None
        self._has_job = False

    def _serve(self, conn: Connection) -> None:
        queue = self._queues[conn]
        if conn.phase is Phase.CLOSED and not queue.is_closing:
            self._discard(queue)
        if not queue.is_empty and not self._may_send(conn, queue):
            self._congested[conn] = None
        elif not queue.is_empty and self._send(conn, queue):
            self._ready.append(conn)
        else:
            del self._queues[conn]
            if queue.is_closing:
                conn.link.close()
        if conn.pause_reasons & int(Pause.EVENTS) and not queue.unsent:
            conn.unpause(Pause.EVENTS)
            self._events.on_resumed(conn)

    def _may_send(self, conn: Connection, queue: _Queue) -> bool:
        is_congested = conn.pause_reasons & int(Pause.CONGESTED)
        return not is_congested or queue.is_closing or self._size > QUEUED_BYTES_MAX

    def _send(self, conn: Connection, queue: _Queue) -> bool:
        """Send some of the queue. Returns whether more is queued."""
        frames: list[bytes] = []
        pieces: tuple[bytes, ...] = ()
        size = 0
        try:
            while not queue.is_empty and size < SENT_BYTES_AT_ONCE:
                frame = self._next_frame(conn, queue)
                if isinstance(frame, tuple):
                    pieces = frame
                elif frame:
                    frames.append(frame)
                    size += len(frame)
                if pieces or not self._scheduler.has_time():
                    break
        except CompactedError:
            self._abandon(conn, queue)
            return False
        if frames:
            self.write(conn, frames)
        if pieces:
            self.write_pieces(conn, pieces)
        return not queue.is_empty

    def _next_frame(self, conn: Connection, queue: _Queue) -> Frame:
        """Return the next event or reply, or an empty frame if this step produced none.

        A reply is sent only after all events up to and including its revision.
        """
        revision, frame = queue.event
        if queue.shares and not frame:
            publication, heard = queue.shares[0]
            if queue.frames is None:
                queue.frames = publication.frames(conn, heard)
            event = next(queue.frames, None)
            if event is None:
                self._end_share(queue)
                return b""
            revision, frame = queue.event = event
            if not frame:
                return b""
        if queue.replies and (not frame or queue.replies[0][0] < revision):
            revision, reply = queue.replies.popleft()
            queue.unsent -= len(reply)
            queue.revision = max(queue.revision, revision)
            return reply
        queue.event = (0, b"")
        queue.revision = max(queue.revision, revision - 1)
        return frame

    def _end_share(self, queue: _Queue) -> None:
        publication, heard = queue.shares.pop(0)
        queue.frames, queue.event = None, (0, b"")
        queue.size -= publication.size + _bytes_of(heard)
        publication.readers -= 1
        self._size -= _bytes_of(heard) + (0 if publication.readers else publication.size)

    def _discard(self, queue: _Queue) -> None:
        while queue.shares:
            self._end_share(queue)
        queue.replies, queue.unsent = None, 0


def _bytes_of(heard: Heard) -> int:
    return _SHARE_BYTES + _FEED_BYTES * len(heard)
