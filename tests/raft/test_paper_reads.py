"""Linearizable reads without the log: Raft §8 and dissertation §6.4, one test per claim."""

from __future__ import annotations

from dataclasses import replace

import pytest

from coord.raft import Role
from coord.raft import messages as m
from tests.raft.lab import Lab, log_of, say, voters


def test_6_4_a_read_waits_for_a_majority() -> None:
    """§6.4 step 3: the leader exchanges heartbeats with a majority before it answers."""
    lab = Lab(3)
    lab.elect(1)

    lab.read(1, 7)
    before = dict(lab.peers[1].reads)
    lab.settle(3)

    assert (before, lab.peers[1].reads) == ({}, {7: 2})


def test_6_4_a_read_waits_for_an_entry_of_the_term() -> None:
    """§6.4 step 1: until an entry of its own term is committed a leader answers no read, since its
    commit index may lag behind what its predecessor acknowledged."""
    lab = Lab(3, pre_vote=False)
    lab.start(1, term=2, log=log_of(2))
    lab.tick(1, count=20)
    lab.feed(say(m.VoteResponse, 2, 1, 3, True))
    lab.read(1, 7)
    assert lab[1].role is Role.LEADER
    too_early = lab.sent(m.Heartbeat)

    lab.feed(say(m.AppendAccepted, 2, 1, 3, 3))
    (beat,) = [b for b in lab.sent(m.Heartbeat, to=2) if b.read_round]
    lab.feed(say(m.HeartbeatResponse, 2, 1, 3, beat.read_round))

    assert too_early == []
    assert lab.peers[1].reads == {7: 3}


def test_6_4_the_read_index_covers_every_earlier_commit() -> None:
    lab = Lab(3)
    lab.elect(1)
    lab.propose(1, b"a")
    lab.settle()

    lab.read(1, 7)
    lab.settle()

    assert lab.peers[1].reads == {7: 3}


def test_a_heartbeat_round_started_before_a_read_does_not_confirm_it() -> None:
    """An earlier round does not prove that the server was still the leader when the read
    arrived.
    """
    lab = Lab(3)
    lab.elect(1)
    lab.read(1, 7)
    old = lab.sent(m.Heartbeat)
    lab.drop()
    lab.read(1, 8)
    lab.drop()

    for beat in old:
        lab.feed(say(m.HeartbeatResponse, beat.to, 1, 2, beat.read_round))

    assert set(lab.peers[1].reads) == {7}


def test_responses_to_a_later_heartbeat_round_confirm_earlier_reads() -> None:
    lab = Lab(3)
    lab.elect(1)
    lab.read(1, 7)
    lab.drop()

    lab.read(1, 8)
    lab.settle(3)

    assert set(lab.peers[1].reads) == {7, 8}


def test_a_lost_round_is_retried_under_a_fresh_number() -> None:
    """The periodic heartbeat opens a new round for reads whose messages were lost."""
    lab = Lab(3)
    lab.elect(1)
    lab.read(1, 7)
    first = {beat.read_round for beat in lab.sent(m.Heartbeat)}
    lab.drop()

    lab.tick(1, count=5)
    second = {beat.read_round for beat in lab.sent(m.Heartbeat)}
    lab.settle(3)

    assert first.isdisjoint(second)
    assert set(lab.peers[1].reads) == {7}


def test_6_4_reads_share_a_round() -> None:
    """§6.4: one round of heartbeats serves any number of reads."""
    lab = Lab(3)
    lab.elect(1)

    for read_id in range(50):
        lab[1].read_index(read_id)
    lab.collect(1)

    assert len(lab.sent(m.Heartbeat)) == 2
    lab.settle()
    assert len(lab.peers[1].reads) == 50


def test_6_4_responses_from_learners_do_not_confirm_a_read() -> None:
    lab = Lab(membership=voters(1, 2, 3, learners=(4, 5)))
    lab.elect(1)

    lab.read(1, 7)
    lab.settle(2, 3)

    assert lab.peers[1].reads == {}


def test_6_4_a_deposed_leader_drops_reads() -> None:
    """§6.4: a leader that was replaced without knowing cannot collect a majority."""
    lab = Lab(3)
    lab.elect(1)
    lab.elect(2, 1)
    lab.propose(2, b"new")
    lab.settle(1)

    lab.read(1, 7)
    lab.settle()

    assert lab.peers[1].reads == {}
    assert lab.peers[1].dropped == [7]


def test_6_4_a_follower_requests_a_read_index_from_the_leader() -> None:
    """One request serves several reads."""
    lab = Lab(3)
    lab.elect(1)
    lab.propose(1, b"a")
    lab.settle()

    for read_id in (7, 8, 9):
        lab[3].read_index(read_id)
    lab.collect(3)

    assert len(lab.sent(m.ReadRequest)) == 1
    lab.settle(2)
    assert lab.peers[3].reads == {7: 3, 8: 3, 9: 3}


def _answers_without_a_round(lab, request):
    lab.drop()
    lab.feed(request)
    return [answer.index for answer in lab.sent(m.ReadResponse) if answer.accepted]


def test_leader_and_follower_confirm_a_read_if_they_are_a_majority():
    """The request shows the follower's term, so three voters need no heartbeats."""
    lab = Lab(3)
    lab.elect(1)

    assert _answers_without_a_round(lab, say(m.ReadRequest, 3, 1, 2, 5)) == [2]
    assert lab.sent(m.Heartbeat) == []


@pytest.mark.parametrize(
    ("membership", "sender", "changes"),
    [
        pytest.param(voters(1, 2, 3, 4, 5), 3, {}, id="five voters"),
        pytest.param(voters(1, 2, 3, learners=(4,)), 4, {}, id="learner"),
        pytest.param(voters(1, 2, 3), 3, {"incarnation": 999}, id="wiped follower"),
        pytest.param(voters(1, 2, 3), 3, {"term": 1}, id="earlier term"),
        pytest.param(voters(1, 2, 3), 3, {"term": 3}, id="later term"),
    ],
)
def test_a_read_request_alone_confirms_nothing_without_a_majority_in_the_same_term(
    membership, sender, changes
):
    """A majority without the leader and the sender could have elected another leader."""
    lab = Lab(membership=membership)
    lab.elect(1)
    request = replace(say(m.ReadRequest, sender, 1, 2, 5), **changes)

    assert _answers_without_a_round(lab, request) == []


def test_a_forwarded_read_waits_for_an_entry_of_the_term():
    """The new leader's commit index may lag behind what its predecessor acknowledged."""
    lab = Lab(3, pre_vote=False)
    lab.start(1, term=2, log=log_of(2))
    lab.tick(1, count=20)
    lab.feed(say(m.VoteResponse, 2, 1, 3, True))

    assert lab[1].role is Role.LEADER
    assert _answers_without_a_round(lab, say(m.ReadRequest, 2, 1, 3, 5)) == []


def test_a_follower_retries_lost_read_requests_with_a_single_request() -> None:
    lab = Lab(3)
    lab.elect(1)
    lab.read(3, 7)
    lab.read(3, 8)
    lab.drop()

    for _ in range(5):
        lab.tick(3)
        lab.tick(1)
    assert len(lab.sent(m.ReadRequest)) == 1
    lab.settle()

    assert set(lab.peers[3].reads) == {7, 8}


def test_a_late_read_response_serves_only_the_reads_made_before_its_request() -> None:
    """The response is used even though the request was retried. Otherwise a follower whose round
    trip exceeds the heartbeat interval could never serve a read.
    """
    lab = Lab(3)
    lab.elect(1)
    lab.read(3, 7)
    first = lab.sent(m.ReadRequest)[0].context
    lab.tick(3, count=10)
    lab.read(3, 8)
    lab.tick(3, count=5)

    lab.feed(say(m.ReadResponse, 1, 3, 2, first, 2, True))

    assert set(lab.peers[3].reads) == {7}


def test_a_follower_drops_a_read_that_is_unanswered_for_an_election_timeout() -> None:
    lab = Lab(3)
    lab.elect(1)
    lab.read(3, 7)

    for _ in range(9):
        lab.drop(lambda message: isinstance(message, m.ReadRequest))
        lab.tick(1, 3, count=5)
        lab.deliver(lambda message: not isinstance(message, m.ReadRequest))

    assert lab.peers[3].dropped == [7]


def test_a_response_to_a_read_request_from_before_a_restart_is_ignored() -> None:
    draws = iter(range(0, 10_000, 100))
    lab = Lab(3, jitter=lambda _node, bound: next(draws) if bound > 100 else 0)
    lab.elect(1)
    lab.read(3, 7)
    old = lab.sent(m.ReadRequest)[0].context
    lab.drop()
    lab.restart(3)
    lab.tick(1, count=5)
    lab.settle()
    lab.read(3, 8)

    lab.feed(say(m.ReadResponse, 1, 3, 2, old, 2, True))

    assert lab.peers[3].reads == {}


def test_without_a_leader_a_read_is_refused() -> None:
    lab = Lab(3)

    assert lab.read(1, 7) is False


def test_a_non_leader_refuses_forwarded_reads() -> None:
    lab = Lab(3)

    lab.feed(say(m.ReadRequest, 3, 1, 1, 5))

    assert [(r.to, r.accepted) for r in lab.sent(m.ReadResponse)] == [(3, False)]


def test_a_single_voter_reads_at_once() -> None:
    """A majority of one needs no messages."""
    lab = Lab(1)
    lab.elect(1)

    lab.read(1, 7)

    assert lab.peers[1].reads == {7: 2}


def test_pending_reads_are_dropped_when_the_leader_changes() -> None:
    lab = Lab(3)
    lab.elect(1)
    lab.read(3, 7)
    lab.drop()

    lab.elect(2, 1)

    assert lab.peers[3].dropped == [7]
