"""Merges in-memory changes over the records of a key-value engine."""

from __future__ import annotations

from bisect import bisect_left, insort
from collections.abc import Callable, Iterator, Mapping
from itertools import islice

Layer = dict[bytes, bytes | None]
"""Key to record; None: deleted."""


class SortedLayer:
    """A layer whose keys are found by range. Writing to the layer costs nothing more: keys that
    came since somebody last looked are its newest, and are sorted in by whoever looks next.

    Invariant: ``_keys`` are the oldest of the layer. Whoever deletes any calls ``forget``.
    """

    __slots__ = ("_keys", "records")

    def __init__(self, records: Layer) -> None:
        self.records = records
        self._keys: list[bytes] = []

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
