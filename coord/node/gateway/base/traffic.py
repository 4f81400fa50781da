"""Counts client traffic and samples latency for metrics, ``cons``, ``stat`` and ``mntr``.

Only some requests are *timed*, that is, have their latency measured. A connection has at most one
timed request at a time, and starts at most about one measurement per timer tick. This avoids
reading the clock for every request of a busy connection.
"""

from __future__ import annotations

from collections import defaultdict
from collections.abc import Sequence
from typing import TYPE_CHECKING, Any, Final, Protocol

from coord.model.histogram import Histogram
from coord.node.gateway.base.limit_hits import LimitHits
from coord.node.gateway.base.role_refusals import RoleRefusals

if TYPE_CHECKING:
    from collections.abc import Callable, Iterable

    from coord.node.ports import Clock


LATENCY_BOUNDS_MS: Final[tuple[int, ...]] = (
    0, 1, 2, 5, 10, 20, 50, 100, 200, 500, 1_000, 2_000, 5_000,
)  # fmt: skip
"""The upper bounds of the latency histogram's buckets. Latencies are measured in whole
milliseconds, so they can be 0."""
SLOW_MS: Final = 500

Items = Sequence[tuple[int, Any, int, int]]
"""Requests that arrived together, each as (xid, request, seq, acked). For a native write, ``seq``
is its sequence number, and ``acked`` is the number up to which the client has received the results
of its writes."""


class Handshake:
    """Stands for a proposed handshake in the sample of requests. The ``Connect`` request is not
    counted, because a handshake that is refused writes nothing to the log."""


_HANDSHAKE: Final[Items] = ((0, Handshake(), 0, 0),)


class Latencies:
    """Latency statistics of the timed requests, in whole milliseconds."""

    __slots__ = ("count", "last", "max", "min", "sum")

    def __init__(self) -> None:
        self.count = self.sum = self.min = self.max = self.last = 0

    def add(self, ms: int) -> None:
        self.min = min(ms, self.min) if self.count else ms
        self.max = max(ms, self.max)
        self.count += 1
        self.sum += ms
        self.last = ms

    @property
    def average(self) -> float:
        return self.sum / self.count if self.count else 0.0


class Traffic:
    """The counters of one connection."""

    __slots__ = (
        "asked_ms",
        "awaited",
        "last_request",
        "last_revision",
        "last_sent_ms",
        "latencies",
        "opened_wall_ms",
        "received",
        "sent",
        "tick_ms",
        "timed",
    )

    def __init__(self) -> None:
        self.received = 0
        self.sent = 0
        """The number of frames sent, such as replies and events."""
        self.opened_wall_ms = 0
        self.tick_ms = -1
        """The cached time (``Liveness.now_ms``) at which the last request arrived."""
        self.last_request: type | None = None
        """The type of a recent request, which ``cons`` shows as the last operation."""
        self.awaited = 0
        """The value of ``received`` just after the timed request arrived, or 0 if no request is
        being timed."""
        self.timed: type = object
        """The type of the timed request."""
        self.asked_ms = 0
        """When the timed request arrived."""
        self.last_sent_ms = 0
        self.last_revision = 0
        """The applied revision when the last timed request was answered."""
        self.latencies = Latencies()

    def count_sent(self, frames: int) -> None:
        self.sent += frames

    def reset(self) -> None:
        """Reset the counters, and discard the latency measurement in progress."""
        self.received = self.sent = self.awaited = 0
        self.latencies = Latencies()


class Counted(Protocol):
    traffic: Traffic


class NodeTraffic:
    """The traffic of all of a gateway's connections, including closed ones.

    Each total is the sum of the open connections' counters plus an offset (``_received`` or
    ``_sent``). Closing or resetting a connection adds its counts to the offsets. ``reset`` lowers
    the offsets so that the totals become 0.
    """

    def __init__(self, clock: Clock) -> None:
        self.latencies = Latencies()
        self.asked: dict[type, int] = defaultdict(int)
        """The number of requests by type. A malformed request counts under the type that the codec
        decoded it to, such as an error class or ``HangUp``."""
        self.handshakes = 0
        """The number of log entries that were proposed to open or attach a session."""
        self.by_kind: dict[type, Histogram] = {}
        """The latencies of the timed requests by type. They are never reset."""
        self.slow: dict[type, int] = defaultdict(int)
        """The number of timed requests that took longer than SLOW_MS, by type."""
        self.limits = LimitHits(clock)
        self.role_refusals = RoleRefusals(clock)
        self.sample: Callable[[Any, Items], None] | None = None
        """A callback that is given a connection and its requests as they arrive. It is None
        unless a client such as ``coord top`` has recently asked for an activity report."""
        self._weigh: Callable[[Any, int], None] | None = None
        """A callback that is given the connection and size of the first write after
        ``_skipped_bytes``. It is set while ``sample`` is."""
        self._skipped_bytes = 0
        self._clock = clock
        self._received = 0
        self._sent = 0

    def opened(self, traffic: Traffic) -> None:
        traffic.opened_wall_ms = self._clock.wall_ms()

    def start_sampling(
        self, sample: Callable[[Any, Items], None], weigh: Callable[[Any, int], None]
    ) -> None:
        self.sample, self._weigh = sample, weigh

    def stop_sampling(self) -> None:
        self.sample = self._weigh = None

    def skip_bytes(self, count: int) -> None:
        self._skipped_bytes = count

    def proposed(self, conn: Counted, size: int) -> None:
        """Count a command of ``size`` bytes that a connection adds to the log."""
        if self._weigh is not None:
            self._skipped_bytes -= size
            if self._skipped_bytes < 0:
                self._weigh(conn, size)

    def proposed_handshake(self, conn: Counted, size: int) -> None:
        self.handshakes += 1
        if self.sample is not None:
            self.sample(conn, _HANDSHAKE)
        self.proposed(conn, size)

    def received(self, conn: Counted, items: Items, tick_ms: int) -> None:
        traffic = conn.traffic
        traffic.received += len(items)
        if self.sample is not None:
            self.sample(conn, items)
        if traffic.tick_ms != tick_ms and items:
            self._arrived(traffic, type(items[-1][1]), tick_ms)

    def _arrived(self, traffic: Traffic, request: type, tick_ms: int) -> None:
        """Start to time the connection's newest request, unless another is being timed."""
        traffic.tick_ms = tick_ms
        traffic.last_request = request
        if not traffic.awaited:
            traffic.awaited = traffic.received
            traffic.timed = request
            traffic.asked_ms = self._clock.monotonic_ms()

    def answered(self, traffic: Traffic, backlog: int, revision: int) -> None:
        """Record the timed request's latency if ``backlog``, the number of pending requests,
        suggests that it has been answered. Call this only while a request is being timed."""
        if traffic.received - backlog >= traffic.awaited:
            now_ms = self._clock.monotonic_ms()
            traffic.awaited = 0
            traffic.last_sent_ms = now_ms
            traffic.last_revision = revision
            elapsed_ms = now_ms - traffic.asked_ms
            traffic.latencies.add(elapsed_ms)
            self.latencies.add(elapsed_ms)
            self._observe(traffic.timed, elapsed_ms)

    def _observe(self, kind: type, elapsed_ms: int) -> None:
        histogram = self.by_kind.get(kind)
        if histogram is None:
            histogram = self.by_kind[kind] = Histogram(LATENCY_BOUNDS_MS)
        histogram.observe(elapsed_ms)
        if elapsed_ms > SLOW_MS:
            self.slow[kind] += 1

    def left(self, traffic: Traffic) -> None:
        """Reset a connection's counters, but keep its counts in the server's totals."""
        self._received += traffic.received
        self._sent += traffic.sent
        traffic.reset()

    def totals(self, connections: Iterable[Counted]) -> tuple[int, int]:
        """Return the totals (requests received, frames sent), given all open connections."""
        received, sent = self._received, self._sent
        for conn in connections:
            received += conn.traffic.received
            sent += conn.traffic.sent
        return received, sent

    def reset_connections(self, connections: Iterable[Counted]) -> None:
        """Reset each connection's counters without changing the server's totals."""
        for conn in connections:
            self.left(conn.traffic)

    def reset(self, connections: Iterable[Counted]) -> None:
        """Reset the server's totals without changing the connections' counters."""
        received, sent = self.totals(connections)
        self._received -= received
        self._sent -= sent
        self.latencies = Latencies()
