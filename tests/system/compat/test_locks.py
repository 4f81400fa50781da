"""Released and current clients exclude each other on one lock path."""

from __future__ import annotations

import asyncio
import functools

import pytest

from coord.model.acl import ALL, READ, Acl
from coord.model.errors import NoAuthError, NoNodeError
from coord.model.znode import CreateMode
from coord.node.core.forwarding import Forwarder
from coord.node.core.lock_paths import LockPathSweeper
from coord.testing import Cluster
from coord.testing.server import NodeSettings
from coord_client import Lock, connect
from tests.support.cluster.released_servers import Server
from tests.support.cluster.releases import (
    COMPAT,
    CURRENT,
    NEWEST,
    OLDEST,
    for_cases,
    for_releases,
)
from tests.system.compat import contender

pytestmark = pytest.mark.integration


@for_cases("version", {"released server": [OLDEST], "current server": [OLDEST, NEWEST]})
async def test_clients_exclude_each_other(released_source, version, tmp_path):
    """Released clients also rejoin the queue after a handover has skipped them."""
    with Server(tmp_path / "data") as server:
        server.serve(released_source if version == "released server" else CURRENT)
        async with connect(server.client) as client:
            await client.create("/count", b"0 0")
            hold = await Lock(client, "/lock").acquire()
            released = asyncio.create_task(
                asyncio.to_thread(released_source.output, contender.__file__, server.client)
            )
            async with client.watch("/lock") as changes:
                while len(await client.children("/lock")) < 4:
                    await anext(changes)
                successor = asyncio.create_task(Lock(client, "/lock", b"next").acquire())
                while len(await client.children("/lock")) < 5:
                    await anext(changes)
            await hold.hand_over("next")
            hold = await successor
            assert (await client.get("/count")).data == b"0 0"
            current = [contender.contend(client) for _ in range(2)]
            await asyncio.gather(*current, hold.release(), released)
            assert int((await client.get("/count")).data.split()[0]) == 4 * contender.ROUNDS
            assert await client.children("/lock") == []


@pytest.fixture
def sweeping(monkeypatch):
    """A cluster that deletes unused lock paths at once."""
    settings = functools.partial(NodeSettings, reap_interval_ms=100)
    monkeypatch.setattr("coord.testing.server.NodeSettings", settings)
    monkeypatch.setattr("coord.node.core.lock_paths.IDLE_MS", 0)
    with Cluster() as cluster:
        yield cluster


async def until(client, path, *, exists):
    """Wait until the znode exists, or until it does not."""
    async with client.watch(path) as changes:
        while bool(await client.exists(path)) != exists:
            await anext(changes)


async def use_until_deleted(client, path):
    """Take a lock once and wait for the leader to delete its path."""
    await (await Lock(client, path).acquire()).release()
    await until(client, path, exists=False)


def join_as_released(client, path):
    """Create a contender with the request that a 0.1.0 client sends."""
    return client.create(f"{path}/c-", mode=CreateMode.EPHEMERAL_SEQUENTIAL)


@for_releases(lambda release: release.name == "0.1.0")  # Later clients recreate the path.
@pytest.mark.parametrize("step", ["join", "wait_first"])
async def test_released_client_acquires_a_lock_that_became_unused(released_source, sweeping, step):
    """The client's session expires before or after it joins the queue, so that the leader can
    delete the unused lock path. The parent is a lock path too.
    """
    async with connect(sweeping.hosts) as client:
        async with Lock(client, "/l"), Lock(client, "/l/lock") as hold:
            arguments = (COMPAT / "paused_contender.py", sweeping.hosts, step)
            released = asyncio.create_task(asyncio.to_thread(released_source.output, *arguments))
            await until(client, "/paused", exists=True)
            await sweeping.expire("released")
        await use_until_deleted(client, "/other")
        if step == "join":
            await until(client, "/l", exists=False)
        await client.create("/resume")
        assert int(await released) > hold.token
        await use_until_deleted(client, "/other")
        assert await client.children("/l/lock") == []


@pytest.mark.parametrize("order", ["deletion first", "deletion last", "batch lost"])
async def test_contender_joins_while_the_unused_lock_path_is_being_deleted(
    sweeping, monkeypatch, order
):
    """The server still sees the path when it accepts the contender."""
    scan, flush, delayed = LockPathSweeper.deletions, Forwarder.flush, []
    loop, found = asyncio.get_running_loop(), asyncio.Event()

    def delay(*arguments):
        if not delayed and (deletions := scan(*arguments)):
            delayed.extend(deletions)
            loop.call_soon_threadsafe(found.set)
        return []

    def race(forwarder):
        if batch := forwarder.commands:
            monkeypatch.setattr(Forwarder, "flush", flush)
            orders = {"deletion first": delayed + batch, "deletion last": batch + delayed}
            forwarder.commands = orders.get(order, [*delayed])
        flush(forwarder)

    monkeypatch.setattr(LockPathSweeper, "deletions", delay)
    async with connect(sweeping.hosts) as client:
        await client.create("/l", acl=[Acl(ALL, "ip", "127.0.0.1")])
        await (await Lock(client, "/l/lock").acquire()).release()
        await found.wait()
        monkeypatch.setattr(Forwarder, "flush", race)
        await join_as_released(client, "/l/lock")
        assert (await client.get_acl("/l/lock"))[0] == (await client.get_acl("/l"))[0]


async def test_only_a_permitted_contender_recreates_a_lock_path_that_the_leader_deleted(sweeping):
    """A create that the ACL rejects also does not keep an unused path from being deleted."""
    async with connect(sweeping.hosts) as client:
        await use_until_deleted(client, "/frozen/lock")
        with pytest.raises(NoNodeError):
            await client.create("/frozen/lock/c-")
        with pytest.raises(NoNodeError):
            await client.create("/frozen/lock/x-", mode=CreateMode.EPHEMERAL_SEQUENTIAL)
        await client.set_acl("/frozen", [Acl(READ, "world", "anyone")])
        await client.create("/deleted", b"coord recipe lock")
        await client.delete("/deleted")
        for path in ("/frozen/lock", "/deleted", "/never"):
            with pytest.raises(NoNodeError):
                await join_as_released(client, path)
        async with connect(sweeping.hosts, auth=[("digest", "owner:secret")]) as owner:
            await owner.create("/private", acl=[Acl(ALL, "auth", "")])
            async with Lock(owner, "/private/lock"):
                with pytest.raises(NoAuthError):
                    await join_as_released(client, "/private/lock")
            await until(owner, "/private/lock", exists=False)
