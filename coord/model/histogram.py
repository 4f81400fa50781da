"""A fixed-bucket histogram for durations."""

from __future__ import annotations

from bisect import bisect_left
from collections.abc import Sequence


class Histogram:
    """Counts values in buckets. One thread may record while others read."""

    __slots__ = ("bounds", "counts", "total")

    def __init__(self, bounds: Sequence[float]) -> None:
        """``bounds`` are the buckets' ascending, inclusive upper bounds."""
        self.bounds = tuple(bounds)
        self.counts = [0] * (len(self.bounds) + 1)
        """Non-cumulative bucket counts. The last is for values above all bounds."""
        self.total = 0.0

    def observe(self, value: float) -> None:
        self.counts[bisect_left(self.bounds, value)] += 1
        self.total += value


def quantile(bounds: Sequence[float], counts: Sequence[int], share: float) -> float | None:
    """The upper bound of the bucket that holds the quantile ``share``, or ``bounds[-1]`` if the
    quantile is above all bounds. None if ``share`` or all counts are 0."""
    rest = share * sum(counts)
    if not rest:
        return None
    for bound, count in zip(bounds, counts, strict=False):
        rest -= count
        if rest <= 0:
            return bound
    return bounds[-1]
