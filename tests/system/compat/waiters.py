"""Leaves a lock that was granted on release, and a waiter: ``python waiters.py HOSTS PATH``."""

from __future__ import annotations

import asyncio
import os
import sys

from coord_client import Lock, connect


async def _main(hosts, path):
    async with connect(hosts, session_timeout_s=400) as client:
        await client.create(path)
        hold, waiting = await Lock(client, path).acquire(), []
        for name in (b"granted", b"waiting"):
            waiting.append(asyncio.create_task(Lock(client, path, name).acquire()))
            while name not in await Lock(client, path).contenders():
                await client.sync()
        await hold.release()
        await waiting[0]
        os._exit(0)  # The session stays open.


if __name__ == "__main__":
    asyncio.run(_main(*sys.argv[1:]))
