"""A follower can commit an entry by counting the leader's durable copy and its own as a majority.

See docs/internals/decisions/0045-followers-count-too.md.
"""

from __future__ import annotations

import pytest

from coord.raft import Index, NodeId, Term
from coord.raft import messages as m
from tests.raft.lab import Lab, incarnation, log_of, say


def test_a_follower_with_waiting_clients_commits_once_it_and_the_leader_have_synced() -> None:
    """The leader sends its durable index before any follower has acknowledged the entry."""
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


def test_a_read_on_the_leader_covers_an_entry_that_only_a_follower_has_committed() -> None:
    """The follower's client already has its reply, so the read must include that write
    (dissertation §6.4 step 2).
    """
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


def test_the_leader_of_five_voters_does_not_send_its_durable_index() -> None:
    """The leader and one follower are not a majority, so the message would be useless."""
    lab = Lab(5)
    lab.elect(1)
    lab[1].awaiting.add(NodeId(2))

    lab.propose(1, b"a")

    assert lab.sent(m.AppendAccepted, frm=1) == []


@pytest.mark.parametrize(("term", "committed"), [(3, 1), (4, 3)])
def test_5_4_2_a_follower_commits_by_counting_only_entries_of_the_current_term(
    term: int, committed: int
) -> None:
    """§5.4.2, figure 8: an entry of an older term may be on a majority and still be replaced."""
    lab = Lab(3)
    lab.start(2, term=4, log=log_of(3, term))

    lab.feed(say(m.Heartbeat, 1, 2, 4, 1, 1, 0))
    lab.feed(say(m.AppendAccepted, 1, 2, 4, 3))

    assert lab[2].commit == committed


def test_a_durable_index_from_another_incarnation_of_the_leader_is_not_counted() -> None:
    """A different incarnation has a different disk."""
    lab = Lab(3)
    lab.start(2, term=4, log=log_of(3, 4))
    lab.feed(say(m.Heartbeat, 1, 2, 4, 1, 1, 0))

    lab.feed(m.AppendAccepted(NodeId(2), NodeId(1), incarnation(1 + 100), Term(4), Index(3)))

    assert lab[2].commit == 1


def test_a_follower_commits_on_the_next_heartbeat_if_the_durable_index_is_lost() -> None:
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
