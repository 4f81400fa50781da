"""The client whose small writes are timed. It runs in a process of its own.

    python -m tests.system.stress.small_writer HOSTS

It writes one byte every 20 ms, whether or not earlier writes have finished, until its standard
input ends. Then it prints its results as JSON.
"""

# ruff: noqa: T201

from __future__ import annotations

import asyncio
import json
import sys
import time

from coord_client import ConnectionState, connect
from coord_client.errors import CoordError

INTERVAL_S = 0.02
PATH = "/small-writes"


async def _write(client):
    """The latency in milliseconds, or None if the write failed."""
    began = time.monotonic()
    try:
        await client.set(PATH, b"x", timeout_s=60)
    except CoordError:
        return None
    return 1_000 * (time.monotonic() - began)


async def _run(hosts):
    async with connect(hosts) as client:
        await client.put(PATH, b"")
        session, writes, states = client.session_id, [], []
        client.on_state(states.append)
        print(flush=True)
        stopped = asyncio.create_task(asyncio.to_thread(sys.stdin.read))
        while not stopped.done():
            writes.append(asyncio.create_task(_write(client)))
            await asyncio.wait([stopped], timeout=INTERVAL_S)
        latencies_ms = await asyncio.gather(*writes)
        print(
            json.dumps(
                [latencies_ms, client.session_id != session, ConnectionState.SUSPENDED in states]
            )
        )


if __name__ == "__main__":
    asyncio.run(_run(sys.argv[1]))
