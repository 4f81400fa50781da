"""The interface through which Raft reads its durable log."""

from __future__ import annotations

from typing import Protocol

from coord.raft.types import HardState, Index, LogSlice, Membership, SnapshotMeta, Term


class Storage(Protocol):
    """Synchronous reads of the durable log. Writes go through ``Ready``.

    Indexes below ``first_index`` are compacted. All reads see every write reported by
    ``persisted``; they may or may not see later ones.
    """

    def initial_state(self) -> tuple[HardState, Membership, SnapshotMeta | None]:
        """The hard state, the newest appended membership, and the compaction marker.

        The marker gives the index and term of the entry before the first, and a committed
        configuration: the one in force at that entry, or a later one. Its other fields are unused.
        """
        ...

    def first_index(self) -> Index:
        """The first index that ``slices`` can return. For an empty log, the index after the
        compaction marker."""
        ...

    def last_index(self) -> Index:
        """The last durable index. For an empty log, the compaction marker's index, or 0 if there is
        no marker."""
        ...

    def term(self, index: Index) -> Term | None:
        """The term of the entry or compaction marker at ``index``, or None if the index is before
        the marker or beyond the end of the log."""
        ...

    def slices(self, first: Index, last: Index, max_bytes: int) -> list[LogSlice]:
        """The entries first..last inclusive, limited to ``max_bytes`` but at least one.

        Raises CorruptionError if a checksum fails. Raft does not catch it.
        """
        ...

    def snapshot(self) -> SnapshotMeta | None:
        """Newest verified snapshot that can be sent to a follower, or None."""
        ...
