"""Sends replies and closes connections on behalf of all request handlers.

Frames are collected in each connection's outbox, so that a flush can combine them into one socket
write. Queuing a frame schedules a flush for the next event loop iteration. A handler may call
``flush`` earlier, for example to keep frames in order or to notice a full socket.

A watch event must be sent before any reply that reflects its change (guarantee 3 in
docs/guide/guarantees.md). Otherwise a client could read the new state while it still assumes that
the watched znode is unchanged. A flush therefore orders frames by revision (see ``Outbox``), and
queues replies behind any events that cannot be sent yet (see ``EventQueues``).
"""

from __future__ import annotations

from functools import partial
from typing import TYPE_CHECKING, Any, Final

from coord.model.limits import KIB
from coord.node.gateway.base.connection import Pause, Phase
from coord.node.scheduler import Scheduler, named

if TYPE_CHECKING:
    from collections.abc import Callable, Iterable

    from coord.model.errors import CoordError
    from coord.model.steps import Steps
    from coord.node.gateway.base.connection import Connection
    from coord.node.gateway.base.events import GatewayEvents
    from coord.node.gateway.base.traffic import NodeTraffic
    from coord.node.gateway.base.tree import CurrentTree
    from coord.node.gateway.output.event_queues import EventQueues
    from coord.node.ports import Loop

LARGE_FRAME_BYTES: Final = 16 * KIB


class Replies:
    """The output of one server's connections.

    Invariant: a connection with frames in its outbox is in ``_dirty``, and a flush is then
    scheduled.
    """

    def __init__(
        self,
        tree: CurrentTree,
        traffic: NodeTraffic,
        queues: EventQueues,
        loop: Loop,
        scheduler: Scheduler,
        events: GatewayEvents,
    ) -> None:
        self._dirty: dict[Connection, None] = {}
        self._is_flush_scheduled = False
        """Whether ``_flush_scheduled`` is waiting to run. A direct call to ``flush`` leaves the
        flag set, so that the event loop holds at most one such callback."""
        self._tree = tree
        self._traffic = traffic
        self._queues = queues
        self._loop = loop
        self._scheduler = scheduler
        self._events = events

    # --- sending --------------------------------------------------------------------------------

    def mark(self, conn: Connection) -> None:
        """Include the connection in the next flush."""
        self._dirty[conn] = None
        if not self._is_flush_scheduled:
            self._is_flush_scheduled = True
            self._loop.call_soon(self._flush_scheduled)

    def put(self, conn: Connection, frame: bytes) -> None:
        conn.outbox.add(frame)
        if conn not in self._dirty:
            self.mark(conn)

    def send(self, conn: Connection, frame: bytes) -> None:
        """Queue a frame unless the connection is closed. Flush a large one at once, so that a full
        socket is noticed before the next frame is built."""
        if conn.phase is not Phase.CLOSED:
            self.put(conn, frame)
            if len(frame) > LARGE_FRAME_BYTES:
                self.flush()

    def reply(self, conn: Connection, xid: int, body: tuple[Any, ...] = ()) -> None:
        self.send(conn, conn.codec.reply(xid, self._tree.reader.revision, body))

    def refuse(self, conn: Connection, xid: int, error: CoordError) -> None:
        """Reply with an error, or close the connection if its protocol cannot express it."""
        self._traffic.limits.refused(conn, error)
        self._traffic.role_refusals.note(conn, error.missing_grant)
        if conn.codec.closes_on(error):
            self.close(conn)
        else:
            self.put(conn, conn.codec.error(xid, self._tree.reader.revision, error))

    def result(self, conn: Connection, revision: int, frame: bytes) -> None:
        """Queue a write's reply, after the events up to its revision and before any later ones."""
        if self._queues.is_active:
            conn.outbox.add_at(revision, frame)
        else:
            conn.outbox.add_result(revision, frame)
        if conn not in self._dirty:
            self.mark(conn)

    def send_pieces(self, conn: Connection, pieces: tuple[bytes, ...]) -> None:
        """Send a frame with a large value, given in pieces. This method joins them, which copies
        the value, only if the frame must wait behind watch events."""
        self.flush()
        if self._queues.revision_of(conn) is not None:
            self.send(conn, b"".join(pieces))
        elif conn.phase is not Phase.CLOSED:
            self._queues.write_pieces(conn, pieces)

    def event(self, conn: Connection, revision: int, frame: bytes) -> None:
        """Send a watch event.

        If a pending reply may have to be sent first, the event goes into the outbox. Otherwise it
        is written to the socket at once, so that this watcher does not wait while the events for
        other watchers are built.
        """
        if conn.in_flight or conn in self._dirty:
            conn.outbox.add_at(revision, frame)
            self.mark(conn)
        elif conn.phase is not Phase.CLOSED:
            conn.traffic.count_sent(1)
            conn.link.write(frame)

    def answer_ping(self, conn: Connection, xid: int) -> None:
        """Reply to a session heartbeat, ahead of undelivered events.

        A backlog of events must not make the client time out. A reply that overtakes queued events
        carries the revision up to which they have been sent. If it carried the current revision, a
        client that reconnected and resumed its watches from that revision would miss events.
        """
        if conn.phase is Phase.CLOSED:
            return
        revision = self._queues.revision_of(conn)
        # If nothing has been sent yet, the handshake's reply may be queued and must go first.
        if revision is None or not conn.traffic.sent:
            self.reply(conn, xid)
        else:
            self._queues.write(conn, [conn.codec.reply(xid, revision, ())])

    def flush(self, revision: int | None = None) -> None:
        """Write the queued frames to their sockets, or move them behind unsent watch events.

        ``revision`` is the newest revision that the queued replies can reflect, by default the
        current one. The replies do not wait for the events of later revisions.
        """
        if not self._dirty:
            return
        dirty, self._dirty = self._dirty, {}
        queues = self._queues
        for conn in dirty:
            if queues.is_active and queues.divert(conn, revision):
                continue
            frames = conn.outbox.take()
            if frames and conn.phase is not Phase.CLOSED:
                queues.write(conn, frames)

    def _flush_scheduled(self) -> None:
        self._is_flush_scheduled = False
        self.flush()

    def resume(self, conn: Connection, reason: Pause) -> None:
        """Clear one reason for pausing the connection, and flush the output. The connection's
        queued requests are served later, never in this call."""
        conn.unpause(reason)
        self.flush()
        self._events.on_resumed(conn)

    # --- closing --------------------------------------------------------------------------------

    def close(self, conn: Connection) -> None:
        """Send the queued output, then close the connection."""
        if conn.phase is not Phase.CLOSED:
            self.flush()
            if not conn.is_close_next:
                # Drop the queued requests, unless the first one closes the session. That request
                # must still be proposed, because the client will not reconnect to repeat it.
                conn.drop_waiting()
            self._queues.close(conn)
            self._events.on_closed(conn)

    def end(self, conn: Connection, reason: str, message: str) -> None:
        """Close the connection, after sending the reason to a native client."""
        if conn.phase is not Phase.CLOSED:
            if not conn.is_zookeeper:
                self.put(conn, conn.codec.notice(self._tree.reader.revision, reason, message))
            self.close(conn)

    def close_many(self, conns: Iterable[Connection]) -> None:
        """Stop serving the connections immediately, and ``close`` them in steps."""
        self._close_in_steps(_stop_serving(conns), self.close)

    def end_many(self, conns: Iterable[Connection], reason: str, message: str) -> None:
        end = partial(self.end, reason=reason, message=message)
        self._close_in_steps(_stop_serving(conns), end)

    def abandon(self, conns: Iterable[Connection], reason: str, message: str) -> None:
        """Close connections that have missed events, as after a snapshot is installed.

        Any further reply could reflect a change whose event was never sent, so none is sent. A
        native client gets a closing notice, with a revision from before the missed events.
        """
        self.flush()
        current = self._tree.reader.revision
        revisions: dict[Connection, int] = {}
        for conn in conns:
            if conn.phase is Phase.CLOSED:
                continue
            revision = self._queues.revision_of(conn)
            revisions[conn] = current if revision is None else revision
            conn.silence()
        end = partial(self._end_silenced, revisions, reason, message)
        self._close_in_steps(list(revisions), end)

    def _end_silenced(
        self, revisions: dict[Connection, int], reason: str, message: str, conn: Connection
    ) -> None:
        if not conn.is_lost and not conn.is_zookeeper:
            self._queues.write(conn, [conn.codec.notice(revisions[conn], reason, message)])
        conn.link.close()
        self._events.on_closed(conn)

    def _close_in_steps(self, conns: list[Connection], close: Callable[[Connection], None]) -> None:
        if conns:
            self._scheduler.run(_each(conns, close), named("close connections"))


def _stop_serving(conns: Iterable[Connection]) -> list[Connection]:
    """Stop serving the connections, and return those that had not been stopped already.

    Their further requests are dropped, but they may still receive events and the results of earlier
    writes.
    """
    closed = int(Pause.CLOSED)
    served = [conn for conn in conns if not conn.pause_reasons & closed]
    for conn in served:
        conn.pause(Pause.CLOSED)
    return served


def _each(conns: list[Connection], close: Callable[[Connection], None]) -> Steps[None]:
    for conn in conns:
        close(conn)
        yield
