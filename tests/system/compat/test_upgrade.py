"""The clients and servers of the last release work together with the current ones."""

from __future__ import annotations

import asyncio
import contextlib
import json
import sys

import pytest

from coord.model.acl import ALL, Acl
from coord.model.features import FEATURE_LEVEL
from coord_client import Lock, connect, errors
from tests.support.cluster.commands import coord_output
from tests.support.cluster.released_servers import HOLD, LARGE_REQUESTS, Server
from tests.support.cluster.releases import COMPAT, CURRENT, LAST_RELEASE
from tests.system.compat import contents, contents_level_2, contents_level_3, contents_level_7
from tests.system.compat.compare import assert_compatible

pytestmark = pytest.mark.integration
LONG_NAME = "/" + "n" * 1_000
LONG_SESSIONS = {"COORD_SESSIONS_TIMEOUT_MS_MAX": "400000"}
"""Some sessions have no client between the steps, and must last as long as the test."""
PROGRAMS = sorted(file.stem for file in COMPAT.glob("program*.py"))
"""They follow the manual of the last release."""


@contextlib.asynccontextmanager
async def _process(name, source, *arguments):
    """Run a program of this directory. It must succeed once the block has closed its input."""
    process = await asyncio.create_subprocess_exec(
        *(sys.executable, COMPAT / f"{name}.py", *arguments),
        env=source.process_environment,
        stdin=asyncio.subprocess.PIPE,
        stdout=asyncio.subprocess.PIPE,
    )
    try:
        yield process
        process.stdin.close()
        assert await process.wait() == 0
    finally:
        if process.returncode is None:
            process.kill()
        await process.communicate()


@contextlib.asynccontextmanager
async def _running_program(name, source, hosts):
    """The program holds its lock throughout the block."""
    async with _process(name, source, hosts) as process:
        assert await process.stdout.readline() == b"holding\n"
        yield
        async with connect(hosts) as client:
            assert await Lock(client, f"/{name}/lock").acquire_nowait() is None
            await client.create(f"/{name}/finish")
        assert await process.stdout.read() == b"done\n"


async def _take_lock(process):
    """Let ``lock_user.py`` run one round."""
    process.stdin.write(b"\n")
    assert await process.stdout.readline() == b"done\n"


async def _run_program(name, client, server_source, directory):
    with Server(directory / "data") as server:
        server.serve(server_source)
        async with _running_program(name, client, server.client):
            pass


@pytest.mark.parametrize("name", PROGRAMS)
async def test_program_runs_on_the_current_code(name, tmp_path):
    await _run_program(name, CURRENT, CURRENT, tmp_path)


@pytest.mark.parametrize("name", PROGRAMS)
async def test_program_runs_if_the_server_is_upgraded_first(released_source, name, tmp_path):
    await _run_program(name, released_source, CURRENT, tmp_path)


@pytest.mark.parametrize("name", PROGRAMS)
async def test_program_runs_if_the_client_is_upgraded_first(released_source, name, tmp_path):
    await _run_program(name, CURRENT, released_source, tmp_path)


def test_released_example_runs(released_source, coord_cluster):
    example = released_source.root / "examples" / "blocking.py"
    assert CURRENT.output(example, coord_cluster.hosts).startswith("run 1,")


@pytest.mark.timeout(400)
async def test_rolling_upgrade_and_the_way_back_keep_sessions_and_locks(released_source, tmp_path):
    """Under load, replicas stay equal under leaders of either version. A client of each version
    holds a lock throughout, and the lock of an HTTP session keeps its token.

    One server holds back the feature level, so all servers can be downgraded after the first
    upgrade. After the second upgrade is finalized, a downgrade is refused unless the release has
    the current level.
    """
    level = LAST_RELEASE.feature_level
    level_rises = level < FEATURE_LEVEL
    with contextlib.ExitStack() as stack:
        settings = LARGE_REQUESTS | LONG_SESSIONS
        servers = [
            stack.enter_context(Server(tmp_path / f"data-{n}", n, settings)) for n in (1, 2, 3)
        ]
        first, second, third = servers
        first.settings = settings | HOLD
        for server in servers:
            server.launch(released_source, servers)
        for server in servers:
            server.wait_ready()
        writers = {"/before": await contents.fill(first, "/before")}
        level_2 = {"/before": await contents_level_2.fill(first, "/before")}
        level_3 = await contents_level_3.fill(first, "/before", released_source)
        sessions = contents.open_sessions(first, "/before", 400_000)
        steps = _upgrade_and_downgrade(first, second, third, released_source)
        hosts = ",".join(each.client for each in servers)
        async with (
            _running_program("program_0_13", released_source, hosts),
            _running_program("program_0_13_tour", CURRENT, hosts),
            _load(hosts, (released_source, CURRENT)) as pause,
        ):
            for number, (server, end, version, leader, entry) in enumerate(steps):
                async with pause:
                    before = await contents.read_state(server, writers)
                await asyncio.to_thread(end, server)
                await asyncio.to_thread(server.serve, version, servers)
                async with pause:
                    after = await contents.read_state(server, writers)
                older, newer = (before, after) if version is CURRENT else (after, before)
                for part in ("znodes", "history", "ended"):
                    assert_compatible(older[part], newer[part])
                contents.resume_sessions(server, "/before", sessions)
                if leader:
                    root = f"/step-{number}"
                    await _make_leader(leader)
                    await contents.fill(entry, root, batches=1)
                    level_2[root] = await contents_level_2.fill(entry, root)
                    await _assert_transactions_inherit(first, f"{root}/inheriting")
                await _assert_level_is_kept(first, level)
                async with pause:
                    await _assert_equal_digests(servers)
            for root in level_2:
                await asyncio.to_thread(contents_level_2.check_zookeeper_values, first, root)
            for server in servers:
                if server is not first and level_rises:
                    await _assert_not_finalized(first)
                await asyncio.to_thread(server.stop)
                await asyncio.to_thread(server.serve, CURRENT, servers)
            await _finalize(second, level)
            await _assert_current_level_works(servers)
            await _assert_transactions_inherit(first, "/inheriting")
            async with pause:
                await _assert_equal_digests(servers)
        await contents.check_behaviour(third, "/before")
        if level_rises:
            await _assert_no_downgrade(third, released_source, servers)
        for root, recorded in level_2.items():
            await contents_level_2.check(third, root, recorded)
        await contents_level_3.check(third, "/before", level_3)
        await contents_level_3.check_waiter(third, "/before")


def _upgrade_and_downgrade(first, second, third, released_source):
    upgrade = [
        # (restarted server, how it ends, its next version, leader, server used by the writer)
        (first, Server.stop, CURRENT, third, first),
        (second, Server.kill, CURRENT, second, third),
        (third, Server.stop, CURRENT, third, first),
    ]
    downgrade = [
        (second, Server.stop, released_source, first, second),
        (third, Server.kill, released_source, None, None),
        (first, Server.stop, released_source, None, None),
    ]
    return upgrade + downgrade


@contextlib.asynccontextmanager
async def _load(hosts, sources):
    """Write in one session throughout the block; each write must be applied exactly once.
    Meanwhile, a client of each of the ``sources`` takes locks that inherit their ACL.

    Yields a lock that pauses all of them.
    """
    pause, done = asyncio.Lock(), asyncio.Event()

    async def write(client):
        acknowledged = 0
        while not done.is_set():
            async with pause:
                batch = (client.set(contents.LOAD, b"x" * 100, timeout_s=120) for _ in range(8))
                acknowledged += len(await asyncio.gather(*batch))
            await asyncio.sleep(0.01)
        assert (await client.get(contents.LOAD)).stat.version == acknowledged > 0

    async def take_locks(source, path):
        async with _process("lock_user", source, hosts, path) as process:
            while not done.is_set():
                async with pause:
                    await _take_lock(process)
                await asyncio.sleep(0.1)
            await _take_lock(process)  # At least one round follows the finalization.

    async with connect(hosts, session_timeout_s=60) as client, asyncio.TaskGroup() as tasks:
        await client.create(contents.LOAD)
        tasks.create_task(write(client))
        for number, source in enumerate(sources):
            tasks.create_task(take_locks(source, f"{contents.LOAD}/{number}"))
        yield pause
        done.set()


async def _assert_transactions_inherit(server, folder):
    """``server`` runs the current version. The leader and the other servers may not."""
    async with connect(server.client, auth=contents_level_7.LOGIN) as client:
        acl = (Acl(ALL, *contents_level_7.HEIR),)
        paths = [f"{folder}/a", f"{folder}/a/b", f"{folder}/c", f"{folder}/d"]
        async with client.transaction() as txn:
            txn.create(folder).set_acl(folder, acl)
            for path in paths:
                txn.create(path)
        assert {(await client.get_acl(it))[0] for it in paths} == {acl}


async def _assert_level_is_kept(server, level):
    async with server.superuser() as client:
        assert (await client.admin.status())["feature_level"] == level


async def _assert_not_finalized(server):
    """The leader is of either version."""
    async with server.superuser() as client:
        with pytest.raises(errors.MembershipError, match="cannot finalize the upgrade"):
            await client.admin.finalize_upgrade()


async def _finalize(server, level):
    """Use the commands as an operator does."""

    async def coord(*arguments):
        environment = server.command_environment
        return json.loads(await coord_output(*arguments, "--json", environment=environment))

    if level == FEATURE_LEVEL:
        assert await coord("upgrade", "finalize") == {"feature_level": level, "raised": False}
        return
    async with asyncio.timeout(60):
        step = {}
        while not step or step["unreachable"]:
            step = (await coord("status"))["pending_upgrade"]
    assert (step["current"], step["level"], step["held_by"]) == (level, FEATURE_LEVEL, [1])
    finalized = await coord("upgrade", "finalize", "--yes")
    assert finalized == {"feature_level": FEATURE_LEVEL, "raised": True}


async def _assert_current_level_works(servers):
    async with asyncio.timeout(60), servers[0].superuser() as client:
        while (await client.admin.status())["feature_level"] < FEATURE_LEVEL:
            await client.sync()
        assert await client.create(LONG_NAME)
        await client.admin.add_role("backups", {"/": "backup"})
        await client.admin.add_role("fencers", {"/": "write-acl"})
        await client.admin.add_role("readers")
        await client.admin.grant("readers", "read", "/before")
        await client.admin.add_user("ann", password="compat", roles=["readers"])
    for server in servers:
        async with connect(server.client, auth=[("digest", "ann:compat")]) as client:
            assert await client.exists("/before")
            with pytest.raises(errors.NoAuthError):
                await client.set("/before", b"")


async def _assert_no_downgrade(server, released_source, servers):
    """The release would misread the records of a later level. It must refuse, and harm nothing."""
    server.stop()
    server.launch(released_source, servers)
    assert server.wait_exit() == 65
    assert "upgrade coord" in server.log().splitlines()[-1]
    server.serve(CURRENT, servers)
    await _assert_equal_digests(servers)


async def _make_leader(server):
    async with asyncio.timeout(60), server.superuser() as client:
        while (await client.admin.status())["leader"] != server.id:
            # An earlier transfer may be under way, or in the middle of its election.
            with contextlib.suppress(
                errors.MembershipError, errors.NotLeaderError, errors.ConnectionLostError
            ):
                await client.admin.transfer(server.id)
            await client.sync()


async def _assert_equal_digests(servers):
    async def digest(server):
        async with connect(server.client, session=False) as client:
            return await client.admin.digest()

    async with asyncio.timeout(60):
        digests = []
        while len({each.revision for each in digests}) != 1:
            digests = await asyncio.gather(*map(digest, servers))
    assert len({each.digest for each in digests}) == 1, digests
