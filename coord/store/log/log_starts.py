"""Tracks the keys of log records, so that compaction can delete them without a scan.

The engine keeps deleted records until the next checkpoint. A scan for the oldest record would have
to skip them all, making each step of a compaction slower than the last.
"""

from __future__ import annotations

from array import array
from bisect import bisect_left, bisect_right
from collections.abc import Iterable

from coord.raft.types import Index


class LogStarts:
    """The first entry of each record, ascending; eight bytes each. The log begins at ``first``:
    records that end before it are rubbish."""

    __slots__ = ("_gone", "_starts", "first")

    def __init__(self, starts: Iterable[Index], first: Index) -> None:
        self._starts = array("Q", starts)
        self._gone = 0
        """So many at the front were taken out; they are dropped when they are half of all."""
        self.first = first

    def append(self, start: Index) -> None:
        """A record was added behind all others."""
        self._starts.append(start)

    def truncate(self, index: Index) -> None:
        """Records that begin at ``index`` or later are gone."""
        del self._starts[bisect_left(self._starts, index, self._gone) :]

    @property
    def has_rubbish(self) -> bool:
        """Whether there is any. A record ends where the next one begins, so the last one stays."""
        following = self._gone + 1
        return following < len(self._starts) and self._starts[following] <= self.first

    def take_rubbish(self, most: int) -> array[int]:
        """Take out the oldest, at most ``most``."""
        begin = self._gone
        end = max(begin, bisect_right(self._starts, self.first, begin) - 1)
        self._gone = min(end, begin + most)
        taken = self._starts[begin : self._gone]
        if self._gone * 2 > len(self._starts):
            del self._starts[: self._gone]
            self._gone = 0
        return taken
