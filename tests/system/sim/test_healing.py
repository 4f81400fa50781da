"""Tests of healing, the removal of faults at the end of a simulation.

A majority of the servers, called the core, is healed first and must make progress alone.
"""

from __future__ import annotations

import pytest

from coord.raft.violation import InvariantViolation
from tests.system.sim.cluster import Cluster
from tests.system.sim.healing import Settled, banish, choose_core
from tests.system.sim.plan import Plan


def _cluster(nodes: int, core: int) -> Cluster:
    cluster = Cluster(Plan(1, nodes=nodes, core=core, clients=0))
    cluster.prepare()
    cluster.kernel.run_until(cluster.kernel.now_us + 500_000)
    return cluster


@pytest.mark.slow
def test_a_bare_majority_will_do() -> None:
    """If no server has lost data, ``choose_core`` picks a bare majority to heal first. The seed
    ``Plan.core`` decides which servers are in it."""
    cores = set()
    for number in range(8):
        cluster = _cluster(3, number)
        core = choose_core(cluster)
        assert len(core) == 2
        cores.add(tuple(core))

    assert len(cores) > 1


@pytest.mark.slow
def test_a_lost_disk_does_not_count() -> None:
    """If one of three servers has its disk wiped, the core includes both other servers."""
    for number in range(6):
        cluster = _cluster(3, number)
        cluster.members[2].wipe()

        assert choose_core(cluster) in ([1, 3], [1, 2, 3])


def test_who_lacks_committed_entries_cannot_lead_the_core() -> None:
    """If two of three disks are wiped, no subset can make progress, so all servers are chosen."""
    cluster = _cluster(3, 0)
    cluster.members[1].wipe()
    cluster.members[2].wipe()

    assert choose_core(cluster) == [1, 2, 3]


def test_the_others_are_out_of_reach() -> None:
    """Each server outside the chosen majority is down, or cut off from it in both directions."""
    cluster = _cluster(5, 3)
    core = choose_core(cluster)
    banish(cluster, core)

    for node in set(cluster.members) - set(core):
        name = f"n{node}"
        assert not cluster.members[node].process.alive or all(
            cluster.network.is_cut(name, f"n{one}") and cluster.network.is_cut(f"n{one}", name)
            for one in core
        )


def test_a_leader_deposed_in_peace_is_noticed() -> None:
    """The check ``healthy-leaders-stay`` fails if a healthy leader steps down. The test causes that
    by telling every server that its process was stalled for 5 s."""
    cluster = _cluster(3, 0)
    settled = Settled(cluster)
    settled.check()
    for member in cluster.running():
        if member.node is not None:
            member.node.woke_after_stall(5_000)

    with pytest.raises(InvariantViolation, match="healthy-leaders-stay"):
        settled.check()
