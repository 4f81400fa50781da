"""Loads on znodes whose ACLs all differ, so that the server's cache cannot hold them."""

from __future__ import annotations

from asyncio import gather

from coord.model import limits
from coord.model import requests as rq
from coord.model.acl import ALL
from coord.model.recipes import MARKS
from coord_client.errors import NodeExistsError, NotEmptyError
from coord_client.recipes import Lock
from tests.support.node import zookeeper as zk
from tests.system.stress.cases import _paths, _receive, case
from tests.system.stress.http_cases import _ask, _http, _until

ZNODES = 10
NETWORKS_MAX = limits.ACL_BYTES_MAX // 19


async def protected(session, root, size):
    """Create ``root`` and ZNODES children, each with a child and an ACL of SIZE IP addresses."""
    paths = _paths(root, ZNODES)
    await session.call(zk.create(root))
    for number, path in enumerate(paths):
        acl = [(ALL, "ip", f"10.{number}.{n >> 8}.{n & 255}") for n in range(size - 1)]
        acl.append((ALL, "ip", "127.0.0.0/8"))
        await session.call(zk.create(path, acl=acl), zk.create(f"{path}/child"))
    return paths


@case(100, NETWORKS_MAX)
async def acl_reads(world, root, size):
    """Ten znodes with different ACLs of SIZE IP addresses are read, listed and watched again."""
    (session,), client = await world.sessions(1), await world.client()
    paths = await protected(session, root, size)
    async with world.measured():
        for kind in (zk.get, zk.exists, zk.children, zk.count):
            await session.call(*map(kind, paths))
        await session.call(zk.multi_read(*map(zk.get, paths)), zk.set_watches(0, data=paths))
        await session.wait_events(len(paths))
        await client.list_and_watch(root, recursive=True, timeout_s=120)


@case(100, NETWORKS_MAX)
async def acl_writes(world, root, size):
    """The same znodes are written singly and in a multi, under watches, and one gets a lock."""
    (session, watcher), client = await world.sessions(2), await world.client()
    paths = await protected(session, root, size)
    await watcher.call(*(zk.add_watch(path, 0) for path in paths))
    sets = [zk.put(path, b"x") for path in paths]
    async with client.watch(root, recursive=True) as stream, world.measured():
        await session.call(*sets, zk.multi(*(zk.delete(f"{path}/child") for path in paths)))
        await gather(watcher.wait_events(2 * len(paths)), _receive(stream, 2 * len(paths)))
        async with Lock(client, f"{paths[0]}/lock"):  # Its znodes inherit the ACL.
            pass


@case(100, NETWORKS_MAX)
async def acl_failures(world, root, size):
    """Pipelined deletes and creates of the same znodes fail without a check of their ACLs."""
    (session,), client = await world.sessions(1), await world.client()
    paths = await protected(session, root, size) * 50
    async with world.measured():
        for write, error in ((client.delete, NotEmptyError), (client.create, NodeExistsError)):
            results = await gather(*map(write, paths), return_exceptions=True)
            assert all(isinstance(it, error) for it in results)


@case(100, NETWORKS_MAX)
async def acl_pipeline(world, root, size):
    """One of the same znodes gets 200 pipelined writes, and then as many reads."""
    (session,) = await world.sessions(1)
    path, *_ = await protected(session, root, size)
    async with world.measured():
        await session.call(*[zk.put(path, b"x")] * 200, *[zk.get(path)] * 200)


@case(100, NETWORKS_MAX)
async def acl_http(world, root, size):
    """The same znodes are listed, searched, followed in the web UI and deleted over HTTP."""
    (session,) = await world.sessions(1)
    paths = await protected(session, root, size)
    await session.call(zk.put(root, MARKS["group"]))
    async with _http(world) as http, world.measured():
        await _ask(http, f"/v1/children{root}")
        await _ask(http, f"/v1/children{root}?revision={session.zxid}")
        await _ask(http, f"/v1/search?q=child&under={root}")
        await _ask(http, f"/v1/services{root}")
        async with http.get(f"/page/feed?dir={root}") as feed:
            await session.call(zk.multi(*(zk.delete(f"{path}/child") for path in paths)))
            await _until(feed, b"event: changes")
        await _ask(http, f"/v1/nodes{root}?recursive=true", "DELETE")


@case(100, NETWORKS_MAX)
async def acl_history(world, root, size):
    """The same znodes get a quota, and their history is read singly and as a subtree."""
    (session,), client = await world.sessions(1), await world.client()
    await session.call(zk.create(f"/zookeeper/quota{root}"))
    cursor = [session.zxid, 0]
    paths = await protected(session, root, size)
    async with _http(world) as http, world.measured():
        await session.call(zk.create(f"/zookeeper/quota{root}/zookeeper_limits", b"count=99"))
        for path in paths:
            await client.history(path)
        for path in paths:
            await _ask(http, f"/v1/history{path}")
        while cursor:
            asked = {"path": root, "recursive": True, "since": cursor[0], "skip": cursor[1]}
            cursor = (await client.admin._call(rq.HISTORY, asked))[0]["next"]
