"""Delivers the watch events of applied batches in slices, ahead of the replies that reflect them.

First a batch is matched against the watches. If that needs more than one step, apply and reads
wait, so no watch is set in between, and so do replies to connections with watches. Then each
recipient gets a queue, which holds its events and every later reply in revision order. Queues take
turns, and other connections are served as usual. Heartbeat replies wait in neither phase.
"""

from __future__ import annotations

from collections import deque
from functools import partial
from heapq import nlargest
from itertools import chain
from typing import TYPE_CHECKING, Final

from coord.model.errors import CompactedError, LimitError
from coord.model.limits import KIB, MIB, REPLY_BURST_BYTES
from coord.node.gateway.connection import CROWD_READS, Pause, Phase
from coord.node.gateway.disposal import Disposal
from coord.node.gateway.publication import Publication
from coord.watch.matching import STEP_ITEMS, Matching

if TYPE_CHECKING:
    from collections.abc import Container, Iterator

    from coord.node.gateway.connection import Connection
    from coord.node.gateway.interfaces import Responder
    from coord.node.gateway.limit_hits import LimitHits
    from coord.node.gateway.outboxes import Outboxes
    from coord.node.gateway.streams import Streams
    from coord.node.time_slices import TimeSlices
    from coord.store.apply.applied import AppliedBatch
    from coord.store.query.reader import TreeReader
    from coord.watch.matching import Heard
    from coord.watch.notify import Frame

CROWD: Final = 64
"""Connections that hear of one batch: writing to so many takes about a millisecond."""
LISTED_CHANGES_AT_ONCE: Final = 1_000
LISTED_CHANGES_PER_STEP: Final = 250
RECIPIENT_ITEMS: Final = 2
PARENT_ITEMS: Final = 8
"""The cost of these steps, in the units of ``STEP_ITEMS``."""
MATCHED_WORK: Final = 16
"""Applying and matching an event, in the iteration that would also begin to send it."""
SEND_WORK: Final = 20
SENT_BYTES_AT_ONCE: Final = 256 * KIB
QUEUED_BYTES_MAX: Final = 64 * MIB
"""Memory of all undelivered events. Above it, apply waits and full sockets are written to anyway,
so that a client that does not read is disconnected."""
HOLD_MS: Final = 50
"""If apply has waited this long, the connections that are furthest behind are closed, ..."""
SPARED_BYTES: Final = 1 * MIB
SPARED_MS: Final = 500
"""... at first only those with more than ``SPARED_BYTES``: a crowd is usually served in time."""
CLOSED_AT_ONCE: Final = 200
BEHIND_BYTES: Final = 8 * MIB
"""The streams of a connection that is this far behind switch to replaying history."""
_SHARE_BYTES: Final = 300
_FEED_BYTES: Final = 100


class _Queue:
    """The undelivered output of one connection."""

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
        """The memory that ``shares`` keeps alive."""
        self.frames: Iterator[tuple[int, Frame]] | None = None
        """The rest of the first share, after ``event``."""
        self.event: tuple[int, Frame] = (0, b"")
        self.replies: deque[tuple[int, bytes]] | None = None
        self.unsent = 0
        """Bytes in ``replies``."""
        self.revision = revision
        """The client has been sent all events up to this revision."""
        self.is_closing = False
        self.closed_at = 0
        """The revision at which ``is_closing`` was set."""

    @property
    def is_empty(self) -> bool:
        return not (self.shares or self.replies)


class Delivery:
    """The undelivered events of one server.

    Invariant: a connection with a queue is in ``_ready`` unless it waits for its socket to drain.
    """

    def __init__(
        self,
        gateway: Responder,
        outboxes: Outboxes,
        slices: TimeSlices,
        streams: Streams,
        limits: LimitHits,
    ) -> None:
        self._gateway = gateway
        self._outboxes = outboxes
        self._slices = slices
        self._streams = streams
        self._disposal = Disposal(slices)
        self._queues: dict[Connection, _Queue] = {}
        self._ready: deque[Connection] = deque()
        self._congested: dict[Connection, None] = {}
        self._size = 0
        self._matching: AppliedBatch | None = None
        """The batch that is being matched in slices."""
        self._heard: Container[object] = ()
        """Its recipients so far."""
        self._limits = limits
        self._is_holding = False
        self._full_count = 0
        """Odd while the queues are full. Lets a timer tell whether they have been ever since."""
        self._has_job = False

    def _reader(self) -> TreeReader:
        return self._streams.reader

    # --- matching -------------------------------------------------------------------------------

    def publish(self, batch: AppliedBatch, first: Iterator[bool] | None = None) -> None:
        """Start to deliver a batch's events. The caller then queues its replies and flushes.

        ``first``: steps that must end before matching. They yield False, and hold what it holds.
        """
        assert self._matching is None, "apply waits while a batch is matched"
        is_short = first is None and len(batch.changes) <= LISTED_CHANGES_AT_ONCE
        if is_short and not self._streams.registry.total():
            self._streams.update_listings(batch.changes)
            return
        if self._outboxes.dirty:
            self._outboxes.flush()
        if not is_short:
            self._disposal.take(batch.changes)
        steps = self._match(batch) if first is None else chain(first, self._match(batch))
        if not next(steps, True):
            self._matching = batch
            fields: dict[str, object] = {"request": "match watches", "revision": batch.last}
            self._slices.run_alone(partial(self._match_on, steps), lambda: fields)
        else:
            self._heard = ()
        self._update()

    def _match_on(self, steps: Iterator[bool]) -> bool:
        if not next(steps, True):
            return False
        self._matching, self._heard = None, ()
        self._update()
        return True

    def _match(self, batch: AppliedBatch) -> Iterator[bool]:
        if len(batch.changes) <= LISTED_CHANGES_AT_ONCE:
            self._streams.update_listings(batch.changes)
        else:
            for at in range(0, len(batch.changes), LISTED_CHANGES_PER_STEP):
                yield False  # The first iteration has the batch's commit and replies.
                self._streams.update_listings(batch.changes[at : at + LISTED_CHANGES_PER_STEP])
        matching = Matching(self._streams.registry)
        self._heard = matching.heard
        for _ in matching.steps(batch.changes):
            yield False
        if not matching.heard:
            return
        if self._matching is None:
            self._slices.charge(MATCHED_WORK * len(matching.events))
            if len(matching.heard) > CROWD:
                self._streams.on_crowd()
        publication = Publication(batch, matching.events, self._reader, self._slices)
        room = STEP_ITEMS
        for items in self._distribute(batch, matching, publication):
            if room <= 0:
                room = STEP_ITEMS
                yield False
            room -= items

    def _distribute(
        self, batch: AppliedBatch, matching: Matching, publication: Publication
    ) -> Iterator[int]:
        """Yields the work that it has done."""
        for at in range(0, len(matching.events), STEP_ITEMS):
            publication.weigh(at, at + STEP_ITEMS)
            yield min(len(matching.events) - at, STEP_ITEMS)
        # One very large batch must not stop apply by itself.
        publication.size = min(publication.size, QUEUED_BYTES_MAX // 4)
        for path, deletion in matching.parents.items():
            yield PARENT_ITEMS + publication.note_parent(self._reader(), path, deletion)
        is_dropped = bool(batch.unread) and batch.first <= self._reader().floor
        for owner, heard in matching.heard.items():
            conn: Connection = owner  # type: ignore[assignment]  # owners are connections
            if conn.phase is Phase.CLOSED and not self._is_owed(conn, batch):
                continue
            if len(matching.heard) > CROWD:
                conn.crowd_reads = CROWD_READS
            if is_dropped and self._matching is None:
                publication.keep_values(heard)
                yield sum(len(feed) for _, feed in heard) >> 2
            yield RECIPIENT_ITEMS + self._hand_over(conn, publication, heard)

    def _is_owed(self, conn: Connection, batch: AppliedBatch) -> bool:
        """Whether a closed connection's last replies may reflect the batch. Its watches are dropped
        in slices, so they can also match later batches, whose events would have gaps."""
        queue = self._queues.get(conn)
        return queue is not None and batch.first <= queue.closed_at

    def _hand_over(self, conn: Connection, publication: Publication, heard: Heard) -> int:
        queue, work = self._queues.get(conn), 0
        if queue is None:
            stream, feed = heard[0]
            is_single = stream is None and len(heard) == len(feed) == 1
            if is_single and self._slices.left > 0 and not publication.has_long_acl:
                self._slices.charge(SEND_WORK)
                if frame := publication.one_shot(conn, feed[0]):
                    self._outboxes.tell(conn, publication.events[feed[0]].revision, frame)
                return 0
            queue = self._open(conn, publication.first - 1)
        elif queue.size > BEHIND_BYTES and len(heard) <= STEP_ITEMS and not queue.replies:
            work = 2 * len(heard)
            heard = self._streams.fall_behind(conn, heard, publication.first - 1)
        if queue.is_empty:
            queue.revision = publication.first - 1
        if heard:
            queue.shares.append((publication, heard))
            queue.size += publication.size + _bytes_of(heard)
            self._size += _bytes_of(heard) + (0 if publication.readers else publication.size)
            publication.readers += 1
            if self._slices.left > 0:
                self._outboxes.mark(conn)
        return work

    def _open(self, conn: Connection, revision: int) -> _Queue:
        queue = self._queues[conn] = _Queue(revision)
        self._ready.append(conn)
        return queue

    def _update(self) -> None:
        """Bring the hooks in apply, the outboxes and the scheduler in line with the queues."""
        is_matching, is_full = self._matching is not None, self._size > QUEUED_BYTES_MAX
        self._outboxes.divert = self._divert if is_matching or self._queues else None
        if (is_matching or is_full) != self._is_holding:
            self._is_holding = not self._is_holding
            self._streams.hold_apply(self._is_holding)
        if is_full != bool(self._full_count % 2):
            self._full_count += 1
            if is_full:
                self._slices.scheduler.call_later(HOLD_MS, partial(self._shed, self._full_count, 0))
        if is_full:
            self._ready.extend(self._congested)
            self._congested.clear()
        if self._ready and not self._has_job:
            self._has_job = True
            self._slices.add(self._send_some, lambda: {"request": "send watch events"})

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
                self._limits.refused(conn, error)
                self._abandon(conn, queue)
        self._slices.scheduler.call_later(HOLD_MS, partial(self._shed, full_count, waited_ms))
        self._update()

    def _abandon(self, conn: Connection, queue: _Queue) -> None:
        """Close a connection that misses events. It catches up when it reconnects."""
        self._discard(queue)
        if queue.is_closing or conn.phase is not Phase.CLOSED:
            conn.link.close()
        queue.is_closing = False
        conn.mark_closed()  # At once, because no later reply may reach it.
        self._slices.scheduler.call_soon(partial(self._gateway.lost, conn))

    # --- connections ----------------------------------------------------------------------------

    def revision_of(self, conn: Connection) -> int | None:
        """The highest revision that a reply may name if it skips the queue. None: no queue."""
        queue = self._queues.get(conn)
        if queue is not None and not queue.is_empty:
            return queue.revision
        if self._matching is None or not self._may_hear(conn):
            return None
        return self._matching.first - 1

    def _may_hear(self, conn: Connection) -> bool:
        """Whether the batch that is being matched can have events for the connection."""
        return conn in self._heard or self._streams.has_any(conn)

    def _divert(self, conn: Connection) -> bool:
        """Queue flushed output behind the connection's events, and send what the budget allows."""
        queue = self._queues.get(conn)
        revision = None if conn.phase is Phase.CLOSED else self.revision_of(conn)
        if revision is None:
            return False
        if queue is None:
            queue = self._open(conn, revision)
        if conn.events or conn.outbox:
            revision = self._reader().revision
            replies = sorted(conn.events, key=lambda pair: pair[0])
            replies += [(revision, frame) for frame in conn.outbox]
            conn.events.clear()
            conn.outbox.clear()
            if queue.replies is None:
                queue.replies = deque()
            queue.replies.extend(replies)
            queue.unsent += sum(len(frame) for _, frame in replies)
        while self._slices.left > 0 and self._may_send(conn, queue) and self._send(conn, queue):
            pass
        if queue.unsent > REPLY_BURST_BYTES:
            conn.pause(Pause.EVENTS)
        return True

    def close(self, conn: Connection) -> None:
        """Close the link once its queue is sent."""
        queue = self._queues.get(conn)
        if queue is None or queue.is_empty:
            conn.link.close()
        else:
            queue.is_closing = True
            queue.closed_at = self._reader().revision
            self.drained(conn)

    def drained(self, conn: Connection) -> None:
        """The socket takes output again, or is closed."""
        if conn in self._congested:
            del self._congested[conn]
            self._ready.append(conn)
            self._update()

    # --- sending --------------------------------------------------------------------------------

    def _send_some(self) -> bool:
        ready, slices = self._ready, self._slices
        while ready and slices.left > 0:
            conn = ready.popleft()
            queue = self._queues[conn]
            slices.left -= 1
            if conn.phase is Phase.CLOSED and not queue.is_closing:
                self._discard(queue)
            if not queue.is_empty and not self._may_send(conn, queue):
                self._congested[conn] = None
            elif not queue.is_empty and self._send(conn, queue):
                ready.append(conn)
            else:
                del self._queues[conn]
                if queue.is_closing:
                    conn.link.close()
            if conn.pause_reasons & int(Pause.EVENTS) and not queue.unsent:
                self._gateway.release(conn, Pause.EVENTS)
        self._update()
        self._has_job = bool(ready)
        return not ready

    def _may_send(self, conn: Connection, queue: _Queue) -> bool:
        is_congested = conn.pause_reasons & int(Pause.CONGESTED)
        return not is_congested or queue.is_closing or self._size > QUEUED_BYTES_MAX

    def _send(self, conn: Connection, queue: _Queue) -> bool:
        """Send some of the queue. Returns whether more is queued."""
        frames: list[bytes] = []
        size, slices = 0, self._slices
        try:
            while not queue.is_empty and size < SENT_BYTES_AT_ONCE and slices.left > 0:
                frame = self._next_frame(conn, queue)
                if isinstance(frame, tuple):
                    self._outboxes.write(conn, [*frames, frame[0]])
                    for piece in frame[1:]:
                        conn.link.write(piece)
                    slices.charge(sum(map(len, frame)) >> 9)
                    return not queue.is_empty
                if frame:
                    frames.append(frame)
                    size += len(frame)
                    slices.left -= 1 + (len(frame) >> 9)
        except CompactedError:
            self._abandon(conn, queue)
            return False
        if frames:
            self._outboxes.write(conn, frames)
        slices.charge(SEND_WORK)
        return not queue.is_empty

    def _next_frame(self, conn: Connection, queue: _Queue) -> Frame:
        """The next event or reply. Empty if a step produced none."""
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
        if not publication.readers:
            self._disposal.take(publication.events)

    def _discard(self, queue: _Queue) -> None:
        while queue.shares:
            self._end_share(queue)
        queue.replies, queue.unsent = None, 0


def _bytes_of(heard: Heard) -> int:
    return _SHARE_BYTES + _FEED_BYTES * len(heard)
