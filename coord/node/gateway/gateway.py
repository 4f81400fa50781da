"""Dispatches client requests in session order and delivers their replies and events.

Commands go to the leader in batches and results return in batches, so a request needs no task,
future or callback. Ordering (guarantee 3 in docs/guide/guarantees.md): a session's writes are
proposed in the order sent. A read runs once the session's earlier writes are applied here, and
delays later writes until it is served. A revision's events precede any reply that reflects it.
``early_replies`` keeps this order for the requests that it answers ahead of apply.
"""

from __future__ import annotations

from functools import partial
from itertools import islice
from typing import TYPE_CHECKING, Any, Final

from coord.model import commands
from coord.model import requests as rq
from coord.model.authorization import LOGIN_REQUIRED
from coord.model.errors import (
    OK,
    CoordError,
    NoAuthError,
    NotReadyError,
    SequenceGapError,
)
from coord.model.limits import (
    CONNECTION_REQUESTS_MAX,
    EPHEMERALS_PER_SESSION_MAX,
    KIB,
    REPLY_BURST_BYTES,
    SESSIONLESS_IDLE_MS_MAX,
    TXN_HISTORY_BYTES_MAX,
)
from coord.model.types import NO_SESSION, ReadLevel
from coord.node.core.lock_paths import keep_lock_path
from coord.node.gateway import read_only
from coord.node.gateway.admission import Admission, result_bytes
from coord.node.gateway.confined import screened
from coord.node.gateway.confined_reads import read_confined
from coord.node.gateway.connection import Connection, Pause, Phase, Waiting
from coord.node.gateway.delivery import Delivery
from coord.node.gateway.interfaces import Dispatcher, Service
from coord.node.gateway.mass_close import close_in_slices, close_silenced
from coord.node.gateway.outboxes import Outboxes
from coord.node.gateway.part_sender import PartSender
from coord.node.gateway.quota_counts import QuotaCounts
from coord.node.gateway.quota_writes import QuotaWrite, affects_quota, authorize
from coord.node.gateway.repeats import answer_to, result_frame
from coord.node.gateway.write_encoding import LongWrite, WriteEncoder, is_long
from coord.node.gateway.write_limits import WriteLimits
from coord.node.time_slices import TURN_WORK

if TYPE_CHECKING:
    from collections.abc import Callable, Iterable, Iterator, Sequence

    from coord.model.authorization import Who
    from coord.node.core.forwarding import Forwarder
    from coord.node.gateway.audit import Audit
    from coord.node.gateway.early_replies import EarlyReplies
    from coord.node.gateway.liveness import Liveness
    from coord.node.gateway.logins import Logins
    from coord.node.gateway.reads import ReadRounds, ReadServer
    from coord.node.gateway.streams import Streams
    from coord.node.gateway.time_slices import Turns
    from coord.node.gateway.traffic import NodeTraffic
    from coord.node.ports import ClientLink, Clock, Codec
    from coord.store.apply.applied import Applied, AppliedBatch
    from coord.store.store import MemberStore

WRITES: Final = frozenset({rq.Set, rq.Create, rq.Delete, rq.SetAcl, rq.Multi, rq.Close})
READS: Final = frozenset({rq.Get, rq.Exists, rq.Children, rq.GetAcl})
STREAM_OPENS: Final = frozenset({rq.Watch, rq.ListWatch})
_LINEARIZABLE: Final = int(ReadLevel.LINEARIZABLE)
_STALE: Final = int(ReadLevel.STALE)
_GAP: Final = SequenceGapError.code
LARGE_FRAME_BYTES: Final = 16 * KIB
_SHOW_THE_TREE: Final = frozenset({rq.HISTORY, rq.WHY_SESSION, rq.RESULT_OF, rq.SESSIONS})
"""Admin requests whose answers a stream that is catching up must not be behind."""
_LONG_ADMIN: Final = frozenset({rq.LOG_TAIL, rq.ACCOUNTS, rq.DIAGNOSTICS, rq.ACTIVITY})
PROBE_WORK: Final = 30
"""Clients probe a slow server by listing its members, and leave it if the answer is late."""
ADMIN_WORK: Final = 300
LONG_ADMIN_WORK: Final = 12_000
SPECIAL_WORK: Final = 10
QUEUE_WORK: Final = 8
LINE_UP_WORK: Final = 20
REVIEWED_AT_ONCE: Final = 24
"""Connections that an account change affects."""
READERS_AT_ONCE: Final = 256
"""Connections that are served in one iteration after their read round is confirmed."""
_REVOKED: Final = "the credentials or roles of this connection have changed"
_AHEAD: Final = int(Pause.AHEAD)
_OUTPUT_WAITS: Final = int(Pause.CONGESTED) | int(Pause.EVENTS)
_BUSY: Final = _OUTPUT_WAITS | int(Pause.TIME_SLICES) | _AHEAD
_WITHOUT_SESSION: Final = frozenset({rq.Auth, rq.WhoAmI, rq.Admin})
_DECIDES: Final = frozenset({rq.Auth, rq.Sasl, rq.HangUp, QuotaWrite})
"""What comes after them depends on them."""


class Gateway(Dispatcher):
    """All client connections of one node."""

    def __init__(
        self,
        store: MemberStore,
        reads: ReadServer,
        rounds: ReadRounds,
        streams: Streams,
        services: Sequence[Service],
        forwarder: Forwarder,
        liveness: Liveness,
        admin: Any,
        traffic: NodeTraffic,
        turns: Turns,
        logins: Logins,
        clock: Clock,
        early: EarlyReplies,
        *,
        offers_read_only: bool,
        ephemerals_max: int = EPHEMERALS_PER_SESSION_MAX,
        multi_bytes_max: int = TXN_HISTORY_BYTES_MAX,
    ) -> None:
        self.connections: dict[Connection, None] = {}
        self.attached = {}
        self.waiting_reads = {}
        self._due_readers: dict[Connection, None] = {}
        self.logins = logins
        self.early = early
        early.gateway = self
        self.audit: Audit | None = None
        self._quota_counts = QuotaCounts(store, forwarder, turns)
        self._parts = PartSender(forwarder, turns.slices.scheduler, clock)
        self.admission = Admission(store, turns.slices.scheduler, clock, self._parts, self.release)
        self.draining = False
        self.is_cut_off = False
        """The leader has not confirmed this node's contacts for too long: what ZooKeeper's clients
        are told by their pings would not be true."""
        self._offers_read_only = offers_read_only
        self.traffic = traffic
        self._store = store
        self._limits = WriteLimits(store, traffic.limits, ephemerals_max, multi_bytes_max)
        self._encoder = WriteEncoder(self._limits, reads, turns)
        self._checking: set[Connection] = set()
        """The connections whose next write is in a job of ``_check_quota_write``."""
        reads.limit_hits = traffic.limits
        self._reads = reads
        self._read_confined: Callable[[Connection, int, Any], bytes | None] = partial(
            read_confined, reads, turns
        )
        self._rounds = rounds
        self._streams = streams
        self._forwarder = forwarder
        self._liveness = liveness
        self._admin = admin
        self._turns = turns
        self.slices = turns.slices
        self._outboxes = Outboxes(reads, traffic)
        self.flush = self._outboxes.flush
        """One socket write for each connection with output."""
        self._delivery = Delivery(self, self._outboxes, turns.slices, streams, traffic.limits)
        self._special: dict[type, Callable[[Connection, int, Any], None]] = {
            rq.HangUp: self._refuse_and_close,
            rq.Ping: self._pong,
            rq.Admin: self._call_admin,
            rq.Connect: self._connect,
            QuotaWrite: self._check_quota_write,
            LongWrite: self._encoder.start,
        }
        """What neither reads one node nor writes."""
        for service in (streams, *services, logins):
            service.gateway = self
            self._special.update(dict.fromkeys(service.KINDS, service.serve))

    # --- connections ----------------------------------------------------------------------------

    def open(self, link: ClientLink, codec: Codec, address: str) -> Connection:
        """A client has said hello."""
        conn = Connection(link, codec, address)
        conn.heard_ms = self._liveness.now_ms
        self.connections[conn] = None
        self.traffic.opened(conn.traffic)
        if self.logins.is_required:
            self.logins.opened(conn)
        return conn

    def lost(self, conn: Connection) -> None:
        """The link ended. Requests in flight may still commit; their replies go nowhere."""
        if self.connections.pop(conn, self) is self:
            return
        self.admission.forget(conn)
        if conn.is_leaving:
            conn.reattach_to_close()
        if conn in self._checking:
            self._checking.remove(conn)  # The write is dropped, so no later one may be proposed.
        elif conn.waiting and conn.phase is Phase.ATTACHED and not conn.is_logging_in:
            self._hand_on(conn)
        self._encoder.ready.pop(conn, None)
        self.logins.lost(conn)
        if self.audit is not None:
            self.audit.lost(conn)
        conn.mark_closed()
        self.waiting_reads.pop(conn, None)
        self._delivery.drained(conn)
        self._streams.drop(conn)
        self.attachments.lost(conn)
        self._admin.lost(conn)
        self.traffic.left(conn.traffic)
        if self.attached.get(conn.session) is conn:
            del self.attached[conn.session]

    def _hand_on(self, conn: Connection) -> None:
        """Propose the writes that waited behind reads: a client may end its session and hang up at
        once. Nothing overtakes a write that finds no room or has long ACLs, or a change of who the
        client is."""
        waiting = tuple(conn.waiting)
        conn.waiting.clear()
        for xid, request, seq, acked, _ in waiting:
            if type(request) in WRITES:
                if self._encoder.needs_acl_steps(conn, request):
                    break
                self._write(conn, xid, request, seq, acked)
                self._parts.finish(conn)
            if conn.waiting or type(request) in _DECIDES:
                break
        self._forwarder.wake()
        self.admission.forget(conn)

    def end(self, conn: Connection, reason: str, message: str) -> None:
        """Tell the client why (ZooKeeper's wire has no word for it), flush, close."""
        if conn.phase is not Phase.CLOSED:
            if not conn.is_zookeeper:
                self._outboxes.put(
                    conn, conn.codec.notice(self._reads.reader.revision, reason, message)
                )
            self.close(conn)

    def close(self, conn: Connection) -> None:
        """Send what is queued, then end the connection."""
        if conn.phase is not Phase.CLOSED:
            self.flush()
            if conn.waiting and type(conn.waiting[0].request) is not rq.Close:
                conn.waiting.clear()  # A close is still proposed: its client will not return.
            self._delivery.close(conn)
            self.lost(conn)

    def end_all(self, reason: str, message: str) -> None:
        """Close every connection: clients come back and resume."""
        self.end_many(self.connections, reason, message)

    def end_many(self, conns: Iterable[Connection], reason: str, message: str) -> None:
        """Stop serving connections at once, and ``end`` them in time slices."""
        close_in_slices(self.slices, conns, partial(self.end, reason=reason, message=message))

    def abandon_all(self, reason: str, message: str) -> None:
        """Like ``end_all``, for a gap in the events: from now on only the notice is sent. It names
        the revision up to which the connection has had its events."""
        self.flush()
        current = self._reads.reader.revision
        revisions: dict[Connection, int] = {}
        for conn in self.connections:
            if conn.phase is Phase.ATTACHED:
                if conn.waiting and type(conn.waiting[0].request) is rq.Close:
                    conn.is_leaving = True
            elif conn.phase is Phase.ATTACHING:
                self.attachments.lost(conn)  # The handshake's result would reopen it.
            elif conn.phase is Phase.CLOSED:
                continue
            revision = self._delivery.revision_of(conn)
            revisions[conn] = current if revision is None else revision
            conn.silence()
        end = partial(self._end_silenced, revisions, reason, message)
        close_silenced(self.slices, revisions, end)

    def _end_silenced(
        self, revisions: dict[Connection, int], reason: str, message: str, conn: Connection
    ) -> None:
        revision = revisions.pop(conn)
        if conn in self.connections and not conn.is_zookeeper:
            self._outboxes.write(conn, [conn.codec.notice(revision, reason, message)])
        conn.link.close()
        self.lost(conn)

    def close_idle(self) -> None:
        """Called every CALL_MS_MAX: end connections without a session that neither ask nor wait for
        anything. No silence ends them otherwise."""
        since_ms = self._liveness.now_ms - SESSIONLESS_IDLE_MS_MAX
        idle = [
            conn
            for conn in self.connections
            if conn.phase is Phase.NEW
            and conn.heard_ms <= since_ms
            and conn.traffic.received <= conn.traffic.sent
            and not self._streams.has_any(conn)
        ]
        self.end_many(idle, "idle", "closing idle connection: no session was opened")

    def congested(self, conn: Connection) -> None:
        """The socket takes no more for now: nothing new is served until it has drained."""
        conn.pause(Pause.CONGESTED)

    def drained(self, conn: Connection) -> None:
        """Go on where ``congested`` stopped."""
        if conn.pause_reasons & int(Pause.CONGESTED):
            self._delivery.drained(conn)
            if conn.paused and conn.phase is Phase.ATTACHED:
                # Its pings lie unread, but who reads replies is alive.
                self._liveness.heard(conn.session)
            self.release(conn, Pause.CONGESTED)

    def release(self, conn: Connection, reason: Pause) -> None:
        """Clear a pause reason, serve queued requests if no other remains, and flush."""
        self.unpause(conn, reason)
        self.flush()

    def unpause(self, conn: Connection, reason: Pause) -> None:
        """Like ``release``, for callers that flush afterwards."""
        conn.unpause(reason)
        if not conn.pause_reasons & ~_AHEAD:
            self._pump(conn)
            self._resume(conn)

    def tick(self, *, has_space: bool) -> None:
        """Called every TICK_MS; ``has_space``: the disk takes more."""
        self.admission.has_space = has_space
        self.admission.admit(self.release)
        self.attachments.tick()

    @property
    def is_read_only(self) -> bool:
        """Without a quorum, sessions that allow it are served what was applied last."""
        return self.is_cut_off and self._offers_read_only

    def set_cut_off(self, is_cut_off: bool) -> None:
        """Cut off: ZooKeeper's clients go elsewhere, and are not let in again before it is over,
        or only to read; those come back when it is."""
        if is_cut_off != self.is_cut_off:
            self.is_cut_off = is_cut_off
            if not is_cut_off:
                self.close_read_only()
                return
            conns = [conn for conn in self.connections if conn.is_zookeeper]
            close_in_slices(self.slices, conns, self.close)

    def close_read_only(self, session: int | None = None) -> None:
        """Close the connections served without a quorum, of one session or all: the quorum is back,
        or, before this node knows of that, it has applied that the session has ended."""
        if self._offers_read_only:
            conns = [conn for conn in self.connections if conn.phase is Phase.READ_ONLY]
            if session is not None:
                conns = [conn for conn in conns if conn.session == session]
            close_in_slices(self.slices, conns, self.close)

    # --- requests -------------------------------------------------------------------------------

    def receive(  # noqa: C901, PLR0912 (hot path: no helper calls)
        self, conn: Connection, items: Sequence[tuple[int, Any, int, int]]
    ) -> None:
        """Requests decoded from one socket read, in order: (xid, request, seq, acked)."""
        if self.audit is not None:
            self.audit.received(conn, items)
        now_ms = self._liveness.now_ms
        silent_ms, conn.heard_ms = now_ms - conn.heard_ms, now_ms
        if conn.phase is Phase.ATTACHED:
            self._liveness.heard(conn.session)
            if conn.is_zookeeper and silent_ms > conn.timeout_ms:
                # Its session may be ending, which a node just cut off does not hear of: what it
                # answers at once would say that the session lives. To attach again asks the log.
                self.close(conn)
                return
        traffic = conn.traffic
        traffic.received += len(items)
        if self.traffic.sample is not None:
            self.traffic.sample(conn, items)
        if traffic.tick_ms != now_ms and items:
            self.traffic.arrived(traffic, type(items[-1][1]), now_ms)
        serve, outbox, burst = self._reads.serve, conn.outbox, 0
        asked = self.traffic.asked
        for xid, request, seq, acked in items:
            kind = type(request)
            asked[kind] += 1
            if conn.waiting or conn.pause_reasons:
                self._other(conn, kind, xid, request, seq, acked)
            elif (
                kind in READS
                and not conn.in_flight
                and (request.level == _STALE or (request.level and conn.session))
            ):
                frame = (self._read_confined if conn.is_confined else serve)(conn, xid, request)
                if frame is None:
                    continue
                outbox.append(frame)
                burst += len(frame)
                if burst > REPLY_BURST_BYTES:
                    burst = 0
                    self._outboxes.mark(conn)
                    self.flush()
            elif kind in WRITES:
                self._write(conn, xid, request, seq, acked)
            else:
                self._other(conn, kind, xid, request, seq, acked)
        if outbox and not conn.dirty:
            conn.dirty = True
            self._outboxes.dirty.append(conn)
        if self._forwarder.commands:
            self._forwarder.wake()
        if self._outboxes.dirty:
            self.flush()
        if len(conn.in_flight) + len(conn.waiting) > CONNECTION_REQUESTS_MAX:
            conn.stop_reading()

    def _other(
        self, conn: Connection, kind: type, xid: int, request: Any, seq: int, acked: int
    ) -> None:
        if not conn.is_served:
            return
        if conn.phase is Phase.READ_ONLY and kind in read_only.REFUSED:
            self._wait(conn, xid, read_only.refusal(), 0, 0)
        elif kind is rq.Ping and conn.phase is Phase.ATTACHED:
            if conn.is_zookeeper:
                self._pong(conn, xid, request)
            else:
                self._liveness.ping(conn, xid)
        elif kind is rq.Connect and (conn.waiting or conn.is_logging_in):
            self._wait(conn, xid, request, seq, acked)
        elif kind is rq.Connect:
            self._connect(conn, xid, request)
        elif kind is rq.Admin and not self._must_wait(conn, request):
            self._call_admin(conn, xid, request)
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
                self._wait(conn, xid, error, 0, 0)
            else:
                self.refuse(conn, xid, error)
        else:
            self._wait(conn, xid, request, seq, acked)

    def _connect(self, conn: Connection, xid: int, request: rq.Connect) -> None:
        self.attachments.connect(conn, xid, request)

    def _must_wait(self, conn: Connection, request: rq.Admin) -> bool:
        """An admin call overtakes the session's reads and writes if the server has time for it.
        It never overtakes a login, which decides what it may do.

        Clients probe a silent server with MEMBERS and leave if it is not answered, so that call
        also overtakes long work.
        """
        is_probe = request.op == rq.MEMBERS
        return (
            self.slices.left <= (-TURN_WORK if is_probe else 0)
            or conn.is_logging_in
            or bool(conn.pause_reasons & (_OUTPUT_WAITS if is_probe else _BUSY))
            or (conn.pause_reasons != 0 and request.op in _SHOW_THE_TREE)
            or any(type(it.request) is rq.Auth for it in conn.waiting)
        )

    def _call_admin(self, conn: Connection, xid: int, request: rq.Admin) -> None:
        """Some calls take milliseconds: others have a turn before the next request."""
        if request.op in _SHOW_THE_TREE:
            steps = self._admin.call_in_steps(conn, xid, request)
            self._turns.add(conn, partial(self._admin_step, steps), request)
        else:
            work = LONG_ADMIN_WORK if request.op in _LONG_ADMIN else ADMIN_WORK
            self.slices.charge(PROBE_WORK if request.op == rq.MEMBERS else work)
            self._admin.call(conn, xid, request)

    def _admin_step(self, steps: Iterator[None]) -> bool:
        self.slices.charge(LONG_ADMIN_WORK)
        return next(steps, True) is True

    def _wait(self, conn: Connection, xid: int, request: Any, seq: int, acked: int) -> None:
        round_id = 0
        if self._needs_round(request):
            round_id = self._rounds.join()
            self._forwarder.wake()
            self.waiting_reads[conn] = None
        conn.wait(Waiting(xid, request, seq, acked, round_id))
        if not conn.in_flight or conn.pause_reasons == _AHEAD:
            self._pump(conn)
        self.slices.left -= QUEUE_WORK

    @staticmethod
    def _needs_round(request: Any) -> bool:
        kind = type(request)
        if kind in READS:
            return bool(request.level == _LINEARIZABLE)
        return kind is rq.Sync or (
            kind in STREAM_OPENS and getattr(request, "resume", None) is None
        )

    def _pump(self, conn: Connection) -> None:
        """Serve what waits, as far as the session's order allows."""
        waiting, burst = conn.waiting, 0
        if conn.pause_reasons == _AHEAD:
            self.early.serve_waiting(conn)
        while waiting and not conn.pause_reasons:
            if self.propose_next(conn):
                continue
            xid, request, _, _, round_id = waiting[0]
            kind = type(request)
            if conn.in_flight or round_id > self._rounds.confirmed:
                return
            waiting.popleft()
            if kind not in READS:
                if self.slices.left <= 0:
                    self._turns.postpone(conn, xid, request)
                    return
                self.slices.left -= SPECIAL_WORK
                if conn.is_confined:
                    request = screened(conn, request)
                    kind = type(request)
            special = self._special.get(kind)
            if special is not None:
                conn.pause(Pause.DISPATCH)
                special(conn, xid, request)
                conn.unpause(Pause.DISPATCH)
            elif isinstance(request, CoordError):
                self.refuse(conn, xid, request)
            else:
                serve = self._read_confined if conn.is_confined else self._reads.serve
                frame = serve(conn, xid, request)
                if frame is None:
                    continue
                self._outboxes.put(conn, frame)
                burst += len(frame)
                if burst > REPLY_BURST_BYTES:
                    burst = 0
                    self.flush()
        if not waiting:
            self.waiting_reads.pop(conn, None)

    # --- writes ---------------------------------------------------------------------------------

    def propose_next(self, conn: Connection) -> bool:
        """Propose the first queued request if it is a write. Returns whether it is."""
        if type(conn.waiting[0].request) not in WRITES:
            return False
        xid, request, seq, acked, _ = conn.waiting.popleft()
        self._write(conn, xid, request, seq, acked)
        self._forwarder.wake()
        return True

    def _write(
        self,
        conn: Connection,
        xid: int,
        request: Any,
        seq: int,
        acked: int,
        *,
        is_checked: bool = False,
    ) -> None:
        if seq != conn.next_seq or conn.phase is not Phase.ATTACHED:
            if not conn.is_zookeeper:
                self._out_of_order(conn, xid, seq)
                return
            if conn.phase is Phase.READ_ONLY:
                self._write_without_quorum(conn, xid, request)
                return
            assert conn.phase is Phase.ATTACHED, "a ZooKeeper connection is paused until attached"
            seq = conn.next_seq
            acked = seq - 1
        if conn.needs_login and type(request) is not rq.Close:
            self._answer_in_order(conn, xid, NoAuthError(LOGIN_REQUIRED))
            return
        if not is_checked and not (self._encoder.ready and self._encoder.has(conn, request)):
            if affects_quota(request) or self.early.must_wait(conn, request):
                self._defer_quota_write(conn, xid, QuotaWrite(request, seq, acked))
                return
            takes_steps = is_long(request) or (
                not conn.is_zookeeper and self._encoder.inherits_long_acl(request)
            )
            if takes_steps and conn in self.connections:
                self._defer_long_write(conn, xid, LongWrite(request, seq, acked))
                return
        conn.acked = max(conn.acked, acked)
        refusal = self.admission.refusal(conn, request, seq)
        if refusal is not None:
            self._put_off(conn, xid, request, refusal)
            return
        kind = type(request)
        if kind is rq.Close:
            command = commands.close_session(conn.session, conn.generation, seq, acked)
        else:
            request, encoded = self._encoder.encode(conn, request, seq, acked)
            if not isinstance(encoded, bytes):
                self._answer_in_order(conn, xid, encoded)
                return
            kind, command = type(request), encoded
            if kind is rq.Create and not conn.is_zookeeper:
                self._keep_lock_path(conn, seq, request)
        conn.next_seq = seq + 1
        conn.launch(seq, xid, command)
        if kind is rq.Multi:
            conn.owe(seq, result_bytes(request))
        self.admission.writes_in_flight += 1
        self.admission.bytes_in_flight += len(command)
        self._parts.send(conn, seq, command)

    def _keep_lock_path(self, conn: Connection, seq: int, create: rq.Create) -> None:
        if prerequisites := keep_lock_path(self._reads.reader, create, conn.identities_here):
            conn.prerequisites[seq] = prerequisites
            self._forwarder.commands.extend(prerequisites)

    def _defer_long_write(self, conn: Connection, xid: int, write: LongWrite) -> None:
        conn.wait_first(Waiting(xid, write.request, write.seq, write.acked, 0))
        if conn.in_flight or conn.pause_reasons:
            conn.wait_first(Waiting(xid, write, 0, 0, 0))
        else:
            self._encoder.start(conn, xid, write)

    def _defer_quota_write(self, conn: Connection, xid: int, write: QuotaWrite) -> None:
        self.waiting_reads[conn] = None
        conn.wait_first(Waiting(xid, write, 0, 0, self._rounds.join()))
        self._forwarder.wake()

    def _check_quota_write(self, conn: Connection, xid: int, write: QuotaWrite) -> None:
        if self._quota_counts.holds(conn, xid, write):
            return
        checks = authorize(lambda: self._reads.reader, write.request, conn.identities_here)
        steps = self._encoder.after(checks, conn, write.seq, write.acked)

        def step() -> bool:
            request = next(steps)
            if request is None:
                return False
            self._checking.remove(conn)
            self._write(conn, xid, request, write.seq, write.acked, is_checked=True)
            self._forwarder.wake()
            return True

        self._checking.add(conn)
        self._turns.add(conn, step, write.request)

    def _write_without_quorum(self, conn: Connection, xid: int, request: Any) -> None:
        if type(request) is rq.Close:
            self.send(conn, conn.codec.reply(xid, self._reads.reader.revision, ()))
            self.close(conn)
        else:
            self.refuse(conn, xid, read_only.refusal())

    def _put_off(self, conn: Connection, xid: int, request: Any, refusal: CoordError) -> None:
        """The write is not taken on: refused, or first in line for room."""
        if self.admission.queues(conn, refusal):
            self._encoder.put_off(conn, request)
            conn.wait_first(Waiting(xid, request, conn.next_seq, conn.acked, 0))
            self.admission.line_up(conn)
            self.slices.charge(LINE_UP_WORK)
        else:
            self._encoder.ready.pop(conn, None)
            self._answer_in_order(conn, xid, refusal)

    def _out_of_order(self, conn: Connection, xid: int, seq: int) -> None:
        answer = answer_to(conn, seq, self._store)
        if isinstance(answer, CoordError):
            self._answer_in_order(conn, xid, answer)
        else:
            self._outboxes.put(conn, result_frame(self._reads.reader, conn, xid, *answer))

    def _answer_in_order(self, conn: Connection, xid: int, error: CoordError) -> None:
        """The refused write was next in line: it stays ahead of everything that waits."""
        if conn.in_flight or conn.pause_reasons & _AHEAD:
            conn.wait_first(Waiting(xid, error, 0, 0, 0))
        else:
            self.refuse(conn, xid, error)

    def refuse(self, conn: Connection, xid: int, error: CoordError) -> None:
        """Answer with ``error``, or close where the wire has no answer but that."""
        self.traffic.limits.refused(conn, error)
        if conn.codec.closes_on(error):
            self.close(conn)
        else:
            self._outboxes.put(conn, conn.codec.error(xid, self._reads.reader.revision, error))

    def _pong(self, conn: Connection, xid: int, request: rq.Ping) -> None:
        """ZooKeeper's ping: says no more than that this node is there."""
        del request
        self.answer_ping(conn, xid)

    def answer_ping(self, conn: Connection, xid: int) -> None:
        """Reply to a heartbeat, ahead of undelivered events."""
        if conn.phase is Phase.CLOSED:
            return
        revision = self._delivery.revision_of(conn)
        if revision is None or not conn.traffic.sent:  # Nothing overtakes the handshake.
            revision = max(self._reads.reader.revision, conn.shown_ahead)
            self._outboxes.put(conn, conn.codec.reply(xid, revision, ()))
        else:
            revision = max(revision, conn.shown_ahead)
            self._outboxes.write(conn, [conn.codec.reply(xid, revision, ())])

    def _refuse_and_close(self, conn: Connection, xid: int, request: rq.HangUp) -> None:
        self.refuse(conn, xid, request.error)
        self.close(conn)

    # --- what comes up from the core ------------------------------------------------------------

    def on_applied(self, batch: AppliedBatch) -> None:
        """Events first, then results, then the reads that waited for them; one write a client."""
        self._reads.reader.refresh()
        self.admission.pacer.on_applied(batch)
        self.admission.acls.on_applied(batch.changes)
        reached = [] if self.early.lookahead is None else self.early.on_applied(batch)
        revoked = self._publish(batch)
        if batch.parts:
            self._parts.on_applied(batch.parts)
        attached, touched = self.attached, []
        for applied in batch.results:
            if applied.kind >= commands.OPEN_SESSION:
                if applied.kind == commands.EDIT_ACCOUNTS:
                    self._admin.accounts.on_applied(applied)
                    continue
                self.attachments.on_control(applied)
                self._liveness.on_control(applied)
                continue
            conn = attached.get(applied.session)
            if conn is not None and self.answer(conn, applied):
                touched.append(conn)
        if touched:
            self._forwarder.progress += 1
        for conn in touched:
            if conn.waiting and not conn.in_flight and conn not in revoked:
                if self.admission.has_few_writes and self.admission.let_pass(conn):
                    conn.unpause(Pause.ADMISSION)
                self._pump(conn)
            self._resume(conn)
        for conn in reached:
            if conn not in revoked:
                self.unpause(conn, Pause.AHEAD)
        for conn in revoked:
            self.end(conn, "revoked", _REVOKED)
        self.attachments.review_behind()
        self.admission.admit(self.unpause)
        self.flush()

    def _publish(self, batch: AppliedBatch) -> list[Connection]:
        """Apply a change of the accounts, and then deliver the events. Returns the connections that
        the caller must close, after it has queued their replies."""
        affected = self.logins.take_affected()
        if len(affected) > REVIEWED_AT_ONCE:
            self._delivery.publish(batch, self._end_revoked(affected))
            return []
        revoked = self.logins.revoked(affected.items()) if affected else []
        if batch.changes:
            self._delivery.publish(batch)
        return revoked

    def _end_revoked(self, affected: dict[Connection, Who]) -> Iterator[bool]:
        """The steps of an account change that affects many connections. Events wait for them: a
        connection without grants would miss some, and its client would resume after those."""
        pairs = iter(affected.items())
        for _ in range(0, len(affected), REVIEWED_AT_ONCE):
            yield False
            for conn in self.logins.revoked(list(islice(pairs, REVIEWED_AT_ONCE))):
                self.end(conn, "revoked", _REVOKED)

    def answer(self, conn: Connection, applied: Applied) -> bool:
        """Reply to the write that was applied; False if it is not one this connection awaits
        (a duplicate, a gap that resending mends, an older generation)."""
        in_flight = conn.in_flight
        if not in_flight or applied.generation != conn.generation:
            return False
        if applied.code == _GAP:
            # What should have come before it was overtaken or lost on its way to the leader, and
            # as long as other sessions' writes are applied nobody else would notice.
            self._forwarder.resend_later()
            return False
        if in_flight[0][0] != applied.seq:
            return False
        _, xid, command = in_flight.popleft()
        if conn.prerequisites:
            conn.prerequisites.pop(applied.seq, None)
        self.admission.writes_in_flight -= 1
        self.admission.bytes_in_flight -= len(command)
        if applied.code == OK:
            frame = conn.codec.reply(xid, applied.index, applied.body)
        elif conn.codec.closes_on(applied.code):
            self.close(conn)
            return False
        else:
            self.traffic.limits.applied(conn, applied.code, applied.body)
            reader = self.early.reader_of(conn)
            frame = result_frame(reader, conn, xid, applied.code, applied.index, applied.body)
        if conn.events or self._outboxes.divert is not None:
            conn.events.append((applied.index, frame))
        else:
            conn.outbox.append(frame)
        if not conn.dirty:
            conn.dirty = True
            self._outboxes.dirty.append(conn)
        return True

    def answer_early(self, conn: Connection, applied: Applied) -> None:
        """Reply to the connection's oldest write in flight."""
        self.answer(conn, applied)
        self._forwarder.progress += 1
        if self.admission.let_pass(conn):
            conn.unpause(Pause.ADMISSION)
        self._resume(conn)

    def has_all_events(self, conn: Connection) -> bool:
        """Whether the connection has been sent its events of all applied revisions."""
        return self._delivery.revision_of(conn) is None

    def on_reads_confirmed(self, round_id: int) -> None:
        """Linearizable rounds up to ``round_id`` may be served."""
        self._rounds.confirmed = max(self._rounds.confirmed, round_id)
        is_scheduled = bool(self._due_readers)
        self._due_readers.update(self.waiting_reads)
        if not is_scheduled:
            self._serve_readers()

    def _serve_readers(self) -> None:
        """A call is scheduled as long as ``_due_readers`` has any. This is not a job of the time
        slices, where small reads would wait behind long ones."""
        conns = list(islice(self._due_readers, READERS_AT_ONCE))
        for conn in conns:
            del self._due_readers[conn]
        if self._due_readers:
            self.slices.scheduler.call_soon(self._serve_readers)
        for conn in conns:
            if not conn.in_flight:
                self._pump(conn)
            self._resume(conn)
        self.flush()

    def unapplied(self) -> Iterable[bytes]:
        """Every command taken and not applied here, each session's in order: what a new leader
        must get (apply drops what it already has)."""
        if not self.admission.writes_in_flight:
            return  # An idle server asks several times a second, and may have many connections.
        for conn in self.attached.values():
            for seq, _, command in conn.in_flight:
                yield from conn.prerequisites.get(seq, ())
                yield from self._parts.sent(conn, seq, command)

    # --- output ---------------------------------------------------------------------------------

    def send(self, conn: Connection, frame: bytes) -> None:
        """Queue a frame. A large one leaves at once, so that a socket that takes no more is
        noticed before the next is made."""
        if conn.phase is not Phase.CLOSED:
            self._outboxes.put(conn, frame)
            if len(frame) > LARGE_FRAME_BYTES:
                self.flush()

    def send_pieces(self, conn: Connection, pieces: tuple[bytes, ...]) -> None:
        """Send a frame with a large value. It is copied only if it must wait behind events."""
        self.flush()
        if self._delivery.revision_of(conn) is not None:
            self.send(conn, b"".join(pieces))
        elif conn.phase is not Phase.CLOSED:
            self._outboxes.write(conn, [pieces[0]])
            for piece in pieces[1:]:
                conn.link.write(piece)

    def _resume(self, conn: Connection) -> None:
        if not conn.paused or conn.pause_reasons & ~_AHEAD:
            return
        if conn.backlog <= CONNECTION_REQUESTS_MAX // 2:
            conn.resume_reading(self._liveness.now_ms)
