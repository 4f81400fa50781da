"""Leader election: pre-vote, voting, early failover and stepping down (Raft §5.2).

A term has at most one leader, because a candidate needs a majority and each voter casts one durable
vote per term. A vote counts only if the configuration lists its sender as a voter with the same
incarnation. A duplicated vote counts once.
"""

from __future__ import annotations

from typing import TYPE_CHECKING

from coord.raft.messages import (
    PreVoteRequest,
    PreVoteResponse,
    TimeoutNow,
    VoteRequest,
    VoteResponse,
)
from coord.raft.proposals import append_opening
from coord.raft.quorum import Verdict
from coord.raft.state import Role
from coord.raft.types import NO_NODE, NodeId, Term
from coord.raft.violation import InvariantViolation

if TYPE_CHECKING:
    from coord.raft.messages import Message
    from coord.raft.state import Raft

GRANT_PATIENCE_TICKS = 3
"""After granting a pre-vote, a server waits at least this many ticks to campaign."""


def may_campaign(raft: Raft) -> bool:
    return raft.is_electable and raft.installing is None and not raft.disk_is_stuck


def campaign(raft: Raft) -> None:
    """Start a pre-vote or an election. A server that may not campaign restarts its timer."""
    if not may_campaign(raft):
        raft.reset_timer()
    elif raft.config.pre_vote:
        _pre_vote(raft)
    else:
        _run(raft, transfer=False)


def _pre_vote(raft: Raft) -> None:
    """Ask whether an election could succeed, before incrementing the term (dissertation §9.6).

    A disconnected server thus keeps its term, and does not depose the leader when it returns.
    """
    raft.become_pre_candidate()
    raft.pre_vote_asked_at = raft.now
    for node in raft.electorate.voters:
        if node != raft.id:
            _ask(raft, node)
    _record(raft, raft.id, granted=True)


def _ask(raft: Raft, node: NodeId) -> None:
    """Send a pre-vote request without ``Raft.send``, which would hold it back until its term is
    durable. A pre-vote only proposes a term and does not store it."""
    term, asked_at = Term(raft.term + 1), raft.pre_vote_asked_at
    last, last_term = raft.log.last, raft.log.last_term
    raft.messages.append(
        PreVoteRequest(node, raft.id, raft.incarnation, term, last, last_term, asked_at)
    )


def _run(raft: Raft, *, transfer: bool) -> None:
    """Start an election. The vote requests are held back until the new term is durable."""
    raft.become_candidate()
    raft.transfer_election = transfer
    last, last_term = raft.log.last, raft.log.last_term
    for node in raft.electorate.voters:
        if node != raft.id:
            raft.send(
                VoteRequest(node, raft.id, raft.incarnation, raft.term, last, last_term, transfer)
            )


def own_vote_durable(raft: Raft, term: Term, vote: NodeId) -> None:
    """Count a candidate's vote for itself, once the hard state with that vote is durable.

    Like any other vote, it must not count while a crash could still erase it and allow a second
    vote in the same term.
    """
    if raft.role is Role.CANDIDATE and term == raft.term and vote == raft.id:
        _record(raft, raft.id, granted=True)


def _record(raft: Raft, voter: NodeId, *, granted: bool) -> None:
    # Only a voter's first answer counts.
    raft.votes.setdefault(voter, granted)
    verdict = raft.electorate.verdict(raft.votes)
    if verdict is Verdict.PENDING:
        return
    if verdict is Verdict.LOST:
        raft.become_follower(raft.term, NO_NODE)
    elif raft.role is Role.PRE_CANDIDATE:
        _run(raft, transfer=False)
    else:
        raft.become_leader()
        append_opening(raft)


def on_pre_vote_request(raft: Raft, message: PreVoteRequest) -> None:
    """Grant a pre-vote if this server could vote for the sender in the proposed term.

    A pre-vote is not binding, so neither the term nor the vote changes. Instead of granting, this
    server ignores the request if its own pre-vote takes precedence, or if ``check_quorum`` is on
    and it has a live leader.
    """
    if not raft.leaderless_terms:
        # If this server has resigned as leader, shorten the timeout that ``resign`` extended. If
        # the others fail to elect a leader within an election timeout, this server may be the only
        # one that can win.
        latest = raft.election_elapsed + raft.config.election_ticks_max
        raft.election_timeout = min(raft.election_timeout, latest)
    granted = (
        message.term > raft.term
        and raft.may_vote
        and raft.log.is_up_to_date(message.last_index, message.last_term)
    )
    if granted:
        if raft.is_sticky:
            return
        if _goes_first(raft, message):
            # Repeat this server's own pre-vote request. The sender may have ignored the first one,
            # because it still had a leader then.
            _ask(raft, message.frm)
            return
        _make_way(raft)
    term = message.term if granted else raft.term
    head = (message.frm, raft.id, raft.incarnation, term)
    raft.messages.append(PreVoteResponse(*head, granted, message.asked_at))


def _goes_first(raft: Raft, message: PreVoteRequest) -> bool:
    """Whether this server continues its own pre-vote instead of granting the sender's.

    Two simultaneous pre-votes could both succeed and then split the vote. To prevent that, the
    server with the higher id continues if the logs are equal. There are two exceptions.

    This server gives way if its term is behind the sender's. The sender has then already reached
    the term that this server proposes, and would refuse the pre-vote.

    This server also gives way if the sender has already answered its pre-vote. That answer did not
    complete a majority, so this server may be cut off from voters that the sender can reach.
    """
    return (
        raft.role is Role.PRE_CANDIDATE
        and message.term <= raft.term + 1
        and message.frm not in raft.votes
        and (message.last_term, message.last_index) == (raft.log.last_term, raft.log.last)
        and message.frm < raft.id
    )


def _make_way(raft: Raft) -> None:
    """Abandon or delay this server's campaign, so that the other candidate has time to win."""
    if raft.role is Role.PRE_CANDIDATE:
        raft.become_follower(raft.term, NO_NODE)
    if raft.failover_ticks:
        raft.failover_ticks += GRANT_PATIENCE_TICKS
    soonest = raft.election_elapsed + GRANT_PATIENCE_TICKS
    raft.election_timeout = max(raft.election_timeout, soonest)


def on_pre_vote_response(raft: Raft, message: PreVoteResponse) -> None:
    if raft.role is not Role.PRE_CANDIDATE or not _counts(raft, message):
        return
    if message.asked_at != raft.pre_vote_asked_at:
        return
    if message.granted and message.term == raft.term + 1:
        _record(raft, message.frm, granted=True)
    elif not message.granted:
        _record(raft, message.frm, granted=False)


def on_vote_request(raft: Raft, message: VoteRequest) -> None:
    """Grant at most one vote per term, and only to a candidate whose log is up to date.

    Any two majorities share a voter, so one vote per term allows only one leader (Raft §5.2). A
    committed entry is stored on a majority, so at least one of the winner's voters has it. That
    voter refuses a candidate whose log is behind its own, so a new leader has all committed entries
    (§5.4.1).

    The response waits until the vote is durable. Otherwise this server could crash, forget the
    vote, and vote for another candidate in the same term.
    """
    free = raft.vote == message.frm or (raft.vote == NO_NODE and raft.leader == NO_NODE)
    granted = (
        free and raft.may_vote and raft.log.is_up_to_date(message.last_index, message.last_term)
    )
    if granted:
        if raft.role is Role.PRE_CANDIDATE:
            raft.become_follower(raft.term, NO_NODE)
        raft.vote = message.frm
        raft.reset_timer()
        raft.await_election()
    # A refusal is also held back until the hard state is durable, because its reason may be a vote
    # for another candidate that is not on disk yet.
    raft.messages_after.append(
        VoteResponse(message.frm, raft.id, raft.incarnation, raft.term, granted)
    )


def on_vote_response(raft: Raft, message: VoteResponse) -> None:
    if raft.role is Role.CANDIDATE and _counts(raft, message):
        _record(raft, message.frm, granted=message.granted)


def _counts(raft: Raft, message: Message) -> bool:
    return raft.electorate.is_voter(message.frm, message.incarnation)


def ignores_candidate(raft: Raft, message: Message) -> bool:
    """Whether to ignore a vote request without even adopting its higher term.

    With ``check_quorum``, a server that has a live leader does so, unless the leader itself asked
    for the election (dissertation §4.2.3).
    """
    return isinstance(message, VoteRequest) and not message.transfer and raft.is_sticky


def on_timeout_now(raft: Raft, message: TimeoutNow) -> None:
    """Campaign immediately at the leader's request (dissertation §3.10).

    The pre-vote is skipped, because the other followers still have a live leader and would ignore
    it. A request that may have been delayed is dropped, since it could depose a leader that has
    abandoned the transfer and is accepting writes again.
    """
    if message.frm != raft.leader or _was_silent(raft) or raft.now < raft.ignore_timeout_now_until:
        return
    if raft.role is Role.FOLLOWER and may_campaign(raft):
        _run(raft, transfer=True)


def _was_silent(raft: Raft) -> bool:
    """Whether the leader has been silent for at least the shortest election timeout, or this
    process was paused for longer than the longest one.

    If so, the leader's next messages may have been delayed, and a TimeoutNow among them may belong
    to a leadership transfer that the leader has since abandoned.
    """
    return raft.now - raft.leader_heard >= raft.config.election_ticks_min


def link_lost(raft: Raft, peer: NodeId, *, is_slow: bool) -> None:
    """Schedule an early campaign if the link to the leader has closed.

    EOF or a reset usually means that the leader's process died, so the follower need not wait for
    its election timeout. The remaining voters campaign one tick apart, in order of id, to avoid a
    split vote. A voter that would be a slow leader (``is_slow``) waits until after the others. A
    follower schedules at most one early campaign per leader and term. A heartbeat from the leader
    cancels the campaign.
    """
    mark = (peer, raft.term)
    if peer != raft.leader or raft.role is not Role.FOLLOWER or raft.failover_used == mark:
        return
    raft.failover_used = mark
    raft.leader_link_lost = True
    if raft.is_voter:
        others = [node for node in raft.electorate.voters if node != peer]
        rank = others.index(raft.id) + (len(others) if is_slow else 0)
        raft.failover_ticks = 1 + rank + raft.jitter(raft.config.failover_jitter_ticks)
    raft.note(f"lost the link to leader {peer}")


def leader_is_alive(raft: Raft, leader: NodeId) -> None:
    """Follow ``leader``, which was just heard from in this term, and reset the election timer."""
    if raft.leader not in (NO_NODE, leader):
        detail = f"{raft.leader} and {leader} lead term {raft.term}"
        raise InvariantViolation("election-safety", detail)
    if raft.role is not Role.FOLLOWER:
        raft.become_follower(raft.term, leader)
    if _was_silent(raft):
        raft.ignore_timeout_now_until = raft.now + raft.config.election_ticks_min
    raft.leader = leader
    raft.leader_heard = raft.now
    if raft.leaderless_terms:
        raft.leaderless_terms = 0
        if raft.election_timeout > raft.config.election_ticks_max:
            raft.reset_timer()
    raft.election_elapsed = 0
    raft.failover_ticks = 0
    raft.leader_link_lost = False


def tick(raft: Raft) -> None:
    raft.election_elapsed += 1
    if raft.failover_ticks:
        raft.failover_ticks -= 1
        if raft.failover_ticks == 0:
            campaign(raft)
            return
    if raft.election_elapsed >= raft.election_timeout:
        campaign(raft)


def step_down(raft: Raft, reason: str) -> None:
    """Become a follower in the same term, and ask the best successor, if any, to campaign at once.

    The request only shortens the time without a leader. It may be lost, and its receiver still has
    to win an election.
    """
    assert raft.is_leader
    raft.note(f"steps down: {reason}")
    successor = _best_successor(raft)
    term = raft.term
    if successor != NO_NODE:
        raft.send(TimeoutNow(successor, raft.id, raft.incarnation, term))
    raft.become_follower(term, NO_NODE)


def resign(raft: Raft, reason: str) -> None:
    """Step down, and extend the election timeout so that another voter can win.

    Without the extension, this server would often win again, because its log is up to date. On a
    slow link, the followers may also need seconds to notice the resignation. A server with a stuck
    disk cannot campaign, so it needs no extension.
    """
    step_down(raft, reason)
    if not raft.disk_is_stuck:
        raft.election_timeout += 2 * raft.config.stuck_commit_ticks


def _best_successor(raft: Raft) -> NodeId:
    """The recently active voting follower with the highest match index, or NO_NODE if none has
    acknowledged all committed entries. During joint consensus, only the voters of the new
    configuration qualify. A slow voter never does."""
    candidates = [
        (progress.match, -node)
        for node, progress in raft.progress.items()
        if node in raft.electorate.incoming and raft.is_active(node)
        if node not in raft.slow_voters
    ]
    if not candidates:
        return NO_NODE
    match, negated = max(candidates)
    return NodeId(-negated) if match >= raft.log.commit else NO_NODE
