"""A cluster that has lost its majority is restored from a backup or from a data directory."""

from __future__ import annotations

import asyncio
import subprocess
import urllib.request
from pathlib import Path

import aiohttp
import pytest

from coord.model.znode import CreateMode
from coord.store.datadir import origin
from coord_client import Client
from tests.support.cluster.operations import (
    changed,
    operator_of,
    restore_backup,
    same_state,
    to,
    voters_are,
)
from tests.support.cluster.processes import HOST, Cluster, free_port
from tests.support.polling import wait_until
from tests.system.integration.conftest import MakeCluster

NODES = 30


async def _fill(client: Client) -> None:
    await client.create("/kept", b"")
    for number in range(NODES):
        await client.create(f"/kept/{number}", b"%d" % number * 100)
    await client.create("/mine", b"", mode=CreateMode.EPHEMERAL)


async def _holds_the_same(client: Client) -> None:
    """Check that every znode of ``_fill`` exists, except the ephemeral one."""
    assert sorted(map(int, await client.children("/kept"))) == list(range(NODES))
    for number in range(NODES):
        assert (await client.get(f"/kept/{number}")).data == b"%d" % number * 100
    assert await client.exists("/mine") is None


async def _grow_again(cluster: Cluster, revision: int) -> None:
    """From node 1 alone to three voters."""
    assert cluster.start(1) == 1
    assert "the tree was rebuilt" not in cluster[1].log()
    for number in (2, 3):
        cluster[number].start(cluster.initial)
    async with operator_of(cluster, 1) as client:
        for number in (2, 3):
            await changed(client, "add", number)
            await asyncio.to_thread(cluster[number].wait_ready)
            await changed(client, "promote", number)
        await voters_are(client, {1, 2, 3})
        assert (await client.create("/after", b"")).stat.czxid > revision
    cluster[1].kill()
    async with to(cluster, 2, 3) as client:
        await _holds_the_same(client)
    cluster.start(1)
    await same_state(cluster)


async def test_cluster_is_restored_from_a_backup_after_losing_every_disk(
    make_cluster: MakeCluster, tmp_path: Path
) -> None:
    cluster = make_cluster(3)
    http = f"{HOST}:{free_port()}"
    for node in cluster.nodes.values():
        more = ["--set", f"node.http={http}"] if node.id == 1 else []
        node.start(cluster.initial, *more)
    backup = tmp_path / "backup.snapshot"
    async with to(cluster) as client:
        await _fill(client)
        await client.sync("/")
        async with operator_of(cluster, 1) as operator:
            await operator.admin.add_role("backups", {"/": "backup"})
            await operator.admin.add_user("job", roles=["backups"])
            bearer = {"Authorization": f"Bearer {await operator.admin.create_token('job')}"}
        async with aiohttp.request("GET", f"http://{http}/v1/backup", headers=bearer) as answer:
            backup.write_bytes(await answer.read())
    for node in cluster.nodes.values():
        node.kill()
        node.wipe()
    await _grow_again(cluster, restore_backup(backup, cluster[1].directory, "--keep-tokens"))


async def test_cluster_is_restored_from_the_only_surviving_data_directory(
    make_cluster: MakeCluster,
) -> None:
    cluster = make_cluster(3)
    cluster.start()
    async with to(cluster, 1) as client:
        await _fill(client)
        for node in cluster.nodes.values():
            node.kill()
    cluster[2].wipe()
    cluster[3].wipe()
    left = cluster[1].directory.rename(cluster[1].directory.with_name("left"))
    await _grow_again(cluster, restore_backup(left, cluster[1].directory))


async def test_servers_on_copied_directories_suggest_a_restore_that_recovers_the_data(
    make_cluster: MakeCluster,
) -> None:
    """If every server advised emptying its directory, no copy of the data would remain."""
    cluster = make_cluster(3)
    cluster.start()
    async with to(cluster, 1) as client:
        await _fill(client)
        for node in cluster.nodes.values():
            node.kill()
    for node in cluster.nodes.values():
        copy = node.directory.with_name("copy")
        await asyncio.to_thread(subprocess.check_call, ["cp", "-a", node.directory, copy])
        node.wipe()
        copy.rename(node.directory)
    if not origin.is_copy(cluster[1].directory):
        pytest.skip("this file system does not tell a copy")

    for node in cluster.nodes.values():
        node.start(cluster.initial)
    for node in cluster.nodes.values():
        assert node.wait_exit() != 0
        assert "`coord restore`" in node.log()
        node.directory.rename(node.directory.with_name(f"aside-{node.id}"))
    source = cluster[1].directory.with_name("aside-1")
    await _grow_again(cluster, restore_backup(source, cluster[1].directory))


def test_server_of_the_old_cluster_is_reported_until_it_joins_the_restored_one(
    make_cluster: MakeCluster,
) -> None:
    cluster, http = make_cluster(2), f"{HOST}:{free_port()}"

    def page(path):
        with urllib.request.urlopen(f"http://{http}/{path}") as reply:
            return reply.read().decode()

    cluster.start()
    cluster.close()
    left = cluster[1].directory.rename(cluster[1].directory.with_name("left"))
    restore_backup(left, cluster[1].directory)
    cluster[1].start(cluster.initial, "--set", f"node.http={http}")
    cluster[1].wait_ready()
    cluster[2].start(cluster.initial)
    wait_until(lambda: "another cluster is running" in page("v1/cluster"))
    wait_until(lambda: "coord_foreign_peers 1" in page("metrics"))

    cluster[2].kill()
    cluster[2].wipe()
    cluster[2].start(cluster.initial, "--join")
    wait_until(lambda: "coord_foreign_peers 0" in page("metrics"))
