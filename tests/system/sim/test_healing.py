"""Tests of healing, the removal of faults at the end of a simulation.

A majority of the servers, called the core, is healed first and must make progress alone.
"""

from __future__ import annotations

from contextlib import nullcontext

import pytest

from coord.raft.violation import InvariantViolation
from tests.system.sim.cluster import Cluster
from tests.system.sim.healing import Settled, Stuck, banish, choose_core
from tests.system.sim.plan import Knobs, Plan


def _cluster(nodes: int, core: int) -> Cluster:
    cluster = Cluster(Plan(1, nodes=nodes, core=core, clients=0))
    cluster.prepare()
    cluster.kernel.run_until(cluster.kernel.now_us + 500_000)
    return cluster


@pytest.mark.slow
def test_choose_core_picks_a_bare_majority_if_no_server_has_lost_data() -> None:
    """The seed ``Plan.core`` decides which servers are picked."""
    cores = set()
    for number in range(8):
        cluster = _cluster(3, number)
        core = choose_core(cluster)
        assert len(core) == 2
        cores.add(tuple(core))

    assert len(cores) > 1


@pytest.mark.slow
def test_choose_core_includes_both_other_servers_if_one_is_wiped() -> None:
    for number in range(6):
        cluster = _cluster(3, number)
        cluster.members[2].wipe()

        assert choose_core(cluster) in ([1, 3], [1, 2, 3])


def test_choose_core_picks_all_servers_if_two_of_three_are_wiped() -> None:
    """No subset of the servers could make progress."""
    cluster = _cluster(3, 0)
    cluster.members[1].wipe()
    cluster.members[2].wipe()

    assert choose_core(cluster) == [1, 2, 3]


def test_banish_stops_or_isolates_every_server_outside_the_chosen_majority() -> None:
    cluster = _cluster(5, 3)
    core = choose_core(cluster)
    banish(cluster, core)

    for node in set(cluster.members) - set(core):
        name = f"n{node}"
        assert not cluster.members[node].process.alive or all(
            cluster.network.is_cut(name, f"n{one}") and cluster.network.is_cut(f"n{one}", name)
            for one in core
        )


def test_settled_check_fails_if_a_healthy_leader_steps_down() -> None:
    """A faked stall of 5 s on every server makes the leader step down."""
    cluster = _cluster(3, 0)
    settled = Settled(cluster)
    settled.check()
    for member in cluster.running():
        if member.node is not None:
            member.node.woke_after_stall(5_000)

    with pytest.raises(InvariantViolation, match="healthy-leaders-stay"):
        settled.check()


@pytest.mark.parametrize("is_late", [False, True])
def test_a_killed_clients_session_may_last_as_long_as_the_rules_allow(is_late: bool) -> None:
    """The session gets the largest extension, and slow elections lengthen the grace period."""
    plan = Plan(1, clients=2, knobs=Knobs(election_ticks_min=40, election_ticks_max=80))
    cluster = Cluster(plan)
    cluster.prepare()
    cluster.add_clients()
    cluster.kernel.run_until(cluster.kernel.now_us + 500_000)
    cluster.clients[0].vanish()
    cluster.kernel.run_until(cluster.kernel.now_us + 500_000)
    for member in cluster.running():
        assert member.node is not None
        tracker = member.node.liveness.expiry._policy._tracker
        tracker.extend(60_000)
        tracker.shift(2_000 if is_late else 0)

    with pytest.raises(Stuck, match="end the sessions") if is_late else nullcontext():
        cluster.settle()
