"""Serves each connection's requests in session order (guarantee 3 in docs/guide/guarantees.md).

A session's writes are proposed in the order sent, without waiting for each other's
results. A read must see the session's earlier writes, so it waits in the connection's queue until
this server has applied them. The read must not see the session's later writes, so those writes wait
behind it, unless ``pipelining`` can propose them early. Some requests, such as pings, can bypass
the queue.

A linearizable read also waits for a ReadIndex exchange with the leader (a *read round*). A
ZooKeeper client's non-linearizable read may wait briefly for another client's pending write to the
same znode (see ``pending_writes``).

Requests are served as they arrive, without a task, future or callback, for a limited time in each
event loop iteration (the *time slice*). A background job serves the requests that remain.
"""

from __future__ import annotations

from collections.abc import Callable
from functools import partial
from typing import TYPE_CHECKING, Any, ClassVar, Final, Protocol

from coord.model import requests as rq
from coord.model.errors import (
    CoordError,
    NoAuthError,
    NotReadyError,
    StorageError,
    UnimplementedError,
)
from coord.model.limits import CONNECTION_REQUESTS_MAX, REPLY_BURST_BYTES
from coord.model.operations import ADMIN, OPERATIONS, Effect, with_effect
from coord.model.types import NO_SESSION, ReadLevel
from coord.node.gateway.auth.confined import screened
from coord.node.gateway.base import read_only
from coord.node.gateway.base.connection import Connection, Pause, Phase, Waiting, bytes_of
from coord.node.gateway.output.jobs import describe
from coord.node.gateway.pipelining import Pipelining
from coord.node.gateway.reads.confined_reads import ConfinedReads
from coord.node.gateway.reads.long_reads import LongReads
from coord.node.gateway.reads.pending_writes import PendingWrites
from coord.node.gateway.writes.encoding import Command, DeferredWrite
from coord.node.gateway.writes.writer import WRITES, Writer
from coord.node.scheduler import Job, Priority

if TYPE_CHECKING:
    from collections.abc import Sequence

    from coord.node.gateway.auth.audit import Audit
    from coord.node.gateway.context import Context
    from coord.node.gateway.reads.listings import Listings
    from coord.node.gateway.reads.short_reads import ShortReads
    from coord.node.gateway.sessions.attach import Attachments
    from coord.node.gateway.sessions.liveness import Liveness
    from coord.node.gateway.watches.streams import Streams
    from coord.node.gateway.writes.window import Window

READS: Final = with_effect(Effect.ZNODE_READ)
_ZOOKEEPER_READS: Final = READS | {rq.MultiRead, rq.Ephemerals, rq.CountDescendants}
SHOW_THE_TREE: Final = frozenset(op for op, it in ADMIN.items() if it.waits_for_events)
REQUESTS_AT_ONCE: Final = 16
_LINEARIZABLE: Final = int(ReadLevel.LINEARIZABLE)
_STALE: Final = int(ReadLevel.STALE)
_OUTPUT_WAITS: Final = int(Pause.CONGESTED) | int(Pause.EVENTS)
_WINDOW: Final = int(Pause.WINDOW)
_WITHOUT_SESSION: Final = frozenset({rq.Auth, rq.WhoAmI, rq.Admin})

Handler = Callable[[Connection, int, Any], None]


class Service(Protocol):
    """Handles the request types in ``KINDS``. ``serve`` is called in session order, except for
    admin requests."""

    KINDS: ClassVar[tuple[type, ...]]

    def serve(self, conn: Connection, xid: int, request: Any) -> None:
        """Reply or close the connection, now or later, or raise CoordError. If the following
        requests must wait for a deferred reply, pause the connection."""
        ...


class Dispatcher:
    """Passes requests to their handlers, and queues those that must wait."""

    def __init__(
        self,
        context: Context,
        reads: ShortReads,
        listings: Listings,
        streams: Streams,
        writer: Writer,
        window: Window,
        liveness: Liveness,
        attachments: Attachments,
        services: Sequence[Service],
        audit: Audit | None,
    ) -> None:
        self._scheduler = context.scheduler
        self._rounds = context.rounds
        self._replies = context.replies
        self._traffic = context.traffic
        self._reads = reads
        self._long_reads = LongReads(context, reads, listings)
        self._confined_reads = ConfinedReads(context, listings)
        self.pending = PendingWrites(context, self.serve)
        self.pipelining = Pipelining(
            context, reads, self._long_reads, streams, self._handle, self.pending, writer, window
        )
        self._is_linearizable = context.settings.linearizable_reads
        self._writer = writer
        self._window = window
        self._liveness = liveness
        self._audit = audit
        self._handlers: dict[type, Handler] = {
            rq.HangUp: self._refuse_and_close,
            rq.Ping: self._answer_ping,
            rq.Takeover: self._set_takeover,
            rq.Pipeline: self._allow_pipelining,
            rq.Connect: attachments.connect,
            DeferredWrite: writer.serve,
        }
        for service in (self._long_reads, *services):
            for kind in service.KINDS:
                assert kind in OPERATIONS or kind is rq.Admin, f"{kind} must be declared"
                self._handlers[kind] = service.serve

    # --- arrival --------------------------------------------------------------------------------

    def receive(self, conn: Connection, items: Sequence[tuple[int, Any, int, int]]) -> None:
        """Serve or queue newly arrived requests, each as (xid, request, seq, acked)."""
        if self._audit is not None:
            self._audit.received(conn, items)
        now_ms = self._liveness.now_ms
        silent_ms = conn.heard(now_ms)
        if conn.phase is Phase.ATTACHED:
            self._liveness.heard(conn.session)
            if conn.is_zookeeper and silent_ms > conn.timeout_ms:
                # The client was silent for longer than its timeout, so the leader may be expiring
                # the session. ZooKeeper pings are answered without asking the leader, and a reply
                # would tell the client that its session is alive. Closing forces a new handshake,
                # which goes through the Raft log and so fails if the session has expired first.
                self._replies.close(conn)
                return
        elif conn.phase is Phase.READ_ONLY:
            # Even in read-only mode, this server may get the heartbeat through to a leader.
            self._liveness.heard(conn.session)
        self._traffic.received(conn, items, now_ms)
        asked, burst = self._traffic.asked, 0
        for xid, request, seq, acked in items:
            kind = type(request)
            asked[kind] += 1
            if conn.waiting or conn.pause_reasons:
                self._other(conn, kind, xid, request, seq, acked)
            elif kind in WRITES:
                self._writer.submit(conn, xid, request, seq, acked)
            elif (
                kind in READS
                and not conn.in_flight
                and (request.level == _STALE or (request.level and conn.session))
                and self._scheduler.has_time()
                and not (
                    conn.is_zookeeper
                    and (self._is_linearizable or self.pending.awaited_by(request))
                )
            ):
                burst = self._read(conn, xid, request, burst)
            else:
                self._other(conn, kind, xid, request, seq, acked)
        self._replies.flush()  # Send the replies now, before other sockets are read.
        if len(conn.in_flight) + conn.overtaken + len(conn.waiting) > CONNECTION_REQUESTS_MAX:
            conn.stop_reading()

    def _other(
        self, conn: Connection, kind: type, xid: int, request: Any, seq: int, acked: int
    ) -> None:
        """Serve, queue or refuse a request that misses the fast paths of ``receive``."""
        if not conn.is_served:
            return
        if conn.phase is Phase.READ_ONLY and kind in read_only.REFUSED:
            self._queue(conn, xid, read_only.refusal(), 0, 0)
        elif kind is rq.Ping and conn.phase is Phase.ATTACHED:
            if conn.is_zookeeper:
                self._replies.answer_ping(conn, xid)
            else:
                self._liveness.ping(conn, xid)
        elif kind is rq.Connect and (conn.waiting or conn.is_logging_in):
            self._queue(conn, xid, request, seq, acked)
        elif kind is rq.Connect or (kind is rq.Admin and self._may_overtake(conn, request)):
            self._handlers[kind](conn, xid, request)
        elif (
            conn.session == NO_SESSION
            and not conn.is_zookeeper
            and kind not in _WITHOUT_SESSION
            and getattr(request, "level", 0) != _STALE
        ):
            error = (
                request
                if isinstance(request, CoordError)
                else NotReadyError("this request requires a session: send connect first")
            )
            if conn.waiting or conn.is_logging_in:
                self._queue(conn, xid, error, 0, 0)
            else:
                self._replies.refuse(conn, xid, error)
        else:
            self._queue(conn, xid, request, seq, acked)

    def _may_overtake(self, conn: Connection, request: rq.Admin) -> bool:
        """Whether an admin request may be served ahead of the session's queued reads and writes.

        The request never overtakes a login, because the login decides its permissions. A MEMBERS
        request skips some of the other checks, because clients use it to probe a silent server and
        disconnect if there is no reply.
        """
        if conn.is_logging_in or conn.pause_reasons & _OUTPUT_WAITS:
            return False
        if request.op != rq.MEMBERS and (
            conn.pause_reasons & int(Pause.JOB)
            or (conn.pause_reasons and request.op in SHOW_THE_TREE)
            or not self._scheduler.has_time()
        ):
            return False
        return not conn.waiting_logins

    def _queue(self, conn: Connection, xid: int, request: Any, seq: int, acked: int) -> None:
        round_id = entry = 0
        if _needs_round(request):
            round_id = self._rounds.join_reader(conn)
        elif (
            conn.is_zookeeper
            and type(request) in _ZOOKEEPER_READS
            and conn.phase is not Phase.READ_ONLY  # The client has accepted stale reads.
        ):
            if self._is_linearizable:
                round_id = self._rounds.join_reader(conn)
            elif entry := self.pending.awaited_by(request):
                self.pending.add_reader(conn, entry)
        if conn.pause_reasons & _WINDOW:
            conn.wait(Waiting(xid, request, seq, acked, round_id, entry, bytes_of(request)))
            self._window.recount(conn)
        else:
            conn.wait(Waiting(xid, request, seq, acked, round_id, entry))
        if not conn.in_flight or (conn.is_pipelined and type(request) in WRITES):
            self._serve_due(conn)

    # --- queued requests ------------------------------------------------------------------------

    def serve(self, conn: Connection) -> None:
        """Serve the overtaken and the queued requests that are ready, now or from a job."""
        if conn.overtaken:
            self.pipelining.serve_early(conn)
        self._serve_due(conn)
        if conn.paused:
            self._read_again(conn)

    def serve_later(self, conn: Connection) -> None:
        """Schedule a job to serve the queued requests that are ready."""
        if self._is_due(conn):
            conn.pause(Pause.JOB)
            described = partial(describe, conn, conn.waiting[0].request)
            self._scheduler.add(self._job(conn), described, Priority.FOREGROUND)
        elif conn.paused:
            self._read_again(conn)

    def admit(self) -> None:
        """Propose waiting writes while the ``Window``, which limits writes in flight, has room."""
        while (conn := self._window.next_in_queue()) is not None:
            if conn.is_served:
                xid, command, _, _, _, _, _ = conn.take_first()
                self._writer.propose(conn, xid, command, True)
                self.serve(conn)

    def serve_readers(self) -> None:
        """Serve the requests whose ReadIndex round has been confirmed."""
        for conn in list(self._rounds.readers):
            self.serve(conn)
        self._replies.flush()

    def _is_due(self, conn: Connection) -> bool:
        """Whether the connection's queue can advance: either its first request can be served now,
        or ``pipelining`` should try to propose a later write ahead of that request."""
        if not conn.waiting:
            if not conn.overtaken:
                self._rounds.remove_reader(conn)
            return False
        if conn.pause_reasons:
            return False
        return self._is_first_ready(conn) or self.pipelining.may_overtake(conn)

    def _is_first_ready(self, conn: Connection) -> bool:
        first = conn.waiting[0]
        kind = type(first.request)
        if kind in WRITES or kind is Command:
            return True
        if conn.in_flight:
            return False
        return first.round <= self._rounds.confirmed and first.entry <= self.pending.released

    def _serve_due(self, conn: Connection) -> None:
        burst = 0
        while self._is_due(conn):
            if not self._scheduler.has_time():
                self.serve_later(conn)
                return
            burst = self._serve_first(conn, burst)

    def _job(self, conn: Connection) -> Job:
        while True:
            conn.unpause(Pause.JOB)
            burst = 0
            for count in range(REQUESTS_AT_ONCE):
                if not self._is_due(conn) or (count and not self._scheduler.has_time()):
                    break
                burst = self._serve_first(conn, burst)
            # Flush now, so that a full socket pauses the connection before more replies pile up.
            self._replies.flush()
            if not self._is_due(conn):
                self._read_again(conn)
                return
            conn.pause(Pause.JOB)
            yield None

    def _serve_first(self, conn: Connection, burst: int) -> int:
        """Serve the first queued request, or try to propose a later write ahead of it. Return the
        updated ``burst``, the running total of reply bytes (see ``_read``)."""
        kind = type(conn.waiting[0].request)
        if conn.waiting_writes and not self._is_first_ready(conn):
            self.pipelining.overtake(conn)
            return burst
        xid, request, seq, acked, _, _, _ = conn.take_first()
        if kind in READS or (kind is rq.Sync and not conn.needs_login):
            return self._read(conn, xid, request, burst)
        if kind in WRITES:
            self._writer.submit(conn, xid, request, seq, acked)
        elif kind is Command:
            self._writer.propose(conn, xid, request, False)
        else:
            self._handle(conn, xid, screened(conn, request) if conn.is_confined else request)
        return burst

    def _handle(self, conn: Connection, xid: int, request: Any) -> None:
        if isinstance(request, CoordError):
            self._replies.refuse(conn, xid, request)
            return
        kind = type(request)
        if kind not in self._handlers:
            unknown = UnimplementedError(f"unknown operation {kind.__name__}")
            self._replies.refuse(conn, xid, unknown)
            return
        try:
            self._handlers[kind](conn, xid, request)
        except StorageError:
            raise
        except CoordError as error:
            self._replies.refuse(conn, xid, error)

    def _read(self, conn: Connection, xid: int, request: Any, burst: int) -> int:
        """Serve a read, and return the new value of ``burst``, a running total of reply bytes.

        When the total exceeds REPLY_BURST_BYTES, the replies are flushed and the total is reset, so
        that a full socket pauses the connection before more replies are produced.
        """
        if conn.is_confined:
            refusal = screened(conn, request)
            if isinstance(refusal, NoAuthError):
                self._confined_reads.serve(conn, xid, request, refusal)
                return burst
        frame = self._reads.serve(conn, xid, request)
        if frame is None:
            self._long_reads.serve(conn, xid, request)
            return burst
        self._replies.put(conn, frame)
        if burst + len(frame) <= REPLY_BURST_BYTES:
            return burst + len(frame)
        self._replies.flush()
        return 0

    def _read_again(self, conn: Connection) -> None:
        if conn.paused and not conn.pause_reasons and conn.backlog <= CONNECTION_REQUESTS_MAX // 2:
            conn.resume_reading(self._liveness.now_ms)

    def _answer_ping(self, conn: Connection, xid: int, _request: rq.Ping) -> None:
        self._replies.answer_ping(conn, xid)

    def _set_takeover(self, conn: Connection, xid: int, request: rq.Takeover) -> None:
        conn.set_takeover(request.takeover_ms)
        self._replies.reply(conn, xid)

    def _allow_pipelining(self, conn: Connection, xid: int, _request: rq.Pipeline) -> None:
        conn.allow_pipelining()
        self._replies.reply(conn, xid)

    def _refuse_and_close(self, conn: Connection, xid: int, request: rq.HangUp) -> None:
        self._replies.refuse(conn, xid, request.error)
        self._replies.close(conn)


def _needs_round(request: Any) -> bool:
    kind = type(request)
    if kind in READS:
        return bool(request.level == _LINEARIZABLE)
    if kind is rq.Watch:
        return request.resume is None
    # A reconfig checks the configuration version and the ACL of the latest /zookeeper/config.
    return kind is rq.Sync or kind is rq.ListWatch or kind is rq.Reconfig
