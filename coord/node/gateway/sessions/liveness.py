"""Sends session heartbeats to the leader in batches and answers pings once it acknowledges them.

Heartbeats bypass the log. ``leader_expiry`` receives them and decides which sessions expire.

An attached native client's ping is answered only after the leader's acknowledgement, because the
client relies on its locks for one session timeout after sending the ping. ZooKeeper pings skip this
wait.

The leader's acknowledgements are also called confirmations. They are *late* once they lag by half
the grace period (``grace_ms``). The module ``unconfirmed`` then decides how long to serve each
ZooKeeper connection. A short delay alone does not make this server turn new clients away
(``is_cut_off``), because one large write on a slow link can cause such a delay.
"""

from __future__ import annotations

import logging
from collections import Counter
from typing import TYPE_CHECKING, NamedTuple

from coord.model import commands
from coord.node.gateway.base.connection import Pause, Phase
from coord.node.gateway.sessions.leader_expiry import LeaderExpiry
from coord.node.gateway.sessions.unconfirmed import LATE_MS_MAX, UnconfirmedClients
from coord.node.peers.messages import SessionHeartbeats, SessionHeartbeatsConfirmed
from coord.node.scheduler import Job, Priority, named
from coord.raft.types import NO_NODE
from coord.session.absences import Absences
from coord.session.heartbeats import HeartbeatBatch

if TYPE_CHECKING:
    from collections.abc import Hashable

    from coord.node.core.space_tracker import SpaceTracker
    from coord.node.gateway.base.connection import Connection
    from coord.node.gateway.context import Context
    from coord.store.apply.applied import Applied

_log = logging.getLogger(__name__)


class _Ping(NamedTuple):
    conn: Connection
    xid: int


class Liveness:
    """Reports this server's session heartbeats to the leader, where ``expiry`` handles them."""

    def __init__(self, context: Context, spaces: SpaceTracker) -> None:
        self._driver = context.driver
        self._forwarder = context.forwarder
        self._clock = clock = context.clock
        self._scheduler = context.scheduler
        self._replies = context.replies
        self._connections = context.connections
        self._attached = context.attached
        self._offers_read_only = context.settings.read_only
        self._spaces = spaces
        self.expiry: LeaderExpiry = LeaderExpiry(context, spaces, self.on_confirmed)
        self.is_cut_off = False
        """Whether this server refuses ZooKeeper handshakes (except for read-only mode) and some
        HTTP requests, such as znode writes, because its heartbeats are not confirmed in time."""
        self.controls: Counter[int] = Counter()
        """The number of successful results of internal commands, such as session opens and
        expiries, by kind. Account changes are not counted."""
        self._contacts: dict[int, int] = {}
        """The time of each session's first ``heard`` call since the last batch."""
        self.now_ms = clock.monotonic_ms()
        """The monotonic time, cached by ``read_clock`` so that requests need not read the clock."""
        self._heartbeats = HeartbeatBatch(self.now_ms)
        self._clients = UnconfirmedClients(context)
        self._grace_ms = context.settings.grace_ms
        self._advanced_ms = self.now_ms
        """When a confirmation last advanced the time up to which all heartbeats are confirmed."""
        self._cut_off_ms = self.now_ms
        """When this server last had a reason to be cut off."""
        self._reviewed_ms = self.now_ms
        self.absences = Absences(self._grace_ms, self.expiry.lookup)

    def read_clock(self) -> None:
        self.now_ms = self._clock.monotonic_ms()

    def heard(self, session: int) -> None:
        """Count a request as a heartbeat of its session.

        This is a hot path, so it uses the cached ``now_ms`` and records only the first request
        since the last batch. The recorded time may precede the session's latest request by about
        BATCH_INTERVAL_MS + TICK_MS. ``ping`` records the exact time instead, because a client
        relies on its locks for one session timeout after a ping.
        """
        if session not in self._contacts:
            self._contacts[session] = self.now_ms

    def ping(self, conn: Connection, xid: int) -> None:
        self._heartbeats.ping(conn.session, _Ping(conn, xid), self._clock.monotonic_ms())

    def send_batch(self) -> None:
        """Send the recorded heartbeats to the leader. Called every BATCH_INTERVAL_MS."""
        now_ms = self._clock.monotonic_ms()
        contacts, self._contacts = self._contacts, {}
        self._heartbeats.heard_all(contacts)
        # This server sees no pings on a socket that it has stopped reading. Record a heartbeat for
        # such a client, unless its output is held back or congested, as when the client stops
        # reading.
        unread = [conn for conn in self._attached.values() if conn.paused and not conn.is_congested]
        self._review(now_ms)
        for conn in unread:
            # Skip a connection whose output is held back because confirmations are late. Otherwise
            # these heartbeats would keep it open even if its client had died.
            if not conn.pause_reasons & int(Pause.UNCONFIRMED):
                self._heartbeats.heard(conn.session, now_ms)
        leader = self._driver.raft.leader
        if leader == NO_NODE:
            return
        batch = self._heartbeats.take(now_ms)
        membership = self._driver.raft.membership  # Include outgoing voters: they serve clients.
        members = sorted({int(it.id) for it in (*membership.members, *membership.outgoing)})
        absent = self.absences.report(batch.heard, members)
        if self._driver.is_leader:
            self.expiry.record(None, batch.id, batch.heard, now_ms)
            self.expiry.review_absences(absent, members, now_ms)
            if self.is_cut_off:
                self.expiry.excuse(leader, now_ms)
        else:
            pairs = [list(pair) for pair in batch.heard]
            term, spaces = self._driver.raft.term, self._spaces
            message = SessionHeartbeats(
                batch.id,
                pairs,
                spaces.has_space,
                term,
                spaces.fits_without_history,
                self.is_cut_off,
                absent,
            )
            self._driver.post(leader, message)

    @property
    def last_batch(self) -> int:
        return self._heartbeats.last_id

    def on_confirmed(self, message: SessionHeartbeatsConfirmed) -> None:
        batch, refused, has_space, log_end, self.absences.suspects = message
        self._forwarder.on_log_end(batch, log_end)
        self._spaces.on_leader_report(has_space=has_space)
        before_ms = self._heartbeats.confirmed_ms
        pings, heard_ms = self._heartbeats.acknowledged(batch, frozenset(refused))
        if self._heartbeats.confirmed_ms > before_ms:
            self._advanced_ms = self._clock.monotonic_ms()
        for session, contact_ms in heard_ms.items():
            if (conn := self._attached.get(session)) is not None:
                conn.confirm(contact_ms)
        if pings:
            self._scheduler.start(self._answer(pings), named("Ping"), Priority.CONTROL)

    def _answer(self, pings: list[Hashable]) -> Job:
        """Answer pings in steps. A delay is safe, because the client counts its session timeout
        from when it sent the ping."""
        for ping in pings:
            assert isinstance(ping, _Ping)
            self._replies.answer_ping(ping.conn, ping.xid)
            # Write to the socket now, so that the scheduler counts that time as part of this step.
            self._replies.flush()
            yield None

    @property
    def is_read_only(self) -> bool:
        """Whether this server is cut off and offers its last applied state to the clients that
        accept read-only mode."""
        return self.is_cut_off and self._offers_read_only

    def _review(self, now_ms: int) -> None:
        """Update ``is_cut_off``, and hold back, resume or close ZooKeeper connections, depending on
        how late the leader confirms heartbeats."""
        late_ms = now_ms - self._heartbeats.confirmed_ms
        elapsed_ms, self._reviewed_ms = now_ms - self._reviewed_ms, now_ms
        if late_ms < self._grace_ms // 2:
            self.absences.advance(elapsed_ms)
            self.expiry.set_confirmed(is_confirmed=True)
            self._clients.release_all()
            self._end_cut_off()
            return
        has_stopped = now_ms - self._advanced_ms >= 2 * self._grace_ms
        self.expiry.set_confirmed(is_confirmed=self._driver.accepts_proposals and not has_stopped)
        if self._driver.raft.leader == NO_NODE:
            self._cut_off(now_ms, "no leader is known")
        elif has_stopped or late_ms >= LATE_MS_MAX:
            self._cut_off(now_ms, "the leader does not confirm them")
        elif self._advanced_ms > self._cut_off_ms:
            self._end_cut_off()
        if self._clients.review(now_ms, late_ms, is_cut_off=self.is_cut_off):
            # Connections were closed. Refuse handshakes (except for read-only mode), so that their
            # clients try another server.
            self._cut_off(now_ms, "the delay is too long for a client's session timeout")

    def _cut_off(self, now_ms: int, reason: str) -> None:
        self._cut_off_ms = now_ms
        if not self.is_cut_off:
            self.is_cut_off = True
            _log.info(
                "refusing new ZooKeeper and HTTP clients: session heartbeats are unconfirmed",
                extra={"reason": reason, "late_ms": now_ms - self._heartbeats.confirmed_ms},
            )

    def _end_cut_off(self) -> None:
        """Accept clients again, and close read-only connections so that they attach normally."""
        if self.is_cut_off:
            self.is_cut_off = False
            _log.info("accepting all clients again: the leader confirms session heartbeats")
            self.close_read_only()

    def close_read_only(self, session: int | None = None) -> None:
        if self._offers_read_only:
            conns = [conn for conn in self._connections if conn.phase is Phase.READ_ONLY]
            self._replies.close_many([it for it in conns if session in (None, it.session)])

    def on_leadership(self) -> None:
        """Handle a change of term or leader. Unacknowledged heartbeats are sent again."""
        self._heartbeats.leader_changed()
        self._spaces.on_leadership()
        self.expiry.deactivate()

    def on_control(self, applied: Applied) -> None:
        if applied.code != 0:
            return
        self.controls[applied.kind] += 1
        self.expiry.on_control(applied)
        if applied.kind in (commands.CLOSE_SESSION, commands.EXPIRE_SESSION):
            self.absences.ended(applied.session)

    def slept(self) -> None:
        """Handle a stall of this process that lasted longer than an election timeout.

        Another leader may have been elected meanwhile and may have expired sessions. This server
        therefore stops expiring sessions until it is known to lead again. It also holds back or
        closes ZooKeeper connections whose heartbeats have been unconfirmed for too long, before it
        can answer the pings that arrived during the stall.
        """
        self._review(self._clock.monotonic_ms())
        self.expiry.deactivate()
