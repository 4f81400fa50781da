"""Followers count too: docs/internals/decisions/0045-followers-count-too.md, one test per claim."""

from __future__ import annotations

import pytest

from coord.raft import Index, NodeId, Term
from coord.raft import messages as m
from tests.raft.lab import Lab, incarnation, log_of, say


def test_a_follower_whose_clients_wait_commits_by_counting() -> None:
    """The leader tells it what its own disk has, before anybody has acknowledged: with its own copy
    that is a majority. Nothing is applied that its own disk does not have."""
    lab = Lab(3)
    lab.elect(1)
    lab[1].awaiting.add(NodeId(2))
    lab.hold(2)

    lab.propose(1, b"a")
    lab.deliver()
    lab.deliver(lambda message: message.to == 2)
    early = lab[2].commit
    lab.release(2)

    assert (early, lab[1].commit) == (2, 2)
    assert lab.peers[2].applied == [b"a"]


def test_a_read_sees_what_a_follower_has_committed_by_counting() -> None:
    """The follower's client has its answer; the leader has not heard of it, and must not answer a
    read with less (dissertation §6.4 step 2)."""
    lab = Lab(3)
    lab.elect(1)
    lab[1].awaiting.add(NodeId(2))
    lab.propose(1, b"a")
    lab.drop(lambda message: message.to == 3)
    lab.deliver()
    lab.drop(lambda message: message.frm == 2)
    behind = (lab[1].commit, lab[2].commit)

    lab.read(1, 7)
    lab.settle(2)

    assert behind == (2, 3)
    assert lab.peers[1].reads == {7: 3}


def test_two_of_five_are_no_majority() -> None:
    """The leader tells nobody what would not help."""
    lab = Lab(5)
    lab.elect(1)
    lab[1].awaiting.add(NodeId(2))

    lab.propose(1, b"a")

    assert lab.sent(m.AppendAccepted, frm=1) == []


@pytest.mark.parametrize(("term", "committed"), [(3, 1), (4, 3)])
def test_5_4_2_a_follower_too_counts_only_entries_of_the_term(term: int, committed: int) -> None:
    """§5.4.2, figure 8: an entry of an older term may be on a majority and still be replaced."""
    lab = Lab(3)
    lab.start(2, term=4, log=log_of(3, term))

    lab.feed(say(m.Heartbeat, 1, 2, 4, 1, 1, 0))
    lab.feed(say(m.AppendAccepted, 1, 2, 4, 3))

    assert lab[2].commit == committed


def test_the_word_of_another_incarnation_is_not_counted() -> None:
    """Identity: the disk of a former life is gone."""
    lab = Lab(3)
    lab.start(2, term=4, log=log_of(3, 4))
    lab.feed(say(m.Heartbeat, 1, 2, 4, 1, 1, 0))

    lab.feed(m.AppendAccepted(NodeId(2), NodeId(1), incarnation(1 + 100), Term(4), Index(3)))

    assert lab[2].commit == 1


def test_what_a_follower_needs_to_count_may_get_lost() -> None:
    """It learns of the commit from the next heartbeat."""
    lab = Lab(3)
    lab.elect(1)
    lab[1].awaiting.add(NodeId(2))

    lab.propose(1, b"a")
    lab.drop(lambda message: isinstance(message, m.AppendAccepted) and message.frm == 1)
    lab.settle()
    told = lab[2].commit
    lab.tick(1, count=5)
    lab.settle()

    assert told == 2
    assert lab.peers[2].applied == [b"a"]
