"""Merges in-memory changes over the records of a key-value engine."""

from __future__ import annotations

from bisect import bisect_left, bisect_right, insort
from collections.abc import Callable, Iterator, Mapping
from itertools import islice
from operator import itemgetter

Layer = dict[bytes, bytes | None]
"""Key to record; None: deleted."""
Gaps = list[tuple[bytes, bytes]]
"""Disjoint ranges of keys, start <= key < stop, in order."""
Ranges = list[tuple[bytes, bytes | None]]
"""The same, but the last may have no end."""


class SortedLayer:
    """A layer whose keys are found by range. Writing to the layer costs nothing more: keys that
    came since somebody last looked are its newest, and are sorted in by whoever looks next.

    Invariant: ``_keys`` are the oldest of the layer. Whoever deletes any calls ``forget``.
    """

    __slots__ = ("_keys", "gaps", "records")

    def __init__(self, records: Layer) -> None:
        self.records = records
        self.gaps: Gaps = []
        """Ranges that have no record when the layer is laid over the engine; see ``gaps``."""
        self._keys: list[bytes] = []

    def copy(self) -> SortedLayer:
        """A layer that later writes to this one do not change."""
        copied = SortedLayer(self.records.copy())
        copied._keys, copied.gaps = self._keys.copy(), self.gaps.copy()
        return copied

    def forget(self) -> None:
        """Keys have gone."""
        self._keys.clear()

    def within(self, start: bytes, stop: bytes | None) -> list[bytes]:
        """Keys with start <= key < stop, ascending."""
        keys = self._keys
        added = len(self.records) - len(keys)
        if added:
            self._sort_in(list(islice(reversed(self.records), added)))
        low = bisect_left(keys, start)
        return keys[low : len(keys) if stop is None else bisect_left(keys, stop, low)]

    def around_gaps(self, start: bytes, stop: bytes | None) -> Ranges:
        """The parts of a range that can have records."""
        ranges: Ranges = []
        for at in range(bisect_right(self.gaps, start, key=itemgetter(1)), len(self.gaps)):
            low, high = self.gaps[at]
            if stop is not None and low >= stop:
                break
            if start < low:
                ranges.append((start, low))
            start = high
        if stop is None or start < stop:
            ranges.append((start, stop))
        return ranges

    def _sort_in(self, added: list[bytes]) -> None:
        keys = self._keys
        if len(added) > len(keys) >> 7:
            keys += added
            keys.sort()
            return
        # One at a time is faster for a few: sorting compares every key.
        for key in added:
            insort(keys, key)


def laid_over(
    base: Iterator[tuple[bytes, bytes]],
    layer: Mapping[bytes, bytes | None],
    start: bytes,
    stop: bytes | None,
    *,
    descending: bool = False,
) -> Iterator[tuple[bytes, bytes]]:
    """``base``, which are the engine's records from ``start`` to before ``stop``, with those of
    ``layer`` in the same range."""
    inside = ((k, v) for k, v in layer.items() if start <= k and (stop is None or k < stop))
    changed = sorted(inside, reverse=descending)
    return merged(base, changed, descending=descending) if changed else base


def _as_is(_key: bytes, record: bytes) -> bytes:
    return record


def merged(
    base: Iterator[tuple[bytes, bytes]],
    changed: list[tuple[bytes, bytes | None]],
    *,
    descending: bool,
    finish: Callable[[bytes, bytes], bytes] = _as_is,
) -> Iterator[tuple[bytes, bytes]]:
    """``base`` with ``changed`` laid over it; both in the same order. ``finish`` is applied to a
    changed record only when the scan reaches it."""
    at = 0
    for found in base:
        key = found[0]
        while at < len(changed) and (changed[at][0] > key if descending else changed[at][0] < key):
            name, record = changed[at]
            at += 1
            if record is not None:
                yield name, finish(name, record)
        if at < len(changed) and changed[at][0] == key:
            record = changed[at][1]
            at += 1
            if record is not None:
                yield key, finish(key, record)
        else:
            yield found
    for name, record in changed[at:]:
        if record is not None:
            yield name, finish(name, record)
