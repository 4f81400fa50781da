"""Linearizable reads that use neither log entries nor leases (dissertation §6.4).

A read must see every write that completed before the read began. The leader's commit index may miss
such a write if the leader has not yet committed an entry of its own term, or has been replaced
without knowing it. The leader therefore waits for that first commit, records a read index, and
starts a round of heartbeats with a new number. Answers from a majority to this round or a later one
prove that no newer leader had been elected when the round began. The reads arrived before then, so
they can be served once the read index is applied. The periodic heartbeats start later rounds, so
they act as retries.

A follower asks the leader for a read index, under a new context number for each batch. The numbers
start at a random value, so that a restarted server does not accept an old read index that was meant
for its previous process.

A follower's request proves that the follower was still in the leader's term after its reads
arrived, just as a heartbeat response would. If that follower and the leader form a majority, the
leader therefore skips the round.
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
    """Queue a local read for the next Ready. Returns False if no leader is known."""
    if raft.leader == NO_NODE:
        return False
    raft.reads.local.append(read_id)
    return True


def can_progress(raft: Raft) -> bool:
    """Whether the next Ready would start a heartbeat round for reads, or forward reads to the
    leader."""
    reads = raft.reads
    if not reads.has_waiting:
        return False
    if raft.is_leader:
        return raft.has_committed_in_term
    return bool(reads.local)


def flush(raft: Raft) -> None:
    """Start one heartbeat round, or send the leader one request, for all new reads. A new leader
    first waits for a commit in its term."""
    reads = raft.reads
    if raft.is_leader:
        if reads.has_waiting and raft.has_committed_in_term:
            _open_round(raft)
    elif reads.local:
        _forward(raft, reads.local)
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
    """The highest index that any server may have committed in this term.

    A follower that forms a majority with the leader commits the entries that both have on disk, and
    can answer a client before the leader's commit index advances. A later read must see that write,
    so the commit index alone is not enough.
    """
    return max(raft.log.commit, raft.reported_durable)


def confirm(raft: Raft) -> None:
    """Confirm the reads of every heartbeat round that a majority of the voters has answered."""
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
    progress = raft.progress[message.frm]
    if message.read_round > progress.read_round:
        progress.read_round = message.read_round
        confirm(raft)


def is_confirmed_by(raft: Raft, peer: NodeId, incarnation: Incarnation) -> bool:
    """Whether a message that ``peer`` sent in this term confirms this server's leadership, so that
    no heartbeat round is needed (see the module's docstring)."""
    return (
        raft.has_committed_in_term
        and raft.electorate.lists(peer, incarnation)
        and raft.electorate.is_decided_by(raft.id, peer)
    )


def on_read_request(raft: Raft, message: ReadRequest) -> None:
    sender = message.frm
    if not raft.is_leader:
        _answer(raft, sender, message.context, Index(0), accepted=False)
    elif is_confirmed_by(raft, sender, message.incarnation):
        _answer(raft, sender, message.context, _read_index(raft), accepted=True)
    else:
        raft.reads.remote.append((sender, message.context))


def on_read_response(raft: Raft, message: ReadResponse) -> None:
    """Confirm or drop the batch of reads that the leader has answered.

    The answer also applies to earlier batches, because their reads too arrived before the request
    was sent. An unknown context belongs to a batch that is no longer waiting.
    """
    reads = raft.reads
    if message.context not in reads.forwarded:
        return
    for context in [it for it in reads.forwarded if it <= message.context]:
        batch = reads.forwarded.pop(context)
        if message.accepted:
            reads.states += [ReadState(read_id, message.index) for read_id in batch.read_ids]
        else:
            reads.dropped += batch.read_ids


def _forward(raft: Raft, read_ids: list[int]) -> None:
    reads = raft.reads
    reads.context += 1
    reads.forwarded[reads.context] = Forwarded(read_ids, raft.now)
    raft.send(ReadRequest(raft.leader, raft.id, raft.incarnation, raft.term, reads.context))


def retry_forwarded(raft: Raft) -> None:
    """Repeat the ReadRequest of the newest overdue batch of reads. Called every heartbeat interval.

    The request keeps its context, because on a slow link the first answer may still arrive. A batch
    is dropped once it has waited for the longest election timeout.
    """
    reads, overdue = raft.reads, None
    for context, batch in list(reads.forwarded.items()):
        if raft.now - batch.since >= raft.config.election_ticks_max:
            reads.dropped += reads.forwarded.pop(context).read_ids
        elif raft.now - batch.since >= raft.config.heartbeat_ticks:
            overdue = context
    if overdue is not None:
        raft.send(ReadRequest(raft.leader, raft.id, raft.incarnation, raft.term, overdue))
