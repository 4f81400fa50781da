"""Dispatches messages and ticks to their handlers, after checking each message's term."""

from __future__ import annotations

from collections.abc import Callable
from typing import TYPE_CHECKING, Any

from coord.raft import (
    election,
    follower,
    heartbeats,
    membership,
    messages,
    read_index,
    replication,
    snapshots,
    transfer,
)
from coord.raft.messages import (
    AppendAccepted,
    AppendEntries,
    Heartbeat,
    HeartbeatResponse,
    InstallSnapshot,
    Message,
    PreVoteRequest,
    PreVoteResponse,
    SnapshotProgress,
    VoteRequest,
)
from coord.raft.types import NO_NODE

if TYPE_CHECKING:
    from coord.raft.state import Raft

_FROM_LEADER = (AppendEntries, Heartbeat, InstallSnapshot)


def step(raft: Raft, message: Message) -> None:
    """Apply the term rules of Raft §5.1, then pass the message to its handler.

    A higher term makes this server a follower in that term, unless it ignores a candidate because
    it has a live leader. A message with a lower term is rejected. Handlers therefore see only the
    current term. The exceptions are pre-vote requests and granted pre-votes, which carry a proposed
    term that their handlers check.
    """
    if message.term > raft.term:
        if not _raise_term(raft, message):
            return
    elif message.term < raft.term and not isinstance(message, PreVoteRequest):
        _answer_stale(raft, message)
        return
    _HANDLERS[type(message)](raft, message)


def _raise_term(raft: Raft, message: Message) -> bool:
    """Adopt the message's higher term where required. Returns False to ignore the message."""
    if isinstance(message, PreVoteRequest):
        return True
    if isinstance(message, PreVoteResponse) and message.granted:
        # A granted pre-vote carries the proposed term, which its sender has not entered.
        return True
    if election.ignores_candidate(raft, message):
        return False
    leader = message.frm if isinstance(message, _FROM_LEADER) else NO_NODE
    raft.become_follower(message.term, leader)
    return True


def _answer_stale(raft: Raft, message: Message) -> None:
    """Send the current term to a leader or candidate whose term is older.

    The answer makes such a leader step down. Without it, this server could be cut off indefinitely:
    it cannot follow a leader of an older term, and that leader's followers ignore its campaigns.
    """
    if isinstance(message, (*_FROM_LEADER, VoteRequest)):
        raft.send(HeartbeatResponse(message.frm, raft.id, raft.incarnation, raft.term, 0))


def _on_append_accepted(raft: Raft, message: AppendAccepted) -> None:
    if raft.is_leader:
        replication.on_append_accepted(raft, message)
    else:
        follower.on_leader_durable(raft, message)


def _on_snapshot_progress(raft: Raft, message: SnapshotProgress) -> None:
    progress = replication.progress_of(raft, message)
    if progress is not None:
        snapshots.on_progress(raft, progress, message)


_HANDLERS: dict[type[Message], Callable[[Raft, Any], None]] = {
    messages.PreVoteRequest: election.on_pre_vote_request,
    messages.PreVoteResponse: election.on_pre_vote_response,
    messages.VoteRequest: election.on_vote_request,
    messages.VoteResponse: election.on_vote_response,
    messages.AppendEntries: follower.on_append_entries,
    messages.AppendAccepted: _on_append_accepted,
    messages.AppendRejected: replication.on_append_rejected,
    messages.Heartbeat: follower.on_heartbeat,
    messages.HeartbeatResponse: replication.on_heartbeat_response,
    messages.InstallSnapshot: snapshots.on_install_snapshot,
    messages.SnapshotProgress: _on_snapshot_progress,
    messages.TimeoutNow: election.on_timeout_now,
    messages.ReadRequest: read_index.on_read_request,
    messages.ReadResponse: read_index.on_read_response,
}


def tick(raft: Raft) -> None:
    raft.now += 1
    raft.heartbeat_elapsed += 1
    beat = raft.heartbeat_elapsed >= raft.config.heartbeat_ticks
    if beat:
        raft.heartbeat_elapsed = 0
    if raft.is_leader:
        _tick_leader(raft, beat=beat)
        return
    if beat:
        read_index.retry_forwarded(raft)
    election.tick(raft)


def ticks_to_deadline(raft: Raft) -> int:
    """The number of ticks until a timer may next expire. In some states, such as an election or a
    snapshot transfer, this returns 1 instead of computing the exact number."""
    config = raft.config
    if not raft.is_leader:
        if raft.leader == NO_NODE or raft.failover_ticks or raft.reads.forwarded:
            return 1
        return max(1, raft.election_timeout - raft.election_elapsed)
    if raft.transferee or raft.change is not None:
        return 1
    for progress in raft.progress.values():
        if progress.snapshot is not None:
            return 1
    return min(
        config.heartbeat_ticks - raft.heartbeat_elapsed,
        config.election_ticks_min - raft.election_elapsed,
        max(1, config.stuck_commit_ticks - raft.stuck_elapsed),
    )


def _tick_leader(raft: Raft, *, beat: bool) -> None:
    if _is_stuck(raft):
        election.resign(raft, "commits are stuck")
        return
    raft.election_elapsed += 1
    if raft.election_elapsed >= raft.config.election_ticks_min:
        raft.election_elapsed = 0
        if raft.config.check_quorum and not _hears_a_majority(raft):
            election.step_down(raft, "no reply from a majority")
            return
    transfer.tick(raft)
    snapshots.tick(raft)
    membership.advance(raft)
    if beat:
        heartbeats.broadcast_heartbeats(raft)
        membership.promote_joining(raft)


def _hears_a_majority(raft: Raft) -> bool:
    """Whether a majority of the voters counts as recently heard from (dissertation §6.2). A joint
    configuration needs both majorities."""
    active = {node: int(raft.is_active(node)) for node in raft.electorate.voters}
    return bool(raft.electorate.agreed(active))


def _is_stuck(raft: Raft) -> bool:
    """Count a tick, and return whether the leader must step down for lack of progress.

    Progress needs both a commit and the leader's own disk write. A stuck leader's heartbeats would
    keep the followers from electing another. The driver can still keep it leading, by setting
    ``is_indispensable`` if its disk works, or else ``disk_is_needed``.
    """
    mark = raft.log.applicable
    if mark >= raft.log.last or mark > raft.stuck_mark:
        raft.stuck_mark = mark
        raft.stuck_elapsed = 0
        return False
    raft.stuck_elapsed += 1
    if raft.stuck_elapsed < raft.config.stuck_commit_ticks or raft.disk_is_needed:
        return False
    return raft.disk_is_stuck or not raft.is_indispensable
