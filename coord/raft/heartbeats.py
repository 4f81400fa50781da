"""Leader: heartbeats, which carry the commit index and the number of a read round."""

from __future__ import annotations

from typing import TYPE_CHECKING

from coord.raft.messages import AppendAccepted, Heartbeat
from coord.raft.progress import Progress, ProgressState
from coord.raft.types import Index, Term

if TYPE_CHECKING:
    from coord.raft.state import Raft


def send_heartbeat(raft: Raft, progress: Progress, read_round: int, known: Index) -> None:
    """The commit index is capped at ``known``, what the follower holds, or it could make no use of
    it. It checks the term all the same: a wiped disk may have come back under the same id."""
    commit = Index(min(raft.log.commit, known))
    commit_term = raft.log.term(commit)
    if commit_term is None:  # compacted: it will learn from what brings it up to date
        commit, commit_term = Index(0), Term(0)
    progress.commit_sent = max(progress.commit_sent, commit)
    raft.send(
        Heartbeat(
            progress.id,
            raft.id,
            raft.incarnation,
            raft.term,
            commit,
            commit_term,
            read_round,
        )
    )


def broadcast_heartbeats(raft: Raft) -> None:
    """Send every member a new round, whose answers also confirm earlier reads and changes."""
    raft.reads.round += 1
    for progress in raft.progress.values():
        send_heartbeat(raft, progress, raft.reads.round, progress.match)


def announce_commit(raft: Raft, progress: Progress) -> None:
    """Tell a follower of a commit index it has not heard about; no answer wanted.

    One whose clients wait is told before it has acknowledged the entries: they were sent before
    this, it checks the term, and applies them as soon as its own disk has them.
    """
    sent, known = progress.commit_sent, progress.match
    if progress.id in raft.awaiting and progress.state is ProgressState.REPLICATE:
        known = Index(progress.next - 1)
        if _tell_what_is_durable(raft, progress, known):
            return
    if sent < raft.log.commit and sent < known:
        send_heartbeat(raft, progress, 0, known)


def _tell_what_is_durable(raft: Raft, progress: Progress, known: Index) -> bool:
    """The same acknowledgement that followers give, for one that makes a majority with us: it
    commits by counting, a round trip earlier. Only when nothing else is under way: under load the
    next entries follow at once, and bring news of the commit index with them."""
    log = raft.log
    durable = log.stable
    if not max(progress.commit_sent, log.commit) < durable == log.last == known:
        return False
    if durable < raft.term_start:
        return False
    if not raft.electorate.is_decided_by(raft.id, progress.id):
        return False
    progress.commit_sent = raft.reported_durable = durable
    raft.send(AppendAccepted(progress.id, raft.id, raft.incarnation, raft.term, durable))
    return True
