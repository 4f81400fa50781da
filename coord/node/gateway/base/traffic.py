"""Counts client traffic and samples latency for metrics, ``cons``, ``stat`` and ``mntr``.

Counters are updated per socket read and write. A connection times one request at a time and starts
at most one sample per tick, so the cost of reading the clock does not grow with the request rate.
"""

from __future__ import annotations

from collections import defaultdict
from typing import TYPE_CHECKING, Any, Final, Protocol

from coord.model.histogram import Histogram
from coord.node.gateway.base.limit_hits import LimitHits

if TYPE_CHECKING:
    from collections.abc import Callable, Iterable, Sequence

    from coord.node.ports import Clock


LATENCY_BOUNDS_MS: Final[tuple[int, ...]] = (
    0, 1, 2, 5, 10, 20, 50, 100, 200, 500, 1_000, 2_000, 5_000,
)  # fmt: skip
"""0: less than one millisecond."""
SLOW_MS: Final = 500
"""An answer that took longer is counted as slow."""


class Latencies:
    """Whole milliseconds of the requests that were timed."""

    __slots__ = ("count", "last", "max", "min", "sum")

    def __init__(self) -> None:
        self.count = self.sum = self.min = self.max = self.last = 0

    def add(self, ms: int) -> None:
        """One more."""
        self.min = min(ms, self.min) if self.count else ms
        self.max = max(ms, self.max)
        self.count += 1
        self.sum += ms
        self.last = ms

    @property
    def average(self) -> float:
        """0.0 of none."""
        return self.sum / self.count if self.count else 0.0


class Traffic:
    """One connection's. The gateway counts here directly."""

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
        """Requests."""
        self.sent = 0
        """Replies and events."""
        self.opened_wall_ms = 0
        self.tick_ms = -1
        """The tick in which a request was looked at last."""
        self.last_request: type | None = None
        """Its kind."""
        self.awaited = 0
        """The request being timed is the how-manyth of ``received``; 0: none is."""
        self.timed: type = object
        """Its kind."""
        self.asked_ms = 0
        """When it came."""
        self.last_sent_ms = 0
        self.last_revision = 0
        """Of the reply to it."""
        self.latencies = Latencies()

    def reset(self) -> None:
        """Count from here on; what is being timed began before and is dropped."""
        self.received = self.sent = self.awaited = 0
        self.latencies = Latencies()


class Counted(Protocol):
    """A connection with its counters."""

    traffic: Traffic


class NodeTraffic:
    """That of all connections, those gone included. ``_received`` and ``_sent`` hold what the
    connections' own counters no longer do, less what was reset."""

    def __init__(self, clock: Clock) -> None:
        self.latencies = Latencies()
        self.asked: dict[type, int] = defaultdict(int)
        """Requests by kind, all of them; a malformed one counts under its error's."""
        self.by_kind: dict[type, Histogram] = {}
        """Latencies of those that were timed. Never reset."""
        self.slow: dict[type, int] = defaultdict(int)
        """Those of them that took longer than SLOW_MS."""
        self.limits = LimitHits(clock)
        self.sample: Callable[[Any, Sequence[tuple[int, Any, int, int]]], None] | None = None
        """Takes a connection and the requests of one socket read. Set while ``coord top`` runs."""
        self._clock = clock
        self._received = 0
        self._sent = 0

    def opened(self, traffic: Traffic) -> None:
        """A connection begins."""
        traffic.opened_wall_ms = self._clock.wall_ms()

    def arrived(self, traffic: Traffic, request: type, tick_ms: int) -> None:
        """First read of a connection in this tick; ``request``: the kind of its last request."""
        traffic.tick_ms = tick_ms
        traffic.last_request = request
        if not traffic.awaited:
            traffic.awaited = traffic.received
            traffic.timed = request
            traffic.asked_ms = self._clock.monotonic_ms()

    def answered(self, traffic: Traffic, backlog: int, revision: int) -> None:
        """Something leaves for a connection of which a request is being timed."""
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
        """A connection has ended: what went through it did so all the same."""
        self._received += traffic.received
        self._sent += traffic.sent
        traffic.reset()

    def totals(self, connections: Iterable[Counted]) -> tuple[int, int]:
        """(requests received, replies and events sent); ``connections``: those that are open."""
        received, sent = self._received, self._sent
        for conn in connections:
            received += conn.traffic.received
            sent += conn.traffic.sent
        return received, sent

    def reset_connections(self, connections: Iterable[Counted]) -> None:
        """Each connection counts from here on; the node's totals go on."""
        for conn in connections:
            self.left(conn.traffic)

    def reset(self, connections: Iterable[Counted]) -> None:
        """The node's totals count from here on; those of connections go on."""
        received, sent = self.totals(connections)
        self._received -= received
        self._sent -= sent
        self.latencies = Latencies()
