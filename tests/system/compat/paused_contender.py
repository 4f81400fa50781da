"""Acquires /l/lock with a released client, pausing before one step until /resume exists.

It patches a private class of 0.1.0, so the current client cannot import it.
"""

from __future__ import annotations

import asyncio
import sys

from coord_client import Lock, connect
from coord_client.recipes.sequence import Place


async def main(hosts, step):
    """Print the fencing token."""
    original = getattr(Place, step)
    async with connect(hosts) as control, connect(hosts, client_name="released") as client:

        async def paused(place):
            setattr(Place, step, original)
            async with control.watch("/resume") as changes:
                await control.create("/paused")
                while not await control.exists("/resume"):
                    await anext(changes)
            await original(place)

        setattr(Place, step, paused)
        async with Lock(client, "/l/lock") as hold:
            sys.stdout.write(str(hold.token))


if __name__ == "__main__":
    asyncio.run(main(*sys.argv[1:]))
