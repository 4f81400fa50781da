"""Increments a counter without a version check, so only the lock prevents lost updates."""

from __future__ import annotations

import asyncio
import sys

from coord_client import Lock, connect

ROUNDS = 20


async def contend(client):
    """Add ROUNDS to the counter."""
    for _ in range(ROUNDS):
        async with Lock(client, "/lock") as hold:
            count, token = map(int, (await client.get("/count")).data.split())
            assert hold.token > token
            await client.set("/count", f"{count + 1} {hold.token}".encode())


async def main(hosts):
    """Run two contenders."""
    async with connect(hosts) as client:
        await asyncio.gather(contend(client), contend(client))


if __name__ == "__main__":
    asyncio.run(main(sys.argv[1]))
