"""Loads of an operator who inspects a busy server."""

from __future__ import annotations

import asyncio

from coord.model import limits
from tests.integration.processes import four_letter_word
from tests.node import zookeeper as zk
from tests.stress.cases import _fill, _paths, case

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
