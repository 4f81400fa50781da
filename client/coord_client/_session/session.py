"""The session state machine: sends and retries requests and determines their outcomes.

It does no I/O. Received bytes and ``now_ms`` (a clock that counts system suspend) are arguments, so
the asyncio driver in ``connection.py`` and the simulator run the same code. A driver must:

1. Connect to a host when ``wants_connection`` is set, then call :meth:`Session.opened`. If
   ``wants_survey`` is also set, first ask the hosts for their cluster id and set ``cluster``.
2. Pass received bytes to :meth:`Session.receive`. Watch events reach ``on_push`` in order with
   replies, so an event precedes any reply that reflects it.
3. Write :meth:`Session.take_output` to the connection after every call.
4. Close the connection if a call sets ``drop_reason``.
5. Call :meth:`Session.lost` when the connection closes, and return to step 1.
6. Call :meth:`Session.tick` no later than :attr:`Session.wake_at_ms`.

An attach is a successful handshake, or any new connection of a client that uses no session.

While ``takeover_ms`` is set, the server treats a closed connection as a client crash. So in step 4
the driver stops using the connection, but keeps it open until the next attach. If the connection
closes before that attach, the driver calls :meth:`Session.closed`.

Writes are applied at most once (``docs/internals/protocol.md``). They carry consecutive sequence
numbers. After a reconnect the server reports the last number that it applied. Unanswered writes up
to that number are resent unchanged, unless abandoned, and return their stored results. Later writes
had no effect and are renumbered in order.

Requests are pipelined, up to the in-flight limits. A read has no stored result, so a resent one can
see later writes; ``resent_reads.py`` corrects the reply of a get or exists.
"""

from __future__ import annotations

from collections import deque
from collections.abc import Callable, Iterator
from enum import Enum
from typing import Any, Final

from coord.model import errors
from coord.model.limits import CONNECTION_REQUESTS_MAX, WRITES_IN_FLIGHT_MAX
from coord.model.requests import (
    MEMBERS,
    Admin,
    Auth,
    Close,
    Connect,
    ListWatch,
    Ping,
    Pipeline,
    Takeover,
    WhoAmI,
)
from coord.protocol.native.client import (
    OPENING,
    ClientCodec,
    Incoming,
    NoticePush,
    Reply,
    encode_request,
)
from coord_client._network.cluster_choice import IDENTIFY, Identity
from coord_client._network.retry import (
    MAYBE_SEQUENCED,
    NOT_SEQUENCED,
    SESSION_GONE,
    TRANSIENT,
    backoff_ms,
)
from coord_client._session.credentials import Credentials
from coord_client._session.liveness import Due, Liveness
from coord_client._session.operations import (
    NEVER_MS,
    Fate,
    Kind,
    Operation,
    Waiter,
    note_later_writes,
)
from coord_client._session.settings import SessionSettings

OUTPUT_BYTES: Final = 1 << 20
"""A soft limit per ``take_output``, so that encoded requests do not pile up at a slow socket."""
REFUSALS_BEFORE_MOVING: Final = 4
"""The client switches hosts after this many consecutive refusals that start a retry pause,
unless the latest is OverloadedError."""
BUSY_ATTACH_MS_MAX: Final = 8_000
"""The upper bound on a handshake's time limit when it is extended for a busy server."""
ENDED_IDS_KEPT: Final = 64
NO_FAILURES: Final = "no answer yet"
_UNANSWERED: Final = "the server is not responding"
_QUEUED: Final = "it was still in the client's queue, behind earlier requests"
_PROBE: Final = Admin(MEMBERS, {})
"""The liveness probe. A server answers it from memory, and can let it overtake other requests."""


class ConnectionState(Enum):
    """The state of a client's connection and session."""

    CONNECTED = "connected"
    """The client is connected to a server."""
    SUSPENDED = "suspended"
    """Disconnected. The session, its ephemeral znodes and its locks may still be valid."""
    EXPIRED = "expired"
    """The session and its ephemeral znodes are lost. The client opens a new session."""
    CLOSED = "closed"
    """The client is closed or failed to start. A blocking client also reports this during
    shutdown, once it refuses requests."""


class _Phase(Enum):
    DISCONNECTED = 0
    ATTACHING = 1
    ATTACHED = 2


class Session:
    """Maintains a session across connections, and opens a new one when it ends.

    Invariants:

    1. The keys of ``_window`` ascend, and lie strictly between ``acked`` and ``_next_seq``.
    2. len(_window) ≤ WRITES_IN_FLIGHT_MAX.
    3. An unresolved operation is in exactly one of ``_queue`` (to be sent), ``_pending`` (in
       flight), ``_returned`` (to be queued again) and ``_fates`` (a write whose session has ended).
    """

    def __init__(
        self,
        settings: SessionSettings,
        spread: Callable[[], float],
        on_push: Callable[[Incoming], None],
    ) -> None:
        """``spread`` returns jitter in [0, 1), and ``on_push`` receives watch pushes."""
        self._settings = settings
        self._spread = spread
        self._on_push = on_push
        self.state = ConnectionState.SUSPENDED
        self.session_id = 0
        self.generation = 0
        self.timeout_ms = settings.timeout_ms
        self.wanted_takeover_ms = 0
        """How long the session should outlive this process if it crashes; 0 means the timeout."""
        self.takeover_ms = 0
        """The takeover period: how long the session outlives a close of its connection, or 0."""
        self.last_revision = 0
        """The highest revision seen in the current ``epoch``."""
        self.info: dict[str, Any] = {}
        """The server's self-description from the last handshake."""
        self.drop_reason: str | None = None
        self.on_denied: Callable[[errors.CoordError], None] | None = None
        """Called when a server answers the handshake with NoAuthError."""
        self.describe_failures: Callable[[], str] = lambda: NO_FAILURES
        """Returns why the hosts could not be used, for timeout messages."""
        self.login_refusal = ""
        """The login failure to report in warnings and timeouts. A successful login clears it."""
        self.attaches = 0
        """Counts attaches. The driver renews its watches when this changes."""
        self.cluster = ""
        """The id of the cluster that servers must belong to, or "" for any."""
        self.epoch = 0
        """Counts detected restores and recreations of the cluster. Revisions of different epochs
        are unrelated."""
        self.epoch_reason = ""
        self._identify_xid = 0
        """The xid of the IDENTIFY request until the server confirms ``cluster``; otherwise 0."""
        self._met_stray = False
        self._has_quorum = False
        self._met_busy = False
        """Whether a handshake with a server that has a quorum timed out since the last attach."""
        self._ended_ids: deque[int] = deque(maxlen=ENDED_IDS_KEPT)
        self._secret = b""
        self._phase = _Phase.DISCONNECTED
        self._codec = ClientCodec()
        self.credentials = Credentials()
        self._urgent: list[bytes] = []
        self._queue: deque[Operation] = deque()
        self._pending: dict[int, Operation] = {}
        self._window: dict[int, Operation] = {}
        self._fates: list[Fate] = []
        self._xid = 0
        self._next_seq = 1
        self._applied_seq = 0
        self._connect_xid = 0
        self._connect_sent_ms = 0
        self._phase_deadline_ms = NEVER_MS
        self.is_closing = False
        self._liveness = Liveness(settings.probe_ms)
        self._deadline_ms = NEVER_MS
        self._returned: list[Operation] = []
        self._refused_seq = self._writes_flying = self._refusals = self._paused_until_ms = 0

    # --- state for the driver --------------------------------------------------------------------

    @property
    def wants_connection(self) -> bool:
        """Whether the driver should connect."""
        return self._phase is _Phase.DISCONNECTED and self.state is not ConnectionState.CLOSED

    @property
    def wants_survey(self) -> bool:
        """Whether the driver should ask the hosts for their cluster id before it connects."""
        return bool(self._settings.timeout_ms) and (not self.session_id or self._met_stray)

    @property
    def attach_ms(self) -> int:
        """The initial time limit for a host survey or handshake."""
        return self._settings.attach_ms

    @property
    def is_attached(self) -> bool:
        """Whether the connection is ready for requests."""
        return self._phase is _Phase.ATTACHED

    @property
    def has_output(self) -> bool:
        """Whether :meth:`take_output` may have frames to return."""
        return bool(self._urgent or self._queue)

    @property
    def hold_until_ms(self) -> int:
        """The time until which this session's locks are safe. It can be 0.

        It is the send time of the last confirmed heartbeat + timeout × (1 − drift bound). With
        ``takeover_ms``, the time can move earlier when the connection closes. Compare it with the
        ``now_ms`` clock at every use.
        """
        return min(self.timeout_at_ms, self._liveness.takeover_at_ms)

    @property
    def timeout_at_ms(self) -> int:
        """Like :attr:`hold_until_ms`, but ignoring ``takeover_ms``."""
        return 0 if self.is_closing else self._liveness.timeout_at_ms

    def let_go(self) -> None:
        """Mark the session as closing, so that its locks no longer count as held."""
        self.is_closing = True

    def drop_holds(self) -> None:
        """Treat all locks as lost until the next attach, because another cluster may grant them."""
        self._liveness.ended()

    def abandon(self, reason: str) -> None:
        """End the session and forget its revisions, because the cluster was replaced."""
        self._expire()
        for operation in self._queue:
            operation.resent = None  # The new cluster's history cannot correct a resent read.
        self.last_revision = 0
        self.epoch += 1
        self.epoch_reason = reason

    @property
    def wake_at_ms(self) -> int:
        """The deadline for the next :meth:`tick`, or NEVER_MS."""
        wake = min(self._deadline_ms, self._phase_deadline_ms)
        if self._phase is _Phase.ATTACHED:
            wake = min(wake, self._liveness.wake_at_ms(is_owed=self._is_owed()))
            if self._goes_back and not self._writes_flying:
                wake = min(wake, self._paused_until_ms)
        return wake

    @property
    def _goes_back(self) -> bool:
        """Whether a refused request has paused the sending of queued operations."""
        return bool(self._returned or self._refused_seq)

    @property
    def acked(self) -> int:
        """The sequence number up to which the server may discard the results of writes."""
        for seq in self._window:
            return seq - 1
        return self._next_seq - 1

    # --- requests ------------------------------------------------------------------------------

    def submit(self, operation: Operation, *, first: bool = False, bounded: bool = True) -> None:
        """Queue an operation. Its waiter receives the outcome.

        ``first`` puts it at the front, so that a renewed watch's events precede later reads. Raises
        OverloadedError if ``bounded`` and the queue is full. Raises MisuseError if the client is
        closed, or for a write if the client uses no session.
        """
        if self.state is ConnectionState.CLOSED:
            raise errors.MisuseError("the client is closed")
        if bounded and len(self._queue) >= self._settings.waiting_max:
            self._deadline_ms = 0  # Make the next tick remove abandoned operations.
            raise errors.OverloadedError(
                f"the client's queue is full ({len(self._queue)} operations); retry later"
            )
        if operation.kind is Kind.WRITE and not self._settings.timeout_ms:
            raise errors.MisuseError("cannot write: this client has no session")
        self._deadline_ms = min(self._deadline_ms, operation.deadline_ms)
        if first:
            self._queue.appendleft(operation)
        else:
            self._queue.append(operation)

    def prove(self, request: Auth, waiter: Waiter) -> None:
        """Add a credential for later connections, and send it now if there is a connection."""
        self.credentials.add(request, waiter)
        if self._phase is not _Phase.DISCONNECTED:
            self._xid = xid = self._xid + 1
            self._urgent.append(self.credentials.newest(xid))

    def take_output(self, now_ms: int) -> list[bytes]:
        """Return the frames to write, in order. Call again until it returns none."""
        out, self._urgent = self._urgent, []
        if self._phase is not _Phase.ATTACHED or self._goes_back:
            return out
        queue, pending, budget = self._queue, self._pending, OUTPUT_BYTES
        if queue and not pending:
            self._liveness.asked(now_ms)
        while queue and budget > 0 and len(pending) < CONNECTION_REQUESTS_MAX:
            operation = queue[0]
            if operation.waiter.done() and operation.is_abandoned:
                queue.popleft()
                self._forget(operation)
                continue
            if operation.kind is Kind.WRITE and not self._number(operation):
                break
            queue.popleft()
            self._xid = xid = self._xid + 1
            acked = self.acked if operation.kind is Kind.WRITE else 0
            request = (operation.resent or operation).request
            try:
                frame = encode_request(xid, request, operation.seq, acked)
            except errors.CoordError as error:
                self._unnumber(operation)
                operation.fail(error)
                continue
            pending[xid] = operation
            operation.in_flight = operation.was_sent = True
            out.append(frame)
            budget -= len(frame)
        if out:
            self._liveness.sent(OUTPUT_BYTES - budget)
        return out

    def _number(self, operation: Operation) -> bool:
        if not operation.seq:
            if self._next_seq - 1 - self.acked >= WRITES_IN_FLIGHT_MAX:
                return False
            operation.seq = self._next_seq
            self._next_seq += 1
            self._window[operation.seq] = operation
        self._writes_flying += 1
        return True

    def _unnumber(self, operation: Operation) -> None:
        """Free the sequence number of a write that could not be encoded."""
        if operation.kind is Kind.WRITE:
            assert operation.seq == self._next_seq - 1, "only what was never sent is refused here"
            self._writes_flying -= 1
            self._next_seq -= 1
            del self._window[operation.seq]
            operation.seq = 0

    def _forget(self, operation: Operation) -> None:
        """Remove an abandoned write from the window, so the server may discard its result."""
        if operation.seq:
            self._window.pop(operation.seq, None)

    # --- connection events ---------------------------------------------------------------------

    def opened(self, now_ms: int) -> None:
        """Queue the first requests of a new connection."""
        assert self._phase is _Phase.DISCONNECTED, "one connection at a time"
        self._codec = ClientCodec()
        self._urgent = [OPENING]
        self._identify_xid, self._has_quorum = 0, False
        if self.cluster:  # Sent first, so that the cluster is verified before any other reply.
            self._xid = self._identify_xid = self._xid + 1
            self._urgent.append(encode_request(self._xid, IDENTIFY))
        proofs = list(self.credentials.frames(self._xid))
        self._xid += len(proofs)
        self._urgent += proofs
        self.drop_reason = None
        self._liveness.asked(now_ms)
        if not self._settings.timeout_ms:
            self._liveness.opened(now_ms)
            self._become_attached()
            return
        self._phase = _Phase.ATTACHING
        self._phase_deadline_ms = now_ms + self._settings.attach_ms
        self._connect_sent_ms = now_ms
        self._xid = self._connect_xid = self._xid + 1
        connect = Connect(
            self.session_id,
            self._secret,
            self._settings.timeout_ms,
            self.last_revision,
            self._settings.client_name,
        )
        self._urgent.append(encode_request(self._connect_xid, connect))

    def closed(self, now_ms: int) -> None:
        """Note that the last attached connection has closed. If ``takeover_ms`` is set, the locks
        count as lost by the end of the takeover period, unless the session attaches again."""
        if self.takeover_ms:
            self._liveness.closed(now_ms, self.takeover_ms)
            self.takeover_ms = 0

    def lost(self, why: str) -> None:
        """Requeue in-flight requests after a disconnect, but fail those of kind ONCE. The next
        attach shows which writes were applied."""
        if self._phase is _Phase.DISCONNECTED:
            return
        self._phase = _Phase.DISCONNECTED
        self._phase_deadline_ms = NEVER_MS
        self.drop_reason = None
        self._urgent = []
        self._liveness.lost()
        self._refused_seq = self._writes_flying = self._paused_until_ms = 0
        again: list[Operation] = []
        for operation in (*self._returned, *self._pending.values()):
            if operation.kind is Kind.ONCE:
                operation.lose(why)
            else:
                operation.in_flight = False
                again.append(operation)
        self._returned = []
        self._pending = {}
        note_later_writes(again)
        self._queue.extendleft(reversed(again))
        if self.state is ConnectionState.CONNECTED:
            self.state = ConnectionState.SUSPENDED

    def receive(self, data: bytes, now_ms: int) -> None:
        """Process bytes from the server. On ProtocolError, the driver must drop the connection."""
        self._liveness.heard(now_ms)
        pending = self._pending
        for message in self._codec.feed(data):
            if self._identify_xid:
                if self._is_own_cluster(message):
                    continue
                break
            self.last_revision = max(self.last_revision, message.revision)
            if type(message) is not Reply:
                self._pushed(message)
            elif (operation := pending.pop(message.xid, None)) is None:
                self._control_reply(message, now_ms)
            elif operation.kind is Kind.WRITE:
                self._write_answered(operation, message, now_ms)
            elif operation.resent is not None:
                self._resent_read_answered(operation, message, now_ms)
            elif message.code != errors.OK:
                self._read_refused(operation, message, now_ms)
            else:
                self._refusals = 0
                if type(operation.request) is ListWatch and not message.body[1]:
                    pending[message.xid] = operation  # More frames of this listing follow.
                if not operation.waiter.done():
                    operation.waiter.set_result(message)
            if self.drop_reason is not None:
                break

    def tick(self, now_ms: int) -> None:
        """Handle the timeouts, retries, heartbeats and probes that are due."""
        if now_ms >= self._deadline_ms:
            self._sweep(now_ms)
        if now_ms >= self._phase_deadline_ms:
            self._phase_deadline_ms = NEVER_MS
            self._met_busy |= self._has_quorum
            self._drop("the server did not answer the handshake in time")
        if self._phase is not _Phase.ATTACHED:
            return
        if self._goes_back and now_ms >= self._paused_until_ms and not self._writes_flying:
            self._requeue_returned()
        self._stay_alive(now_ms)

    def close(self) -> None:
        """Fail all operations and become CLOSED. This sends nothing to the server."""
        for operation in self._all_operations():
            operation.lose("the client was closed")
        self.credentials.close()
        for table in (self._queue, self._pending, self._returned, self._fates, self._window):
            table.clear()
        self._phase = _Phase.DISCONNECTED
        self._deadline_ms = self._phase_deadline_ms = NEVER_MS
        self._liveness.ended()
        self.state = ConnectionState.CLOSED

    # --- replies ---------------------------------------------------------------------------------

    def _is_own_cluster(self, message: Incoming) -> bool:
        if type(message) is not Reply or message.xid != self._identify_xid:
            self._drop("the server did not report its cluster")
        elif (identity := Identity.of(message)).cluster != self.cluster:
            self._met_stray = True
            self._drop(f"the server is not in cluster {self.cluster}")
        else:
            self._identify_xid, self._has_quorum = 0, identity.has_quorum
            if self._has_quorum and self._met_busy:
                self._wait_longer()
        return not self._identify_xid

    def _wait_longer(self) -> None:
        """Extend the handshake deadline, with jitter. A busy server answers handshakes in order. If
        all clients had the same time limit, each could give up just before its turn."""
        most_ms = min(self.timeout_ms // 2, BUSY_ATTACH_MS_MAX)
        until_ms = self._connect_sent_ms + round(most_ms * (1 - self._spread() / 2))
        self._phase_deadline_ms = max(self._phase_deadline_ms, until_ms)

    def _is_rolled_back(self, refusal: Reply) -> bool:
        """Whether a refused CONNECT proves that our own cluster has lost history that we saw.
        A server that merely lags answers NotReady."""
        if not self.cluster:
            return False
        if refusal.code == errors.AuthFailedError.code:
            # Our secret was refused, so the cluster has given our id to another session.
            return bool(self.session_id)
        is_expired = refusal.code == errors.SessionExpiredError.code
        return is_expired and refusal.revision < self.last_revision

    def _control_reply(self, reply: Reply, now_ms: int) -> None:
        if self._liveness.is_ping(reply.xid):
            if reply.code == errors.OK:
                self._liveness.confirmed(reply.xid)
            else:
                self._session_refused(reply)
        elif reply.xid == self._connect_xid and self._phase is _Phase.ATTACHING:
            if reply.code == errors.OK:
                self._attached(reply, now_ms)
            elif self._is_rolled_back(reply):
                self.abandon(f"cluster {self.cluster} was started from older data: {reply.error()}")
            else:
                if reply.code == errors.NoAuthError.code:
                    self._denied(reply.error())
                self._session_refused(reply)
        elif self.credentials.is_about(reply):
            self._auth_answered(reply)

    def _denied(self, error: errors.CoordError) -> None:
        if self.on_denied is not None:
            self.on_denied(error)
        elif self.attaches:
            # A certificate needs no Auth request, so ``_auth_answered`` never sees its refusal.
            self.login_refusal = str(error)

    def _auth_answered(self, reply: Reply) -> None:
        if refusal := self.credentials.judged(reply):
            if isinstance(refusal, errors.AuthFailedError):
                self.login_refusal = str(refusal)
            self._drop(f"the server refused the session: {refusal}")
        elif self.credentials.are_answered:
            self.login_refusal = ""

    def _attached(self, reply: Reply, now_ms: int) -> None:
        session_id, secret, generation, timeout_ms, last_seq, info = reply.body
        if session_id == self.session_id and last_seq < self._applied_seq:
            raise errors.ProtocolError(
                f"the server's last write is {last_seq}, but write {self._applied_seq} was "
                "acknowledged"
            )
        if self.epoch and session_id in self._ended_ids:
            # Reject a reused id, which would hide the old session's loss from callers. The rejected
            # session owns nothing and will time out.
            self._drop("the new cluster issued the id of an earlier session")
            return
        self._met_stray, self.login_refusal = False, ""
        self.session_id, self._secret, self.generation = session_id, secret, generation
        self.timeout_ms, self.info = timeout_ms, info
        drift_ppm = max(self._settings.drift_ppm, info["drift_ppm"])
        self._liveness.attached(self._connect_sent_ms, now_ms, timeout_ms, drift_ppm)
        self.takeover_ms = self.wanted_takeover_ms
        if self.takeover_ms:
            # Send Takeover before any lock request. If it were part of the handshake, the server
            # would see a crash whenever the client gave up on a slow handshake.
            self._xid += 1
            self._urgent.append(encode_request(self._xid, Takeover(self.takeover_ms)))
        self._xid += 1
        self._urgent.append(encode_request(self._xid, Pipeline()))
        self._renumber(last_seq)
        self._become_attached()

    def _become_attached(self) -> None:
        self._phase = _Phase.ATTACHED
        self._phase_deadline_ms = NEVER_MS
        self._refusals = self._paused_until_ms = 0
        self._met_busy = False
        self.state = ConnectionState.CONNECTED
        self.attaches += 1

    def _renumber(self, last_seq: int) -> None:
        """Reset the numbers of queued writes above ``last_seq``, which were not applied. The others
        keep theirs, to fetch their stored results."""
        assert not self._pending
        self._window = {}
        for operation in self._queue:
            if operation.seq > last_seq:
                operation.seq = 0
            elif operation.seq and not operation.is_abandoned:
                self._window[operation.seq] = operation
        # A resent read needs the revisions of the applied writes, so resend those writes first.
        count = max((at for at, each in enumerate(self._queue, 1) if each.seq), default=0)
        ahead = [self._queue.popleft() for _ in range(count)]
        ahead.sort(key=lambda each: each.resent is not None)
        self._queue.extendleft(reversed(ahead))
        self._applied_seq = last_seq
        self._next_seq = last_seq + 1

    def _write_answered(self, operation: Operation, reply: Reply, now_ms: int) -> None:
        self._writes_flying -= 1
        operation.in_flight = False
        code, seq = reply.code, operation.seq
        if code in NOT_SEQUENCED:
            self._write_refused(operation, reply, now_ms)
        elif code in SESSION_GONE:
            self._returned.append(operation)  # The write may have been applied.
            self._session_refused(reply)
        elif self._refused_seq and seq > self._refused_seq:
            self._returned.append(operation)
            self._drop("a write was answered though its predecessor was refused")
        else:
            self._window.pop(seq, None)
            if code not in MAYBE_SEQUENCED:
                self._applied_seq = max(self._applied_seq, seq)
            self._refusals = 0
            if self._returned:  # This write has overtaken the reads that were refused.
                note_later_writes((*self._returned, operation))
            if operation.later and seq <= self._applied_seq:
                operation.applied(reply)
            operation.resolve(reply)

    def _write_refused(self, operation: Operation, reply: Reply, now_ms: int) -> None:
        """Retry or fail a refused write. If its sequence number stays unused, the server refuses
        the later writes too."""
        code, seq = reply.code, operation.seq
        if seq > self._applied_seq:
            if code == errors.SequenceGapError.code and not self._refused_seq:
                self._returned.append(operation)
                self._drop("the server reported a gap in the write sequence")
                return
            self._refused_seq = min(self._refused_seq or seq, seq)
            self._window.pop(seq, None)
            operation.seq = 0
        if code in TRANSIENT:
            self._return(operation, code, now_ms)
        else:
            operation.fail(reply.error())
        if self._returned:
            self._return_later_reads()
        if self._goes_back and not self._writes_flying and now_ms >= self._paused_until_ms:
            self._requeue_returned()

    def _return_later_reads(self) -> None:
        """Resend the znode reads that directly follow a refused write, so they see its effect."""
        for xid, operation in tuple(self._pending.items()):
            if operation.kind is Kind.WRITE:
                break
            if operation.kind is Kind.READ and type(operation.request) not in (Admin, WhoAmI):
                operation.in_flight = False
                self._returned.append(self._pending.pop(xid))

    def _resent_read_answered(self, operation: Operation, reply: Reply, now_ms: int) -> None:
        assert operation.resent is not None
        if reply.code in TRANSIENT or reply.code in SESSION_GONE:
            self._read_refused(operation, reply, now_ms)
            return
        self._refusals = 0
        try:
            result = operation.resent.take(reply)
        except errors.ConnectionLostError as error:
            operation.fail(error)
            return
        if result is None:
            operation.in_flight = False
            self._queue.appendleft(operation)
        elif result.code == errors.OK:
            operation.resolve(result)
        else:
            self._read_refused(operation, result, now_ms)

    def _read_refused(self, operation: Operation, reply: Reply, now_ms: int) -> None:
        code = reply.code
        if code in SESSION_GONE and type(operation.request) is not Admin:
            if operation.kind is Kind.ONCE:
                operation.fail(reply.error())
            else:
                operation.in_flight = False
                self._returned.append(operation)
            self._session_refused(reply)
        elif code in TRANSIENT and operation.kind is not Kind.ONCE and self.session_id:
            self._return(operation, code, now_ms)
        else:
            operation.fail(reply.error())

    def _return(self, operation: Operation, code: int, now_ms: int) -> None:
        operation.in_flight = False
        self._returned.append(operation)
        if code == errors.SequenceGapError.code:
            return
        if now_ms >= self._paused_until_ms:
            self._refusals += 1
            self._paused_until_ms = now_ms + backoff_ms(self._refusals, self._spread())
            if self._refusals >= REFUSALS_BEFORE_MOVING and code != errors.OverloadedError.code:
                self._drop("the server is still not ready after repeated retries")

    def _requeue_returned(self) -> None:
        assert not self._writes_flying
        if self._refused_seq:
            self._next_seq = self._refused_seq
            self._refused_seq = 0
        self._queue.extendleft(reversed(self._returned))
        self._returned = []

    def _session_refused(self, reply: Reply) -> None:
        if reply.code == errors.SessionExpiredError.code:
            self._expire()
        else:
            self._drop(f"the server refused a request: {reply.error()}")

    def _pushed(self, push: Incoming) -> None:
        if type(push) is not NoticePush:
            self._on_push(push)
        elif push.reason == "expired":
            self._expire()
        else:
            if self.is_attached:
                self.takeover_ms = 0  # A close by the server starts no takeover period.
            self._drop(f"disconnected by the server ({push.reason}): {push.message}")

    def _drop(self, reason: str) -> None:
        if self.drop_reason is None:
            self.drop_reason = reason

    # --- heartbeats, deadlines, the end of a session --------------------------------------------

    def _is_owed(self) -> bool:
        """Whether a prompt reply is expected. A sessionless client waits patiently for a ONCE
        request, such as a snapshot. Disconnecting would lose the result and gain nothing."""
        if self.session_id:
            return bool(self._pending)
        asked = self._pending.values()
        return bool(asked) and all(operation.kind is not Kind.ONCE for operation in asked)

    def _stay_alive(self, now_ms: int) -> None:
        due, why = self._liveness.due(now_ms, is_owed=self._is_owed())
        if due is Due.LEAVE:
            self._drop(why)
        elif due is not Due.NOTHING:
            self._xid = xid = self._xid + 1
            if due is Due.PING:
                self._liveness.pinged(xid, now_ms)
                self._urgent.append(encode_request(xid, Ping()))
            else:
                self._liveness.probed(now_ms)
                self._urgent.append(encode_request(xid, _PROBE))

    def _sweep(self, now_ms: int) -> None:
        why = ""
        # Report failures even when attached: a sessionless client attaches before the server can
        # refuse its certificate.
        if (failures := self.describe_failures()) != NO_FAILURES or not self.is_attached:
            why = f"no server could be reached ({failures})"
        if self._returned:
            why = "the cluster is temporarily refusing requests"
        if self.login_refusal:
            why = f"the credentials were refused ({self.login_refusal})"
        nearest = NEVER_MS
        for operation in self._all_operations():
            if operation.waiter.done():
                continue
            if operation.deadline_ms <= now_ms:
                operation.time_out(why or (_UNANSWERED if operation.in_flight else _QUEUED))
            else:
                nearest = min(nearest, operation.deadline_ms)
        self._deadline_ms = nearest
        for operation in (*self._returned, *self._queue):
            if operation.is_abandoned:
                self._forget(operation)
        self._returned = [each for each in self._returned if not each.is_abandoned]
        self._queue = deque(each for each in self._queue if not each.is_abandoned)
        self._fates = [fate for fate in self._fates if not fate.done()]

    def _all_operations(self) -> Iterator[Operation]:
        yield from self._pending.values()
        yield from self._returned
        yield from self._queue
        for fate in self._fates:
            yield fate.write

    def _expire(self) -> None:
        """Reset the state after the session has ended, and query its pending writes' outcomes."""
        self._drop("the session has expired")
        ended = self.session_id
        self._ended_ids.append(ended)
        note_later_writes((*self._returned, *self._pending.values()))
        writes: list[Operation] = []
        kept: list[Operation] = []
        for operation in (*self._returned, *self._pending.values(), *self._queue):
            if operation.kind is Kind.ONCE and operation.in_flight:
                operation.lose("the session has expired")
                continue
            operation.in_flight = False
            if operation.kind is not Kind.WRITE:
                kept.append(operation)
            elif isinstance(operation.request, Close):
                if not operation.waiter.done():
                    operation.waiter.set_result(Reply(0, errors.OK, self.last_revision, ()))
            elif operation.seq:
                writes.append(operation)
            else:
                operation.fail(
                    errors.SessionExpiredError(
                        f"session {ended:#x} has ended; the request was not sent"
                    )
                )
        self._returned = []
        self._pending = {}
        self._window = {}
        self._queue = deque(kept)
        self._ask_fate(ended, writes)
        self.session_id = self.generation = self.takeover_ms = self._applied_seq = 0
        self._refused_seq = self._writes_flying = 0
        self._secret, self._next_seq = b"", 1
        self._liveness.ended()
        self.state = ConnectionState.EXPIRED

    def _ask_fate(self, ended: int, writes: list[Operation]) -> None:
        fates = [Fate(ended, self._secret, each) for each in writes if not each.is_abandoned]
        self._fates = [fate for fate in self._fates if not fate.done()] + fates
        self._queue.extendleft(fate.question() for fate in reversed(fates))
