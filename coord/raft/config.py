"""The timeouts and limits of a Raft server. Times are in ticks of 20 ms."""

from __future__ import annotations

from dataclasses import dataclass

from coord.raft.types import Incarnation, NodeId

KIB = 1024
MIB = 1024 * KIB


@dataclass(frozen=True, slots=True)
class RaftConfig:
    id: NodeId
    incarnation: Incarnation

    election_ticks_min: int = 20
    """The shortest election timeout. A follower that has heard from its leader within this time
    grants no votes (dissertation §4.2.3), except in a leadership transfer or after its link to the
    leader has closed. A leader checks at this interval that it has heard from a majority, and
    otherwise steps down. Both rules need ``check_quorum``."""
    election_ticks_max: int = 40
    """The longest election timeout that is drawn at random. Failed elections or a resignation can
    extend the drawn timeout."""
    heartbeat_ticks: int = 5
    """The interval between periodic heartbeats, and between retries of forwarded reads."""
    failover_jitter_ticks: int = 1
    """When the link to the leader closes, a follower waits a few ticks before it campaigns. A
    random number of ticks below this value is added to that wait. The default adds none, because
    the ticks of different servers are out of phase anyway."""
    stuck_commit_ticks: int = 100
    """A leader with pending entries steps down after this long without progress, unless it is
    indispensable and its disk works. Progress means that another entry is both committed and
    durable on the leader's own disk."""

    max_slice_bytes: int = MIB
    """The limit on the bytes of entries in one AppendEntries. A larger entry is sent alone."""
    max_inflight: int = 64
    """The most batches of entries that are pipelined to one follower."""
    max_inflight_bytes: int = 8 * MIB
    """Pipelining to a follower pauses once the entries in flight reach this size."""
    max_uncommitted_bytes: int = 32 * MIB
    """The leader refuses proposals once the uncommitted entries of its term reach this size."""
    max_apply_bytes: int = 4 * MIB
    """The approximate limit on the total size of the committed entries in one Ready."""
    cache_bytes: int = 8 * MIB
    """The target size of the log's in-memory tail, which serves followers that lag slightly."""

    snapshot_chunk_bytes: int = 4 * MIB
    """The size limit of a snapshot chunk. The actual size depends on the link."""
    snapshot_retry_ticks: int = 25
    """How long the leader waits for a chunk's answer before asking for the follower's offset. The
    wait starts once the chunk is known to have been delivered or lost."""
    snapshot_pause_ticks: int = 100
    """The delay before a new transfer to a follower that could not use a snapshot."""

    promotion_lag: int = 1000
    """Promotion is refused if the learner is over this many entries behind the commit index."""

    check_quorum: bool = True
    pre_vote: bool = True

    def validate(self) -> None:
        positive = (
            "id",
            "heartbeat_ticks",
            "failover_jitter_ticks",
            "max_slice_bytes",
            "max_inflight",
            "max_inflight_bytes",
            "max_uncommitted_bytes",
            "max_apply_bytes",
            "snapshot_chunk_bytes",
            "snapshot_retry_ticks",
            "snapshot_pause_ticks",
        )
        for name in positive:
            if getattr(self, name) < 1:
                raise ValueError(f"{name} must be positive")
        if self.election_ticks_min <= self.heartbeat_ticks:
            raise ValueError("election_ticks_min must exceed heartbeat_ticks")
        if self.election_ticks_max < self.election_ticks_min:
            raise ValueError("election_ticks_max must not be below election_ticks_min")
        if self.stuck_commit_ticks <= self.election_ticks_min:
            raise ValueError("stuck_commit_ticks must exceed election_ticks_min")
