"""Lets scans skip the records that a large commit has deleted but the engine still holds.

Without that, even the shortest listing of an emptied directory reads all its former children until
the commit is flushed.
"""

from __future__ import annotations

from bisect import bisect_left, bisect_right
from collections.abc import Callable, Generator, Iterator
from operator import itemgetter
from typing import Final

from coord.store.engine.kv import ReadTxn, Table
from coord.store.engine.layers import Gaps, Layer, Ranges, SortedLayer

GAP_KEYS_MIN: Final = 4
"""Reading fewer records is as fast as a seek."""
STEP_KEYS: Final = 512
SEEK_KEYS: Final = 4
"""What a seek counts toward a step."""


def find_gaps(
    engine: Callable[[], ReadTxn], table: Table, layer: SortedLayer
) -> Generator[None, None, Gaps]:
    """The ranges that the layer's deletes have emptied. The layer must not change meanwhile."""
    records, keys = layer.records, layer.within(b"", None)
    gaps: Gaps = []
    at = end = 0
    work = len(keys)  # Sorting them has taken a step.
    while at < len(keys):
        if work >= STEP_KEYS:
            work = 0
            yield
        end, following = max(at, end), at + 1
        while end < min(len(keys) - 1, at + STEP_KEYS) and records[keys[end]] is None:
            end += 1
        if end - at >= GAP_KEYS_MIN:
            start, work = keys[at], work + SEEK_KEYS
            stop = _first_survivor(engine().scan_keys(table, start, keys[end]), layer) or keys[end]
            following = bisect_left(keys, stop, at, end)
            if gaps and gaps[-1][1] == start:
                gaps[-1] = (gaps[-1][0], stop)
            elif following - at >= GAP_KEYS_MIN:
                gaps.append((start, stop))
        at, work = following, work + following - at
    return gaps


def _first_survivor(stored: Iterator[bytes], layer: SortedLayer) -> bytes | None:
    return next((key for key in stored if key not in layer.records), None)


def split_gaps(gaps: Gaps, written: Layer) -> None:
    """Take the keys of new records out of the gaps."""
    for key, record in written.items():
        at = bisect_right(gaps, key, key=itemgetter(1))
        if record is not None and at < len(gaps) and gaps[at][0] <= key:
            halves = ((gaps[at][0], key), (key + b"\0", gaps[at][1]))
            gaps[at : at + 1] = [(low, high) for low, high in halves if low < high]


def scan_ranges(txn: ReadTxn, table: Table, ranges: Ranges) -> Iterator[tuple[bytes, bytes]]:
    """``txn.scan`` of each range."""
    for start, stop in ranges:
        yield from txn.scan(table, start, stop)
