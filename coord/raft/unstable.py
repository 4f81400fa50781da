"""The end of the log in memory: every entry not yet durable, and recent ones that are.

Kept as the runs they arrived in, so that a batch costs a few list operations however long it is.
"""

from __future__ import annotations

from bisect import bisect_right
from itertools import accumulate

from coord.raft.types import EntryKind, Index, LogSlice

_ENTRY_OVERHEAD = 48
_SLICE_OVERHEAD = 256


def size_of(payloads: list[bytes]) -> int:
    """Approximate memory of a run in bytes, so that bounds hold for tiny entries as well."""
    return sum(map(len, payloads)) + _ENTRY_OVERHEAD * len(payloads) + _SLICE_OVERHEAD


def sub_slice(entries: LogSlice, first: Index, last: Index) -> LogSlice:
    """Entries first..last of a run that covers them; the run itself if that is all of it."""
    start = first - entries.first
    stop = last - entries.first + 1
    assert 0 <= start < stop <= len(entries.payloads), "outside the slice"
    if start == 0 and stop == len(entries.payloads):
        return entries
    return LogSlice(first, entries.term, entries.kind, entries.payloads[start:stop])


def payload_bytes(entries: LogSlice) -> int:
    """Bytes of a run's payloads."""
    return sum(map(len, entries.payloads))


def limit_to_bytes(entries: LogSlice, max_bytes: int) -> LogSlice:
    """The longest prefix of a run within ``max_bytes`` of payload, at least one entry."""
    if payload_bytes(entries) <= max_bytes:
        return entries
    ends = list(accumulate(map(len, entries.payloads)))
    count = max(1, bisect_right(ends, max_bytes))
    return LogSlice(entries.first, entries.term, entries.kind, entries.payloads[:count])


def joins(entries: LogSlice, other: LogSlice) -> bool:
    """``other``, which follows ``entries``, may become one run with it."""
    return other.term == entries.term and other.kind is entries.kind is EntryKind.NORMAL


def joined(slices: list[LogSlice]) -> LogSlice:
    """The longest single run that consecutive runs begin with."""
    entries = slices[0]
    count = 1
    while count < len(slices) and joins(entries, slices[count]):
        count += 1
    if count == 1:
        return entries
    payloads = entries.payloads.copy()
    for other in slices[1:count]:
        payloads += other.payloads
    return LogSlice(entries.first, entries.term, entries.kind, payloads)


class Tail:
    """Consecutive runs from ``first`` up to ``last``; empty when ``last == first - 1``.

    Invariant: runs are contiguous, and their terms never decrease.
    """

    __slots__ = ("_firsts", "_sizes", "_slices", "bytes", "first", "last")

    def __init__(self, first: Index) -> None:
        self.first = first
        self.last = Index(first - 1)
        self.bytes = 0
        self._slices: list[LogSlice] = []
        self._firsts: list[int] = []
        self._sizes: list[int] = []

    def append(self, entries: LogSlice) -> int:
        """Add a run that starts right after the end; gives its size."""
        assert entries.first == self.last + 1, "a hole in the log"
        assert not self._slices or self._slices[-1].term <= entries.term, "terms go backwards"
        size = size_of(entries.payloads)
        self._slices.append(entries)
        self._firsts.append(entries.first)
        self._sizes.append(size)
        self.bytes += size
        self.last = entries.last
        return size

    def truncate(self, index: Index) -> None:
        """Drop ``index`` and everything after it."""
        if index <= self.first:
            self.restart(index)
            return
        at = self._position(index)
        kept = self._slices[at]
        self.bytes -= sum(self._sizes[at:])
        del self._slices[at:], self._firsts[at:], self._sizes[at:]
        self.last = Index(kept.first - 1)
        if kept.first < index:
            self.append(sub_slice(kept, kept.first, Index(index - 1)))

    def restart(self, first: Index) -> None:
        """Hold nothing; the next run starts at ``first``."""
        self._slices.clear()
        self._firsts.clear()
        self._sizes.clear()
        self.bytes = 0
        self.first = first
        self.last = Index(first - 1)

    def evict(self, last: Index, target: int) -> None:
        """Drop whole runs from the front, none beyond ``last``, until ``target`` bytes remain."""
        count = 0
        size = self.bytes
        while size > target and count < len(self._slices) and self._slices[count].last <= last:
            size -= self._sizes[count]
            count += 1
        if count:
            self.first = Index(self._slices[count - 1].last + 1)
            self.bytes = size
            del self._slices[:count], self._firsts[:count], self._sizes[:count]

    def slice_at(self, index: Index) -> LogSlice:
        """The run that holds ``index``."""
        newest = self._slices[-1]
        return newest if index >= newest.first else self._slices[self._position(index)]

    def read(self, first: Index, last: Index) -> list[LogSlice]:
        """The runs covering first..last, the outer ones cut to fit."""
        assert self.first <= first <= last <= self.last, "outside the tail"
        newest = self._slices[-1]
        if first == newest.first and last == self.last:
            return [newest]
        low, high = self._position(first), self._position(last)
        slices = self._slices[low : high + 1]
        if low == high:
            return [sub_slice(slices[0], first, last)]
        slices[0] = sub_slice(slices[0], first, slices[0].last)
        slices[-1] = sub_slice(slices[-1], slices[-1].first, last)
        return slices

    def gather(self, first: Index, max_bytes: int) -> tuple[LogSlice, int]:
        """From ``first``, as many entries of one term and kind as fit, in one run; and about
        how many bytes that is."""
        at = self._position(first)
        entries = self._slices[at]
        size = self._sizes[at]
        if entries.first < first:
            entries = sub_slice(entries, first, entries.last)
        if size > max_bytes:
            entries = limit_to_bytes(entries, max_bytes)
            return entries, payload_bytes(entries)
        stop = at + 1
        while stop < len(self._slices) and joins(entries, self._slices[stop]):
            if size + self._sizes[stop] > max_bytes:
                break
            size += self._sizes[stop]
            stop += 1
        if stop == at + 1:
            return entries, size
        return joined([entries, *self._slices[at + 1 : stop]]), size

    def _position(self, index: Index) -> int:
        return bisect_right(self._firsts, index) - 1
