"""An older release either runs on newer data without loss, or refuses it without damaging it."""

from __future__ import annotations

import asyncio
import contextlib
import json

import pytest

from coord.model.features import FEATURE_LEVEL
from coord.store.log.raft_log import RaftLog
from coord.store.log.redo_environment import open_log
from coord_client import Lock, connect
from tests.support.cluster.commands import run_coord
from tests.support.cluster.released_servers import Server
from tests.support.cluster.releases import (
    CURRENT,
    NEWEST,
    OLDEST,
    for_cases,
    for_releases,
    releases,
    source_of,
)
from tests.support.polling import until

pytestmark = pytest.mark.integration
LONG_NAME = "/" + "n" * 1_000
BEFORE_LEVEL = [each.name for each in releases() if each.feature_level < FEATURE_LEVEL][-1]
"""The newest release that must refuse today's data."""


def reboot(server):
    """Kill the server, and record another boot id as that of its last run."""
    server.kill()
    with contextlib.closing(open_log(server.directory / "log", map_bytes=1 << 32)) as env:
        log = RaftLog(env)
        log.write_shutdown_marker(log.shutdown_marker._replace(boot_id="an earlier boot"))


async def write(server, level=FEATURE_LEVEL):
    """Make writes that the releases below level 3 would replay with other results."""
    async with connect(server.client) as client:
        while (await client.admin.status())["feature_level"] < level:
            await client.sync()
        await client.create(LONG_NAME)
    async with connect(server.client) as client:
        first = await Lock(client, "/lock").acquire()
        waiter = asyncio.create_task(Lock(client, "/lock").acquire())
        while len(await client.children("/lock")) < 3:
            await client.sync()
        await first.release()
        await client.transaction().add((await waiter).guard()).create("/guarded").commit()


async def assert_written(server):
    """Nothing of ``write`` is lost."""
    async with connect(server.client) as client:
        assert {"guarded", LONG_NAME[1:]} <= set(await client.children("/"))


async def roll_back(server, release, source):
    """Start the release, and then the current version again."""
    server.launch(source)
    if release.feature_level < FEATURE_LEVEL:
        assert await asyncio.to_thread(server.wait_exit) == 65
        assert "upgrade coord" in server.log().splitlines()[-1]
    else:
        server.wait_ready()
        await assert_written(server)
        server.kill()
    server.serve(CURRENT)
    await assert_written(server)


@for_cases("end", {"stop": [OLDEST], "kill": [NEWEST], "reboot": ["0.2.0", BEFORE_LEVEL]})
@pytest.mark.timeout(120)
async def test_rollback_after_an_upgrade_runs_or_is_refused_without_losing_writes(
    release, released_source, end, tmp_path
):
    """If 0.2.0 started after a crash, it would replay a lock waiter's create as a failed write and
    lose the write that the lock guards.
    """
    with Server(tmp_path / "data") as server:
        server.serve(released_source)
        server.stop()
        server.serve(CURRENT)
        await write(server)
        {"stop": Server.stop, "kill": Server.kill, "reboot": reboot}[end](server)
        if release.feature_level < FEATURE_LEVEL:
            # The refused start marks the tree as in use, so a second one may have to rebuild it.
            server.launch(released_source)
            assert server.wait_exit() == 65
            reboot(server)
        await roll_back(server, release, released_source)


@for_cases("origin", {"founded": [NEWEST], "restored": [OLDEST], "imported": [BEFORE_LEVEL]})
async def test_rollback_of_a_new_cluster_runs_or_is_refused_without_losing_writes(
    release, released_source, origin, tmp_path
):
    """A restored or imported directory has its feature level in the first snapshot, not
    in the log.
    """
    with Server(tmp_path / "data") as server:
        if origin == "restored":
            releases()[-1].decompress("backup.gz", tmp_path / "file")
            options = ("--dir", server.directory, "--isolated", "--revision-floor", 2**32)
            CURRENT.output("-m", "coord", "restore", tmp_path / "file", *options)
        elif origin == "imported":
            releases()[-1].decompress("export.gz", tmp_path / "file")
            initial = f"1={server.peer}/{server.client}"
            options = ("--dir", server.directory, "--id", 1, "--initial", initial)
            CURRENT.output("-m", "coord", "import", "file", tmp_path / "file", *options)
        server.serve(CURRENT)
        await write(server)
        reboot(server)
        await roll_back(server, release, released_source)


@for_releases(lambda release: release.name == "0.2.0")
@pytest.mark.parametrize("is_misapplied", [False, True])
async def test_release_0_2_refuses_data_of_0_3_once_the_current_version_has_run_on_it(
    release, released_source, is_misapplied, tmp_path, tmp_path_factory
):
    """A log of 0.3.0 has no barrier entry at which 0.2.0 would stop, so a snapshot must stop it. If
    0.2.0 has already replayed the log and lost a write, the current version recovers it.
    """
    with Server(tmp_path / "data") as server:
        server.serve(source_of("0.3.0", tmp_path_factory))
        await write(server, level=3)
        reboot(server)
        if is_misapplied:
            server.serve(released_source)
            async with connect(server.client) as client:
                assert not await client.exists("/guarded")
            server.stop()
        server.serve(CURRENT)
        async with asyncio.timeout(60), connect(server.client) as client:
            while not (await client.admin.status())["snapshots"]:
                await asyncio.sleep(0.05)
        reboot(server)
        await roll_back(server, release, released_source)


@for_releases(lambda release: release.feature_level < FEATURE_LEVEL, sample=[BEFORE_LEVEL])
async def test_servers_rolled_back_below_the_feature_level_are_rejected_or_exit(
    release, released_source, tmp_path
):
    """A single old server cannot replay its log without a leader. The others reject it, and ``coord
    status`` reports why. A majority of old servers can replay the log, and exits at the barrier
    entry that precedes the new level.
    """
    with contextlib.ExitStack() as stack:
        servers = [stack.enter_context(Server(tmp_path / f"data-{n}", n)) for n in (1, 2, 3)]
        first, second, third = servers
        for server in servers:
            server.launch(CURRENT, servers)
        for server in servers:
            server.wait_ready()
        await write(third)
        reboot(third)
        third.launch(released_source, servers)
        hosts = ",".join(each.client for each in servers)
        async with asyncio.timeout(60):
            status = {"warnings": []}
            while not (status["warnings"] and status["headline"].endswith("server 3 is too old")):
                await asyncio.sleep(0.1)
                command = ("status", "--json", "--hosts", hosts)
                status = json.loads((await asyncio.to_thread(run_coord, *command)).stdout)
        assert "servers 1 and 2; " + release.name in status["warnings"][0]
        reboot(first)
        reboot(second)
        second.launch(released_source, servers)
        async with asyncio.timeout(60):
            await until(lambda: 65 in (second.process.poll(), third.process.poll()))
        for server in servers:
            server.kill()
            server.launch(CURRENT, servers)
        for server in servers:
            server.wait_ready()
            await assert_written(server)
