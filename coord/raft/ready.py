"""One output batch of the core. See the driver's contract in ``coord.raft``."""

from __future__ import annotations

from dataclasses import dataclass

from coord.raft.messages import Message
from coord.raft.types import HardState, LogSlice, Membership, NodeId, ReadState, SnapshotMeta, Term


@dataclass(slots=True, init=False)
class Ready:
    """What the driver must do, in this order of rights:

    - send ``messages`` at any time;
    - write ``hard_state``, ``entries`` (first cutting the log from ``entries[0].first`` on) and
      ``appended_membership`` in one durable transaction, then call ``persisted(seq)``;
    - send ``messages_after`` only after this Ready *and every earlier one* are durable (votes,
      acknowledgements), even if this one has nothing to write itself: see ``must_wait``;
    - apply ``committed`` once durable here (applied ≤ durable), then call ``applied(index)``;
    - answer ``read_states`` once applied ≥ their index; fail reads in ``reads_dropped``;
    - ``snapshot_chunk``: store it, then call ``chunk_stored``, or ``chunk_dropped`` or
      ``chunk_failed`` if that is not possible now, or at all;
    - ``refused_snapshot``: a follower could not use this file; see whether it is still sound.

    Several may be outstanding: the driver need not wait for one to be persisted before the next.
    """

    seq: int
    entries: list[LogSlice]
    hard_state: HardState | None
    appended_membership: Membership | None
    """Newest appended configuration if it changed (rolled back by truncation)."""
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
    """Something must become durable."""
    must_wait: bool
    """It takes its turn behind earlier Readys, and ``persisted(seq)`` must follow."""

    def __init__(
        self, seq: int, entries: list[LogSlice], messages: list[Message], after: list[Message]
    ) -> None:
        """``after``: see ``messages_after``. What is rarer is filled in."""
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
    """A piece of a snapshot that arrived: ``data`` at ``offset`` of the file ``meta`` names."""

    meta: SnapshotMeta
    offset: int
    data: bytes
    done: bool
