"""Loads in which one revision fires many watches."""

from __future__ import annotations

from asyncio import gather

from tests.support.node import zookeeper as zk
from tests.system.stress.cases import _fill, _receive, case


@case(200, 20_000)
async def watched_multi(world, root, size):
    """One multi deletes SIZE listed znodes under every type of watch, on 13 connections."""
    writer, once, persistent, *recursive = await world.sessions(13)
    client, paths = await world.client(), await _fill(writer, root, size)
    for at in range(0, size, 4_000):
        await once.call(zk.set_watches(writer.zxid, data=paths[at : at + 4_000]))
        await persistent.call(zk.set_watches(0, persistent=paths[at : at + 4_000]))
    await gather(*(it.call(zk.add_watch(root, 1)) for it in recursive))
    deletes = zk.multi(*map(zk.delete, paths))
    async with client.watch(root, recursive=True) as stream, world.measured():
        await writer.call(zk.children(root), deletes)
        events = (it.wait_events(size) for it in (once, persistent, *recursive))
        await gather(_receive(stream, size), *events)


@case(10, 1_000)
async def watched_crowd(world, root, size):
    """SIZE connections with a recursive watch receive a multi of 500 changes."""
    writer, *watchers = await world.sessions(size + 1)
    paths = await _fill(writer, root, 500)
    await gather(*(it.call(zk.add_watch(root, 1)) for it in watchers))
    async with world.measured():
        await writer.call(zk.multi(*map(zk.delete, paths)))
        await gather(*(it.wait_events(len(paths)) for it in watchers))
