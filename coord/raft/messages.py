"""The messages that Raft servers exchange.

Treat messages as immutable. The dataclasses are not frozen because messages are created for each
batch and follower, and freezing would triple the cost of creating one.

The messages that every write needs have a handwritten ``__init__``. mypyc does not compile a
generated ``__init__``, which is therefore five times slower. ``Message`` has no handwritten
``__init__`` for them to share, because mypyc generates wrong C for a dataclass that inherits one.
"""

from __future__ import annotations

from dataclasses import dataclass

from coord.raft.types import Incarnation, Index, LogSlice, NodeId, SnapshotMeta, Term


@dataclass(slots=True)
class Message:
    """The header of every message. ``term`` is the sender's, except in pre-vote messages."""

    to: NodeId
    frm: NodeId
    incarnation: Incarnation
    """The incarnation of the sender."""
    term: Term


@dataclass(slots=True)
class PreVoteRequest(Message):
    """Asks whether the receiver would vote for the sender (dissertation §9.6).

    ``term`` is the sender's term plus one. The receiver changes neither its term nor its vote.
    """

    last_index: Index
    last_term: Term
    asked_at: int
    """The sender's tick count when the pre-vote began, which identifies this pre-vote."""


@dataclass(slots=True)
class PreVoteResponse(Message):
    """The answer to a PreVoteRequest.

    ``term`` is the requested term if the pre-vote is granted, and otherwise the responder's own.
    ``asked_at`` is copied from the request, so that a delayed answer is not counted in a later
    pre-vote.
    """

    granted: bool
    asked_at: int


@dataclass(slots=True)
class VoteRequest(Message):
    """RequestVote (Raft §5.2).

    ``transfer`` means that the leader asked for this election, so the receiver considers the
    request even though it has a live leader (dissertation §4.2.3).
    """

    last_index: Index
    last_term: Term
    transfer: bool


@dataclass(slots=True)
class VoteResponse(Message):
    """The answer to a VoteRequest. It is sent only after the term and vote are durable."""

    granted: bool


@dataclass(slots=True, init=False)
class AppendEntries(Message):
    """The entries that follow (``prev_index``, ``prev_term``) in the leader's log (Raft §5.3).

    With ``entries`` None, the message probes whether the follower has that preceding entry.
    ``commit`` is the leader's commit index, which the follower adopts only as far as this message
    shows the two logs to match.
    """

    prev_index: Index
    prev_term: Term
    commit: Index
    entries: LogSlice | None

    def __init__(
        self,
        to: NodeId,
        frm: NodeId,
        incarnation: Incarnation,
        term: Term,
        prev_index: Index,
        prev_term: Term,
        commit: Index,
        entries: LogSlice | None,
    ) -> None:
        self.to, self.frm, self.incarnation, self.term = to, frm, incarnation, term
        self.prev_index = prev_index
        self.prev_term = prev_term
        self.commit = commit
        self.entries = entries


@dataclass(slots=True, init=False)
class AppendAccepted(Message):
    """The sender's log is durable and equal to the leader's up to ``match``.

    The leader sends this message too, to report its own durable index. A follower that forms a
    majority with the leader can then commit the entries that both have on disk.
    """

    match: Index

    def __init__(
        self,
        to: NodeId,
        frm: NodeId,
        incarnation: Incarnation,
        term: Term,
        match: Index,
    ) -> None:
        self.to, self.frm, self.incarnation, self.term = to, frm, incarnation, term
        self.match = match


@dataclass(slots=True)
class AppendRejected(Message):
    """The follower's log does not contain the entry that the leader expected at ``prev_index``.

    The logs can match only at or below ``hint_index``, where the follower's entry has
    ``hint_term``. The hint lets the leader skip many conflicting entries at once (Raft §5.3).
    """

    prev_index: Index
    hint_index: Index
    hint_term: Term


@dataclass(slots=True, init=False)
class Heartbeat(Message):
    """Asserts leadership and announces that the entry (``commit``, ``commit_term``) is committed.

    ``read_round`` is the number of the heartbeat round. If it is 0, the message belongs to no
    round and requests no response.
    """

    commit: Index
    commit_term: Term
    read_round: int

    def __init__(
        self,
        to: NodeId,
        frm: NodeId,
        incarnation: Incarnation,
        term: Term,
        commit: Index,
        commit_term: Term,
        read_round: int,
    ) -> None:
        self.to, self.frm, self.incarnation, self.term = to, frm, incarnation, term
        self.commit = commit
        self.commit_term = commit_term
        self.read_round = read_round


@dataclass(slots=True, init=False)
class HeartbeatResponse(Message):
    """Confirms that the sender was in ``term`` when it received heartbeat round ``read_round``. If
    ``read_round`` is 0, the message only reports ``term`` to an outdated leader or candidate."""

    read_round: int

    def __init__(
        self,
        to: NodeId,
        frm: NodeId,
        incarnation: Incarnation,
        term: Term,
        read_round: int,
    ) -> None:
        self.to, self.frm, self.incarnation, self.term = to, frm, incarnation, term
        self.read_round = read_round


@dataclass(slots=True)
class InstallSnapshot(Message):
    """A chunk of a snapshot file: ``size`` bytes, starting at ``offset``.

    Raft leaves ``data`` None, and the driver supplies it. A ``size`` of 0 asks how much of the file
    the follower already has.
    """

    meta: SnapshotMeta
    offset: int
    size: int
    data: bytes | None

    @property
    def done(self) -> bool:
        return self.offset + self.size == self.meta.length


@dataclass(slots=True)
class SnapshotProgress(Message):
    """The follower has the first ``next_offset`` bytes of the snapshot file with ``checksum``.

    ``failed`` means that the follower could not use the file, and the transfer must restart.
    """

    checksum: bytes
    next_offset: int
    failed: bool


@dataclass(slots=True)
class TimeoutNow(Message):
    """Tells a follower to campaign immediately, because the leader is transferring leadership
    (dissertation §3.10) or stepping down."""


@dataclass(slots=True)
class ReadRequest(Message):
    """A follower's request for a read index. ``context`` identifies its batch of reads."""

    context: int


@dataclass(slots=True)
class ReadResponse(Message):
    """The answer to the ReadRequest with the same ``context``. ``index`` is the read index. It is
    valid only if ``accepted`` is true. False means that the responder is not the leader."""

    context: int
    index: Index
    accepted: bool


MESSAGE_TYPES: dict[int, type[Message]] = {
    1: PreVoteRequest,
    2: PreVoteResponse,
    3: VoteRequest,
    4: VoteResponse,
    5: AppendEntries,
    6: AppendAccepted,
    7: AppendRejected,
    8: Heartbeat,
    9: HeartbeatResponse,
    10: InstallSnapshot,
    11: SnapshotProgress,
    12: TimeoutNow,
    13: ReadRequest,
    14: ReadResponse,
}
"""The message classes by wire tag. Never reuse a tag."""
