"""Sends session heartbeats to the leader in batches and answers pings once it acknowledges them.

Heartbeats bypass the log. ``leader_expiry`` receives them and decides which sessions expire.
"""

from __future__ import annotations

from collections import Counter
from typing import TYPE_CHECKING, NamedTuple

from coord.node.gateway.base.connection import Phase
from coord.node.gateway.sessions.leader_expiry import LeaderExpiry
from coord.node.peers.messages import SessionHeartbeats, SessionHeartbeatsConfirmed
from coord.node.scheduler import Job, Priority, named
from coord.raft.types import NO_NODE
from coord.session.heartbeats import HeartbeatBatch

if TYPE_CHECKING:
    from collections.abc import Hashable

    from coord.node.core.space_tracker import SpaceTracker
    from coord.node.gateway.base.connection import Connection
    from coord.node.gateway.context import Context
    from coord.store.apply.applied import Applied


class _Ping(NamedTuple):
    """A heartbeat that waits for the leader's acknowledgement."""

    conn: Connection
    xid: int


class Liveness:
    """Session heartbeats of this server's clients. ``expiry`` is the leader's end of them."""

    def __init__(self, context: Context, spaces: SpaceTracker) -> None:
        self._driver = context.driver
        self._clock = clock = context.clock
        self._scheduler = context.scheduler
        self._replies = context.replies
        self._connections = context.connections
        self._attached = context.attached
        self._offers_read_only = context.settings.read_only
        self._spaces = spaces
        self.expiry: LeaderExpiry = LeaderExpiry(context, spaces, self._confirmed)
        self.is_cut_off = False
        """The leader has not confirmed this server's heartbeats for too long, so a reply to a
        ZooKeeper ping might not be true."""
        self.controls: Counter[int] = Counter()
        """Sessions opened, attached, closed and expired in the cluster, by the command's kind."""
        self._contacts: dict[int, int] = {}
        """Sessions heard since the last batch, and when first."""
        self.now_ms = clock.monotonic_ms()
        """As of the last tick."""
        self._heartbeats = HeartbeatBatch(clock.monotonic_ms(), context.settings.grace_ms)

    def heard(self, session: int) -> None:
        """Any request of this session arrived. Hot path: dated by the first contact since the
        last batch and by the last tick, which is early by less than BATCH_INTERVAL_MS + TICK_MS;
        only heartbeats (:meth:`ping`), on which holds stand, are dated exactly."""
        if session not in self._contacts:
            self._contacts[session] = self.now_ms

    def ping(self, conn: Connection, xid: int) -> None:
        """A heartbeat: answered once the leader has acknowledged its batch."""
        self._heartbeats.ping(conn.session, _Ping(conn, xid), self._clock.monotonic_ms())

    def send_batch(self) -> None:
        """Called every BATCH_INTERVAL_MS."""
        now_ms = self._clock.monotonic_ms()
        contacts, self._contacts = self._contacts, {}
        self._heartbeats.heard_all(contacts)
        for session, conn in self._attached.items():
            # While this server does not read a socket, the silence is not the client's.
            if conn.paused and not conn.is_congested:
                self._heartbeats.heard(session, now_ms)
        self._set_cut_off(self._heartbeats.is_cut_off(now_ms))
        leader = self._driver.raft.leader
        if leader == NO_NODE:
            return
        batch = self._heartbeats.take(now_ms)
        if self._driver.is_leader:
            self.expiry.record(None, batch.id, batch.heard, now_ms)
        else:
            pairs = [list(pair) for pair in batch.heard]
            term, spaces = self._driver.raft.term, self._spaces
            message = SessionHeartbeats(
                batch.id, pairs, spaces.has_space, term, spaces.fits_without_history
            )
            self._driver.post(leader, message)

    def on_confirmed(self, message: SessionHeartbeatsConfirmed) -> None:
        """The leader's answer to one of our batches."""
        self._confirmed(*message)

    def _confirmed(self, batch: int, refused: list[int], has_space: bool) -> None:
        self._spaces.cluster_has_space = has_space
        self._spaces.has_leader_reported = True
        if pings := self._heartbeats.acknowledged(batch, frozenset(refused)):
            self._scheduler.start(self._answer(pings), named("Ping"), Priority.CONTROL)

    def _answer(self, pings: list[Hashable]) -> Job:
        """A late reply is still true, because its promise counts from when the ping was sent."""
        for ping in pings:
            assert isinstance(ping, _Ping)
            self._replies.answer_ping(ping.conn, ping.xid)
            self._replies.flush()
            yield None

    @property
    def is_read_only(self) -> bool:
        """Whether sessions that allow it are served the last applied state without a quorum."""
        return self.is_cut_off and self._offers_read_only

    def _set_cut_off(self, is_cut_off: bool) -> None:
        """ZooKeeper's clients must move to another server, or reconnect in read-only mode. Those
        in read-only mode reconnect when the quorum is back."""
        if is_cut_off != self.is_cut_off:
            self.is_cut_off = is_cut_off
            if is_cut_off:
                self._replies.close_many([it for it in self._connections if it.is_zookeeper])
            else:
                self.close_read_only()

    def close_read_only(self, session: int | None = None) -> None:
        """Close the connections in read-only mode, of one session or of all."""
        if self._offers_read_only:
            conns = [conn for conn in self._connections if conn.phase is Phase.READ_ONLY]
            self._replies.close_many([it for it in conns if session in (None, it.session)])

    def on_leadership(self) -> None:
        """Term or leader changed: what was sent to the old leader goes to the new one."""
        self._heartbeats.leader_changed()
        self._spaces.on_leadership()
        self.expiry.deactivate()

    def on_control(self, applied: Applied) -> None:
        """A session was opened, attached or ended."""
        if applied.code != 0:
            return
        self.controls[applied.kind] += 1
        self.expiry.on_control(applied)

    def slept(self) -> None:
        """This process did not run for longer than an election timeout: it decides nothing until
        it leads again, and ZooKeeper's clients are not told that they are alive."""
        self._set_cut_off(self._heartbeats.is_cut_off(self._clock.monotonic_ms()))
        self.expiry.deactivate()
