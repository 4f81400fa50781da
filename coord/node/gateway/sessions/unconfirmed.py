"""Decides how long a ZooKeeper connection is served while its heartbeats are unconfirmed.

Each request or ping is a heartbeat, which this server reports for the leader to confirm.

A ZooKeeper client takes any reply or event as proof that its session lives. It pings after a third
of its timeout, and abandons a connection that has been silent for two thirds. Closing is costly,
because Curator's leaders resign at a disconnection. Yet the client must know that it is
disconnected before its session can expire (guarantee 4 in docs/guide/guarantees.md).

Let T be the session's timeout, G the grace period (``grace_ms``), and H the time of the client's
last confirmed heartbeat. No leader expires the session before H + T + G, provided that all servers
have the same election timeouts. Once confirmations are G/2 late, these rules apply:

  1. From H + T/3 + G/2, the connection stays open, but nothing is sent on it. If this server then
     freezes or loses the client too, the client disconnects itself by H + T + G/2. kazoo can take
     longer, as it does with ZooKeeper, because each request that it sends restarts its wait.
  2. At H + 2T/3 + G/2, the connection is closed. The client has T/3 + G/2 left to attach elsewhere.
  3. However long T is, the connection is closed when confirmations are LATE_MS_MAX late.

An idle client's H can be T/3 old when a delay begins, so rule 2 tolerates a delay of about
T/3 + G/2. A client that pings too rarely can have an older H. ``Dispatcher.receive`` does not
answer such a client after a silence of T, so the client is still disconnected by H + T + G/2. The
remaining G/2 covers clock drift, the interval between calls of ``review``, and unnoticed stalls.
"""

from __future__ import annotations

import logging
from typing import TYPE_CHECKING, Final

from coord.model.limits import MIB
from coord.node.gateway.base.connection import Pause, Phase

if TYPE_CHECKING:
    from coord.node.gateway.base.connection import Connection
    from coord.node.gateway.context import Context
    from coord.node.ports import ClientLink

LATE_MS_MAX: Final = 10_000
"""The longest tolerated delay of confirmations, unless G/2 is longer. A ZooKeeper follower waits as
long for its leader: ``syncLimit`` times ``tickTime`` in the sample configuration."""
HELD_BYTES_MAX: Final = 64 * MIB
"""The limit on the output that is held back for all connections together."""

_log = logging.getLogger(__name__)


class _HeldLink:
    """Stands in for a connection's link, and collects its output in order."""

    def __init__(self, link: ClientLink) -> None:
        self.link = link
        self.output = bytearray()

    def write(self, data: bytes) -> None:
        self.output.extend(data)

    def close(self) -> None:
        self.link.close()

    def pause_reading(self) -> None:
        self.link.pause_reading()

    def resume_reading(self) -> None:
        self.link.resume_reading()


class UnconfirmedClients:
    """Holds back the output of ZooKeeper connections, and closes them when their time is up."""

    def __init__(self, context: Context) -> None:
        self._connections = context.connections
        self._replies = context.replies
        self._margin_ms = context.settings.grace_ms // 2
        self._held: dict[Connection, _HeldLink] = {}

    def review(self, now_ms: int, late_ms: int, *, is_cut_off: bool) -> bool:
        """Hold back, resume or close ZooKeeper connections while heartbeats are confirmed
        ``late_ms`` late. Returns whether any was closed because its time was up."""
        overdue: list[Connection] = []
        self._held = {conn: link for conn, link in self._held.items() if conn.is_served}
        for conn in list(self._connections):
            if not conn.is_zookeeper or not conn.is_served or conn.phase is Phase.READ_ONLY:
                continue
            age_ms, third_ms = now_ms - conn.confirmed_ms, conn.timeout_ms // 3
            if conn.phase is not Phase.ATTACHED:
                # End a slow handshake. A reconnecting client may have spent two thirds of its
                # timeout waiting for its previous server, so it must try another server soon.
                if conn.phase is Phase.ATTACHING and (is_cut_off or age_ms >= third_ms):
                    overdue.append(conn)
            elif age_ms >= 2 * third_ms + self._margin_ms or late_ms >= LATE_MS_MAX:
                overdue.append(conn)
            elif age_ms >= third_ms + self._margin_ms:
                self._hold(conn)
            else:
                self._release(conn)
        self._close(overdue, late_ms, "their clients need time to reach another server")
        if sum(len(link.output) for link in self._held.values()) > HELD_BYTES_MAX:
            share = HELD_BYTES_MAX // len(self._held)
            largest = [conn for conn, link in self._held.items() if len(link.output) > share]
            self._close(largest, late_ms, "too much output is waiting for the confirmation")
        return bool(overdue)

    def release_all(self) -> None:
        for conn in list(self._held):
            self._release(conn)

    def _hold(self, conn: Connection) -> None:
        if conn not in self._held:
            link = self._held[conn] = _HeldLink(conn.link)
            conn.replace_link(link)
            conn.pause(Pause.UNCONFIRMED)

    def _release(self, conn: Connection) -> None:
        held = self._held.pop(conn, None)
        if held is not None and conn.is_served:
            conn.replace_link(held.link)
            if held.output:
                held.link.write(bytes(held.output))
            self._replies.resume(conn, Pause.UNCONFIRMED)

    def _close(self, conns: list[Connection], late_ms: int, reason: str) -> None:
        if not conns:
            return
        _log.warning(
            "closing ZooKeeper connections: no leader has confirmed their heartbeats",
            extra={
                "reason": reason,
                "connections": len(conns),
                "late_ms": late_ms,
                "session_timeout_ms_max": max(conn.timeout_ms for conn in conns),
            },
        )
        for conn in conns:
            self._hold(conn)  # Send nothing more: queued output is stale if this server stalled.
        self._replies.close_many(conns)
