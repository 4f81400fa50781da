"""Linearizable reads without the log (dissertation §6.4), batched, without leases.

A leader notes the commit index, its own or what followers may have counted, then opens a round:
heartbeats with a fresh number to all voters. A majority of answers to this round *or a later one*
proves that nobody had replaced the leader when the round began, which was after its reads arrived;
so the index noted is current for them. Lost rounds are retried under a new number by the ordinary
heartbeats. A follower sends its batch to the leader under a context number of its own, also fresh
at every retry; contexts start at a random number so that an answer to a former life of this process
is never taken for one to this.

A follower's request also shows that it was in the leader's term after its reads arrived. If the two
servers are a majority, that is all that a round would prove, so the leader answers at once.
"""

from __future__ import annotations

from typing import TYPE_CHECKING

from coord.raft.heartbeats import send_heartbeat
from coord.raft.messages import ReadRequest, ReadResponse
from coord.raft.pending_reads import Forwarded, Round
from coord.raft.types import NO_NODE, Incarnation, Index, NodeId, ReadState

if TYPE_CHECKING:
    from coord.raft.messages import HeartbeatResponse
    from coord.raft.state import Raft


def register(raft: Raft, read_id: int) -> bool:
    """A read arrived here. False if no leader is known to ask."""
    if raft.leader == NO_NODE:
        return False
    raft.reads.local.append(read_id)
    return True


def can_progress(raft: Raft) -> bool:
    """The next Ready would start a round or forward a batch."""
    reads = raft.reads
    if not reads.has_waiting:
        return False
    if raft.is_leader:
        return raft.has_committed_in_term
    return bool(reads.local)


def flush(raft: Raft) -> None:
    """Once per Ready: one round, or one request to the leader, for everything that arrived."""
    reads = raft.reads
    if raft.is_leader:
        if reads.has_waiting and raft.has_committed_in_term:
            _open_round(raft)
    elif reads.local:
        _forward(raft, reads.local, raft.now)
        reads.local = []


def _open_round(raft: Raft) -> None:
    reads = raft.reads
    reads.round += 1
    reads.rounds.append(Round(reads.round, _read_index(raft), reads.local, reads.remote))
    reads.local = []
    reads.remote = []
    for node in raft.electorate.voters:
        if node != raft.id:
            progress = raft.progress[node]
            send_heartbeat(raft, progress, reads.round, progress.match)
    confirm(raft)


def _read_index(raft: Raft) -> Index:
    return max(raft.log.commit, raft.reported_durable)


def confirm(raft: Raft) -> None:
    """Release every round that a majority of voters has answered; learners do not count."""
    reads = raft.reads
    if not reads.rounds:
        return
    answered = {node: progress.read_round for node, progress in raft.progress.items()}
    answered[raft.id] = reads.round
    confirmed = raft.electorate.agreed(answered)
    while reads.rounds and reads.rounds[0].number <= confirmed:
        done = reads.rounds.popleft()
        reads.states += [ReadState(read_id, done.index) for read_id in done.local]
        for node, context in done.remote:
            _answer(raft, node, context, done.index, accepted=True)


def _answer(raft: Raft, to: NodeId, context: int, index: Index, *, accepted: bool) -> None:
    raft.send(ReadResponse(to, raft.id, raft.incarnation, raft.term, context, index, accepted))


def on_heartbeat_round(raft: Raft, message: HeartbeatResponse) -> None:
    """Leader: a member answered a round."""
    progress = raft.progress[message.frm]
    if message.read_round > progress.read_round:
        progress.read_round = message.read_round
        confirm(raft)


def is_confirmed_by(raft: Raft, peer: NodeId, incarnation: Incarnation) -> bool:
    """Whether a message of this term from ``peer`` proves as much to a leader as a round."""
    return (
        raft.has_committed_in_term
        and raft.electorate.lists(peer, incarnation)
        and raft.electorate.is_decided_by(raft.id, peer)
    )


def on_read_request(raft: Raft, message: ReadRequest) -> None:
    """A follower asks. Refused by all but the leader."""
    sender = message.frm
    if not raft.is_leader:
        _answer(raft, sender, message.context, Index(0), accepted=False)
    elif is_confirmed_by(raft, sender, message.incarnation):
        _answer(raft, sender, message.context, _read_index(raft), accepted=True)
    else:
        raft.reads.remote.append((sender, message.context))


def on_read_response(raft: Raft, message: ReadResponse) -> None:
    """The leader answered one of our batches; an unknown context was retried or given up."""
    batch = raft.reads.forwarded.pop(message.context, None)
    if batch is None:
        return
    if message.accepted:
        raft.reads.states += [ReadState(read_id, message.index) for read_id in batch.read_ids]
    else:
        raft.reads.dropped += batch.read_ids


def _forward(raft: Raft, read_ids: list[int], since: int) -> None:
    reads = raft.reads
    reads.context += 1
    reads.forwarded[reads.context] = Forwarded(read_ids, since)
    raft.send(ReadRequest(raft.leader, raft.id, raft.incarnation, raft.term, reads.context))


def retry_forwarded(raft: Raft) -> None:
    """Follower, every heartbeat interval: ask again under a fresh context, give up in the end."""
    reads = raft.reads
    overdue = [
        (context, batch)
        for context, batch in reads.forwarded.items()
        if raft.now - batch.since >= raft.config.heartbeat_ticks
    ]
    again: list[int] = []
    since = raft.now
    for context, batch in overdue:
        del reads.forwarded[context]
        if raft.now - batch.since >= raft.config.election_ticks_max:
            reads.dropped += batch.read_ids
        else:
            again += batch.read_ids
            since = min(since, batch.since)
    if again:
        _forward(raft, again, since)
