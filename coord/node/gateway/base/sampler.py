"""Estimates the busiest paths and clients from a random sample of requests, for ``coord top``.

To limit the cost, the sampling rate falls as the load rises, and at most SAMPLES_KEPT samples are
kept.
"""

from __future__ import annotations

from collections import deque
from heapq import nlargest
from typing import TYPE_CHECKING, Any, Final, NamedTuple, TypeVar

from coord.model.operations import Effect, with_effect

if TYPE_CHECKING:
    from collections.abc import Callable, Sequence

    from coord.node.gateway.base.connection import Connection
    from coord.node.gateway.base.traffic import NodeTraffic
    from coord.node.ports import Clock

ADJUST_MS: Final = 1_000
SAMPLES_PER_ADJUSTMENT: Final = 500
SAMPLES_KEPT: Final = 4_096
WINDOW_MS_MAX: Final = 10_000
LINGER_MS: Final = 10_000
"""Sampling stops if ``coord top`` is this late in asking for its next report."""
REUSE_MS: Final = 100
"""A report is reused for this long, because computing one takes milliseconds."""
ROWS_MAX: Final = 50
TEXT_CHARS_MAX: Final = 512

WRITES: Final = with_effect(Effect.WRITE)
READS: Final = with_effect(Effect.ZNODE_READ, Effect.READ)

Key = TypeVar("Key")
Client = tuple[str, int, str]
"""(client's address, session id, client's name)."""


class _Sample(NamedTuple):
    at_ms: int
    is_write: bool
    client: Client
    requests: int
    """How many requests this sample stands for."""
    path: str
    operations: int


class Busiest(NamedTuple):
    """The estimated [reads, writes] by path and by client during the last ``span_ms``. Each dict
    has up to ROWS_MAX items, busiest first."""

    span_ms: int
    paths: dict[str, list[int]]
    clients: dict[Client, list[int]]


class Sampler:
    def __init__(self, traffic: NodeTraffic, clock: Clock, jitter: Callable[[int], int]) -> None:
        self._traffic = traffic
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

    def report(self, interval_ms: int) -> Busiest:
        """Report on roughly the last ``interval_ms`` (at most WINDOW_MS_MAX), and keep sampling for
        another interval plus LINGER_MS."""
        now_ms = self._clock.monotonic_ms()
        if self._traffic.sample is None:
            self._traffic.start_sampling(self._sample)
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
        if self._clock.monotonic_ms() > self._until_ms:
            self._traffic.stop_sampling()
            self._samples.clear()
            self._reports.clear()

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
        kind = type(request)
        if kind not in READS and kind not in WRITES:
            return
        parts = getattr(request, "operations", None) or getattr(request, "reads", None) or [request]
        path = getattr(parts[self._jitter(len(parts))], "path", "")
        if len(path) > TEXT_CHARS_MAX:
            path = path[:TEXT_CHARS_MAX] + "…"
        client = conn.address, conn.session, conn.client[:TEXT_CHARS_MAX]
        now_ms, weight = self._clock.monotonic_ms(), self._weight
        self._samples.append(
            _Sample(now_ms, kind in WRITES, client, weight, path, weight * len(parts))
        )

    def _count(self, now_ms: int, window_ms: int) -> Busiest:
        start_ms = max(self._since_ms, now_ms - window_ms)
        if len(self._samples) == SAMPLES_KEPT:
            start_ms = max(start_ms, self._samples[0].at_ms)
        paths: dict[str, list[int]] = {}
        clients: dict[Client, list[int]] = {}
        for at_ms, is_write, client, requests, path, operations in reversed(self._samples):
            if at_ms < start_ms:
                break
            clients.setdefault(client, [0, 0])[is_write] += requests
            if path:
                paths.setdefault(path, [0, 0])[is_write] += operations
        return Busiest(now_ms - start_ms, _largest(paths), _largest(clients))


def _largest(counts: dict[Key, list[int]]) -> dict[Key, list[int]]:
    return dict(nlargest(ROWS_MAX, counts.items(), key=lambda item: sum(item[1])))
