"""After a fault, a client keeps or releases its own lock znodes and leaves those of others."""

from __future__ import annotations

import asyncio

import pytest

from coord.model.errors import NoNodeError
from coord_client import Client, Lock
from tests.support.client.helpers import client_of, until
from tests.support.client.memory_cluster import HOSTS, MemoryCluster
from tests.support.client.virtual import fast_in_virtual_time, now_ms


@fast_in_virtual_time
async def test_a_lock_is_released_if_its_successor_leaves_during_the_handover(cluster):
    """The hold has already ended, so the former holder would otherwise never delete its znode."""
    async with client_of(cluster) as holder, client_of(cluster) as successor:
        hold = await Lock(holder, "/lock").acquire()
        waiting = asyncio.create_task(Lock(successor, "/lock", data=b"next").acquire())
        await asyncio.sleep(0.1)
        _, contender, _ = cluster.nodes["/lock"].children
        cluster.before_multi = lambda: cluster.remove(f"/lock/{contender}")

        with pytest.raises(NoNodeError):
            await hold.hand_over("next")

        assert not hold.is_held
        assert (await asyncio.wait_for(waiting, 5)).is_held


@pytest.mark.parametrize("change", ["none", "deleted", "replaced"])
@fast_in_virtual_time
async def test_holder_rechecks_its_znode_after_missed_changes_were_compacted(cluster, change):
    async with client_of(cluster) as client:
        hold = await Lock(client, "/lock").acquire()
        await until(lambda: hold.path in cluster.watched)
        await client.sync()

        cluster.cut()
        if change != "none":
            cluster.remove(hold.path)
        if change == "replaced":
            cluster.create(hold.path)
        cluster.compact()
        await asyncio.sleep(1)

        assert hold.is_held == (change == "none")


@fast_in_virtual_time
async def test_waiter_does_not_adopt_a_contender_with_its_name_in_a_replaced_cluster():
    """Both clusters have the same history, so the contenders even have the same czxid."""
    old, new = MemoryCluster(), MemoryCluster(cluster_id=b"n" * 16, seed=8)

    async def dial(host, link):
        await (new if old.down else old).dial(host, link)

    moving = Client(old.connect_string, dial=dial, clock_ms=now_ms, spread=lambda: 0.0)
    async with client_of(old) as former, moving, client_of(new) as holder, client_of(new) as other:
        await Lock(former, "/lock").acquire()
        hold = await Lock(holder, "/lock").acquire()
        first, second = [asyncio.create_task(Lock(it, "/lock").acquire()) for it in (other, moving)]
        await asyncio.sleep(0.1)
        contender = f"/lock/{new.nodes['/lock'].children[1]}"
        assert old.nodes[contender].stat.czxid == new.nodes[contender].stat.czxid

        for host in HOSTS:
            old.kill(host)
        await moving.sync()
        await asyncio.sleep(0.1)

        queue = [node for path, node in new.nodes.items() if path.startswith("/lock/c-")]
        owners = [node.stat.ephemeral_owner for node in queue]
        assert owners == [holder.session_id, other.session_id, moving.session_id]
        await hold.release()
        await (await asyncio.wait_for(first, 5)).release()
        assert (await asyncio.wait_for(second, 5)).is_held
