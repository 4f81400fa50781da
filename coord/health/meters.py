"""Turns the times of one voter's pings and log syncs into its current speeds. Does no I/O.

A measurement that has not finished counts with the time that it has taken so far. The worst faults
would otherwise give no result at all.
"""

from __future__ import annotations

from collections import deque
from typing import Final, NamedTuple

from coord.health.speeds import LARGE_BYTES, URGENT_BYTES, LinkSpeed

WINDOW_MS: Final = 2_000
"""Round trips and sync times are computed over this period, which ends at the newest result."""
TEST_INTERVAL_MS: Final = 5_000
"""The usual interval between a link's bandwidth tests (large pings), and between disk tests."""
TEST_INTERVAL_MS_MAX: Final = 30_000
"""While large pings are lost, their interval doubles up to this limit, because each one blocks the
link for seconds."""
URGENT_INTERVAL_MS: Final = 500
URGENT_SHARE: Final = 20
"""While a leader may be slow, additional large pings are sent. The interval is URGENT_SHARE times
the previous large ping's duration, but at least URGENT_INTERVAL_MS. Bursts (below) are exempt."""
BURST_BYTES: Final = 256 * 1024
BURST_MS: Final = 50
"""A follower whose link to the leader is blocked may send bursts of large pings to the other
followers. The size doubles up to BURST_BYTES while each ping takes under BURST_MS. A single ping
could pass a rate limiter at full speed, and make an idle link look faster than it is."""
BLOCKED_MS: Final = 1_000
UNANSWERED_MAX: Final = 64
DISTANCE_PINGS: Final = 32
"""A link's base latency is the shortest round trip of this many pings, which usually span about a
minute."""


class _Result(NamedTuple):
    at_ms: int
    took_ms: int
    load_bytes: int


class _Results:
    """The newest measurement, and those up to WINDOW_MS older."""

    def __init__(self) -> None:
        self._kept: deque[_Result] = deque()

    @property
    def is_empty(self) -> bool:
        return not self._kept

    def add(self, now_ms: int, took_ms: int, load_bytes: int = 0) -> None:
        self._kept.append(_Result(now_ms, took_ms, load_bytes))
        while now_ms - self._kept[0].at_ms > WINDOW_MS:
            self._kept.popleft()

    def typical_ms(self) -> int:
        """Return the upper quartile. It ignores a rare pause but, unlike the median, reveals a
        process that is stopped half the time."""
        times = sorted(it.took_ms for it in self._kept)
        return times[(len(times) - 1) * 3 // 4] if times else 0

    def fastest_ms(self) -> int:
        return min((it.took_ms for it in self._kept), default=0)

    def load_bytes(self) -> int:
        return max((it.load_bytes for it in self._kept), default=0)


class _Ping(NamedTuple):
    number: int
    sent_ms: int
    size: int
    received: int


class LinkMeter:
    """The pings that this server has sent to one peer.

    The argument ``received`` is a running count of bytes from all peers, because their links may
    share a bottleneck. What arrives while a ping is unanswered is that ping's *load*.
    """

    def __init__(self) -> None:
        self._number = 0
        self._unanswered: deque[_Ping] = deque()
        self._small = _Results()
        self._trips_ms: deque[int] = deque(maxlen=DISTANCE_PINGS)
        self._large: _Ping | None = None
        self._large_sent_ms: int | None = None
        self._large_took_ms = self._large_size = 0
        self._bytes_per_ms = 0
        self.losses = 0
        """The number of large pings that were lost since the last one that arrived."""
        self.tested_ms: int | None = None
        """The send time of the last answered large ping."""

    def send(self, now_ms: int, size: int, received: int) -> int:
        """Record a ping with ``size`` bytes of padding, and return its number."""
        self._number += 1
        ping = _Ping(self._number, now_ms, size, received)
        if len(self._unanswered) == UNANSWERED_MAX:
            del self._unanswered[1]  # Keep the oldest ping, which ``waiting_ms`` needs.
        self._unanswered.append(ping)
        if size:
            self._large, self._large_sent_ms, self._large_size = ping, now_ms, size
        return ping.number

    def answered(self, number: int, now_ms: int, received: int) -> None:
        """Record an answer. The link is ordered, so earlier pings without one were lost."""
        if number > self._number:
            return  # The ping was sent before this server restarted.
        while self._unanswered and self._unanswered[0].number <= number:
            ping = self._unanswered.popleft()
            if ping.number == number and not ping.size:
                self._small.add(now_ms, now_ms - ping.sent_ms, received - ping.received)
                self._trips_ms.append(now_ms - ping.sent_ms)
        large = self._large
        if large is None or number < large.number:
            return
        self._large = None
        if number == large.number:
            self._large_took_ms = now_ms - large.sent_ms
            self._bytes_per_ms = self._rate(large, now_ms)
            self.losses, self.tested_ms = 0, large.sent_ms
        else:
            self._bytes_per_ms = 0
            self.losses += 1

    def _rate(self, large: _Ping, now_ms: int) -> int:
        transfer_ms = now_ms - large.sent_ms - self._small.fastest_ms()
        return max(1, large.size // max(1, transfer_ms))

    def large_size_due(
        self, now_ms: int, *, is_urgent: bool, is_leader_blocked: bool = False
    ) -> int:
        """The size of the large ping to send now, or 0.

        No large ping is sent if the link is blocked or the peer has never answered. Such a link may
        lose any ping, and the loss would wrongly be blamed on the size.
        """
        if self._large is not None or self._small.is_empty or self.waiting_ms(now_ms) >= BLOCKED_MS:
            return 0
        if self._large_sent_ms is None:
            return LARGE_BYTES
        since_ms = now_ms - self._large_sent_ms
        pause_ms = max(URGENT_INTERVAL_MS, URGENT_SHARE * self._large_took_ms)
        if is_urgent and not self.losses:
            if is_leader_blocked and self._large_took_ms < BURST_MS:
                return max(URGENT_BYTES, min(2 * self._large_size, BURST_BYTES))
            if since_ms >= pause_ms:
                return URGENT_BYTES
        doublings = min(max(0, self.losses - 1), 8)
        is_due = since_ms >= min(TEST_INTERVAL_MS << doublings, TEST_INTERVAL_MS_MAX)
        return LARGE_BYTES if is_due else 0

    def distance_ms(self) -> int:
        """The link's base latency: its shortest recent round trip. Distance delays every ping,
        whereas a brief queue, packet loss or a CPU limit delays only some."""
        return min(self._trips_ms, default=0)

    def waiting_ms(self, now_ms: int) -> int:
        return now_ms - self._unanswered[0].sent_ms if self._unanswered else 0

    def speed(self, now_ms: int, received: int) -> LinkSpeed:
        rate, load = self._bytes_per_ms, self._small.load_bytes()
        if self._large is not None:
            rate = min(rate, self._rate(self._large, now_ms))
        if self._unanswered:
            load = max(load, received - self._unanswered[0].received)
        return LinkSpeed(max(self._small.typical_ms(), self.waiting_ms(now_ms)), rate, max(0, load))


class DiskMeter:
    """Times the test writes to this server's log."""

    def __init__(self) -> None:
        self._results = _Results()
        self._began_ms: int | None = None
        self._ended_ms = 0
        self.tested_ms: int | None = None
        """When the last finished test began."""

    def is_due(self, now_ms: int, *, is_urgent: bool) -> bool:
        """Whether to begin a test write. Real writes wait behind a test. To leave them time, urgent
        tests are separated by a pause as long as one sync, up to BLOCKED_MS."""
        if self._began_ms is not None:
            return False
        if self.tested_ms is None or now_ms - self.tested_ms >= TEST_INTERVAL_MS:
            return True
        return is_urgent and now_ms - self._ended_ms >= min(self.sync_ms(now_ms), BLOCKED_MS)

    def began(self, now_ms: int) -> None:
        self._began_ms = now_ms

    def ended(self, now_ms: int) -> None:
        assert self._began_ms is not None
        self._results.add(now_ms, now_ms - self._began_ms)
        self.tested_ms, self._began_ms, self._ended_ms = self._began_ms, None, now_ms

    def sync_ms(self, now_ms: int) -> int:
        waiting_ms = 0 if self._began_ms is None else now_ms - self._began_ms
        return max(self._results.typical_ms(), waiting_ms)
