"""The leader's heartbeats, which announce the commit index and confirm leadership for reads."""

from __future__ import annotations

from typing import TYPE_CHECKING

from coord.raft.messages import AppendAccepted, Heartbeat
from coord.raft.progress import Progress, ProgressState
from coord.raft.types import Index, Term

if TYPE_CHECKING:
    from coord.raft.state import Raft


def send_heartbeat(raft: Raft, progress: Progress, read_round: int, known: Index) -> None:
    """Send a heartbeat whose commit index is capped at ``known``.

    ``known`` is the last index that the follower is expected to have. The follower may still lack
    that entry, if a message was lost or its disk was wiped. The heartbeat therefore includes the
    term at the capped index, which the follower checks against its own log.
    """
    commit = Index(min(raft.log.commit, known))
    commit_term = raft.log.term(commit)
    # If compaction has removed the term, send 0 as the commit index. The follower learns the real
    # one when it catches up.
    if commit_term is None:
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
    """Start a heartbeat round. The responses confirm pending reads, and show whether a majority of
    the voters of a proposed membership is reachable."""
    raft.reads.round += 1
    for progress in raft.progress.values():
        send_heartbeat(raft, progress, raft.reads.round, progress.match)


def announce_commit(raft: Raft, progress: Progress) -> None:
    """Send a follower a new commit index, or the leader's durable index, expecting no reply.

    The commit index may cover entries that the follower has not acknowledged. That is safe, because
    the follower checks the term of the entry at that index, and applies entries only when they are
    on its own disk. Waiting for the acknowledgement would delay the follower's reads and watch
    events by a round trip, which is long for a distant observer.
    """
    sent, known = progress.commit_sent, progress.match
    if progress.state is ProgressState.REPLICATE:
        known = Index(progress.next - 1)
        if progress.id in raft.awaiting and _tell_what_is_durable(raft, progress, known):
            return
    if sent < raft.log.commit and sent < known:
        send_heartbeat(raft, progress, 0, known)


def _tell_what_is_durable(raft: Raft, progress: Progress, known: Index) -> bool:
    """Report the leader's durable index if the follower can commit with it. Returns True if sent.

    A follower that forms a majority with the leader then commits a round trip earlier
    (``follower.count_with_leader``). The report is sent only when the leader's whole log is durable
    and has been sent. Under load the report is not needed, because the next entries follow at once
    and carry the commit index.
    """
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
