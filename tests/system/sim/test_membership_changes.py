"""A leader removes or demotes a voter only if the remaining voters have just answered."""

from __future__ import annotations

import pytest

from coord.model import requests as rq
from coord.model.causes import Cause
from coord.model.errors import MembershipError, NotLeaderError
from coord.node.admin.requests import RECONFIGURE
from tests.system.sim.cluster import Cluster
from tests.system.sim.engine.kernel import US_PER_S
from tests.system.sim.plan import Plan
from tests.system.sim.tuned import in_force

pytestmark = pytest.mark.slow


@pytest.fixture
def cluster():
    """Three voters with a leader and no clients."""
    plan = Plan(1, nodes=3)
    with in_force(plan):
        made = Cluster(plan)
        made.prepare()
        run_for(made, 1)
        yield made


def run_for(cluster, seconds):
    """Let virtual time pass."""
    cluster.kernel.run_until(cluster.kernel.now_us + int(seconds * US_PER_S))


def leader_first(cluster):
    """The three servers."""
    return sorted(cluster.running(), key=lambda member: not member.leads)


def ask(member, arguments):
    """Request a change at a server. Returns the list that receives its answers."""
    answers = []
    member.node.admin.ask_leader(object(), rq.Admin(rq.MEMBER_CHANGE, arguments), answers.append)
    return answers


def voters_of(member):
    """The ids of the voters, as that server knows them."""
    return {it.id for it in member.node.raft.membership.voters}


def without_vote(action, node):
    """The arguments of a request that takes the vote from a server."""
    if action == RECONFIGURE:
        return {"action": action, "joining": [], "leaving": [node], "keep": True}
    return {"action": action, "id": node}


@pytest.mark.parametrize("action", ["remove", "demote", RECONFIGURE])
@pytest.mark.parametrize("is_forwarded", [False, True])
def test_removing_a_healthy_voter_is_rejected_just_after_another_one_froze(
    cluster, action, is_forwarded
):
    """The two healthy servers remain a majority, and can remove the frozen one instead."""
    leader, healthy, frozen = leader_first(cluster)
    asked = healthy if is_forwarded else leader
    frozen.process.pause()

    answers = ask(asked, without_vote(action, healthy.id))
    run_for(cluster, 2)
    (error,) = answers
    assert isinstance(error, MembershipError)
    assert "too_few_alive" in str(error)
    assert error.cause == Cause.TOO_FEW_ALIVE
    assert voters_of(leader) == {1, 2, 3}

    answers = ask(asked, without_vote(action, frozen.id))
    run_for(cluster, 1)
    assert [type(it) for it in answers] == [list]
    assert voters_of(healthy) == {leader.id, healthy.id}


def test_a_leader_confirms_its_own_removal_before_it_steps_down(cluster):
    """The follower that forwarded the request would otherwise report an unknown outcome."""
    leader, follower, _ = leader_first(cluster)

    answers = ask(follower, without_vote("remove", leader.id))
    run_for(cluster, 1)

    assert [type(it) for it in answers] == [list]
    assert voters_of(follower) == {1, 2, 3} - {leader.id}


def test_change_fails_with_not_leader_if_the_leader_steps_down_before_voters_reply(cluster):
    """Nothing was appended, so the client may repeat the request."""
    leader, *followers = leader_first(cluster)

    answers = ask(leader, without_vote("remove", followers[0].id))
    leader.node.woke_after_stall(1_000)
    run_for(cluster, 2)

    assert [type(it) for it in answers] == [NotLeaderError]
    assert voters_of(leader) == {1, 2, 3}


def test_a_dry_run_changes_nothing(cluster):
    leader, follower, _ = leader_first(cluster)

    ((before, after),) = ask(leader, {**without_vote("remove", follower.id), "dry_run": True})
    run_for(cluster, 1)

    assert (before["voters"], after["voters"]) == (3, 2)
    assert voters_of(leader) == {1, 2, 3}
