"""Presents the durable log and its in-memory tail as one log, and tracks positions in it.

The driver is the code that calls Raft, writes entries to disk and applies them.

The positions are attributes of ``RaftLog``. Invariant:
first - 1 ≤ applied ≤ cursor ≤ min(commit, stable), and stable ≤ handed ≤ last.
"""

from __future__ import annotations

from typing import TYPE_CHECKING

from coord.raft.types import Index, LogSlice, Term
from coord.raft.unstable import Tail, joined, limit_to_bytes, payload_bytes, sub_slice
from coord.raft.violation import InvariantViolation, require

if TYPE_CHECKING:
    from coord.raft.config import RaftConfig
    from coord.raft.storage import Storage


HANDED_OUT_MAX = 4_096
"""Delivery of committed entries pauses while the driver has this many left to apply."""
BACKLOG_CACHES = 4
"""The in-memory tail may grow to this multiple of ``cache_bytes`` while entries wait to be applied.
Beyond that, its oldest committed entries are evicted and later read back from storage."""


class RaftLog:
    """The Raft log. Entries are read from its in-memory tail if possible, and otherwise from
    storage.

    Invariant: every entry before the tail is durable.
    """

    __slots__ = (
        "_storage",
        "applied",
        "cache_bytes",
        "commit",
        "cursor",
        "first",
        "handed",
        "last",
        "last_term",
        "marker_term",
        "stable",
        "tail",
    )

    def __init__(self, storage: Storage, config: RaftConfig, applied: Index) -> None:
        self._storage = storage
        self.cache_bytes = config.cache_bytes
        self.first: Index = storage.first_index()
        """First index that has not been compacted away."""
        last = storage.last_index()
        self.marker_term: Term = storage.term(Index(self.first - 1)) or Term(0)
        """Term of the entry before ``first``."""
        self.last_term: Term = storage.term(last) or Term(0)
        self.tail = Tail(Index(last + 1))
        self.last: Index = last
        """Index of the newest entry. Invariant: equal to ``tail.last``."""
        self.stable: Index = last
        """The last durable entry. A truncation lowers this at once, although the removed entries
        stay on disk until the driver has written the truncation."""
        self.handed: Index = last
        """Entries up to this index are durable or have been given to the driver to write."""
        start = Index(max(applied, self.first - 1))
        self.commit: Index = start
        """The last entry known to be committed. Invariant: never decreases, and ≤ last."""
        self.cursor: Index = start
        """Entries up to this index are applied or have been given to the driver to apply."""
        self.applied: Index = start
        """The last entry that is reported as applied or covered by a snapshot."""
        require(start <= last, "applied-within-durable", f"applied {start}, durable {last}")

    def term(self, index: Index) -> Term | None:
        """The term of the entry at ``index``, or None if ``index`` is beyond ``last``. An index
        below ``first - 1`` may also give None."""
        if index == self.last:
            return self.last_term
        if index >= self.tail.first:
            return self.tail.slice_at(index).term if index <= self.tail.last else None
        if index < self.first:
            return self.marker_term if index == self.first - 1 else None
        return self._storage.term(index)

    def append(self, entries: LogSlice) -> int:
        """Append entries and return their size in memory."""
        size = self.tail.append(entries)
        self.last, self.last_term = self.tail.last, entries.term
        return size

    def truncate(self, index: Index) -> None:
        """Remove the entries from ``index`` on, durable or not. They must be uncommitted."""
        if not self.commit < index <= self.last:
            detail = f"truncation from {index}, committed up to {self.commit}"
            raise InvariantViolation("committed-for-ever", detail)
        self.tail.truncate(index)
        before = Index(index - 1)
        self.stable = min(self.stable, before)
        self.handed = min(self.handed, before)
        term = self.term(before)
        assert term is not None, "the entry before a conflict has no term"
        self.last, self.last_term = before, term

    def restore(self, index: Index, term: Term) -> None:
        """Reset to an empty log that follows an installed snapshot."""
        self.tail.restart(Index(index + 1))
        self.first = Index(index + 1)
        self.marker_term = self.last_term = term
        self.last = self.stable = self.handed = self.commit = self.cursor = self.applied = index

    def compact(self, first: Index) -> None:
        """Stop using the entries before ``first``, which the driver is about to compact."""
        if first <= self.first:
            return
        require(
            first <= self.applied + 1,
            "compacted-within-applied",
            f"compacted up to {first}, applied up to {self.applied}",
        )
        term = self.term(Index(first - 1)) or self._storage.term(Index(first - 1))
        assert term is not None, "the marker before the first entry has no term"
        self.first = first
        self.marker_term = term
        self.tail.evict(Index(first - 1), 0)

    def matches(self, index: Index, term: Term) -> bool:
        """Whether the entry at ``index`` is known to have this term. Two logs that agree on the
        term are identical up to that index (Raft §5.3)."""
        return self.term(index) == term

    def is_up_to_date(self, index: Index, term: Term) -> bool:
        """Whether a log that ends in (index, term) is at least as up to date as this one.

        The later last term wins, and the longer log wins if the last terms are equal (Raft §5.4.1).
        """
        return (term, index) >= (self.last_term, self.last)

    def find_at_most(self, index: Index, term: Term) -> Index:
        """The last index ≤ ``index`` whose term is ≤ ``term``, or ``first - 1`` if there is none.

        An ``index`` below ``first - 1`` is returned unchanged. Terms never decrease along the log,
        which allows a binary search.
        """
        low, high = int(self.first) - 1, int(min(index, self.last))
        if high < low:
            return index
        while low < high:
            middle = (low + high + 1) // 2
            if (self.term(Index(middle)) or 0) <= term:
                low = middle
            else:
                high = middle - 1
        return Index(low)

    def first_conflict(self, entries: LogSlice) -> Index | None:
        """The first index in ``entries`` at which the log has no entry or a different term. None if
        the whole batch matches the log.

        The caller must have checked that the entry before the batch matches. By the Log Matching
        Property, the matching entries are a prefix of the batch, which allows a binary search.
        """
        low, high = int(entries.first), int(min(entries.last, self.last)) + 1
        if low < high and self.term(Index(high - 1)) == entries.term:
            low = high
        while low < high:
            middle = (low + high) // 2
            if self.term(Index(middle)) == entries.term:
                low = middle + 1
            else:
                high = middle
        return None if low > entries.last else Index(low)

    def entries(self, first: Index, max_bytes: int) -> tuple[LogSlice, int]:
        """One batch that starts at ``first``, and its approximate size.

        The batch is limited to ``max_bytes``, but has at least one entry.
        """
        if first >= self.tail.first:
            return self.tail.gather(first, max_bytes)
        entries = joined(self._storage.slices(first, Index(self.tail.first - 1), max_bytes))
        return entries, payload_bytes(entries)

    def is_cached(self, index: Index) -> bool:
        return index >= self.tail.first

    def take_unhanded(self) -> list[LogSlice]:
        if self.handed == self.tail.last:
            return []
        slices = self.tail.read(Index(self.handed + 1), self.tail.last)
        self.handed = self.tail.last
        return slices

    @property
    def applicable(self) -> Index:
        """The last entry that may be applied: committed, and durable on this server.

        Other servers can commit an entry before this server's write finishes. If it were applied
        then, a crash could leave the state machine ahead of the log. Recovery treats that as proof
        that the log has lost entries.
        """
        return min(self.commit, self.stable)

    @property
    def may_hand_out(self) -> bool:
        """Whether there are entries to apply and the driver has room for them.

        HANDED_OUT_MAX ensures that a large backlog waits in the log, not in the driver's memory.
        """
        cursor = self.cursor
        return cursor < self.applicable and cursor - self.applied < HANDED_OUT_MAX

    def take_committed(self, max_bytes: int) -> list[LogSlice]:
        """Return the next entries to apply, up to about ``max_bytes``, and advance the cursor."""
        limit = self.applicable
        slices: list[LogSlice] = []
        while self.cursor < limit and max_bytes > 0:
            first = Index(self.cursor + 1)
            if first < self.tail.first:
                last = Index(min(limit, self.tail.first - 1))
                batch = self._storage.slices(first, last, max_bytes)
                max_bytes -= sum(map(payload_bytes, batch))
            else:
                entries = self.tail.slice_at(first)
                entries = sub_slice(entries, first, Index(min(entries.last, limit)))
                size = payload_bytes(entries)
                batch = [entries if size <= max_bytes else limit_to_bytes(entries, max_bytes)]
                max_bytes -= size
            slices += batch
            self.cursor = batch[-1].last
        return slices

    def commit_to(self, index: Index) -> bool:
        if index <= self.commit:
            return False
        if index > self.tail.last:
            raise InvariantViolation("commit-within-log", f"{index} beyond {self.tail.last}")
        self.commit = index
        return True

    def stable_to(self, index: Index) -> None:
        if index > self.handed:
            detail = f"durable up to {index}, written up to {self.handed}"
            raise InvariantViolation("durable-within-log", detail)
        self.stable = max(self.stable, index)
        if self.tail.bytes > BACKLOG_CACHES * self.cache_bytes:
            self.tail.evict(min(self.commit, self.stable), self.cache_bytes)

    def applied_to(self, index: Index) -> None:
        if index > self.cursor:
            detail = f"applied {index}, committed here {self.cursor}"
            raise InvariantViolation("applied-within-commit", detail)
        self.applied = max(self.applied, index)
        if self.tail.bytes > self.cache_bytes + (self.cache_bytes >> 3):
            self.tail.evict(min(self.applied, self.stable), self.cache_bytes)
