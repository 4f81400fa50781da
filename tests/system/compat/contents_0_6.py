"""Writes and checks what 0.6.0 added: a job's archive and manual runs, and readable exports.

Feature level 5 has no records other than those that raise the level, which every new cluster has.
"""

from __future__ import annotations

import json
from dataclasses import asdict

from coord_client import CreateMode, Scheduler
from tests.system.compat.compare import assert_compatible
from tests.system.compat.contents import PRIVATE

JOB = """
import asyncio, dataclasses, json, sys
from coord_client import Scheduler, connect

async def work(run):
    pass

async def main():
    async with connect(sys.argv[1]) as client:
        job = Scheduler(client, "/job", cron="@yearly", identity="host")
        running = asyncio.create_task(job.run_forever(work))
        for _ in range(22):
            await job.run_now(timeout_s=60)
        running.cancel()
        await asyncio.wait([running])
        assert await client.children("/job/archive")
        print(json.dumps([dataclasses.asdict(run) for run in await job.history()]))

asyncio.run(main())
"""


def run_job(server, source):
    """Have the client of ``source`` fill an archive page. Returns the history that it shows."""
    return json.loads(source.output("-c", JOB, server.client))


async def check_job(server, recorded):
    """Today's client shows the history that ``run_job`` returned."""
    async with server.superuser() as client:
        runs = await Scheduler(client, "/job", cron="@yearly").history()
    assert_compatible(recorded, [asdict(run) for run in runs])


async def fill_readable(server):
    """Create a subtree whose readable export uses every key of the format."""
    values = {"größe": "✓".encode(), "lines": b"a\r\nb\n", "binary": b"\0\xff", "excluded": b""}
    async with server.superuser("writer") as client:
        for name, value in values.items():
            await client.create(f"/readable/{name}", value, make_parents=True)
        await client.create("/readable/private", b"secret", acl=PRIVATE)
        await client.create("/readable/container", mode=CreateMode.CONTAINER)
        await client.create("/readable/container/n-", mode=CreateMode.PERSISTENT_SEQUENTIAL)
        await client.create("/readable/ttl", mode=CreateMode.PERSISTENT_TTL, ttl_s=86_400)
        await client.create("/readable/ttl/child")


def export_readable(server, source):
    """The text that the command of ``source`` writes for that subtree."""
    words = ("export", "/readable", "--readable", "-", "--exclude", "/readable/excluded")
    return source.output("-m", "coord", *words, environment=server.command_environment)
