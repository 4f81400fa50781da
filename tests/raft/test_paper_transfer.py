"""Leadership transfer: dissertation §3.10, one test per claim."""

from __future__ import annotations

import pytest

from coord.raft import NO_NODE, NodeId, RaftRefusal, Role
from coord.raft import messages as m
from tests.raft.lab import Lab, say, voters


def test_3_10_the_target_takes_over() -> None:
    """§3.10: the prior leader hands over to an up-to-date target, which campaigns at once."""
    lab = Lab(3)
    lab.elect(1)

    lab[1].transfer(NodeId(3))
    lab.collect(1)
    lab.settle()

    assert (lab[3].role, lab[3].term) == (Role.LEADER, 3)
    assert lab[1].leader == 3


def test_3_10_the_target_is_brought_up_to_date_first() -> None:
    """§3.10 steps 1 to 3: TimeoutNow is sent only once the target has the whole log."""
    lab = Lab(3)
    lab.elect(1)
    lab.propose(1, b"a")

    lab[1].transfer(NodeId(3))
    lab.collect(1)
    early = lab.sent(m.TimeoutNow)
    lab.settle()

    assert early == []
    assert lab[3].role is Role.LEADER
    assert lab.peers[3].applied == [b"a"]


def test_3_10_proposals_are_refused_during_a_transfer() -> None:
    """§3.10 step 1: the prior leader stops accepting requests."""
    lab = Lab(3)
    lab.elect(1)

    lab[1].transfer(NodeId(3))

    assert lab[1].propose([b"a"]) is None


def test_3_10_a_failed_transfer_times_out() -> None:
    """§3.10: after about an election timeout the leader resumes serving requests."""
    lab = Lab(3)
    lab.elect(1)
    lab[1].transfer(NodeId(3))
    lab.collect(1)
    lab.drop()

    for _ in range(4):
        lab.tick(1, count=5)
        lab.settle(3)

    assert lab[1].transferee == NO_NODE
    assert lab[1].propose([b"a"]) is not None


def test_3_10_no_write_is_lost() -> None:
    """§3.10: entries proposed before the transfer are committed by the next leader."""
    lab = Lab(3)
    lab.elect(1)
    for payload in (b"a", b"b"):
        lab.propose(1, payload)

    lab[1].transfer(NodeId(2))
    lab.collect(1)
    lab.settle()

    assert lab[2].role is Role.LEADER
    assert all(peer.applied == [b"a", b"b"] for peer in lab.peers.values())


@pytest.mark.parametrize(
    ("node", "target", "reason"),
    [(2, 3, "not_leader"), (1, 1, "not_another_voter"), (1, 4, "not_another_voter")],
)
def test_a_transfer_is_refused_unless_it_is_from_the_leader_to_another_voter(
    node: int, target: int, reason: str
) -> None:
    lab = Lab(membership=voters(1, 2, 3, learners=(4,)))
    lab.elect(1)

    with pytest.raises(RaftRefusal, match=reason):
        lab[node].transfer(NodeId(target))


def test_a_transfer_is_refused_while_another_is_in_progress() -> None:
    lab = Lab(3)
    lab.elect(1)
    lab[1].transfer(NodeId(2))

    with pytest.raises(RaftRefusal, match="transferring"):
        lab[1].transfer(NodeId(3))


def test_timeout_now_from_a_server_other_than_the_leader_is_ignored() -> None:
    lab = Lab(3)
    lab.elect(1)

    lab.feed(say(m.TimeoutNow, 3, 2, 2))

    assert lab[2].role is Role.FOLLOWER


@pytest.mark.parametrize("how", ["cut off", "asleep"])
def test_timeout_now_delayed_by_a_partition_or_a_stall_is_ignored(how: str) -> None:
    """The leader has long abandoned that transfer. A later transfer still succeeds."""
    lab = Lab(3)
    lab.elect(1)
    lab[1].transfer(NodeId(3))
    lab.collect(1)
    (late,) = lab.sent(m.TimeoutNow)
    lab.drop()
    if how == "asleep":
        lab[3].woke_after_stall()
    else:
        lab.tick(3, count=40)
        lab.drop()
    for _ in range(4):
        lab.tick(1, count=5)
        lab.settle(3)
    lab.tick(1, count=5)
    lab.settle()
    lab.feed(late)
    lab.settle()
    after = (lab[1].role, lab[1].term)
    for _ in range(5):
        lab.tick(1, 3, count=5)
        lab.settle()
    lab[1].transfer(NodeId(3))
    lab.collect(1)
    lab.settle()

    assert after == (Role.LEADER, 2)
    assert lab[3].role is Role.LEADER


def test_an_expired_timeout_now_is_ignored_even_within_the_targets_election_timeout() -> None:
    """That timeout can be twice as long as the leader waits for a transfer."""
    lab = Lab(3, jitter=lambda node, bound: bound - 1 if node == 3 else 0)
    lab.elect(1)
    lab[1].transfer(NodeId(3))
    lab.collect(1)
    (late,) = lab.sent(m.TimeoutNow)
    lab.drop()
    for _ in range(5):
        lab.tick(1, 2, 3, count=5)
        lab.settle(3)

    lab.feed(late)
    lab.settle()

    assert [lab[node].role for node in (1, 2, 3)] == [Role.LEADER, Role.FOLLOWER, Role.FOLLOWER]
    assert lab[1].term == 2
