"""``Ready``, the output of Raft to the *driver*, which is the code that does the I/O. The package's
docstring gives the driver's contract."""

from __future__ import annotations

from dataclasses import dataclass

from coord.raft.messages import Message
from coord.raft.types import HardState, LogSlice, Membership, NodeId, ReadState, SnapshotMeta, Term


@dataclass(slots=True, init=False)
class Ready:
    """One batch of work for the driver.

    - Send ``messages`` at any time.
    - Write ``hard_state``, ``entries`` and ``appended_membership`` in one durable transaction,
      which first truncates the log from ``entries[0].first``. Then call ``persisted(seq)``.
    - Send ``messages_after``, such as votes and acknowledgements, only when this Ready and every
      earlier one are durable. This holds even if this Ready has nothing to write.
    - Apply ``committed``, which is already durable on this server, and call ``applied(index)``.
    - Serve each of ``read_states`` once its index is applied. Fail or retry ``reads_dropped``.
    - Store ``snapshot_chunk`` and call ``chunk_stored``. Call ``chunk_dropped`` after a temporary
      failure, and ``chunk_failed`` if the file is unusable.
    - Verify the file of ``refused_snapshot``, which a follower could not use.

    The driver may take the next Ready before this one is durable.
    """

    seq: int
    entries: list[LogSlice]
    hard_state: HardState | None
    appended_membership: Membership | None
    """The configuration in force, if an append or a truncation has changed it."""
    messages: list[Message]
    messages_after: list[Message]
    committed: list[LogSlice]
    read_states: list[ReadState]
    reads_dropped: list[int]
    snapshot_chunk: SnapshotChunk | None
    refused_snapshot: SnapshotMeta | None
    leadership: tuple[Term, NodeId] | None
    """The term and its leader, if either has changed since the previous Ready."""
    needs_sync: bool
    """Whether this Ready has entries, a hard state or a configuration to write."""
    must_wait: bool
    """Whether ``needs_sync`` is true or there are ``messages_after``. If so, this Ready queues
    behind earlier Readys, and the driver must report it with ``persisted``."""

    def __init__(
        self, seq: int, entries: list[LogSlice], messages: list[Message], after: list[Message]
    ) -> None:
        self.seq = seq
        self.entries = entries
        self.hard_state = None
        self.appended_membership = None
        self.messages = messages
        self.messages_after = after
        self.committed = []
        self.read_states = []
        self.reads_dropped = []
        self.snapshot_chunk = None
        self.refused_snapshot = None
        self.leadership = None
        self.needs_sync = bool(entries)
        self.must_wait = bool(entries or after)


@dataclass(slots=True)
class SnapshotChunk:
    """A received part of the snapshot file that ``meta`` describes. ``done`` marks the last."""

    meta: SnapshotMeta
    offset: int
    data: bytes
    done: bool
