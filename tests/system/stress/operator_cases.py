"""Loads of an operator who inspects a busy server."""

from __future__ import annotations

import asyncio
import json
import sys
from subprocess import DEVNULL, PIPE

from coord.model import limits
from tests.support.cluster.processes import four_letter_word
from tests.support.node import zookeeper as zk
from tests.system.stress.cases import CLOSE, _fill, _paths, case
from tests.system.stress.http_cases import _ask, _http

WORDS = (b"cons", b"dump", b"mntr", b"stat", b"wchc", b"wchp", b"wchs")


@case(100, limits.EPHEMERALS_PER_SESSION_MAX)
async def inspection(world, root, size):
    """Three sessions with SIZE ephemeral znodes and 3 x SIZE watches each are listed."""
    sessions, client = await world.sessions(3), await world.client()
    for session in sessions:
        await _fill(session, f"{root}-{session.id}", size, flags=1)
        paths = _paths(f"{root}-{session.id}/absent", 3 * size)
        for at in range(0, len(paths), 4_000):
            await session.call(zk.set_watches(0, exist=paths[at : at + 4_000]))
    async with world.measured():
        for word in WORDS:
            answer = await asyncio.to_thread(four_letter_word, world.leader.client, word)
            assert "whitelist" not in str(answer), f"{word} is not enabled"
        listed = {it["session"]: it["ephemeral_count"] for it in await client.admin.sessions()}
        for session in sessions:
            assert (await client.why_session(session.id))["ephemeral_count"] == size
            assert listed[session.id] == size


@case(100, 10_000)
async def monitoring(world, root, size):
    """Twenty clients each send every monitoring request to a server with SIZE connections."""
    sessions, clients = await world.sessions(size), await world.clients(20)
    await clients[0].create(root)
    for at in range(0, size, 200):
        await asyncio.gather(*(it.call(zk.get(root, watch=True)) for it in sessions[at : at + 200]))

    async def word(text):
        reader, writer = await asyncio.open_connection(*world.leader.address)
        writer.write(text)
        answer = await reader.read()
        writer.close()
        assert answer
        assert b"whitelist" not in answer, f"{text} is not enabled"

    async def monitor(client):
        for text in WORDS:
            await word(text)
        for url in ("/metrics", "/commands/mntr", "/commands/stat", "/v1/status"):
            await _ask(http, url)
        await client.admin.status()

    async with _http(world) as http, world.measured():
        await asyncio.gather(*map(monitor, clients))
        assert len(await clients[0].admin.sessions()) > size


@case(100, 20_000)
async def past_changes(world, root, size):
    """After ten multis of SIZE sets, an operator reads history, the log and a revert's plan."""
    (session,), client = await world.sessions(1), await world.client()
    paths = await _fill(session, root, size)
    before = session.zxid
    for number in range(10):
        await session.call(zk.multi(*(zk.put(path, bytes([number])) for path in paths)))
    revert = ("revert", root, "--recursive", "--to", str(before), "--dry-run")
    async with world.measured():
        assert len(await client.history(paths[-1])) == 11
        assert not await client.history(paths[-1], before=1)
        assert [batch async for batch in client.admin.log_tail(before)]
        command = (sys.executable, "-m", "coord", *revert, "--hosts", world.leader.client)
        process = await asyncio.create_subprocess_exec(*command, stdout=DEVNULL, stderr=PIPE)
        _, errors = await process.communicate()
        assert process.returncode == 0, errors.decode()


@case(500, 20_000)
async def repeated_sets(world, root, size):
    """Two multis each set one znode SIZE times. Its history is read natively and over HTTP."""
    (session,), client = await world.sessions(1), await world.client()
    await session.call(zk.create(root), *[zk.multi(*[zk.put(root, b"x")] * size)] * 2)
    async with _http(world) as http, world.measured():
        assert len(await client.history(root, limit=3 * size)) == 2 * size + 1
        assert len(json.loads(await _ask(http, f"/v1/history{root}"))["changes"]) >= size


@case(100, limits.EPHEMERALS_PER_SESSION_MAX)
async def deleted_history(world, root, size):
    """After three sessions with SIZE ephemeral znodes end, the history of some is read."""
    sessions, client = await world.sessions(3), await world.client()
    filled = [await _fill(it, f"{root}-{it.id}", size, flags=1) for it in sessions]
    for session in sessions:
        await session.call(CLOSE)
    async with _http(world) as http, world.measured():
        for path in (paths[at] for at in (-1, size // 2, 0) for paths in filled):
            deleted, created = await client.history(path)
            assert await client.history(path, before=deleted["revision"]) == [created]
            assert len(json.loads(await _ask(http, f"/v1/history{path}"))["changes"]) == 2


@case(100, limits.EPHEMERALS_PER_SESSION_MAX)
async def polled_close(world, root, size):
    """A session with SIZE ephemeral znodes ends while their parent and the server are polled."""
    (session,), client = await world.sessions(1), await world.client()
    await _fill(session, root, size, flags=1)
    await client.create(f"{root}/stays")

    async def poll_counts():
        while True:
            answer = await asyncio.to_thread(four_letter_word, world.leader.client, b"mntr")
            if "zk_ephemerals_count\t0\n" in answer:
                return
            await asyncio.sleep(0.05)

    async def close_and_list():
        await session.call(CLOSE)
        for _ in range(20):
            assert await client.children(root) == ["stays"]
            await client.set(root, b"")  # Otherwise the listing is served from a cache.

    async with world.measured():
        await asyncio.gather(poll_counts(), close_and_list())
