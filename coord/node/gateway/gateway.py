"""Builds the request handlers, and opens and closes client connections."""

from __future__ import annotations

from typing import TYPE_CHECKING, Any, Protocol

from coord.model.limits import SESSIONLESS_IDLE_MS_MAX
from coord.node.gateway.auth.logins import Logins
from coord.node.gateway.auth.sasl import SaslLogins
from coord.node.gateway.auth.verifier import Verifier
from coord.node.gateway.base.connection import Connection, Pause, Phase
from coord.node.gateway.dispatch import Dispatcher, Service
from coord.node.gateway.reads.listings import Listings
from coord.node.gateway.reads.multi_reads import MultiReads
from coord.node.gateway.reads.short_reads import ShortReads
from coord.node.gateway.results import Results
from coord.node.gateway.sessions.attach import Attachments
from coord.node.gateway.sessions.liveness import Liveness
from coord.node.gateway.sessions.takeover import Takeovers
from coord.node.gateway.watches.delivery import Delivery
from coord.node.gateway.watches.streams import Streams
from coord.node.gateway.watches.watch_requests import WatchRequests
from coord.node.gateway.writes.window import Window
from coord.node.gateway.writes.writer import Writer
from coord.node.scheduler import JobQueue

if TYPE_CHECKING:
    from collections.abc import Callable, Sequence

    from coord.node.core.space_tracker import SpaceTracker
    from coord.node.gateway.auth.audit import Audit
    from coord.node.gateway.auth.hashing import HashQueue
    from coord.node.gateway.context import Context
    from coord.node.ports import ClientLink, Codec
    from coord.store.apply.applied import Applied


class AdminService(Service, Protocol):
    """Serves administrative requests. ``coord.node.admin`` implements it."""

    def on_account_change(self, applied: Applied) -> None:
        """Handle an applied user, role or token change, for which a client may be waiting."""

    def lost(self, conn: Connection) -> None:
        """Forget the calls to other servers made for a closed connection."""


class Gateway:
    """A server's entry point for requests in the native and ZooKeeper protocols."""

    def __init__(
        self,
        context: Context,
        spaces: SpaceTracker,
        hashing: HashQueue,
        admin: AdminService,
        reconfig: Service,
        random_bytes: Callable[[int], bytes],
        audit: Audit | None,
    ) -> None:
        self.connections = context.connections
        self.attached = context.attached
        self.traffic = context.traffic
        self.scheduler = context.scheduler
        self.replies = context.replies
        self.reports = JobQueue(context.scheduler)
        """Runs monitoring jobs one at a time, because many scan all connections or sessions."""
        self.audit = audit
        self.draining = False
        self._events = context.events
        self._queues = context.queues
        self._rounds = context.rounds
        self._admin = admin
        verifier = Verifier(context, hashing, random_bytes, lambda: self.is_cut_off)
        self.logins = logins = Logins(context, verifier)
        self.reads = reads = ShortReads(context)
        listings = Listings()
        self.streams = streams = Streams(context, listings)
        self.window = window = Window(spaces, context.settings.input_bytes_max)
        self.writer = writer = Writer(context, window)
        self.liveness = liveness = Liveness(context, spaces)
        self.attachments = attachments = Attachments(context, liveness, writer, random_bytes)
        self.takeovers = Takeovers(context)
        services: list[Service] = [
            logins,
            SaslLogins(context.replies, logins, random_bytes),
            MultiReads(context, reads, listings),
            streams,
            WatchRequests(context, reads),
            admin,
            reconfig,
        ]
        self.dispatcher = Dispatcher(
            context,
            reads,
            listings,
            streams,
            writer,
            window,
            liveness,
            attachments,
            services,
            audit,
        )
        self.results = Results(
            context,
            self.dispatcher,
            writer,
            Delivery(context, streams),
            logins,
            liveness,
            attachments,
            admin.on_account_change,
        )

    @property
    def is_cut_off(self) -> bool:
        """Whether this server refuses some requests because its session heartbeats are not
        confirmed in time."""
        return self.liveness.is_cut_off

    def note_refused(self, conn: Connection) -> None:
        """Count a request that was refused because of ``is_cut_off`` as a session heartbeat. The
        client is alive, and this server may still be able to report that to the leader."""
        if conn.phase is Phase.ATTACHED:
            self.liveness.heard(conn.session)

    @property
    def is_read_only(self) -> bool:
        """Whether this server is cut off and offers ZooKeeper's read-only mode."""
        return self.liveness.is_read_only

    def open(self, link: ClientLink, codec: Codec, address: str) -> Connection:
        conn = Connection(link, codec, address)
        conn.heard(self.liveness.now_ms)
        conn.confirm(self.liveness.now_ms)
        self.connections[conn] = None
        self.traffic.opened(conn.traffic)
        if self.logins.is_required:
            self.logins.opened(conn)
        return conn

    def receive(self, conn: Connection, items: Sequence[tuple[int, Any, int, int]]) -> None:
        """Handle newly arrived requests, each as (xid, request, seq, acked)."""
        self._events.on_requests()
        self.dispatcher.receive(conn, items)

    def congested(self, conn: Connection) -> None:
        conn.pause(Pause.CONGESTED)

    def drained(self, conn: Connection) -> None:
        """Resume a congested connection that accepts output again."""
        if conn.pause_reasons & int(Pause.CONGESTED):
            self._queues.drained(conn)
            if conn.paused and conn.phase is Phase.ATTACHED:
                # The server has stopped reading this socket, so it sees no pings. Count the
                # client's reading of its replies as a session heartbeat instead.
                self.liveness.heard(conn.session)
            self.replies.resume(conn, Pause.CONGESTED)

    def close(self, conn: Connection) -> None:
        self.replies.close(conn)

    def closed_by_client(self, conn: Connection) -> None:
        """Handle a close or reset by the client. This does not replace the call to ``lost``."""
        self.takeovers.start(conn)

    def lost(self, conn: Connection) -> None:
        """Release the resources of a closed connection. Its writes in flight may still commit."""
        if conn.is_lost:
            return
        conn.mark_lost()
        del self.connections[conn]
        self.dispatcher.pipelining.lost(conn)
        self.writer.lost(conn)
        self.logins.lost(conn)
        if self.audit is not None:
            self.audit.lost(conn)
        conn.mark_closed()
        self._rounds.remove_reader(conn)
        self._queues.drained(conn)
        self.streams.drop(conn)
        self.attachments.lost(conn)
        self._admin.lost(conn)
        self.traffic.left(conn.traffic)
        if self.attached.get(conn.session) is conn:
            del self.attached[conn.session]

    def drain(self) -> None:
        """Send all clients to other servers, because this one is stopping."""
        self.draining = True
        self.end_all("draining", "this server is stopping; reconnect to another")

    def end_all(self, reason: str, message: str) -> None:
        """Close every connection. Sessions stay open, so that clients can resume them."""
        self.replies.end_many(self.connections, reason, message)

    def abandon_all(self, reason: str, message: str) -> None:
        """Close every connection like ``end_all``, but send no further replies, because the
        connections may have missed watch events (see ``Replies.abandon``)."""
        for conn in self.connections:
            if conn.phase is Phase.ATTACHING:
                # Cancel the handshake, because completing it would mark the connection open again.
                self.attachments.lost(conn)
        self.replies.abandon(self.connections, reason, message)

    def close_idle(self) -> None:
        since_ms = self.liveness.now_ms - SESSIONLESS_IDLE_MS_MAX
        idle = [
            conn
            for conn in self.connections
            if conn.phase is Phase.NEW
            and conn.heard_ms <= since_ms
            and conn.traffic.received <= conn.traffic.sent
            and not self.streams.has_any(conn)
        ]
        self.replies.end_many(idle, "idle", "closing idle connection: no session was opened")

    @property
    def needs_ticks(self) -> bool:
        return self.window.writes_in_flight > 0 or self.attachments.has_waiting

    def tick(self) -> None:
        """Propose queued writes and advance pending handshakes. The timer calls this every TICK_MS
        while ``needs_ticks`` is true."""
        self.dispatcher.admit()
        self.attachments.tick()
