"""The interface between Raft and its driver. The package's docstring gives the contract."""

from __future__ import annotations

from collections.abc import Callable
from dataclasses import dataclass

from coord.raft import (
    election,
    follower,
    membership,
    proposals,
    read_index,
    replication,
    snapshots,
    step,
    transfer,
)
from coord.raft.config import RaftConfig
from coord.raft.messages import Message
from coord.raft.ready import Ready
from coord.raft.state import MembershipChange, Outstanding, Raft, Role
from coord.raft.storage import Storage
from coord.raft.types import (
    NO_NODE,
    EntryKind,
    HardState,
    Incarnation,
    Index,
    LogSlice,
    Membership,
    NodeId,
    SnapshotMeta,
    Term,
)


@dataclass(frozen=True, slots=True)
class ProgressStatistics:
    """One other member, as the leader sees it."""

    id: NodeId
    match: Index
    next: Index
    state: str
    recently_active: bool
    is_learner: bool
    caught_up: bool
    """Whether the member was heard from recently and has enough of the log to be a voter."""
    inflight: int
    snapshot_offset: int


@dataclass(frozen=True, slots=True)
class RaftStatistics:
    """A copy of one server's Raft state, for logs, metrics and status."""

    id: NodeId
    role: str
    term: Term
    vote: NodeId
    leader: NodeId
    first: Index
    last: Index
    durable: Index
    commit: Index
    applied: Index
    membership: Membership
    membership_index: Index
    transferee: NodeId
    uncommitted_bytes: int
    cached_bytes: int
    reads_waiting: int
    read_round: int
    progress: tuple[ProgressStatistics, ...]


def bootstrap_entries(membership: Membership) -> tuple[HardState, LogSlice]:
    """The hard state and first log entry of a server that bootstraps a new, empty cluster.

    The entry holds the membership, at index 1 and term 1. Every such server writes the same entry,
    so no leader can overwrite it.
    """
    entries = LogSlice(Index(1), Term(1), EntryKind.CONFIG, [membership.encode()])
    return HardState(Term(1), NO_NODE), entries


class RaftNode:
    """One Raft server, without I/O. It is neither thread-safe nor re-entrant."""

    def __init__(
        self,
        config: RaftConfig,
        storage: Storage,
        jitter: Callable[[int], int],
        applied: Index,
        trace: Callable[[str], None] | None = None,
    ) -> None:
        config.validate()
        self._raft = Raft(config, storage, jitter, applied, trace)
        self._seq = 0

    # Input ---------------------------------------------------------------------------------

    def tick(self) -> None:
        """Advance the timers by one tick (20 ms)."""
        step.tick(self._raft)

    def ticks_to_deadline(self) -> int:
        """The number of ticks until one of Raft's timers may expire.

        Ticks before that deadline only advance counters, so the driver may defer them until the
        next input. Input such as ``link_lost``, a read request or a change of leader can move the
        deadline closer, so the driver must then call this again.
        """
        return step.ticks_to_deadline(self._raft)

    def step(self, message: Message) -> None:
        assert message.to == self._raft.id, "a message for somebody else"
        assert message.frm != self._raft.id, "a message from ourselves"
        step.step(self._raft, message)

    def propose(self, payloads: list[bytes]) -> Index | None:
        """Append commands as one batch, and return the index of the first.

        Returns None if this server is not the leader, is transferring leadership, or has too much
        uncommitted data. Raft keeps ``payloads`` without copying it.
        """
        return proposals.propose(self._raft, payloads)

    def propose_membership(self, membership_wanted: Membership) -> MembershipChange:
        """Leader: request a change of configuration.

        The change is appended once a majority of the proposed voters has answered a new heartbeat
        and holds the entries committed so far. The returned object receives the outcome, now or
        later. The outcome is the index of the change's first entry, or a reason for refusal
        (too_few_alive, transferring or not_leader).

        A new voter must be a learner that has caught up. The leader promotes a JOINING learner
        automatically. To replace a member that has lost its data, list its id as a learner with the
        new incarnation.

        Raises RaftRefusal: not_leader, transferring, term_not_committed, change_in_progress,
        joint_is_automatic, no_voters, duplicate_id, incarnation_leads, not_a_learner,
        learner_behind.
        """
        return membership.propose(self._raft, membership_wanted)

    def read_index(self, read_id: int) -> bool:
        """Request a linearizable read. Returns False, with no effect, if no leader is known.

        Otherwise ``read_id`` later appears in ``Ready.read_states`` or ``Ready.reads_dropped``.
        """
        return read_index.register(self._raft, read_id)

    def transfer(self, target: NodeId) -> None:
        """Start transferring leadership to another voter.

        Raises RaftRefusal: not_leader, transferring, not_another_voter.
        """
        transfer.begin(self._raft, target)

    def resign(self) -> None:
        """Leader: step down without waiting for a successor to catch up."""
        election.resign(self._raft, "it is too slow")

    def set_indispensable(self, *, is_indispensable: bool) -> None:
        """Set whether this leader is exempt from stepping down when its commits are stuck. The
        exemption does not apply if the leader's own disk is stuck."""
        self._raft.is_indispensable = is_indispensable

    def set_disk_stuck(self, *, is_stuck: bool) -> None:
        """Set whether a log write has waited for ``stuck_commit_ticks`` while none has finished.
        This server then does not campaign."""
        self._raft.disk_is_stuck = is_stuck

    def set_disk_needed(self, *, is_needed: bool) -> None:
        """Set whether this server's disk is stalled while the other voters cannot commit without
        it. A leader then does not step down for lack of progress."""
        self._raft.disk_is_needed = is_needed

    def set_slow_voters(self, voters: frozenset[int]) -> None:
        """Set the voters that this leader must not ask to campaign when it steps down."""
        self._raft.slow_voters = voters

    def link_lost(self, peer: NodeId, *, is_slow: bool = False) -> None:
        """Report that the link to a peer has closed, which usually means that its process died.
        ``is_slow`` says that another voter would be a much faster leader than this server."""
        election.link_lost(self._raft, peer, is_slow=is_slow)
        replication.link_lost(self._raft, peer)

    def unreachable(self, peer: NodeId) -> None:
        """Report that messages to a peer were dropped."""
        replication.unreachable(self._raft, peer)

    def woke_after_stall(self) -> None:
        """Report that this process was paused for longer than an election timeout.

        Call this before passing any input that queued up during the pause. Raft counted no ticks
        during the pause, so it would treat the queued messages as recent, although another leader
        may have been elected. This call makes the server a follower without a leader. The server
        drops its pending reads, and ignores a queued TimeoutNow of its current term.
        """
        raft = self._raft
        raft.become_follower(raft.term, NO_NODE)
        raft.leader_heard = raft.now - raft.config.election_ticks_min

    # Output --------------------------------------------------------------------------------

    def has_ready(self) -> bool:
        raft = self._raft
        if (
            raft.messages
            or raft.messages_after
            or raft.pending_ack is not None
            or raft.must_replicate
        ):
            return True
        log = raft.log
        if log.handed < log.last:
            return True
        if log.cursor < log.commit and log.may_hand_out and raft.installing is None:
            return True
        handed, reads = raft.handed_state, raft.reads
        return (
            raft.term != handed.term
            or raft.vote != handed.vote
            or raft.leader != raft.handed_leader
            or raft.membership_changed
            or raft.chunk is not None
            or raft.refused_snapshot is not None
            or bool(reads.states or reads.dropped)
            or (bool(reads.local or reads.remote) and read_index.can_progress(raft))
        )

    def ready(self) -> Ready:
        raft = self._raft
        log = raft.log
        if raft.is_leader and raft.must_replicate:
            replication.flush(raft)
        reads = raft.reads
        if reads.local or reads.remote:
            read_index.flush(raft)
        chunk = None if raft.chunk is None else snapshots.take_chunk(raft)
        if raft.pending_ack is not None:
            raft.messages_after.append(raft.pending_ack)
            raft.pending_ack = None
        self._seq += 1
        ready = Ready(self._seq, log.take_unhanded(), raft.messages, raft.messages_after)
        raft.messages, raft.messages_after = [], []
        if reads.states or reads.dropped:
            ready.read_states, ready.reads_dropped = reads.states, reads.dropped
            reads.states, reads.dropped = [], []
        ready.snapshot_chunk = chunk
        if raft.refused_snapshot is not None:
            ready.refused_snapshot, raft.refused_snapshot = raft.refused_snapshot, None
        if raft.term != raft.handed_state.term or raft.leader != raft.handed_leader:
            ready.leadership, raft.handed_leader = (raft.term, raft.leader), raft.leader
        if raft.term != raft.handed_state.term or raft.vote != raft.handed_state.vote:
            ready.hard_state = raft.handed_state = HardState(raft.term, raft.vote)
        if raft.membership_changed:
            ready.appended_membership = raft.electorate.membership
            raft.membership_changed = False
        if log.cursor < log.commit and log.may_hand_out and raft.installing is None:
            ready.committed = log.take_committed(raft.config.max_apply_bytes)
        if ready.hard_state is not None or ready.appended_membership is not None:
            ready.needs_sync = ready.must_wait = True
        if ready.must_wait:
            last = ready.entries[-1].last if ready.entries else Index(0)
            raft.outstanding.append(Outstanding(ready.seq, last, ready.hard_state))
        return ready

    # Reports -------------------------------------------------------------------------------

    def persisted(self, seq: int) -> None:
        """Report that Ready ``seq`` and every earlier one are durable.

        Only now does this server count its own vote and its own copy of the entries towards a
        majority, and only now may it apply those entries.
        """
        raft = self._raft
        waiting = raft.outstanding
        while waiting and waiting[0].seq <= seq:
            record = waiting.popleft()
            if record.last:
                raft.log.stable_to(record.last)
            state = record.hard_state
            if state is not None:
                raft.durable_term = state.term
                election.own_vote_durable(raft, state.term, state.vote)
        if raft.log.stable > raft.log.commit:
            if raft.is_leader:
                replication.on_own_disk(raft)
            elif raft.leader_match > raft.log.commit:
                follower.count_with_leader(raft)

    def mark_active(self, peer: NodeId, incarnation: Incarnation) -> None:
        """Report that a non-Raft message arrived from a member, so the member counts as alive.

        On a slow link, heartbeat responses can queue behind such messages for so long that the
        leader would otherwise step down.
        """
        progress = self._raft.progress.get(peer)
        if progress is not None and progress.incarnation == incarnation:
            progress.last_heard = self._raft.now

    def receiving(self, peer: NodeId, incarnation: Incarnation) -> None:
        """Report that part of a message arrived from ``peer``, so the peer counts as alive.

        On a slow link, one large message can take longer than an election timeout, and heartbeats
        wait behind it.
        """
        if peer == self._raft.leader:
            election.leader_is_alive(self._raft, peer)
        else:
            self.mark_active(peer, incarnation)

    def applied(self, index: Index) -> None:
        self._raft.log.applied_to(index)

    def chunk_stored(self, checksum: bytes, next_offset: int) -> None:
        """Report that the snapshot file with ``checksum`` is stored up to ``next_offset``."""
        snapshots.chunk_stored(self._raft, checksum, next_offset)

    def chunk_dropped(self, checksum: bytes) -> None:
        """Report that a snapshot chunk cannot be stored now. The driver keeps the earlier
        chunks."""
        snapshots.chunk_dropped(self._raft, checksum)

    def chunk_failed(self, checksum: bytes) -> None:
        """Report that the snapshot file is unusable and has been deleted."""
        snapshots.chunk_failed(self._raft, checksum)

    def snapshot_installed(self, meta: SnapshotMeta) -> None:
        """Report that the state machine has loaded the snapshot, and that the durable log continues
        from the snapshot's last entry."""
        snapshots.installed(self._raft, meta)

    def snapshot_unavailable(self, to: NodeId) -> None:
        """Report that the data for an InstallSnapshot could not be read."""
        snapshots.unavailable(self._raft, to)

    def snapshot_available(self) -> None:
        """Report that ``storage.snapshot()`` returns a new snapshot."""
        snapshots.available(self._raft)

    def compacted(self, first: Index) -> None:
        """Announce a compaction. Raft will read no stored entry before ``first`` from now on."""
        self._raft.log.compact(first)

    # Queries -------------------------------------------------------------------------------

    @property
    def role(self) -> Role:
        return self._raft.role

    @property
    def is_leader(self) -> bool:
        """Whether this server leads its term. A later term may already have another leader."""
        return self._raft.is_leader

    @property
    def term(self) -> Term:
        return self._raft.term

    @property
    def leader(self) -> NodeId:
        """The leader of this term, or NO_NODE if none is known."""
        return self._raft.leader

    @property
    def live_leader(self) -> NodeId:
        """Like ``leader``, but NO_NODE on a non-voting follower that has not heard from the leader
        recently.

        A voter forgets a silent leader when it campaigns. A non-voter does not campaign,
        so its ``leader`` may name a server that failed long ago.
        """
        raft = self._raft
        is_silent = raft.now - raft.leader_heard > raft.config.election_ticks_max
        return NO_NODE if is_silent and not (raft.is_leader or raft.is_voter) else raft.leader

    @property
    def commit(self) -> Index:
        return self._raft.log.commit

    @property
    def applied_index(self) -> Index:
        return self._raft.log.applied

    @property
    def last_index(self) -> Index:
        """The newest entry, durable or not."""
        return self._raft.log.last

    def cached_entries(self, first: Index) -> list[LogSlice]:
        """The entries from ``first`` on that are in memory, committed or not."""
        tail = self._raft.log.tail
        first = max(first, tail.first)
        return tail.read(first, tail.last) if first <= tail.last else []

    @property
    def durable_index(self) -> Index:
        """The last index known to be durable on this server."""
        return self._raft.log.stable

    @property
    def membership(self) -> Membership:
        """The configuration in force: the newest appended one."""
        return self._raft.electorate.membership

    @property
    def is_settled(self) -> bool:
        """Whether the newest configuration known to be committed lists this server."""
        raft = self._raft
        return any(
            electorate.index <= raft.log.commit and electorate.lists(raft.id, raft.incarnation)
            for electorate in raft.configurations
        )

    @property
    def awaiting(self) -> set[NodeId]:
        """The followers whose clients may be waiting for a commit. The driver maintains this set.

        If such a follower forms a majority with the leader, the leader may report its own durable
        index to it, so that the follower can commit sooner.
        """
        return self._raft.awaiting

    @property
    def transferee(self) -> NodeId:
        """The target of the leadership transfer in progress, or NO_NODE."""
        return self._raft.transferee

    @property
    def disk_is_needed(self) -> bool:
        return self._raft.disk_is_needed

    @property
    def stuck_ticks(self) -> int:
        """How many ticks this leader has waited for its next entry to be both committed and
        locally durable."""
        return self._raft.stuck_elapsed if self._raft.is_leader else 0

    def is_confirmed_by(self, peer: NodeId, incarnation: Incarnation, term: Term) -> bool:
        """Whether a message that ``peer`` sent in ``term`` confirms this server's leadership.

        If ``peer`` and this leader form a majority, no newer leader can have been elected before
        the message was sent.
        """
        return term == self._raft.term and read_index.is_confirmed_by(self._raft, peer, incarnation)

    def snapshots_in_transfer(self) -> list[SnapshotMeta]:
        """The snapshots that this leader is sending to recently active followers."""
        raft = self._raft
        return [
            progress.snapshot
            for node, progress in raft.progress.items()
            if progress.snapshot is not None and raft.is_active(node)
        ]

    def matches_in_contact(self) -> list[Index]:
        """The match indexes of the responsive followers that are not being sent a snapshot."""
        raft = self._raft
        return [
            progress.match
            for node, progress in raft.progress.items()
            if progress.snapshot is None and progress.read_round and raft.is_active(node)
        ]

    def followers(self) -> list[ProgressStatistics]:
        """The other members as the leader sees them. Empty on a non-leader."""
        return _progress_statistics(self._raft)

    def statistics(self) -> RaftStatistics:
        raft = self._raft
        log, reads = raft.log, raft.reads
        return RaftStatistics(
            id=raft.id,
            role=raft.role.value,
            term=raft.term,
            vote=raft.vote,
            leader=raft.leader,
            first=log.first,
            last=log.last,
            durable=log.stable,
            commit=log.commit,
            applied=log.applied,
            membership=raft.electorate.membership,
            membership_index=raft.electorate.index,
            transferee=raft.transferee,
            uncommitted_bytes=raft.uncommitted_bytes,
            cached_bytes=log.tail.bytes,
            reads_waiting=len(reads.local) + len(reads.rounds) + len(reads.forwarded),
            read_round=reads.round,
            progress=tuple(_progress_statistics(raft)),
        )


def _progress_statistics(raft: Raft) -> list[ProgressStatistics]:
    voters = raft.electorate.voters
    return [
        ProgressStatistics(
            id=node,
            match=progress.match,
            next=progress.next,
            state=progress.state.value,
            recently_active=raft.is_active(node),
            is_learner=node not in voters,
            caught_up=membership.is_caught_up(raft, progress),
            inflight=len(progress.inflight),
            snapshot_offset=progress.snapshot_offset,
        )
        for node, progress in sorted(raft.progress.items())
    ]
