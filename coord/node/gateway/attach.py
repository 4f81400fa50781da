"""Opens sessions and attaches them to this server's connections.

Both are log entries, so all servers agree on the newest attach. A handshake that is ahead of this
server's applied index waits for a bounded time and then fails, and the client tries another server.
If it is ahead of the whole cluster, the cluster was restored or recreated and the session has
expired.

Every server applies every handshake, and a crowd can send them faster than a busy follower does
that. Its backlog would delay the writes of its own clients, so handshakes enter the log at a
limited rate.
"""

from __future__ import annotations

import hmac
from collections import deque
from hashlib import sha256
from itertools import islice, takewhile
from typing import TYPE_CHECKING, Any, Final, NamedTuple

from coord.model import commands
from coord.model.authorization import LOGIN_REQUIRED
from coord.model.errors import (
    OK,
    AuthFailedError,
    BadArgumentsError,
    CoordError,
    LimitError,
    NoAuthError,
    NotReadyError,
    SessionExpiredError,
    SessionMovedError,
)
from coord.model.features import LEVEL_1_SESSION_TIMEOUT_MS_MAX, LIMITS_LEVEL
from coord.model.limits import SECRET_BYTES, SESSION_TIMEOUT_MS, SESSIONS_MAX, TICK_MS
from coord.model.types import NO_SESSION, SessionId
from coord.node.core.apply_cost import SHARE_MIN
from coord.node.gateway import read_only
from coord.node.gateway.connection import Pause, Phase

if TYPE_CHECKING:
    from collections.abc import Callable, Iterable

    from coord.model.requests import Connect
    from coord.node.core.apply_cost import ApplyCost
    from coord.node.core.forwarding import Forwarder
    from coord.node.gateway.connection import Connection
    from coord.node.gateway.gateway import Gateway
    from coord.node.gateway.reads import ReadRounds
    from coord.node.ports import Clock
    from coord.store.apply.applied import Applied
    from coord.store.store import MemberStore

CATCH_UP_MS_MAX: Final = 2_000
HANDSHAKE_MS_MAX: Final = 10_000
HANDSHAKES_PER_TICK: Final = 32
"""1,600 a second, and fewer while the event loop runs late, or commits or apply are slow."""
CROWDED: Final = 256
"""With so many of a crowd's requests unserved, handshakes get a quarter of that rate."""
HANDSHAKE_BURST: Final = 128
HANDSHAKES_IN_FLIGHT_MAX: Final = 256
"""What is sent during an election or a long command is applied in one burst afterwards."""
REVIEWED_AT_ONCE: Final = 128
"""Of the handshakes that are ahead of this server, or overdue."""


class _Pending:
    """An open or attach that is on its way through the log."""

    __slots__ = ("command", "conn", "due_ms", "secret", "session", "since_ms", "xid")

    def __init__(
        self,
        conn: Connection,
        xid: int,
        secret: bytes,
        command: bytes,
        since_ms: int,
        session: int = NO_SESSION,
    ) -> None:
        self.conn = conn
        self.session = session
        """To be attached; NO_SESSION: to be opened."""
        self.xid = xid
        self.secret = secret
        self.command = command
        self.since_ms = since_ms
        self.due_ms = since_ms
        """Until it is sent: when its session is next reported as alive."""


class _Behind(NamedTuple):
    """A handshake that waits for this node to apply ``revision``.

    ``round``: once it is confirmed, this node has applied all that was committed before the
    handshake: a session unknown then does not exist.
    """

    revision: int
    deadline_ms: int
    round: int
    conn: Connection
    xid: int
    request: Connect


class Attachments:
    """Handshakes of one node."""

    def __init__(
        self,
        gateway: Gateway,
        store: MemberStore,
        forwarder: Forwarder,
        rounds: ReadRounds,
        clock: Clock,
        random_bytes: Callable[[int], bytes],
        clamp_timeout_ms: Callable[[int], int],
        info: Callable[[], dict[str, Any]],
        apply_cost: ApplyCost,
        sessions_max: int = SESSIONS_MAX,
    ) -> None:
        self._gateway = gateway
        self._store = store
        self._forwarder = forwarder
        self._rounds = rounds
        self._clock = clock
        self._random_bytes = random_bytes
        self._clamp_timeout_ms = clamp_timeout_ms
        self._sessions_max = sessions_max
        self._info = info
        self._apply_cost = apply_cost
        self._pending: dict[bytes, _Pending] = {}
        """By secret hash (open) or nonce (attach)."""
        self._sent: dict[bytes, _Pending] = {}
        """Those of them that have been proposed."""
        self._is_stalled = False
        """A handshake has timed out, and none has succeeded since."""
        self._spent: dict[bytes, int] = {}
        """Secret hash of an open that nobody waits for any more → since when, oldest first. It may
        have been sent more than once: each session that it still opens is closed again."""
        self._behind: dict[Connection, _Behind] = {}
        self._unsent: deque[bytes] = deque()
        """Keys of ``_pending`` that wait for their turn, and of those that were given up."""
        self._refill_ms = 0
        self._allowance = HANDSHAKE_BURST

    def connect(self, conn: Connection, xid: int, request: Connect) -> None:
        """A client's CONNECT request."""
        if conn.phase is not Phase.NEW:
            self._gateway.refuse(
                conn, xid, BadArgumentsError("this connection already has a session")
            )
            return
        if conn.needs_login and not conn.is_zookeeper:
            # A ZooKeeper client can log in only afterwards; ``Logins`` ends its session otherwise.
            self._gateway.refuse(conn, xid, NoAuthError(LOGIN_REQUIRED))
            return
        conn.begin_handshake()
        if conn.is_zookeeper:
            if self._gateway.is_cut_off:
                self._without_quorum(conn, xid, request)
                return
            conn.pause(Pause.HANDSHAKE)
            conn.stop_reading()
        conn.client = request.client
        conn.timeout_ms = self._clamp(request.timeout_ms or SESSION_TIMEOUT_MS)
        wanted = self._revision_needed(request)
        if wanted > self._store.machine.applied_index:
            wait_ms = min(conn.timeout_ms // 3, CATCH_UP_MS_MAX)
            self._behind[conn] = _Behind(
                wanted, self._now() + wait_ms, self._rounds.join(), conn, xid, request
            )
            self._forwarder.wake()
        else:
            self._start(conn, xid, request)

    def _clamp(self, wanted_ms: int) -> int:
        timeout_ms = self._clamp_timeout_ms(wanted_ms)
        if self._store.machine.feature_level < LIMITS_LEVEL:
            return min(timeout_ms, LEVEL_1_SESSION_TIMEOUT_MS_MAX)
        return timeout_ms

    def _revision_needed(self, request: Connect) -> int:
        """An unknown session may be opened by the entry whose index is its id. A known one needs
        no wait: if it was imported from ZooKeeper, its id is not an index."""
        is_known = self._store.machine.sessions.get(request.session_id) is not None
        return max(request.last_revision, 0 if is_known else request.session_id)

    def _without_quorum(self, conn: Connection, xid: int, request: Connect) -> None:
        """Nothing can enter the log: served reads alone, if both sides want that, else closed."""
        applied = self._store.machine.applied_index
        is_made_up = request.session_id >= read_only.LOCAL_SESSION
        seen = request.last_revision if is_made_up else self._revision_needed(request)
        is_ahead = seen > applied  # a session that this node has not heard of yet has not ended
        if is_ahead or not self._gateway.is_read_only or not read_only.is_content(conn):
            self._gateway.close(conn)
            return
        conn.timeout_ms = self._clamp(request.timeout_ms)
        try:
            session, secret = read_only.admit(conn, request, self._store, self._random_bytes)
        except CoordError as error:
            self._fail(conn, xid, error)
            return
        body = (session, secret, 0, conn.timeout_ms, 0, self._info())
        self._gateway.send(conn, conn.codec.reply(xid, applied, body))

    def _start(self, conn: Connection, xid: int, request: Connect) -> None:
        if request.session_id == NO_SESSION:
            self._open(conn, xid)
            return
        row = self._store.machine.sessions.get(SessionId(request.session_id))
        if row is None:
            text = f"session {request.session_id:#x} has ended; see `coord why-session`"
            self._fail(conn, xid, SessionExpiredError(text))
        elif not hmac.compare_digest(sha256(request.secret).digest(), row.secret_hash):
            self._fail(conn, xid, AuthFailedError("the session's secret does not match"))
        else:
            nonce = self._random_bytes(SECRET_BYTES)
            command = commands.attach_session(
                request.session_id,
                nonce,
                conn.timeout_ms,
                conn.address,
                restart_seq=conn.is_zookeeper,
            )
            self._submit(
                nonce,
                _Pending(conn, xid, request.secret, command, self._now(), request.session_id),
            )

    def _refuse_at_limit(self, conn: Connection, xid: int) -> bool:
        """Refuse a new session if there is no room for it. Returns whether it did."""
        if len(self._store.machine.sessions) < self._sessions_max:
            return False
        text = f"cluster limit of {self._sessions_max} sessions reached (limits.sessions_max)"
        error = LimitError(text).at_limit("sessions")
        self._gateway.traffic.limits.refused(conn, error)
        self._fail(conn, xid, error)
        return True

    def _open(self, conn: Connection, xid: int) -> None:
        if self._refuse_at_limit(conn, xid):
            return
        secret = self._random_bytes(SECRET_BYTES)
        digest = sha256(secret).digest()
        command = commands.open_session(conn.timeout_ms, digest, conn.address, conn.client)
        self._submit(digest, _Pending(conn, xid, secret, command, self._now()))

    def _submit(self, key: bytes, pending: _Pending) -> None:
        self._pending[key] = pending
        pending.conn.handshake = key
        self._unsent.append(key)
        self._send_allowed()
        if self._unsent and pending.conn.is_zookeeper:
            # A client that gives up must be noticed, or its attach would take the session from
            # its next connection.
            pending.conn.resume_reading(self._now())

    def tick(self) -> None:
        """Propose the next waiting handshakes."""
        is_crowded = self._gateway.slices.crowd > CROWDED
        batch = self._apply_cost.batch(HANDSHAKES_PER_TICK)
        burst = 4 * batch if batch < HANDSHAKES_PER_TICK else HANDSHAKE_BURST
        # Unapplied handshakes show that the followers are slow, which the cost of apply does not.
        room = max(batch - len(self._sent), int(SHARE_MIN * HANDSHAKES_PER_TICK))
        added = HANDSHAKES_PER_TICK // 4 if is_crowded else room
        # A late loop runs several ticks at once. A larger batch would make it later still.
        if self._now() >= self._refill_ms:
            self._refill_ms = self._now() + TICK_MS // 2
            self._allowance = min(burst, self._allowance + added)
        if self._unsent or self._behind:
            if self._is_stalled:
                self._time_out_unsent()
            self._send_allowed()
            self.review_behind()
            self._gateway.flush()

    def _send_allowed(self) -> None:
        while self._unsent and self._allowance > 0 and len(self._sent) < HANDSHAKES_IN_FLIGHT_MAX:
            key = self._unsent.popleft()
            pending = self._pending.get(key)
            if pending is None:
                continue
            self._allowance -= 1
            if pending.session == NO_SESSION and self._refuse_at_limit(pending.conn, pending.xid):
                self._pending.pop(key, None)
                self._gateway.flush()
            else:
                self._sent[key], pending.since_ms = pending, self._now()
                self._forwarder.forward(pending.command)

    def waiting_sessions(self) -> list[int]:
        """Sessions to report as alive, because their clients have proved the secret and wait for
        their turn. Each is returned three times per timeout."""
        now_ms, rows, sessions = self._now(), self._store.machine.sessions.rows, []
        for pending in map(self._pending.get, self._unsent):
            if pending is not None and pending.due_ms <= now_ms and pending.session in rows:
                pending.due_ms = now_ms + rows[pending.session].timeout_ms // 3
                sessions.append(pending.session)
        return sessions

    def _take(self, key: bytes) -> _Pending:
        """What is on its way under ``key``, for which nobody waits from now on."""
        pending = self._pending.pop(key)
        if self._sent.pop(key, None) is not None and pending.session == NO_SESSION:
            self._spent[key] = self._now()
        return pending

    def _now(self) -> int:
        return self._clock.monotonic_ms()

    # --- what the log decided -------------------------------------------------------------------

    def on_control(self, applied: Applied) -> None:
        """An entry about sessions was applied."""
        if applied.kind == commands.OPEN_SESSION:
            self._opened(applied)
        elif applied.kind == commands.ATTACH_SESSION:
            self._attached(applied)
        elif applied.kind in (commands.CLOSE_SESSION, commands.EXPIRE_SESSION):
            self._ended(applied)
        elif applied.kind == commands.END_ALL_SESSIONS:
            self._gateway.close_read_only()
            text = "the cluster was restored; every session has ended"
            self._gateway.end_many(self._gateway.attached.values(), "expired", text)

    def _ended(self, applied: Applied) -> None:
        """A session has ended; its client hears that in answer to its wish, or as a notice."""
        if applied.code == OK and self._gateway.is_cut_off:
            self._gateway.close_read_only(applied.session)
        conn = self._gateway.attached.get(applied.session)
        if conn is None:
            return
        # A wish that has overtaken a write of its client is no answer yet: it is sent again.
        is_answer = applied.kind == commands.CLOSE_SESSION and self._gateway.answer(conn, applied)
        if applied.code != OK:
            return
        if is_answer:
            self._gateway.close(conn)
        else:
            error = SessionExpiredError(f"session {applied.session:#x} has expired")
            self._gateway.end(conn, "expired", str(error))

    def _opened(self, applied: Applied) -> None:
        """A session was created; perhaps for a connection of this node."""
        if applied.code != OK:
            return
        (secret_hash,) = applied.body
        if secret_hash in self._pending:
            self._forwarder.progress += 1
            self._attach(self._take(secret_hash), applied, last_seq=0)
        elif secret_hash in self._spent:
            self._forwarder.progress += 1
            close = commands.close_session(applied.session, applied.generation, 1, 0)
            self._forwarder.forward(close)

    def _attached(self, applied: Applied) -> None:
        """A session was attached: here, or elsewhere (then its connection here is obsolete)."""
        if applied.code != 0:
            self._not_attached(applied.session)
            return
        nonce, last_seq = applied.body
        pending = self._take(nonce) if nonce in self._pending else None
        old = self._gateway.attached.get(applied.session)
        if old is not None and old.generation < applied.generation:
            error = SessionMovedError(f"session {old.session:#x} has moved to another connection")
            self._gateway.end(old, "moved", str(error))
        if pending is not None:
            self._forwarder.progress += 1
            self._attach(pending, applied, last_seq)

    def _not_attached(self, session: int) -> None:
        """The session had ended when its attach was applied: nobody attaches it any more."""
        for key in [key for key, it in self._sent.items() if it.session == session]:
            pending = self._take(key)
            self._forwarder.progress += 1
            text = f"session {session:#x} has ended; see `coord why-session`"
            self._fail(pending.conn, pending.xid, SessionExpiredError(text))

    def _attach(self, pending: _Pending, applied: Applied, last_seq: int) -> None:
        conn, self._is_stalled = pending.conn, False
        conn.attach(SessionId(applied.session), applied.generation, last_seq)
        row = self._store.machine.sessions.get(conn.session)
        if row is not None:
            conn.acked = row.acked
            if row.results:
                conn.owe(last_seq, row.result_bytes)
        self._gateway.attached[conn.session] = conn
        body = (
            conn.session,
            pending.secret,
            conn.generation,
            conn.timeout_ms,
            last_seq,
            self._info(),
        )
        self._gateway.send(conn, conn.codec.reply(pending.xid, applied.index, body))
        if conn.is_zookeeper:
            self._gateway.unpause(conn, Pause.HANDSHAKE)

    def _fail(self, conn: Connection, xid: int, error: CoordError) -> None:
        """A native client may try again on its connection; ZooKeeper's has the one attempt."""
        conn.fail_handshake()
        revision = self._store.machine.applied_index
        frame = conn.codec.error(xid, revision, error)
        if frame:
            self._gateway.send(conn, frame)
        if conn.is_zookeeper:
            self._gateway.close(conn)

    # --- time and loss --------------------------------------------------------------------------

    def review_behind(self) -> None:
        """Start the handshakes whose revision this server has reached, and fail those that have
        waited too long. Each call takes the next REVIEWED_AT_ONCE of them in turn."""
        if not self._behind:
            return
        now_ms, applied = self._now(), self._store.machine.applied_index
        for conn in list(islice(self._behind, REVIEWED_AT_ONCE)):
            entry = self._behind.pop(conn, None)
            if entry is None:
                continue
            if self._revision_needed(entry.request) <= applied:
                self._start(conn, entry.xid, entry.request)
            elif entry.deadline_ms <= now_ms or self._is_foreign(entry):
                self._fail(conn, entry.xid, self._too_late(entry))
            else:
                self._behind[conn] = entry

    def expire(self) -> None:
        """Give up on handshakes that waited too long; the client tries another node."""
        since_ms = self._now() - HANDSHAKE_MS_MAX
        for key in list(takewhile(lambda key: self._spent[key] <= since_ms, self._spent)):
            del self._spent[key]
        for key in [key for key, it in self._sent.items() if it.since_ms <= since_ms]:
            self._is_stalled = True
            self._time_out(key)

    def _time_out_unsent(self) -> None:
        """Without this, each window of a long queue would wait for a timeout of its own."""
        since_ms = self._now() - HANDSHAKE_MS_MAX
        for key in list(islice(self._unsent, REVIEWED_AT_ONCE)):
            pending = self._pending.get(key)
            if pending is not None and pending.since_ms > since_ms:
                return
            self._unsent.popleft()
            if pending is not None:
                self._time_out(key)

    def _time_out(self, key: bytes) -> None:
        pending = self._take(key)
        text = "no leader accepted the session in time; try again"
        self._fail(pending.conn, pending.xid, NotReadyError(text))

    def _is_foreign(self, entry: _Behind) -> bool:
        """Whether the session has seen a revision that this cluster never committed. A lagging or
        isolated server cannot confirm the round, so it never concludes this."""
        return (
            entry.request.session_id != NO_SESSION
            and self._rounds.confirmed >= entry.round
            and self._revision_needed(entry.request) > self._store.machine.applied_index
        )

    def _too_late(self, entry: _Behind) -> CoordError:
        if not self._is_foreign(entry):
            return NotReadyError(
                f"this server has not applied revision {entry.revision} yet; try another server"
            )
        return SessionExpiredError(
            f"session {entry.request.session_id:#x} has seen revision {entry.revision}, which this"
            " cluster has not reached: the cluster was restored or recreated"
        )

    def lost(self, conn: Connection) -> None:
        """The client has gone. Without a quorum thousands come and go: nothing is searched."""
        self._behind.pop(conn, None)
        if conn.handshake in self._pending:
            # Not sent again: a late attach would take the session from its client's next
            # connection.
            self._take(conn.handshake)

    def unapplied(self) -> Iterable[bytes]:
        """Commands that a new leader must get."""
        return [pending.command for pending in self._sent.values()]
