"""Real server processes are bootstrapped, stopped, killed, frozen, wiped and moved."""

from __future__ import annotations

import asyncio
import signal
import time
from pathlib import Path

import pytest

from coord_client import Client
from tests.support.cluster.operations import (
    PATIENCE_S,
    changed,
    operator_of,
    same_state,
    to,
    voters_are,
)
from tests.support.cluster.processes import Cluster, ServedNode
from tests.system.integration.conftest import MakeCluster

FREEZE_S = 1.0
"""Longer than any election timeout."""


async def test_new_cluster_keeps_its_data_across_a_clean_restart(make_cluster: MakeCluster) -> None:
    cluster = make_cluster(3)
    cluster.start()
    async with to(cluster) as client:
        await client.create("/kept", b"before")
        await client.set("/kept", b"value")

    for node in cluster.nodes.values():
        node.signal(signal.SIGTERM)
    assert [node.wait_exit() for node in cluster.nodes.values()] == [0, 0, 0]

    cluster.start()
    async with to(cluster) as client:
        assert (await client.get("/kept")).data == b"value"
    assert all("stopped" in node.log() for node in cluster.nodes.values())


@pytest.mark.smoke
async def test_killed_leader_is_replaced_and_catches_up_after_a_restart(
    make_cluster: MakeCluster,
) -> None:
    cluster = make_cluster(3)
    leader = cluster.start()
    async with to(cluster) as client:
        await client.create("/before", b"1")
        cluster[leader].kill()
        await client.create("/after", b"2")
        assert (await client.get("/before")).data == b"1"

        cluster.start(leader)
        await client.set("/after", b"3")
    async with to(cluster, leader) as client:
        assert (await client.get("/after")).data == b"3"
        await client.sync("/")


async def test_leader_hands_over_and_exits_with_0_on_sigterm(make_cluster: MakeCluster) -> None:
    cluster = make_cluster(3)
    leader = cluster.start()
    async with to(cluster) as client:
        await client.create("/a", b"")
        cluster[leader].signal(signal.SIGTERM)
        assert cluster[leader].wait_exit() == 0
        await client.set("/a", b"still writable")
        status = await client.admin.status()

    assert status["leader"] not in {0, leader}


async def test_frozen_leader_is_replaced_and_causes_no_new_election_when_it_resumes(
    make_cluster: MakeCluster,
) -> None:
    cluster = make_cluster(3)
    leader = cluster.start()
    others = [n for n in cluster.nodes if n != leader]
    async with to(cluster, *others) as client:
        await client.create("/a", b"")
        cluster[leader].signal(signal.SIGSTOP)
        frozen_s = time.monotonic()
        while time.monotonic() < frozen_s + FREEZE_S:
            await client.set("/a", b"without it")
        term = (await client.admin.status())["term"]
        cluster[leader].signal(signal.SIGCONT)
        async with to(cluster, leader) as thawed:
            assert (await thawed.get("/a")).data == b"without it"
            status = await thawed.admin.status()

    assert status["stalls"] >= 1
    assert status["leader"] in others
    assert status["term"] == term


async def test_wiped_server_rejoins_under_its_id_and_counts_towards_the_quorum(
    make_cluster: MakeCluster,
) -> None:
    """Its old incarnation is removed, and the new one is added and promoted automatically."""
    cluster = make_cluster(3)
    leader = cluster.start()
    wiped, other = (n for n in cluster.nodes if n != leader)
    async with to(cluster, leader, other) as client:
        await client.create("/a", b"kept")
        cluster[wiped].kill()
        cluster[wiped].wipe()
        await client.set("/a", b"while away")
        cluster.start(wiped)
        await voters_are(client, {1, 2, 3})
        await client.set("/a", b"all there")

        cluster[other].kill()
        await client.set("/a", b"majority with the new one")
        async with to(cluster, wiped) as newcomer:
            assert (await newcomer.get("/a")).data == b"majority with the new one"


async def test_a_new_node_is_added_and_promoted(make_cluster: MakeCluster, tmp_path: Path) -> None:
    cluster = make_cluster(3)
    cluster.start()
    newcomer = cluster.nodes[4] = ServedNode(4, tmp_path / "node-4", trusts_loopback=False)
    newcomer.start(cluster.initial)
    async with operator_of(cluster, 1) as client:
        await client.create("/a", b"before it came")
        await changed(client, "add", 4)
        await client.set("/a", b"after it came")
        ready = await asyncio.to_thread(newcomer.wait_ready)
        assert ready["leader"] in {1, 2, 3}
        await changed(client, "promote", 4)
        await voters_are(client, {1, 2, 3, 4})
    async with to(cluster, 4) as client:
        assert (await client.get("/a")).data == b"after it came"


async def test_membership_is_updated_when_servers_change_ports_one_at_a_time(
    make_cluster: MakeCluster,
) -> None:
    """The log has the old ports. Each server gets the new ones from ``cluster.initial``."""
    cluster = make_cluster(3)
    cluster.start()
    for number, node in cluster.nodes.items():
        node.stop()
        node.move()
        cluster.start(number)
        async with to(cluster) as client:
            await client.create(f"/{number}", b"")
            await addresses_are(client, cluster)

    cluster[1].kill()
    async with to(cluster, 2, 3) as client:
        assert await client.children("/") == ["1", "2", "3", "zookeeper"]
        await client.set("/1", b"the moved ones are a majority")


async def test_membership_is_updated_when_all_servers_change_ports_at_once(
    make_cluster: MakeCluster,
) -> None:
    """Every address in the log is outdated, so the servers must also try the configured ones."""
    cluster = make_cluster(3)
    cluster.start()
    for node in cluster.nodes.values():
        node.kill()
        node.move()
    cluster.start()
    async with to(cluster) as client:
        await addresses_are(client, cluster)
    assert "peer addresses differ from the cluster membership" in cluster[1].log()


async def addresses_are(client: Client, cluster: Cluster) -> None:
    """Wait until the membership lists the servers' current addresses."""
    deadline_s = time.monotonic() + PATIENCE_S
    wanted = {(node.id, node.peer, node.client) for node in cluster.nodes.values()}
    while True:
        members = (await client.admin.members()).members
        if {(m["id"], m["peer"], m["client"]) for m in members} == wanted:
            return
        assert time.monotonic() < deadline_s, f"the members stay {members}"
        await client.sync("/")


async def test_all_nodes_killed_at_once_lose_nothing(make_cluster: MakeCluster) -> None:
    """Every acknowledged write is there, and every node has the same state."""
    cluster = make_cluster(3)
    cluster.start()
    async with to(cluster) as client:
        await client.create("/n", b"")
        for number in range(50):
            await client.create(f"/n/{number}", b"x" * number)
    for node in cluster.nodes.values():
        node.signal(signal.SIGKILL)
    for node in cluster.nodes.values():
        node.kill()

    cluster.start()
    async with to(cluster) as client:
        assert sorted(map(int, await client.children("/n"))) == list(range(50))
        for number in cluster.nodes:
            async with to(cluster, number) as each:
                await each.sync("/")
    await same_state(cluster)


@pytest.mark.parametrize("count", [1])
async def test_a_cluster_of_one_serves(make_cluster: MakeCluster, count: int) -> None:
    cluster = make_cluster(count)
    assert cluster.start() == 1
    async with to(cluster) as client:
        await client.create("/alone", b"yes")
        assert (await client.get("/alone")).data == b"yes"
