"""Sends session heartbeats to the leader in batches and answers pings once it acknowledges them.

Heartbeats bypass the log. ``leader_expiry`` receives them and decides which sessions expire.
"""

from __future__ import annotations

from collections import Counter, deque
from typing import TYPE_CHECKING, Final, NamedTuple

from coord.node.gateway.leader_expiry import LeaderExpiry
from coord.node.peers.messages import Touches, TouchesConfirmed
from coord.raft.types import NO_NODE, NodeId
from coord.session.heartbeats import HeartbeatBatch

if TYPE_CHECKING:
    from coord.node.core.driver import Driver
    from coord.node.core.space_tracker import SpaceBook
    from coord.node.gateway.connection import Connection
    from coord.node.gateway.interfaces import Responder
    from coord.node.gateway.reads import ReadRounds
    from coord.node.ports import Clock, Scheduler
    from coord.store.apply.applied import Applied
    from coord.store.store import MemberStore

PINGS_AT_ONCE: Final = 256


class _Ping(NamedTuple):
    """A heartbeat that waits for the leader's acknowledgement."""

    conn: Connection
    xid: int


class Liveness:
    """Session heartbeats of this server's clients. ``expiry`` is the leader's end of them."""

    def __init__(
        self,
        driver: Driver,
        store: MemberStore,
        clock: Clock,
        scheduler: Scheduler,
        own_id: NodeId,
        rounds: ReadRounds,
        spaces: SpaceBook,
        grace_ms: int,
    ) -> None:
        self.gateway: Responder
        self._driver = driver
        self._clock = clock
        self._scheduler = scheduler
        self._spaces = spaces
        self.expiry: LeaderExpiry = LeaderExpiry(
            driver, store, clock, own_id, rounds, spaces, grace_ms, self._confirmed
        )
        self.controls: Counter[int] = Counter()
        """Sessions opened, attached, closed and expired in the cluster, by the command's kind."""
        self._contacts: dict[int, int] = {}
        """Sessions heard since the last batch, and when first."""
        self.now_ms = clock.monotonic_ms()
        """As of the last tick."""
        self._heartbeats = HeartbeatBatch(clock.monotonic_ms(), grace_ms)
        self._acknowledged: deque[_Ping] = deque()
        """Not answered yet. While there are any, a call of ``_answer_some`` is scheduled."""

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
        for conn in self.gateway.admission.in_line():
            self._heartbeats.heard(conn.session, now_ms)
        for session in self.gateway.attachments.waiting_sessions():
            self._heartbeats.heard(session, now_ms)
        self.gateway.set_cut_off(self._heartbeats.is_cut_off(now_ms))
        leader = self._driver.raft.leader
        if leader == NO_NODE:
            return
        batch = self._heartbeats.take(now_ms)
        if self._driver.is_leader:
            self.expiry.record(None, batch.id, batch.heard, now_ms)
        else:
            pairs = [list(pair) for pair in batch.heard]
            self._driver.post(leader, Touches(batch.id, pairs, self._spaces.has_space))

    def on_confirmed(self, message: TouchesConfirmed) -> None:
        """The leader's answer to one of our batches."""
        self._confirmed(*message)

    def _confirmed(self, batch: int, refused: list[int], has_space: bool) -> None:
        self.gateway.admission.cluster_has_space = has_space
        is_scheduled = bool(self._acknowledged)
        for token in self._heartbeats.acknowledged(batch, frozenset(refused)):
            assert isinstance(token, _Ping)
            self._acknowledged.append(token)
        if not is_scheduled:
            self._answer_some()

    def _answer_some(self) -> None:
        """A late reply is still true, because its promise counts from when the ping was sent.
        This is not a job of the time slices, where it would wait behind long ones."""
        for _ in range(min(len(self._acknowledged), PINGS_AT_ONCE)):
            ping = self._acknowledged.popleft()
            self.gateway.answer_ping(ping.conn, ping.xid)
        if self._acknowledged:
            self._scheduler.call_soon(self._answer_some)
        self.gateway.flush()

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
        self.gateway.set_cut_off(self._heartbeats.is_cut_off(self._clock.monotonic_ms()))
        self.expiry.deactivate()
