"""The in-memory tail of the log: every entry that is not durable yet, and recent ones that are.

Entries stay in the slices in which they arrived, so a batch of any length costs only a few list
operations.
"""

from __future__ import annotations

from bisect import bisect_right
from itertools import accumulate

from coord.raft.types import EntryKind, Index, LogSlice

_ENTRY_OVERHEAD = 48
_SLICE_OVERHEAD = 256


def size_of(payloads: list[bytes]) -> int:
    """The approximate memory use of a slice. It includes a fixed overhead per entry, so that many
    tiny entries also reach a size limit."""
    return sum(map(len, payloads)) + _ENTRY_OVERHEAD * len(payloads) + _SLICE_OVERHEAD


def sub_slice(entries: LogSlice, first: Index, last: Index) -> LogSlice:
    """The entries first..last of a slice. Returns the same object if that is the whole slice."""
    start = first - entries.first
    stop = last - entries.first + 1
    assert 0 <= start < stop <= len(entries.payloads), "outside the slice"
    if start == 0 and stop == len(entries.payloads):
        return entries
    return LogSlice(first, entries.term, entries.kind, entries.payloads[start:stop])


def payload_bytes(entries: LogSlice) -> int:
    return sum(map(len, entries.payloads))


def limit_to_bytes(entries: LogSlice, max_bytes: int) -> LogSlice:
    """The longest prefix with at most ``max_bytes`` of payload, but at least one entry."""
    if payload_bytes(entries) <= max_bytes:
        return entries
    ends = list(accumulate(map(len, entries.payloads)))
    count = max(1, bisect_right(ends, max_bytes))
    return LogSlice(entries.first, entries.term, entries.kind, entries.payloads[:count])


def split_by_bytes(entries: LogSlice, max_bytes: int) -> list[LogSlice]:
    """Divide a slice into pieces with at most ``max_bytes`` of payload. A larger entry gets a piece
    of its own."""
    offsets = [0, *accumulate(map(len, entries.payloads))]
    pieces: list[LogSlice] = []
    first, start = entries.first, 0
    while start < len(entries.payloads):
        stop = max(start + 1, bisect_right(offsets, offsets[start] + max_bytes) - 1)
        pieces.append(sub_slice(entries, Index(first + start), Index(first + stop - 1)))
        start = stop
    return pieces


def joins(entries: LogSlice, other: LogSlice) -> bool:
    """Whether ``other``, which follows ``entries``, can be merged with it into one slice."""
    return other.term == entries.term and other.kind is entries.kind is EntryKind.NORMAL


def joined(slices: list[LogSlice]) -> LogSlice:
    """Merge the first of the consecutive ``slices`` with as many following ones as possible."""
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
    """The slices that hold entries ``first`` to ``last``. Empty when ``last == first - 1``.

    Invariant: the slices are contiguous, and their terms never decrease.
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
        """Append a slice, and return its size in memory."""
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
        """Empty the tail. The next slice must start at ``first``."""
        self._slices.clear()
        self._firsts.clear()
        self._sizes.clear()
        self.bytes = 0
        self.first = first
        self.last = Index(first - 1)

    def evict(self, last: Index, target: int) -> None:
        """Drop the oldest slices until at most ``target`` bytes remain. Slices with entries after
        index ``last`` are kept regardless."""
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
        newest = self._slices[-1]
        return newest if index >= newest.first else self._slices[self._position(index)]

    def read(self, first: Index, last: Index) -> list[LogSlice]:
        """The slices that cover first..last, with the outer ones trimmed to that range."""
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
        """Merge entries from ``first`` on, up to ``max_bytes`` but at least one entry. Return the
        merged slice and its approximate size."""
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
