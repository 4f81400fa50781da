"""Follower: accept entries and heartbeats from the leader of the term (Raft §5.3)."""

from __future__ import annotations

from typing import TYPE_CHECKING

from coord.raft.election import leader_is_alive
from coord.raft.messages import AppendAccepted, AppendRejected, HeartbeatResponse
from coord.raft.types import Index, Term
from coord.raft.unstable import sub_slice
from coord.raft.violation import ForgottenEntryError

if TYPE_CHECKING:
    from coord.raft.messages import AppendEntries, Heartbeat
    from coord.raft.state import Raft
    from coord.raft.types import LogSlice, NodeId


def on_append_entries(raft: Raft, message: AppendEntries) -> None:
    """Check the position, drop what conflicts, append what is new, acknowledge once durable."""
    leader_is_alive(raft, message.frm)
    if raft.installing is not None:
        return  # the log is being replaced; the leader will try again
    log = raft.log
    previous = message.prev_index
    if previous < log.commit:
        # Committed entries equal the leader's; they may even be compacted away here.
        entries = message.entries
        if entries is None:
            require_remembered(raft, previous, message.prev_term)
        else:
            require_remembered(raft, Index(min(entries.last, log.commit)), entries.term)
        acknowledge(raft, message.frm, log.commit)
        return
    if not log.matches(previous, message.prev_term):
        require_remembered(raft, previous, message.prev_term)
        _reject(raft, message)
        return
    verified = previous
    if message.entries is not None:
        assert message.entries.first == previous + 1, "entries do not follow their predecessor"
        _append(raft, message.entries)
        verified = message.entries.last
    # Beyond what this message verified our log may still differ from the leader's.
    if log.commit_to(min(message.commit, verified)):
        raft.prune_configurations()
    acknowledge(raft, message.frm, verified)


def require_remembered(raft: Raft, index: Index, term: Term) -> None:
    """The leader has ``term`` at ``index``. Raise ForgottenEntryError if another entry is committed
    there: to follow would be to lose it here too, and to differ from the leader in silence."""
    own = raft.log.term(index)
    if index <= raft.log.commit and own not in {None, term}:
        raise ForgottenEntryError(index, own or 0, raft.leader, term)


def _append(raft: Raft, entries: LogSlice) -> None:
    log = raft.log
    if entries.first == log.last + 1:
        raft.append(entries)
        return
    conflict = log.first_conflict(entries)
    if conflict is None:
        return  # all here already: a delayed message must not truncate what followed it
    if conflict <= log.last:
        raft.truncate(conflict)
    raft.append(sub_slice(entries, conflict, entries.last))


def _reject(raft: Raft, message: AppendEntries) -> None:
    log = raft.log
    hint = log.find_at_most(Index(min(message.prev_index, log.last)), message.prev_term)
    raft.send(
        AppendRejected(
            message.frm,
            raft.id,
            raft.incarnation,
            raft.term,
            message.prev_index,
            hint,
            log.term(hint) or Term(0),
        )
    )


def acknowledge(raft: Raft, leader: NodeId, match: Index) -> None:
    """Queue an acknowledgement that leaves once everything up to now is durable.

    Acknowledgements are cumulative, so one per Ready is enough.
    """
    pending = raft.pending_ack
    if pending is not None and pending.term == raft.term and pending.match >= match:
        return
    raft.pending_ack = AppendAccepted(leader, raft.id, raft.incarnation, raft.term, match)


def on_heartbeat(raft: Raft, message: Heartbeat) -> None:
    """The leader lives. If we hold what it says is committed, so is all of ours up to there."""
    leader_is_alive(raft, message.frm)
    log = raft.log
    if (
        message.commit > log.commit
        and raft.installing is None
        and log.matches(message.commit, message.commit_term)
    ):
        log.commit_to(message.commit)
        raft.prune_configurations()
    if message.read_round:
        raft.send(
            HeartbeatResponse(message.frm, raft.id, raft.incarnation, raft.term, message.read_round)
        )


def on_leader_durable(raft: Raft, message: AppendAccepted) -> None:
    """The leader's own disk has its log up to ``match``."""
    is_voter = raft.electorate.is_voter(message.frm, message.incarnation)
    if message.frm == raft.leader and is_voter:
        raft.leader_match = max(raft.leader_match, message.match)
        count_with_leader(raft)


def count_with_leader(raft: Raft) -> None:
    """Commit what the leader and this node hold durably if the two are a majority.

    As when a leader counts: only an entry of the term, which is the leader's own, so that the logs
    are equal up to there (§5.3), and no later leader can be without it (§5.4.2).
    """
    log = raft.log
    index = Index(min(log.stable, raft.leader_match))
    if index <= log.commit or raft.installing is not None or log.term(index) != raft.term:
        return
    if raft.is_voter and raft.electorate.is_decided_by(raft.id, raft.leader):
        log.commit_to(index)
        raft.prune_configurations()
