"""The interface through which Raft reads its durable log."""

from __future__ import annotations

from typing import Protocol

from coord.raft.types import HardState, Index, LogSlice, Membership, SnapshotMeta, Term


class Storage(Protocol):
    """Synchronous reads of the durable log. Raft requests writes by returning them in a ``Ready``.

    Indexes below ``first_index`` are compacted. Reads see every write that has been reported as
    durable with ``RaftNode.persisted``. They may or may not see later writes.
    """

    def initial_state(self) -> tuple[HardState, Membership, SnapshotMeta | None]:
        """The hard state, the newest appended membership, and the compaction marker.

        The marker gives the index and term of the entry that precedes ``first_index``. The marker's
        membership is committed, and may be newer than that entry. Its other fields are unused.
        """
        ...

    def first_index(self) -> Index:
        """The first index that has not been compacted, even if the log is empty."""
        ...

    def last_index(self) -> Index:
        """The last durable index. An empty log returns the compaction marker's index, or 0 if there
        is no marker."""
        ...

    def term(self, index: Index) -> Term | None:
        """The term of the entry or compaction marker at ``index``, or None if the index is before
        the marker or beyond the end of the log."""
        ...

    def slices(self, first: Index, last: Index, max_bytes: int) -> list[LogSlice]:
        """The entries first..last inclusive, limited to ``max_bytes`` but at least one entry.

        Raises CorruptionError if a checksum fails. Raft does not catch it.
        """
        ...

    def snapshot(self) -> SnapshotMeta | None:
        """Newest verified snapshot that can be sent to a follower, or None."""
        ...
