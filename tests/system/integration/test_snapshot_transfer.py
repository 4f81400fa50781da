"""A follower that the leader's log cannot reach catches up from a snapshot, under load."""

from __future__ import annotations

import signal

import pytest

from coord_client import connect
from tests.support.cluster.busy import PATIENCE_S, BusyCluster


@pytest.fixture
async def cluster(tmp_path):
    """Three servers under load that compact their logs as far as they can."""
    made = BusyCluster(tmp_path, "storage.log_entries_kept=0")
    try:
        await made.start()
        yield made
    finally:
        await made.close()


async def ask(node, operation):
    """Run an admin operation on one server."""
    async with connect(node.client, session=False, request_timeout_s=PATIENCE_S) as client:
        return await getattr(client.admin, operation)()


async def voting_incarnation(node):
    """The incarnation under which the server votes, or None."""
    members = (await ask(node, "members")).members
    return {m["id"]: m["incarnation"] for m in members if m["role"] == "voter"}.get(node.id)


async def compact_without(cluster, follower):
    """Compact the other servers' logs beyond the entries that they have applied so far."""
    others = [node for node in cluster.nodes.nodes.values() if node is not follower]
    for node in others:
        beyond = (await ask(node, "status"))["applied"]
        while (await ask(node, "status"))["log_first"] <= beyond:
            await cluster.wait_for_writes(5)
            await ask(node, "snapshot")


async def test_a_paused_follower_catches_up(cluster):
    """No acknowledged write is lost and the digests agree."""
    follower = cluster.nodes[await cluster.leader() % 3 + 1]
    applied = (await ask(follower, "status"))["applied"]
    follower.signal(signal.SIGSTOP)
    await cluster.wait_for_writes(100)  # more appends than the leader keeps in flight
    await compact_without(cluster, follower)

    follower.signal(signal.SIGCONT)
    await cluster.wait_for_writes(20)
    await cluster.audit()

    assert (await ask(follower, "status"))["log_first"] > applied + 1


async def test_a_wiped_follower_votes_again_as_a_new_member(cluster):
    """It keeps its id and gets a new incarnation."""
    follower = cluster.nodes[await cluster.leader() % 3 + 1]
    old = await voting_incarnation(follower)
    follower.kill()
    follower.wipe()
    await compact_without(cluster, follower)

    await cluster.back(follower.id)
    while await voting_incarnation(follower) in {None, old}:
        await cluster.wait_for_writes(5)
    await cluster.wait_for_writes(20)
    await cluster.audit()

    assert (await ask(follower, "status"))["log_first"] > 1
