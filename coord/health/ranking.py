"""Shortens the list of clients in ``coord top`` without losing those that stand out."""

from __future__ import annotations

from collections.abc import Callable, Sequence
from heapq import nlargest
from typing import TypeVar

Row = TypeVar("Row")


def shortened(
    rows: Sequence[Row], count: int, measures: Callable[[Row], Sequence[float]]
) -> list[Row]:
    """Return up to ``count`` of ``rows``, which are sorted busiest first, in the same order.

    The first row is always kept. Next come the leading rows by each of the ``measures``, so that a
    client that sends few requests, but large ones, is not displaced by many ordinary clients. Each
    measure gets a tenth of the places, and at least one. The busiest rows fill the rest.
    """
    if len(rows) <= count:
        return list(rows)
    kept = [0]
    for values in zip(*map(measures, rows), strict=True):
        leading = nlargest(max(1, count // 10), range(len(rows)), key=values.__getitem__)
        kept += [at for at in leading if values[at]]
    chosen = list(dict.fromkeys([*kept, *range(count)]))[:count]
    return [rows[at] for at in sorted(chosen)]
