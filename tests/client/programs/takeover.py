"""A leader with a takeover period: takeover.py HOSTS PATH STYLE. It prints its session's id."""

from __future__ import annotations

import asyncio
import os
import sys

import coord_client
from coord_client import LeaderElection, sync

HOSTS, PATH, STYLE = sys.argv[1:]
OPTIONS = {"session_timeout_s": 60, "takeover_s": 0.2}


def fork():
    """Start a child that outlives this process, until the test closes its input."""
    if not os.fork():
        os.read(0, 1)
        os._exit(0)


async def main():
    """Lead for ever."""
    async with coord_client.connect(HOSTS, **OPTIONS) as client, LeaderElection(client, PATH, "a"):
        fork()
        session = client.session_id
        if STYLE == "abandoned":  # As when the exit gives up waiting for a daemon thread.
            await client.abandon()
        os.write(1, b"%d\n" % session)
        await asyncio.Event().wait()


if STYLE == "blocking":
    with sync.connect(HOSTS, **OPTIONS) as client, client.election(PATH, "a") as leadership:
        fork()
        os.write(1, b"%d\n" % client.session_id)
        leadership.wait_lost()
elif STYLE == "uvloop":
    import uvloop

    uvloop.run(main())
else:
    asyncio.run(main())
