"""Heartbeat timing and failure detection for one session. No I/O.

An acknowledged heartbeat has reached the leader. The session therefore cannot time out until
timeout × (1 − clock drift bound) after that heartbeat was sent.

If no heartbeat is acknowledged for two thirds of the timeout, the server may be partitioned from
the leader. The client uses the remaining third to try another server.

Probes detect a frozen server sooner. The server answers a probe without the leader, so the answer
does not count as a heartbeat. The client sends a probe if it expects a prompt reply and the server
is silent for ``probe_ms``. If the probe times out, the client disconnects. The probe's timeout
allows for the round trip, and for sending earlier requests over a slow link. A probe that times out
soon after connecting suggests overload, so later probes get more time. A client without a session
sends probes but no heartbeats.

A session may have a takeover period. If the client closes its connection, the server ends the
session after that period, unless the client reconnects. A proxy may close the connection too, and
each side then sees a close by the other. So after any close that the server did not announce, the
client must reconnect in slightly less than the period, or treat its locks as lost.
"""

from __future__ import annotations

from enum import Enum
from typing import Final

from coord.model.limits import SESSION_TIMEOUT_MS
from coord_client._session.operations import NEVER_MS

PROBE_MS: Final = 300
"""The default time to wait for a silent server before sending a probe. It is shorter than the
default election timeout, so that clients leave a frozen leader at about the time it is replaced."""
_NARROW_BYTES_PER_MS: Final = 250
"""The assumed bandwidth, 2 Mbit/s. On a slower link, a large request can cause a reconnect."""
_PPM: Final = 1_000_000
_TAKEOVER_PERCENT: Final = 85
"""After a connection closes, locks stay valid for up to this percentage of the takeover period. The
remainder is a margin, because the client may notice the close later than the server does."""


class Due(Enum):
    """The session's next action. LEAVE means disconnect."""

    NOTHING = 0
    PING = 1
    PROBE = 2
    LEAVE = 3


class Liveness:
    """Schedules heartbeats and probes. The caller's clock must count system suspend."""

    def __init__(self, probe_ms: int) -> None:
        self._drift_ppm = 0
        self._probe_ms = probe_ms
        self._patience_ms = probe_ms
        self._timeout_ms = SESSION_TIMEOUT_MS
        self._confirmed_ms: int | None = None
        self.takeover_at_ms = NEVER_MS
        """When to stop relying on the session because its connection has closed, or NEVER_MS."""
        self._attached_ms = 0
        self._next_ping_ms = NEVER_MS
        self._pings: dict[int, int] = {}
        self._quiet_ms = 0
        """When the current wait for data from the server began."""
        self._probe_sent_ms: int | None = None
        self._round_trip_ms: int | None = None
        """An estimate of this connection's round trip, once the server has answered."""
        self._unanswered_bytes = 0
        """The bytes of operations sent on this connection since data last arrived."""

    # --- events ----------------------------------------------------------------------------------

    def opened(self, now_ms: int) -> None:
        """Record a new connection of a client that uses no session."""
        self._attached_ms = now_ms

    def attached(self, sent_ms: int, now_ms: int, timeout_ms: int, drift_ppm: int) -> None:
        """Record a successful handshake, which counts as a heartbeat sent at ``sent_ms``.

        ``drift_ppm`` bounds how much faster a server's clock may run than the client's.
        """
        self._drift_ppm = drift_ppm
        self._timeout_ms = timeout_ms
        self._confirmed_ms = sent_ms
        self.takeover_at_ms = NEVER_MS
        self._attached_ms = now_ms
        # After a slow handshake, ping early, or the client may disconnect before it gets a reply.
        self._next_ping_ms = min(now_ms + timeout_ms // 3, sent_ms + timeout_ms * 2 // 5)

    def lost(self) -> None:
        """Reset the connection's state. The last confirmed heartbeat still counts."""
        self._pings.clear()
        self._round_trip_ms, self._unanswered_bytes = None, 0
        self._next_ping_ms = NEVER_MS
        self._probe_sent_ms = None

    def closed(self, now_ms: int, takeover_ms: int) -> None:
        """Record that the connection closed. The session may end ``takeover_ms`` later."""
        period_ms = takeover_ms - takeover_ms * self._drift_ppm // _PPM
        self.takeover_at_ms = now_ms + period_ms * _TAKEOVER_PERCENT // 100

    def ended(self) -> None:
        """Forget the confirmed heartbeat, so that no lock counts as held."""
        self.lost()
        self._confirmed_ms = None

    def heard(self, now_ms: int) -> None:
        self._unanswered_bytes = 0
        if self._round_trip_ms is None:
            self._round_trip_ms = now_ms - self._quiet_ms
        self._quiet_ms = now_ms
        self._probe_sent_ms = None

    def asked(self, now_ms: int) -> None:
        """Start timing the wait for a reply."""
        self._quiet_ms = max(self._quiet_ms, now_ms)

    def sent(self, size: int) -> None:
        self._unanswered_bytes += size

    def pinged(self, xid: int, now_ms: int) -> None:
        if not self._pings:
            self.asked(now_ms)
        self._pings[xid] = now_ms
        self._next_ping_ms = now_ms + self._timeout_ms // 3

    def probed(self, now_ms: int) -> None:
        self._probe_sent_ms = now_ms

    def confirmed(self, xid: int) -> None:
        sent_ms = self._pings.pop(xid)
        assert self._confirmed_ms is not None, "attached before any heartbeat"
        self._confirmed_ms = max(self._confirmed_ms, sent_ms)
        # Keep the minimum, because an election may have delayed the connection's first reply.
        self._round_trip_ms = min(self._round_trip_ms or 0, self._quiet_ms - sent_ms)

    # --- queries ---------------------------------------------------------------------------------

    def is_ping(self, xid: int) -> bool:
        return xid in self._pings

    @property
    def timeout_at_ms(self) -> int:
        """The earliest time at which the session can time out; 0 if no heartbeat is confirmed."""
        if self._confirmed_ms is None:
            return 0
        margin_ms = self._timeout_ms * self._drift_ppm // _PPM + 1  # +1 for clock resolution.
        return self._confirmed_ms + self._timeout_ms - margin_ms

    @property
    def _leave_ms(self) -> int:
        if self._confirmed_ms is None:
            return NEVER_MS
        return self._confirmed_ms + self._timeout_ms * 2 // 3

    def _frozen_ms(self) -> int:
        """Return when to probe, or when the pending probe times out."""
        if self._probe_sent_ms is None:
            return self._quiet_ms + self._probe_ms
        link_ms = 2 * (self._round_trip_ms or 0) + self._unanswered_bytes // _NARROW_BYTES_PER_MS
        return self._probe_sent_ms + max(self._patience_ms, min(link_ms, self._timeout_ms // 3))

    def wake_at_ms(self, *, is_owed: bool) -> int:
        """Return when the next action is due. ``is_owed`` means a prompt reply is expected."""
        wake_ms = min(self._next_ping_ms, self._leave_ms)
        if is_owed or self._pings:
            wake_ms = min(wake_ms, self._frozen_ms())
        return wake_ms

    def due(self, now_ms: int, *, is_owed: bool) -> tuple[Due, str]:
        """Return the action that is due and, for LEAVE, the reason."""
        if self._confirmed_ms is not None and now_ms >= self._leave_ms:
            silent_ms = now_ms - self._confirmed_ms
            return Due.LEAVE, f"no heartbeat was confirmed for {silent_ms} ms"
        if (is_owed or self._pings) and now_ms >= self._frozen_ms():
            if self._probe_sent_ms is None:
                return Due.PROBE, ""
            self._lose_patience(now_ms)
            return Due.LEAVE, f"no response from the server for {now_ms - self._quiet_ms} ms"
        return (Due.PING if now_ms >= self._next_ping_ms else Due.NOTHING), ""

    def _lose_patience(self, now_ms: int) -> None:
        was_good = now_ms - self._attached_ms > self._timeout_ms // 3
        self._patience_ms = (
            self._probe_ms if was_good else min(2 * self._patience_ms, self._timeout_ms)
        )
