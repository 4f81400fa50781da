"""Buffers outgoing frames, so that a flush makes one socket write per connection.

Events are sent before the replies that reflect them.
"""

from __future__ import annotations

from typing import TYPE_CHECKING

from coord.node.gateway.connection import Phase

if TYPE_CHECKING:
    from collections.abc import Callable

    from coord.node.gateway.connection import Connection
    from coord.node.gateway.reads import ReadServer
    from coord.node.gateway.traffic import NodeTraffic


class Outboxes:
    """Of one node's connections. ``dirty``: those with output; hot paths append to it themselves.

    Invariant: a connection is in ``dirty``, once, iff its own ``dirty`` is set.
    """

    def __init__(self, reads: ReadServer, traffic: NodeTraffic) -> None:
        self.dirty: list[Connection] = []
        self.divert: Callable[[Connection], bool] | None = None
        """Set while events are undelivered. Returns True if it has taken a connection's output."""
        self._reads = reads
        self._traffic = traffic

    def mark(self, conn: Connection) -> None:
        """The connection has output."""
        if not conn.dirty:
            conn.dirty = True
            self.dirty.append(conn)

    def put(self, conn: Connection, frame: bytes) -> None:
        """Queue a frame."""
        conn.outbox.append(frame)
        self.mark(conn)

    def tell(self, conn: Connection, revision: int, frame: bytes) -> None:
        """An event. It leaves at once if nothing can have to go before it: where thousands watch,
        the first of them know before the last are looked at."""
        if conn.dirty or conn.in_flight:
            conn.events.append((revision, frame))
            self.mark(conn)
        elif conn.phase is not Phase.CLOSED:
            conn.traffic.sent += 1
            conn.link.write(frame)

    def flush(self) -> None:
        """Write out."""
        dirty, self.dirty = self.dirty, []
        for conn in dirty:
            conn.dirty = False
            if self.divert is not None and self.divert(conn):
                continue
            if conn.events:
                _merge_events(conn)
            if conn.outbox:
                frames = conn.outbox
                data = frames[0] if len(frames) == 1 else b"".join(frames)
                traffic = conn.traffic
                traffic.sent += len(frames)
                frames.clear()
                if conn.phase is not Phase.CLOSED:
                    if traffic.awaited:
                        self._traffic.answered(traffic, conn.backlog, self._reads.reader.revision)
                    conn.link.write(data)

    def write(self, conn: Connection, frames: list[bytes]) -> None:
        """Send frames at once, ahead of any that are queued."""
        traffic = conn.traffic
        traffic.sent += len(frames)
        if traffic.awaited:
            self._traffic.answered(traffic, conn.backlog, self._reads.reader.revision)
        conn.link.write(b"".join(frames))


def _merge_events(conn: Connection) -> None:
    """Events precede every reply of the same or a later revision. Replies of applied writes
    were put among the events; what is in the outbox already reflects the newest revision
    only if it was served after them, so the events go first."""
    merged = [frame for _, frame in sorted(conn.events, key=lambda pair: pair[0])]
    conn.events.clear()
    conn.outbox[:0] = merged
