"""The Raft algorithm as a deterministic state machine with no I/O, clock or logging of its own.

It takes ticks, messages, proposals and read requests, and returns ``Ready`` batches for a driver to
carry out. The caller supplies the random source. See ``docs/internals/raft.md`` for the design.

The driver's contract
---------------------
1.  Create one ``RaftNode`` per data directory and pass the applied index, which must not exceed the
    durable log. An initial member's log starts with ``bootstrap_entries``; a joining
    server's log is empty.
2.  Call ``tick`` once per 20 ms (see ``ticks_to_deadline``) and ``step`` for each incoming
    message. After a pause longer than the longest election timeout, call ``woke_after_stall``
    before passing any queued input.
3.  After each batch of input, call ``ready()`` if ``has_ready()`` is true. Calls such as
    ``persisted`` and ``applied`` count as input. One Ready holds all pending output, except that a
    backlog of committed entries may be held back until the next ``applied``. Larger batches are
    cheaper, because their entries share log writes and messages.
4.  Send ``messages`` immediately, so that replication overlaps with the leader's disk write.
5.  Write ``entries`` (truncating from ``entries[0].first``), ``hard_state`` and
    ``appended_membership`` in one durable transaction, in Ready order. Several writes may be in
    flight or grouped. Then call ``persisted(seq)`` for the newest durable Ready. If ``must_wait``
    is false, skip this step.
6.  Send ``messages_after`` only when that Ready and all earlier ones are durable.
7.  Apply ``committed`` in order, then call ``applied(index)``. These entries are locally durable,
    delivered once and never revoked. Delivery pauses while a few thousand entries have not been
    reported as applied.
8.  Serve the reads of a ``ReadState`` once its index is applied. Reads in ``reads_dropped`` will
    never be confirmed: fail them or request them again.
9.  An outgoing ``InstallSnapshot`` has no data. Add ``size`` bytes at ``offset`` from the file
    identified by ``meta.checksum``, or drop the message and call ``snapshot_unavailable(to)``.
10. Append an incoming ``snapshot_chunk`` only if the file for ``meta.checksum`` is exactly
    ``offset`` bytes long. Either way, call ``chunk_stored(checksum, file length)``; an empty chunk
    asks for that length. Keep partial files so that transfers can resume. If the file is
    unusable, delete it and call ``chunk_failed``. If space is short, call ``chunk_dropped`` and the
    leader will retry.
11. When the file is complete (``done``, and ``meta.length`` bytes long), call ``chunk_stored`` and
    wait until every earlier Ready is durable. Verify the file, install it durably, discard any
    unapplied entries and call ``snapshot_installed(meta)``. If the file is invalid, call
    ``chunk_failed``. While it awaits the outcome, Raft neither accepts entries nor campaigns.
12. Call ``snapshot_available`` after taking a snapshot, and ``compacted(first)`` before compacting
    the log; Raft then reads no stored entry below ``first``. Never compact beyond the applied index
    or ``storage.snapshot()``. Store the compaction marker (see ``Storage.initial_state``).
13. Call ``link_lost(peer)`` when a connection closes and ``unreachable(peer)`` when outgoing
    messages are dropped. Messages may be lost, duplicated, delayed or reordered. Call ``receiving``
    when only a part of a message has arrived. If the sender is the leader, this call keeps the
    follower from campaigning, so a leader that resigns must close its congested connections.
14. Never modify entries, payload lists or messages: they are shared without copying.
15. An unexpected exception from Raft, including AssertionError, means that an invariant is broken
    or storage returned wrong data. Stop the process.
"""

from __future__ import annotations

from coord.raft.config import RaftConfig
from coord.raft.membership import RaftRefusal
from coord.raft.messages import MESSAGE_TYPES, Message
from coord.raft.node import ProgressStatistics, RaftNode, RaftStatistics, bootstrap_entries
from coord.raft.ready import Ready, SnapshotChunk
from coord.raft.state import MembershipChange, Role
from coord.raft.storage import Storage
from coord.raft.types import (
    NO_NODE,
    EntryKind,
    HardState,
    Incarnation,
    Index,
    LogSlice,
    Member,
    MemberRole,
    Membership,
    NodeId,
    ReadState,
    SnapshotMeta,
    Term,
)
from coord.raft.wire import from_wire, to_wire

__all__ = [
    "MESSAGE_TYPES",
    "NO_NODE",
    "EntryKind",
    "HardState",
    "Incarnation",
    "Index",
    "LogSlice",
    "Member",
    "MemberRole",
    "Membership",
    "MembershipChange",
    "Message",
    "NodeId",
    "ProgressStatistics",
    "RaftConfig",
    "RaftNode",
    "RaftRefusal",
    "RaftStatistics",
    "ReadState",
    "Ready",
    "Role",
    "SnapshotChunk",
    "SnapshotMeta",
    "Storage",
    "Term",
    "bootstrap_entries",
    "from_wire",
    "to_wire",
]
