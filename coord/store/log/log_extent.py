"""The in-memory summary of the durable log: index range, terms, record boundaries and size."""

from __future__ import annotations

from array import array
from bisect import bisect_left, bisect_right
from collections.abc import Iterable
from typing import Final, NamedTuple

from coord.model.errors import CorruptionError
from coord.raft.types import Index, LogSlice, SnapshotMeta, Term
from coord.store.engine.kv import ReadTxn, Table
from coord.store.log.log_records import slice_head

_new: Final = tuple.__new__


class LogExtent(NamedTuple):
    """The log's index range and terms as of one storage transaction.

    ``marker`` describes the last entry that was compacted or replaced by a snapshot. ``first`` is
    the index after that entry, or 1 if there is no marker. If the log is empty, ``last`` is ``first
    - 1``.

    ``terms`` holds a (start index, term) pair for each term, in ascending order. The earliest pair
    starts at or before ``first``.
    """

    first: Index
    last: Index
    terms: tuple[tuple[Index, Term], ...]
    marker: SnapshotMeta | None
    tail: bytes = b""
    """The first TAIL_BYTES of the record that holds the last entry, or empty if the log is empty.
    ``RaftLog._commit_checksum`` covers these bytes, so that startup can detect a lost write."""

    def term(self, index: Index) -> Term | None:
        """The term at ``index`` (0 for index 0), or None outside ``first - 1``..``last``."""
        if not self.first - 1 <= index <= self.last:
            return None
        if index == self.first - 1:
            return self.marker.term if self.marker is not None else Term(0)
        at = bisect_right(self.terms, index, key=_first_of)
        return self.terms[at - 1][1]

    def appended(self, entries: LogSlice, tail: bytes) -> LogExtent:
        """The extent after appending ``entries``, whose last record starts with the bytes in
        ``tail``."""
        last, terms = entries.last, self.terms
        if not terms or terms[-1][1] != entries.term:
            assert not terms or terms[-1][1] < entries.term, "the term of entries decreases"
            terms = (*terms, (entries.first, entries.term))
        return _new(LogExtent, (self.first, last, terms, self.marker, tail))

    def truncated(self, index: Index) -> LogExtent:
        """The extent without the entries from ``index`` on. The result lacks a valid ``tail``. The
        caller must therefore append entries next, which sets ``tail``, or discard the whole log."""
        kept = tuple(item for item in self.terms if item[0] < index)
        return LogExtent(self.first, Index(index - 1), kept, self.marker)

    def compacted(self, marker: SnapshotMeta) -> LogExtent:
        """The extent of the log that starts after ``marker``."""
        at = bisect_right(self.terms, marker.index + 1, key=_first_of)
        terms = self.terms[max(at - 1, 0) :]
        tail = self.tail if self.last > marker.index else b""
        return LogExtent(Index(marker.index + 1), self.last, terms, marker, tail)


TAIL_BYTES = 12
"""The size of the checksum and term at the start of an entry batch's record."""


def _first_of(item: tuple[Index, Term]) -> Index:
    return item[0]


def read_extent(
    name: str, txn: ReadTxn, table: Table, marker: SnapshotMeta | None
) -> tuple[LogExtent, list[Index]]:
    """Read and verify the whole log. Returns its extent and the first index of each record.

    Every checksum must be valid, no entry may be missing, and terms must not decrease. A server
    grants votes and acknowledges entries on the basis of its log, so it verifies the log before it
    takes part in Raft. Raises CorruptionError. ``name`` is the file name for error messages.
    """
    first = Index(marker.index + 1 if marker is not None else 1)
    last = Index(first - 1)
    terms: list[tuple[Index, Term]] = []
    begins: list[Index] = []
    tail = b""
    for key, value in txn.scan(table, b""):
        begin, end, slice_term = slice_head(name, key, value)
        begins.append(begin)
        if txn.get(key, None, table) != value:
            raise CorruptionError(
                f"{name}: table log, entry {begin}: found by a scan but not by its key"
            )
        if end < first:
            continue  # The record is fully compacted.
        if begin > last + 1:
            raise CorruptionError(f"{name}: table log, entry {last + 1}: missing")
        if begin <= last and begin >= first:
            raise CorruptionError(f"{name}: table log, entry {begin}: duplicate entry")
        if not terms or slice_term != terms[-1][1]:
            if terms and slice_term < terms[-1][1]:
                raise CorruptionError(f"{name}: table log, entry {begin}: its term decreases")
            terms.append((max(begin, first), slice_term))
        last, tail = end, bytes(value[:TAIL_BYTES])
    recorded = txn.count(table)
    if len(begins) != recorded:
        raise CorruptionError(
            f"{name}: table log: {len(begins)} records found, {recorded} recorded"
        )
    return LogExtent(first, last, tuple(terms), marker, tail), begins


class LogStarts:
    """Tracks the first index of each stored record (an entry batch), in ascending order.

    A record is *obsolete* once all of its entries are compacted and another record follows it. This
    class finds obsolete records without a scan of the log. A scan would be slow, because it has to
    skip the deleted records that the storage engine keeps until the next checkpoint.
    """

    __slots__ = ("_first", "_gone", "_starts", "has_obsolete")

    def __init__(self, starts: Iterable[Index], first: Index) -> None:
        self._starts = array("Q", starts)
        self._gone = 0
        """The number of items at the front of ``_starts`` that ``take_obsolete`` has already
        returned. They are removed once they make up more than half of the array."""
        self._first = first
        self.has_obsolete = self._find_obsolete()

    def append(self, start: Index) -> None:
        self._starts.append(start)
        if start <= self._first:
            self.has_obsolete = self._find_obsolete()

    def truncate(self, index: Index) -> None:
        """Remove the records that begin at ``index`` or later."""
        del self._starts[bisect_left(self._starts, index, self._gone) :]
        self.has_obsolete = self._find_obsolete()

    def compact(self, first: Index) -> None:
        self._first = first
        self.has_obsolete = self._find_obsolete()

    def _find_obsolete(self) -> bool:
        following = self._gone + 1
        return following < len(self._starts) and self._starts[following] <= self._first

    def take_obsolete(self, most: int) -> array[int]:
        """Forget the oldest obsolete records, and return their first indexes. ``most`` limits how
        many."""
        begin = self._gone
        end = max(begin, bisect_right(self._starts, self._first, begin) - 1)
        self._gone = min(end, begin + most)
        taken = self._starts[begin : self._gone]
        if self._gone * 2 > len(self._starts):
            del self._starts[: self._gone]
            self._gone = 0
        self.has_obsolete = self._find_obsolete()
        return taken


_SAMPLE_BYTES: Final = 256 * 1024


class LogVolume:
    """Estimates the total size of the entries after a given index. The estimate is used to schedule
    snapshots and limit compaction.

    The log writer adds samples and the event loop reads them. Entries present at startup are
    assumed equal in size.

    Invariant: ``_samples`` is a sorted, non-empty list of (index, total bytes up to that index).
    """

    __slots__ = ("_last", "_samples", "_total")

    def __init__(self, first: Index, last: Index, size: int) -> None:
        self._samples: list[tuple[int, int]] = [(first - 1, 0)]
        self._total = 0
        self._last: int = first - 1
        if last >= first:
            self._samples.append((last, size))
            self._total, self._last = size, last

    def add(self, last: Index, size: int) -> None:
        """Count a written entry batch of ``size`` bytes that ends at index ``last``. If the batch
        replaces truncated entries, their bytes are not subtracted."""
        while len(self._samples) > 1 and self._samples[-1][0] >= last:
            self._samples.pop()
        self._total += size
        self._last = last
        if self._total - self._samples[-1][1] >= _SAMPLE_BYTES:
            self._samples.append((last, self._total))

    def compact(self, first: Index, last: Index) -> None:
        """Move the log's start to ``first``. ``last`` is the log's last index, which is below
        ``first`` if the log is empty."""
        if last < first:
            self._samples, self._last = [(last, self._total)], last
            return
        before = self._bytes_to(first - 1)
        kept = [sample for sample in self._samples if sample[0] >= first]
        self._samples = [(first - 1, before), *kept]

    @property
    def total(self) -> int:
        """The size of the log at startup plus the entry batches written since."""
        return self._total

    def bytes_after(self, index: Index) -> int:
        return self._total - self._bytes_to(index)

    def _bytes_to(self, index: int) -> int:
        samples = self._samples
        at = bisect_right(samples, index, key=lambda sample: sample[0])
        if at == 0:
            return samples[0][1]
        low_index, low = samples[at - 1]
        high_index, high = samples[at] if at < len(samples) else (self._last, self._total)
        if high_index <= low_index:
            return high if index >= high_index else low
        inside = min(index, high_index) - low_index
        return low + (high - low) * inside // (high_index - low_index)
