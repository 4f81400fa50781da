"""Estimates the busiest paths and clients from a random sample of requests, for ``coord top``.

To limit the cost, the sampling rate falls as the load rises, and at most SAMPLES_KEPT samples are
kept. Bytes are sampled apart from requests, because a sample of requests would miss a few large
writes among many small requests.
"""

from __future__ import annotations

from collections import defaultdict, deque
from enum import IntEnum
from heapq import nlargest
from math import expm1, log
from typing import TYPE_CHECKING, Any, Final, NamedTuple

from coord.model.operations import SEQUENCED, Effect, with_effect
from coord.node.gateway.base.client_totals import (
    ROWS_MAX,
    TEXT_CHARS_MAX,
    Census,
    Load,
    Row,
    Source,
    rows_of,
)
from coord.node.gateway.base.traffic import Handshake

if TYPE_CHECKING:
    from collections.abc import Callable, Collection, Container, Sequence

    from coord.node.gateway.base.connection import Connection
    from coord.node.gateway.base.traffic import NodeTraffic
    from coord.node.ports import Clock

ADJUST_MS: Final = 1_000
SAMPLES_PER_ADJUSTMENT: Final = 400
BYTE_SAMPLES_PER_ADJUSTMENT: Final = 100
SAMPLES_KEPT: Final = 4_096
WINDOW_MS_MAX: Final = 10_000
LINGER_MS: Final = 10_000
"""Sampling stops if ``coord top`` is this late in asking for its next report."""
REUSE_MS: Final = 100
"""A report is reused for this long, because computing one takes milliseconds."""
_DRAWS: Final = 2**20

WRITES: Final = with_effect(Effect.WRITE)
READS: Final = with_effect(Effect.ZNODE_READ, Effect.READ)


class _Measure(IntEnum):
    READS = 0
    WRITES = 1
    HANDSHAKES = 2
    BYTES = 3


_MEASURES: Final[dict[type, _Measure]] = {
    **dict.fromkeys(READS, _Measure.READS),
    **dict.fromkeys(SEQUENCED, _Measure.WRITES),
    Handshake: _Measure.HANDSHAKES,
}


class _Sample(NamedTuple):
    at_ms: int
    measure: _Measure
    source: Source
    weight: int
    """How many requests or bytes this sample stands for."""
    path: str
    operations: int


class Busiest(NamedTuple):
    """The estimated load during the last ``span_ms``: [reads, writes] by path, and the totals by
    client. Each has up to ROWS_MAX items, busiest first."""

    span_ms: int
    paths: dict[str, list[int]]
    clients: list[Row]


class Sampler:
    def __init__(
        self,
        traffic: NodeTraffic,
        connections: Collection[Connection],
        attached: Container[int],
        clock: Clock,
        jitter: Callable[[int], int],
    ) -> None:
        self._traffic = traffic
        self._connections = connections
        self._attached = attached
        self._clock = clock
        self._jitter = jitter
        self._samples: deque[_Sample] = deque(maxlen=SAMPLES_KEPT)
        self._reports: dict[int, tuple[int, Busiest]] = {}
        """For each window length in ms, the time when its latest report was computed and the
        report."""
        self._since_ms = self._until_ms = 0
        self._stride = 1
        """The mean number of requests per sample."""
        self._weight = 1
        """The number of requests that the next sample will stand for."""
        self._skip = 0
        self._seen = self._taken = 0
        self._byte_stride = 1
        """The mean number of bytes between two samples of bytes."""
        self._weighed = self._weighed_bytes = 0
        self._sources: dict[Connection, Source] = {}
        """The connections that were sampled since the last adjustment."""
        self._earlier_sources: dict[Connection, Source] = {}
        """Those of the period before. Both are described again before they are counted or
        forgotten, because a session's id and a ZooKeeper client's login follow the handshake."""
        self._census: tuple[int, Census] | None = None

    def report(self, interval_ms: int) -> Busiest:
        """Report on roughly the last ``interval_ms`` (at most WINDOW_MS_MAX), and keep sampling for
        another interval plus LINGER_MS."""
        now_ms = self._clock.monotonic_ms()
        if self._traffic.sample is None:
            self._traffic.start_sampling(self._sample, self._weigh)
            self._since_ms = now_ms
        self._until_ms = max(self._until_ms, now_ms + interval_ms + LINGER_MS)
        window_ms = min(WINDOW_MS_MAX, -(-interval_ms // 1_000) * 1_000)
        kept = self._reports.get(window_ms)
        if kept is None or now_ms - kept[0] >= REUSE_MS:
            kept = self._reports[window_ms] = now_ms, self._count(now_ms, window_ms)
        return kept[1]

    def adjust(self) -> None:
        """Called every ADJUST_MS: adapt the sampling rate to the load, and stop sampling once
        reports are no longer requested."""
        self._stride = max(1, self._seen // SAMPLES_PER_ADJUSTMENT)
        self._seen = self._taken = 0
        if self._skip >= 2 * self._stride:
            self._skip, self._weight = 0, self._stride
        if self._byte_stride > 1:
            used = min(1, self._weighed / BYTE_SAMPLES_PER_ADJUSTMENT)
            self._byte_stride = max(1, int(self._byte_stride * used))
            self._skip_bytes()
        self._weighed = self._weighed_bytes = 0
        for conn, source in self._earlier_sources.items():
            source.update(conn)
        self._earlier_sources, self._sources = self._sources, {}
        if self._clock.monotonic_ms() > self._until_ms:
            self._traffic.stop_sampling()
            self._samples.clear()
            self._reports.clear()
            self._census = None

    def _sample(self, conn: Connection, items: Sequence[tuple[int, Any, int, int]]) -> None:
        count, at = len(items), self._skip
        self._seen += count
        while at < count:
            self._take(conn, items[at][1])
            self._taken += 1
            if self._taken % SAMPLES_PER_ADJUSTMENT == 0:
                self._stride *= 2  # In a burst, sample less without waiting for ``adjust``.
            self._weight = self._stride
            # The gap between samples is random. If a client repeats a sequence of requests, a fixed
            # gap could pick the same request every time.
            at += 1 + self._jitter(2 * self._stride - 1)
        self._skip = at - count

    def _take(self, conn: Connection, request: Any) -> None:
        measure = _MEASURES.get(type(request))
        if measure is None:
            return
        parts = getattr(request, "operations", None) or getattr(request, "reads", None) or [request]
        path = getattr(parts[self._jitter(len(parts))], "path", "")
        if len(path) > TEXT_CHARS_MAX:
            path = path[:TEXT_CHARS_MAX] + "…"
        self._keep(conn, measure, self._weight, path, self._weight * len(parts))

    def _weigh(self, conn: Connection, size: int) -> None:
        """Sample a write of ``size`` bytes, which holds the byte that ``_skip_bytes`` chose."""
        chance = -expm1(-size / self._byte_stride)
        weight = round(size / chance)
        self._keep(conn, _Measure.BYTES, weight, "", 0)
        self._weighed += 1
        self._weighed_bytes += weight
        if self._weighed % BYTE_SAMPLES_PER_ADJUSTMENT == 0:
            self._byte_stride = max(2 * self._byte_stride, self._weighed_bytes // self._weighed)
        self._skip_bytes()

    def _skip_bytes(self) -> None:
        """Choose the next byte to sample. The gap is exponentially distributed, so that every byte
        has the same chance, and a write several times the stride's size is all but certain."""
        gap = -log((1 + self._jitter(_DRAWS)) / _DRAWS) * self._byte_stride
        self._traffic.skip_bytes(int(gap))

    def _keep(
        self, conn: Connection, measure: _Measure, weight: int, path: str, operations: int
    ) -> None:
        source = self._sources.get(conn)
        if source is None:
            earlier = self._earlier_sources.pop(conn, None)
            source = self._sources[conn] = earlier or Source(conn)
        now_ms = self._clock.monotonic_ms()
        self._samples.append(_Sample(now_ms, measure, source, weight, path, operations))

    def _count(self, now_ms: int, window_ms: int) -> Busiest:
        start_ms = max(self._since_ms, now_ms - window_ms)
        if len(self._samples) == SAMPLES_KEPT:
            start_ms = max(start_ms, self._samples[0].at_ms)
        if self._census is None or now_ms - self._census[0] >= REUSE_MS:
            self._census = now_ms, Census(self._connections)
        for conn, source in (self._earlier_sources | self._sources).items():
            source.update(conn)
        paths: dict[str, list[int]] = {}
        loads: dict[Source, Load] = defaultdict(Load)
        reads, handshakes, size = _Measure.READS, _Measure.HANDSHAKES, _Measure.BYTES
        for at_ms, measure, source, weight, path, operations in reversed(self._samples):
            if at_ms < start_ms:
                break
            load = loads[source]
            if measure is reads:
                load.reads += weight
            elif measure is size:
                load.written_bytes += weight
                load.weighed += 1
            else:
                load.writes += weight
                if measure is handshakes:
                    load.handshakes += weight
            if path:
                paths.setdefault(path, [0, 0])[measure is not reads] += operations
        busiest = dict(nlargest(ROWS_MAX, paths.items(), key=lambda item: sum(item[1])))
        return Busiest(now_ms - start_ms, busiest, rows_of(loads, self._census[1], self._attached))
