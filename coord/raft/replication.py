"""The leader's side of log replication and commitment (Raft §5.3, §5.4.2)."""

from __future__ import annotations

from typing import TYPE_CHECKING

from coord.raft import membership, snapshots, transfer
from coord.raft.heartbeats import announce_commit
from coord.raft.messages import AppendEntries
from coord.raft.progress import Progress, ProgressState
from coord.raft.proposals import release
from coord.raft.read_index import on_heartbeat_round
from coord.raft.state import AppendBatch
from coord.raft.types import Index
from coord.raft.violation import InvariantViolation

if TYPE_CHECKING:
    from coord.raft.messages import AppendAccepted, AppendRejected, HeartbeatResponse, Message
    from coord.raft.state import Raft
    from coord.raft.types import NodeId

_DURABLE_READS_MAX = 2
"""The most entry batches that one ``replicate`` call reads from storage. The number is small
because the reads block the event loop."""


def progress_of(raft: Raft, message: Message) -> Progress | None:
    """Mark the sender as active and return its Progress.

    Returns None if this server is not the leader, or the sender is not a member with the message's
    incarnation. A server whose disk was wiped thus does not count as the member that it was before.
    """
    progress = raft.progress.get(message.frm)
    if progress is None or progress.incarnation != message.incarnation:
        return None
    progress.last_heard = raft.now
    return progress


def flush(raft: Raft) -> None:
    raft.must_replicate = False
    for progress in raft.progress.values():
        if progress.next <= raft.log.last:
            replicate(raft, progress)
        announce_commit(raft, progress)


def replicate(raft: Raft, progress: Progress) -> None:
    """Send a follower the entries that it lacks, within the limits on messages in flight and
    storage reads. Send a snapshot if those entries are compacted."""
    log = raft.log
    durable_reads = 0
    while _can_send(raft, progress):
        if progress.next < log.first:
            snapshots.begin(raft, progress)
            return
        if not log.is_cached(progress.next):
            durable_reads += 1
            if durable_reads > _DURABLE_READS_MAX:
                return
        _send_append(raft, progress, _append_batch(raft, progress))


def _can_send(raft: Raft, progress: Progress) -> bool:
    config = raft.config
    return progress.next <= raft.log.last and progress.has_room(
        config.max_inflight, config.max_inflight_bytes
    )


def _append_batch(raft: Raft, progress: Progress) -> AppendBatch:
    """The follower's next batch. Followers at the same position can share it."""
    log, batch, first = raft.log, raft.append_batch, progress.next
    # Limit a batch to half the window, so that a second batch can be in transit too.
    limit = min(raft.config.max_slice_bytes, progress.pacer.window // 2)
    if (
        batch is not None
        and batch.first == first
        and batch.log_last == log.last
        and (batch.bytes <= limit or batch.entries.last == first)
    ):
        return batch
    previous = Index(first - 1)
    term = log.term(previous)
    assert term is not None, "the entry before one in the log has no term"
    entries, size = log.entries(first, limit)
    raft.append_batch = batch = AppendBatch(first, log.last, term, entries, size)
    return batch


def _send_append(raft: Raft, progress: Progress, batch: AppendBatch) -> None:
    commit = raft.log.commit
    raft.send(
        AppendEntries(
            progress.id,
            raft.id,
            raft.incarnation,
            raft.term,
            Index(batch.first - 1),
            batch.previous_term,
            commit,
            batch.entries,
        )
    )
    last = batch.entries.last
    progress.sent(last, batch.bytes)
    progress.pacer.sent(last, raft.reads.round, raft.now, batch.bytes)
    progress.commit_sent = max(progress.commit_sent, min(commit, last))


def _ask_position(raft: Raft, progress: Progress) -> None:
    """Send an empty AppendEntries, which the follower rejects if earlier entries were lost."""
    previous = Index(progress.next - 1)
    term = raft.log.term(previous)
    if term is None:
        # The follower's next entry has been compacted, so it needs a snapshot in any case.
        snapshots.begin(raft, progress)
        return
    head = (progress.id, raft.id, raft.incarnation, raft.term)
    raft.send(AppendEntries(*head, previous, term, raft.log.commit, None))


def on_append_accepted(raft: Raft, message: AppendAccepted) -> None:
    """Record that the follower has the log on disk up to ``match``, and commit if possible."""
    progress = progress_of(raft, message)
    if progress is None:
        return
    if message.match > raft.log.last:
        detail = f"{message.frm} acknowledges {message.match}, the log ends at {raft.log.last}"
        raise InvariantViolation("acknowledged-was-sent", detail)
    if not _is_up_to_date(raft, progress):
        raft.must_replicate = True
    progress.pacer.answered(message.match, 0, raft.now, raft.config.election_ticks_min)
    advanced = progress.acknowledged(message.match)
    if progress.state is ProgressState.PROBE:
        progress.become_replicate()
    elif progress.state is ProgressState.SNAPSHOT and snapshots.has_arrived(raft, progress):
        # Probe first: if the log was compacted during the transfer, the follower may need another
        # snapshot.
        progress.become_probe()
    if advanced:
        if message.match > raft.log.commit:
            advance_commit(raft)
        if raft.is_leader and raft.transferee == progress.id:
            transfer.continue_to(raft, progress)


def _is_up_to_date(raft: Raft, progress: Progress) -> bool:
    log = raft.log
    is_streaming = progress.state is ProgressState.REPLICATE
    return is_streaming and progress.next > log.last and progress.commit_sent >= log.commit


def on_append_rejected(raft: Raft, message: AppendRejected) -> None:
    """Move the follower's next index back to where the two logs may match (Raft §5.3).

    To choose its hint, the follower searched backwards from the rejected index, and skipped entries
    with a term above the request's ``prev_term``. The leader continues backwards from the hint, and
    skips its own entries with a term above ``hint_term``. One round trip can thus skip whole terms
    instead of a single entry.
    """
    progress = progress_of(raft, message)
    if progress is None or progress.state is ProgressState.SNAPSHOT:
        return
    if message.prev_index <= progress.match:
        return  # The rejection is stale, because the follower has acknowledged that entry.
    if progress.state is ProgressState.REPLICATE:
        progress.become_probe()
    elif message.prev_index != progress.next - 1:
        return  # The rejection answers an earlier message.
    at = raft.log.find_at_most(message.hint_index, message.hint_term)
    progress.next = Index(max(min(message.prev_index, at + 1), progress.match + 1))
    progress.paused = False
    raft.must_replicate = True


def on_heartbeat_response(raft: Raft, message: HeartbeatResponse) -> None:
    """Count the answer for pending reads and membership changes, and resume replication.

    Entries have no retransmission timer. To detect lost messages, the leader probes the
    position of a follower that is behind and cannot be sent more entries. The probe carries no
    entries, because the entries sent earlier may still be on their way.
    """
    progress = progress_of(raft, message)
    if progress is None:
        return
    on_heartbeat_round(raft, message)
    progress.pacer.answered(0, message.read_round, raft.now, raft.config.election_ticks_min)
    if progress.match < raft.log.last:
        raft.must_replicate = True
        sending_file = progress.state is ProgressState.SNAPSHOT
        if not sending_file and not _can_send(raft, progress):
            _ask_position(raft, progress)
    else:
        progress.paused = False
    membership.advance(raft)


def advance_commit(raft: Raft) -> None:
    """Commit up to the highest entry of the current term that is durable on a majority.

    An entry of an earlier term is never committed by counting its replicas. Even when a majority
    has it, a server whose last entry has a higher term can still win an election and overwrite it
    (Raft §5.4.2, fig. 8). Such entries commit together with the first entry of the current term.

    The leader sends entries while its own write is in progress, so it counts itself only up to its
    durable index (dissertation §10.2.1). A leader that is not a voter is not counted at all.
    """
    log = raft.log
    durable = {node: progress.match for node, progress in raft.progress.items()}
    durable[raft.id] = log.stable
    index = Index(raft.electorate.agreed(durable))
    if index < raft.term_start or not log.commit_to(index):
        return
    release(raft)
    raft.prune_configurations()
    raft.must_replicate = True
    if index >= raft.electorate.index:
        membership.after_commit(raft)


def on_own_disk(raft: Raft) -> None:
    """Try to commit after the leader's own log write has finished."""
    advance_commit(raft)
    if raft.awaiting:
        raft.must_replicate = True


def link_lost(raft: Raft, peer: NodeId) -> None:
    """Forget the peer's heartbeat answers, and treat the peer as unreachable.

    A membership change proceeds only after a majority of the new voters has answered a heartbeat.
    The peer may have died and lost its disk since it answered, so its answer must no longer count.
    """
    progress = raft.progress.get(peer)
    if progress is not None:
        progress.read_round = 0
        progress.pacer.forget_link()
    unreachable(raft, peer)


def unreachable(raft: Raft, peer: NodeId) -> None:
    """Stop pipelining to a peer after messages to it may have been lost."""
    progress = raft.progress.get(peer)
    if progress is not None and progress.state is ProgressState.REPLICATE:
        progress.become_probe()
        progress.paused = True  # A heartbeat response resumes replication.
