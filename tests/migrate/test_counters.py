"""Imported znodes whose 32-bit counters are about to overflow, on a real server."""

from __future__ import annotations

import asyncio
import json

import pytest

from coord.model.acl import OPEN
from coord_client import CreateMode, Lock, WorkQueue, connect, errors
from tests.migrate.conftest import coord, kazoo
from tests.support.cluster.processes import initial_members
from tests.support.cluster.released_servers import Server
from tests.support.cluster.releases import CURRENT
from tests.support.zookeeper.files import node, snapshot

pytestmark = pytest.mark.integration
LAST = 2**31 - 1
"""The last number that ZooKeeper gives."""


def serve_import(server, file):
    """Start a new cluster from a ZooKeeper snapshot."""
    initial = initial_members([server])
    coord("import", "file", file, "--id", 1, "--dir", server.directory, "--initial", initial)
    server.serve(CURRENT)


def numbers(server, parent, count):
    """Draw ids as BookKeeper does, which changes to longer ones at any number from ``LAST`` on."""
    with kazoo(server.client) as client:
        found = []
        for _ in range(count):
            path = client.create(f"{parent}/ID-", ephemeral=True, sequence=True)
            client.delete(path)
            found.append(int(path.removeprefix(f"{parent}/ID-")))
    return found


def test_sequence_numbers_continue_past_int32_max_across_import_and_export(tmp_path):
    """If they restarted at 0, BookKeeper would reuse the id of an existing ledger."""
    nodes = node("/ids", created=LAST - 1), node("/stuck", created=LAST)
    with Server(tmp_path / "first") as server:
        serve_import(server, snapshot(tmp_path, 9, *nodes))
        assert numbers(server, "/ids", 3) == [LAST - 1, LAST, LAST + 1]
        assert numbers(server, "/stuck", 1) == [LAST + 1]
        coord("export", "--file", tmp_path / "export", environment=server.command_environment)
    with Server(tmp_path / "second") as server:
        serve_import(server, tmp_path / "export")
        assert numbers(server, "/ids", 1) == [LAST + 2]


@pytest.fixture(scope="module")
def server(tmp_path_factory):
    """Each test has a subtree of its own."""
    directory = tmp_path_factory.mktemp("counters")
    nodes = (
        node("/lock", b"coord recipe lock", created=LAST - 2),
        node("/queue", b"coord recipe work queue", created=1),
        node("/queue/items", created=LAST - 1),
        node("/full", created=-1),
        node("/busy", version=LAST),
    )
    with Server(directory / "data") as server:
        serve_import(server, snapshot(directory, 9, *nodes))
        yield server


async def test_locks_and_queues_keep_their_order_when_sequence_numbers_pass_int32_max(server):
    """If the numbers wrapped, a new contender or job would come before all earlier ones."""
    async with asyncio.timeout(60), connect(server.client) as client:
        hold, waiters = await Lock(client, "/lock").acquire(), []
        for count in (2, 3, 4):
            waiters.append(asyncio.create_task(Lock(client, "/lock").acquire()))
            while len(await Lock(client, "/lock").contenders()) < count:
                await client.sync()
        while waiters:
            assert not any(each.done() for each in waiters)
            await hold.release()
            hold = await waiters.pop(0)

        queue, jobs = WorkQueue(client, "/queue"), [b"a", b"b", b"c", b"d"]
        ids = [await queue.put(data) for data in jobs]
        assert f"-{LAST + 2}-" in ids[-1]
        for data in jobs:
            async with await queue.get() as job:
                assert job.data == data


async def test_an_exhausted_sequence_counter_raises_limit_error_with_the_path(server):
    async with connect(server.client) as client:
        with pytest.raises(errors.LimitError, match=r"/full has used all .* another parent"):
            await client.create("/full/n-", mode=CreateMode.PERSISTENT_SEQUENTIAL)


async def test_conditional_writes_accept_a_version_that_has_wrapped_to_negative(server):
    async with connect(server.client) as client:
        assert (await client.set("/busy", b"", version=LAST)).version == -(2**31)
        version = (await client.update("/busy", lambda _: b"updated")).stat.version
        with pytest.raises(errors.BadVersionError):
            await client.set_acl("/busy", OPEN, version=version)
        server.http("PUT", f"/v1/nodes/busy?version={version}", data=b"http")
        command = ("-m", "coord", "set", "/busy", "cli", "--version", version + 1, "--json")
        assert json.loads(CURRENT.output(*command, environment=server.command_environment))
        await client.transaction().check("/busy", version + 2).delete("/busy").commit()
