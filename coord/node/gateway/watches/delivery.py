"""Matches applied batches against the watches, and passes the events to their connections.

Matching a large batch yields to the event loop. Until the matching ends, the server applies no
entries and runs only urgent jobs (``Priority.CONTROL``), and the gateway defers reads. A read
served in between would reflect the batch before its events are queued. A watch set by that read
could then fire for a change that the client has already seen.
"""

from __future__ import annotations

from itertools import chain
from typing import TYPE_CHECKING, Final

from coord.model.steps import Steps, advance
from coord.node.gateway.base.connection import Phase
from coord.node.gateway.output.event_queues import QUEUED_BYTES_MAX
from coord.node.gateway.output.publication import Publication
from coord.watch.matching import STEP_ITEMS, Matching

if TYPE_CHECKING:
    from collections.abc import Container, Iterator

    from coord.node.gateway.base.connection import Connection
    from coord.node.gateway.context import Context
    from coord.node.gateway.watches.streams import Streams
    from coord.store.apply.applied import AppliedBatch
    from coord.watch.matching import Heard

MANY_RECIPIENTS: Final = 64
"""With more recipients than this, pending Raft messages are sent before the events. Writing to this
many connections takes about a millisecond."""
LISTED_CHANGES_AT_ONCE: Final = 1_000
ACL_BYTES_PER_ITEM: Final = 32


class Delivery:
    def __init__(self, context: Context, streams: Streams) -> None:
        self._tree = context.tree
        self._registry = context.registry
        self._scheduler = context.scheduler
        self._replies = context.replies
        self._queues = context.queues
        self._peers = context.driver.outbox
        self._streams = streams
        self._heard: Container[object] = ()
        """The recipients found so far for the batch that is being matched."""

    def publish(self, batch: AppliedBatch, first: Steps[None] | None = None) -> None:
        """Start to deliver a batch's events. Call this after ``Replies.flush`` has sent the older
        replies, and before the replies to the batch's writes are queued.

        ``first`` is an optional job to run before the batch is matched against the watches. Like
        matching, it holds up apply, reads and all but CONTROL jobs.
        """
        assert not self._queues.is_matching, "apply waits while a batch is matched"
        is_short = first is None and len(batch.changes) <= LISTED_CHANGES_AT_ONCE
        if is_short and not self._registry.total():
            self._streams.update_listings(batch.changes)
            return
        steps = self._match(batch) if first is None else chain(first, self._match(batch))
        if advance(steps):
            fields: dict[str, object] = {"request": "match watches", "revision": batch.last}
            self._queues.begin_matching(batch.first, self._may_hear)
            self._scheduler.run_alone(steps, lambda: fields)

    def _may_hear(self, conn: Connection) -> bool:
        return conn in self._heard or self._streams.has_any(conn)

    def _match(self, batch: AppliedBatch) -> Steps[None]:
        for at in range(0, len(batch.changes), LISTED_CHANGES_AT_ONCE):
            if at:
                yield
            self._streams.update_listings(batch.changes[at : at + LISTED_CHANGES_AT_ONCE])
        matching = Matching(self._registry)
        self._heard = matching.heard
        if self._registry.total():
            yield from matching.steps(batch.changes)
        if len(matching.heard) > MANY_RECIPIENTS:
            # Send pending Raft messages first, so that watchers on other servers are not delayed.
            self._peers.send_deferred()
        if matching.heard:
            room = STEP_ITEMS
            for items in self._distribute(batch, matching):
                if room <= 0:
                    room = STEP_ITEMS
                    yield
                room -= items
        self._heard = ()
        self._queues.end_matching()

    def _distribute(self, batch: AppliedBatch, matching: Matching) -> Iterator[int]:
        """Pass the events to their connections. Yields the cost of each piece of work, so that the
        caller can pause when the costs reach STEP_ITEMS."""
        publication = Publication(batch, matching.events, self._tree.get, self._registry)
        for at in range(0, len(matching.events), STEP_ITEMS):
            publication.weigh(at, at + STEP_ITEMS)
            yield min(len(matching.events) - at, STEP_ITEMS)
        # Cap how much this batch counts towards the event queues' size limit. Apply pauses while
        # the queues are full, and one very large batch could otherwise fill them by itself.
        publication.size = min(publication.size, QUEUED_BYTES_MAX // 4)
        for path, deletion in matching.parents.items():
            acl_bytes = publication.note_parent(self._tree.reader, path, deletion)
            yield 1 + acl_bytes // ACL_BYTES_PER_ITEM
        is_dropped = bool(batch.unread) and batch.first <= self._tree.reader.floor
        for owner, heard in matching.heard.items():
            conn: Connection = owner  # type: ignore[assignment]  # owners are connections
            if conn.phase is Phase.CLOSED and not self._queues.is_owed(conn, batch.first):
                continue
            if is_dropped and not self._queues.is_matching:
                publication.keep_values(heard)
            self._hand_over(conn, publication, heard)
            yield len(heard)

    def _hand_over(self, conn: Connection, publication: Publication, heard: Heard) -> None:
        has_time = self._scheduler.has_time()
        stream, feed = heard[0]
        is_single = stream is None and len(heard) == len(feed) == 1 and not publication.has_long_acl
        if is_single and has_time and not self._queues.has_queue(conn):
            if frame := publication.one_shot(conn, feed[0]):
                self._replies.event(conn, publication.events[feed[0]].revision, frame)
            return
        if self._queues.is_far_behind(conn) and len(heard) <= STEP_ITEMS:
            heard = self._streams.fall_behind(conn, heard, publication.first - 1)
        self._queues.add(conn, publication, heard)
        if heard and has_time:
            self._replies.mark(conn)
