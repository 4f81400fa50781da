"""Loads in which the server must serve or end thousands of sessions at once."""

from __future__ import annotations

import asyncio
import contextlib
from asyncio import gather

from tests.support.node import zookeeper as zk
from tests.support.zookeeper import jute
from tests.support.zookeeper.light_client import Session
from tests.system.stress.cases import case


@case(100, 10_000)
async def expiry(world, root, size):
    """SIZE connected sessions, each with an ephemeral znode, expire together."""
    client, timeout_ms = await world.client(), 3_000 + size  # They open at 1,600 a second.
    await client.create(root)
    sessions = await world.sessions(size, timeout_ms=timeout_ms)
    await gather(*(it.call(zk.create(f"{root}/{it.id}", flags=1)) for it in sessions))
    await gather(*(it.call(zk.exists(root)) for it in sessions))
    await asyncio.sleep(timeout_ms / 1_000)
    async with world.measured():
        assert (await client.exists(root)).num_children == size, "some expired before the load"
        while (await client.exists(root)).num_children:
            await asyncio.sleep(0.2)


@case(100, 10_000)
async def simultaneous(world, root, size):
    """SIZE idle sessions send a heartbeat at the same instant, and then a read and a write."""
    sessions = await world.sessions(size)
    await sessions[0].call(zk.create(root))
    for _ in range(4):  # A connection's first requests have a lower priority.
        await gather(*(it.call(zk.exists(root)) for it in sessions))
        await asyncio.sleep(0.5)
    requests = zk.get(root), zk.put(root, b"x")
    frames = [jute.request(-2, 11, b""), *(jute.request(1, it[0], it[1]) for it in requests)]
    async with world.measured():
        for frame in frames:
            await asyncio.sleep(0.5)
            for session in sessions:
                session.send(frame)
            for session in sessions:
                await session.reply()


@case(100, 10_000)
async def ahead(world, root, size):
    """SIZE clients of a former cluster connect with a later revision, and are refused."""
    del root

    async def knock():
        session = Session()
        session.zxid = 10**9
        with contextlib.suppress(EOFError):
            await session.connect(world.leader.address)
        session.disconnect()
        assert not session.id, "a client with a later revision got a session"

    async with world.measured():
        await gather(*(knock() for _ in range(size)))
