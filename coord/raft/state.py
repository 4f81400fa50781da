"""The state of one Raft server, with its invariants and role transitions.

The message handlers are functions in the neighbouring modules that take a ``Raft`` as their first
argument. They make the protocol's decisions, and the methods here keep the fields consistent.
"""

from __future__ import annotations

from collections import deque
from collections.abc import Callable
from dataclasses import dataclass
from enum import Enum
from typing import Final

from coord.raft.config import RaftConfig
from coord.raft.electorate import Electorate, configurations_in, recover
from coord.raft.log import RaftLog
from coord.raft.messages import AppendAccepted, Message
from coord.raft.pending_reads import Reads
from coord.raft.progress import Progress
from coord.raft.ready import SnapshotChunk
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
from coord.raft.violation import require

TIMEOUT_DOUBLINGS_MAX: Final = 4
"""The most times that failed elections double the election timeout."""


class Role(Enum):
    """A server's role in its current term (Raft §5.1, dissertation §9.6)."""

    FOLLOWER = "follower"
    PRE_CANDIDATE = "pre-candidate"
    CANDIDATE = "candidate"
    LEADER = "leader"


class Outstanding:
    """A Ready that the driver has received but has not yet reported as durable.

    Invariant: truncating the log lowers ``last``, so that this write does not count for the removed
    entries. Comparing index and term when the write finishes would not be enough. Suppose that a
    second queued write removes an entry and a third restores it. The entry would count as durable
    after the first write, but a crash after the second would lose it.
    """

    __slots__ = ("hard_state", "last", "seq")

    def __init__(self, seq: int, last: Index, hard_state: HardState | None) -> None:
        self.seq = seq
        self.last = last
        """The last index that this write makes durable, or 0 for none."""
        self.hard_state = hard_state


@dataclass(slots=True)
class AppendBatch:
    """The entries for one AppendEntries, cached for other followers at the same position."""

    first: Index
    log_last: Index
    """The last index of the log when the batch was built. The batch is stale once the log grows."""
    previous_term: Term
    entries: LogSlice
    bytes: int


@dataclass(slots=True)
class MembershipChange:
    """A requested membership change. Before appending it, the leader waits for a majority of the
    new configuration's voters. Each follower in that majority must answer a new heartbeat and have
    the entries up to ``commit``."""

    membership: Membership
    round: int
    """The first heartbeat round that was sent after the request."""
    deadline: int
    """The tick at which the leader stops waiting for answers."""
    commit: Index
    """The commit index when the change was requested."""
    index: Index | None = None
    """The log index of the change's first entry (the joint configuration, if the voters change), or
    None until that entry is appended."""
    refusal: str | None = None
    """The ``RaftRefusal`` reason, if the change was refused."""

    @property
    def is_pending(self) -> bool:
        return self.index is None and self.refusal is None


class Raft:
    def __init__(
        self,
        config: RaftConfig,
        storage: Storage,
        jitter: Callable[[int], int],
        applied: Index,
        trace: Callable[[str], None] | None,
    ) -> None:
        self.config = config
        self.id: NodeId = config.id
        self.incarnation: Incarnation = config.incarnation
        self.storage = storage
        self.jitter = jitter
        self.trace = trace
        self.log = RaftLog(storage, config, applied)

        hard_state, _, _ = storage.initial_state()
        self.term: Term = hard_state.term
        """The current term. Invariant: never decreases."""
        self.vote: NodeId = hard_state.vote
        """The vote in this term. Invariant: once cast, it changes only with the term. A second
        vote in one term could elect a second leader (Raft §5.2)."""
        self.durable_term: Term = hard_state.term
        """The newest term on disk. ``send`` holds back the messages of later terms."""
        self.handed_state = hard_state
        """The hard state that the driver was last told to write."""
        self._init_disk_state()

        self.configurations: list[Electorate] = recover(self.log, storage)
        """The last configuration known to be committed, if any, followed by the later ones in log
        order. A truncation can remove the later ones, and so put an earlier one back in force."""
        self.electorate: Electorate = self.configurations[-1]
        """The configuration in force. Invariant: ``configurations[-1]``."""
        self.membership_changed = False

        # Invariant: ``is_leader`` is true exactly when ``role`` is LEADER.
        self.role, self.is_leader = Role.FOLLOWER, False
        self.leader: NodeId = NO_NODE
        """The leader of ``term``, or NO_NODE if unknown. Invariant: at most one per term."""
        self.votes: dict[NodeId, bool] = {}
        """The answers in the current election or pre-vote, by voter."""
        self.transfer_election = False
        self.pre_vote_asked_at = 0
        """The tick at which the latest pre-vote began. Requests carry this value and answers echo
        it, so that answers to an earlier pre-vote can be ignored."""

        self.now = 0
        """Ticks since start."""
        self.election_elapsed = 0
        """Ticks since the election timer was reset; for a leader, since the last quorum check."""
        self.election_timeout = 0
        self.heartbeat_elapsed = 0
        self.leader_link_lost = False
        """Whether this follower treats the leader as dead because the link to it has closed. The
        follower may then vote without waiting for an election timeout."""
        self.failover_ticks = 0
        """The ticks until an early campaign after losing the link to the leader, or 0 for none."""
        self.failover_used: tuple[NodeId, Term] = (NO_NODE, Term(0))
        """The leader and term for which this server last handled a lost link. This limits a
        follower to one early campaign per leader and term."""
        self.leader_heard = 0
        """The tick at which this server last heard from the leader or entered a new term. After a
        process pause it is backdated, so that a queued TimeoutNow is ignored."""
        self.leaderless_terms = 0
        """The number of terms that this server has entered since it last knew a leader."""
        self.ignore_timeout_now_until = 0
        """A TimeoutNow that arrives before this tick is ignored. When the leader is heard from
        after a long silence, this is set to one election timeout later. The leader's messages may
        have been delayed, so a TimeoutNow may belong to an abandoned leadership transfer."""

        self._init_leader_state()
        self._start_output()
        self.reads = Reads(jitter)
        self.chunk: SnapshotChunk | None = None
        """A received snapshot chunk for the next Ready. Invariant: None except on a follower."""
        self.installing: SnapshotMeta | None = None
        """The snapshot that the driver is installing. Until the driver reports the outcome, this
        server does not campaign, commit or accept entries."""
        self.refused_snapshot: SnapshotMeta | None = None
        """A snapshot that a follower could not use, to be reported in the next Ready."""
        self.reset_timer()

    def _init_disk_state(self) -> None:
        self.outstanding: deque[Outstanding] = deque()
        self.disk_is_stuck = False
        """Whether the driver has found that a log write has hung for ``stuck_commit_ticks``."""
        self.disk_is_needed = False
        """Whether this server's disk is stalled, and the driver has found that the other voters
        cannot commit without it. A leader then stays, because no successor could do better."""

    def _init_leader_state(self) -> None:
        self.progress: dict[NodeId, Progress] = {}
        """Leader only: the replication state of every other member."""
        self.term_start = Index(0)
        """Leader only: index of the first entry of its term."""
        self.transferee: NodeId = NO_NODE
        """Leader only: the target of a leadership transfer, during which proposals are refused."""
        self.transfer_elapsed = 0
        self.change: MembershipChange | None = None
        """Leader only: the requested membership change, until it is appended or refused."""
        self.stuck_elapsed = 0
        self.stuck_mark = Index(0)
        """Leader only: the highest index that was both committed and on the leader's disk at the
        last check. ``stuck_elapsed`` counts the ticks for which this index has stood still behind
        the end of the log. ``stuck_commit_ticks`` is the limit of that count."""
        self.slow_voters: frozenset[int] = frozenset()
        """The voters that a leader does not ask to campaign when it steps down."""
        self.is_indispensable = False
        """Leader only: whether the driver wants this server to keep leading while commits are
        stuck. The commits may be waiting for data on a slow link, and an election would only
        interrupt that data. See ``disk_is_needed`` for a leader whose own disk is stuck."""
        self.uncommitted: deque[tuple[Index, int]] = deque()
        """Leader only: (last index, bytes) of each uncommitted batch that it appended."""
        self.uncommitted_bytes = 0
        self.append_batch: AppendBatch | None = None
        self.must_replicate = False
        """Leader only: whether there may be something to send to followers in the next Ready."""
        self.awaiting: set[NodeId] = set()
        """The followers that have recently forwarded writes. The leader may report its durable
        index to them, so that they can commit sooner. The driver maintains this set."""
        self.reported_durable = Index(0)
        """Leader only: the highest index that the leader has reported to a follower as durable. A
        follower that forms a majority with the leader may commit up to this index before the leader
        does, so the read index of a linearizable read must be at least this high."""

    def _start_output(self) -> None:
        self.messages: list[Message] = []
        self.messages_after: list[Message] = []
        self.pending_ack: AppendAccepted | None = None
        """The acknowledgement for the next Ready. It is cumulative and replaces earlier ones."""
        self.handed_leader: NodeId = NO_NODE
        """The leader that the driver was last told of."""
        self.leader_match = Index(0)
        """Follower only: the index up to which the leader has reported its own log as durable."""

    # Queries -------------------------------------------------------------------------------

    @property
    def is_voter(self) -> bool:
        return self.electorate.is_voter(self.id, self.incarnation)

    @property
    def is_electable(self) -> bool:
        """Whether this server is a voter in any configuration that is or may again be in force.

        A voter that is being removed must be able to campaign until it knows that its removal is
        committed. Suppose that no other server has the removal entry. The others may still need
        this voter's vote, but it refuses because their logs are shorter. No other server could then
        be elected (dissertation §4.2.2).
        """
        return any(known.is_voter(self.id, self.incarnation) for known in self.configurations)

    @property
    def may_vote(self) -> bool:
        """Whether this server may vote. It may not if the configuration lists its id with another
        incarnation.

        A server whose disk was wiped has a new incarnation, and has lost its vote and entries.
        Voting again could elect a second leader in a term, or a leader that lacks committed
        entries. A server that is not listed at all does vote, because the entry that adds it may
        not have reached it yet.
        """
        listed = self.electorate.members.get(self.id)
        return listed is None or listed == self.incarnation

    @property
    def has_committed_in_term(self) -> bool:
        """Whether this server is the leader and has committed an entry of its own term.

        Until then, its commit index may be behind that of an earlier leader (Raft §8).
        """
        return self.is_leader and self.log.commit >= self.term_start

    def is_active(self, node: NodeId) -> bool:
        """Leader only: whether the member was heard from within the shortest election timeout.
        Members start as active when they are added or this leader is elected."""
        if node == self.id:
            return True
        return self.now - self.progress[node].last_heard <= self.config.election_ticks_min

    @property
    def is_sticky(self) -> bool:
        """Whether ``check_quorum`` is on and this server leads or has a live leader. If so, the
        server grants no pre-votes, and ignores vote requests of higher terms unless the leader
        asked for the election.

        Without this rule, a removed or partly disconnected server could repeatedly depose a healthy
        leader (dissertation §4.2.3).
        """
        if not self.config.check_quorum or self.leader_link_lost or self.leader == NO_NODE:
            return False
        return self.election_elapsed < self.config.election_ticks_min

    # Output --------------------------------------------------------------------------------

    def send(self, message: Message) -> None:
        """Queue a message, holding it back until its term is durable.

        Otherwise a crash could return this server to an older term, in which it would accept
        entries from a leader that it has already rejected (Raft fig. 2, dissertation §3.8).
        """
        queue = self.messages if message.term <= self.durable_term else self.messages_after
        queue.append(message)

    def note(self, line: str) -> None:
        if self.trace is not None:
            self.trace(f"{self.id} term {self.term} {self.role.value}: {line}")

    # The log -------------------------------------------------------------------------------

    def append(self, entries: LogSlice) -> int:
        """Append entries and return their size in memory. A configuration takes effect at once."""
        size = self.log.append(entries)
        if entries.kind is EntryKind.CONFIG:
            self._adopt_configuration(entries)
        return size

    def truncate(self, index: Index) -> None:
        """Follower only: remove the conflicting entries from ``index`` on.

        Unfinished writes and the queued acknowledgement must no longer count for these entries, and
        any configuration among them is rolled back.
        """
        require(not self.is_leader, "leader-append-only", f"truncation from {index}")
        self.log.truncate(index)
        for record in self.outstanding:
            record.last = min(record.last, Index(index - 1))
        if self.pending_ack is not None and self.pending_ack.match >= index:
            self.pending_ack = None
        self._roll_back_configuration(index)

    # Configurations ------------------------------------------------------------------------

    def _adopt_configuration(self, entries: LogSlice) -> None:
        """Put the last of the newly appended configurations in force (Raft §6)."""
        assert entries.kind is EntryKind.CONFIG
        self.configurations += configurations_in(entries)
        self._configuration_changed()

    def _roll_back_configuration(self, index: Index) -> None:
        if self.electorate.index < index:
            return
        while len(self.configurations) > 1 and self.configurations[-1].index >= index:
            self.configurations.pop()
        require(
            self.configurations[-1].index < index,
            "configuration-to-fall-back-to",
            f"{self.configurations[-1].index} is truncated from {index} on and nothing is left",
        )
        self._configuration_changed()

    def refuse_change(self, reason: str) -> None:
        if self.change is not None:
            self.change.refusal = reason
            self.change = None

    def prune_configurations(self) -> None:
        """Forget the configurations that a committed one supersedes. Call after each commit."""
        known = self.configurations
        while len(known) > 1 and known[1].index <= self.log.commit:
            del known[0]

    def restore_configuration(self, membership: Membership, index: Index) -> None:
        self.configurations = [Electorate(membership, index)]
        self._configuration_changed()

    def _configuration_changed(self) -> None:
        self.electorate = self.configurations[-1]
        self.membership_changed = True
        self.note(f"configuration {self.electorate.index}")
        if self.is_leader:
            self._sync_progress(self.electorate.index)

    def _sync_progress(self, following: Index) -> None:
        """Leader only: keep one Progress for each other member of the configuration in force.

        Replication to a new member starts at index ``following``. A member with a new incarnation
        counts as new, because it has lost the entries that it acknowledged.
        """
        known = self.progress
        self.progress = {}
        for node, incarnation in self.electorate.members.items():
            if node == self.id:
                continue
            progress = known.get(node)
            if progress is None or progress.incarnation != incarnation:
                progress = Progress(node, incarnation, following, self.now)
            self.progress[node] = progress
        self.must_replicate = True

    # Role changes --------------------------------------------------------------------------

    def reset_timer(self) -> None:
        spread = self.config.election_ticks_max - self.config.election_ticks_min + 1
        self.election_timeout = self.config.election_ticks_min + self.jitter(spread)
        self.election_elapsed = 0

    def await_election(self) -> None:
        """Lengthen the election timeout. Call this after casting a vote and resetting the timer.

        The timeout doubles with each failed election, up to a limit. A vote must reach the voter's
        disk. If that took longer than a fixed timeout, every election would be abandoned before it
        ended. Pre-votes still repeat at the usual interval, so a healed partition is noticed
        promptly.
        """
        self.election_timeout <<= min(max(0, self.leaderless_terms - 1), TIMEOUT_DOUBLINGS_MAX)

    def _leave_role(self) -> None:
        self.votes = {}
        self.transfer_election = False
        self.heartbeat_elapsed = 0
        self.failover_ticks = 0
        self.leader_link_lost = False
        self.transferee = NO_NODE
        self.must_replicate = False
        self.progress = {}
        self.append_batch = None
        self.uncommitted.clear()
        self.uncommitted_bytes = 0
        self.reported_durable = self.leader_match = Index(0)
        self.chunk = None
        self.reads.drop_all()
        self.refuse_change("not_leader")
        self.reset_timer()

    def become_follower(self, term: Term, leader: NodeId) -> None:
        """Become a follower in ``term``, which may be the current term."""
        require(term >= self.term, "term-monotonic", f"{self.term} → {term}")
        self._leave_role()
        if term > self.term:
            self.term = term
            self.vote = NO_NODE
            self.leaderless_terms += 1
            self.leader_heard = self.ignore_timeout_now_until = self.now
        self.role, self.is_leader = Role.FOLLOWER, False
        self.leader = leader
        self.note(f"follows {leader}")

    def become_pre_candidate(self) -> None:
        """Start a pre-vote, which changes neither the term nor the vote (dissertation §9.6)."""
        assert not self.is_leader
        self._leave_role()
        self.role = Role.PRE_CANDIDATE
        self.leader = NO_NODE
        self.note("pre-votes")

    def become_candidate(self) -> None:
        """Start an election in a new term, with a vote for this server (Raft §5.2)."""
        assert not self.is_leader
        require(self.is_electable, "only-voters-campaign", f"{self.electorate.membership}")
        self._leave_role()
        self.leader_heard = self.ignore_timeout_now_until = self.now
        self.term = Term(self.term + 1)
        self.vote = self.id
        self.role = Role.CANDIDATE
        self.leader = NO_NODE
        self.leaderless_terms += 1
        self.await_election()
        self.note("campaigns")

    def become_leader(self) -> None:
        """Become the leader after winning an election. The caller appends the term's no-op."""
        assert self.role is Role.CANDIDATE
        self._leave_role()
        self.role, self.is_leader = Role.LEADER, True
        self.leader = self.id
        self.term_start = Index(self.log.last + 1)
        self.leaderless_terms = self.stuck_elapsed = 0
        self.stuck_mark = Index(0)
        self.is_indispensable = False
        self.slow_voters = frozenset()
        self._sync_progress(self.term_start)
        self.note("leads")
