"""Released and current members share a partitioner."""

from __future__ import annotations

import asyncio
import sys

import pytest

from coord_client import Partitioner, connect
from tests.support.cluster.released_servers import Server
from tests.support.cluster.releases import CURRENT

pytestmark = pytest.mark.integration
FEEDS = "abcdef"
MEMBER = """
import asyncio, sys
from coord_client import Partitioner, connect

async def work(partition):
    print("start", partition.name, flush=True)
    try:
        await asyncio.Event().wait()
    finally:
        print("stop", partition.name, flush=True)

async def main():
    async with connect(sys.argv[1], session_timeout_s=60) as client:
        await Partitioner(client, "/p", list(sys.argv[2]), "released").run(work)

asyncio.run(main())
"""


async def test_released_member_takes_partitions_back_from_a_member_whose_work_fails(
    released_source, tmp_path
):
    running = set()

    async def fail(_partition):
        raise OSError("No space left on device")

    async def wait_running(count):
        while len(running) != count:
            event, name = (await member.stdout.readline()).split()
            (running.add if event == b"start" else running.remove)(name)

    with Server(tmp_path / "data") as server:
        server.serve(CURRENT)
        member = await asyncio.create_subprocess_exec(
            *(sys.executable, "-c", MEMBER, server.client, FEEDS),
            env=released_source.process_environment,
            stdout=asyncio.subprocess.PIPE,
        )
        try:
            await wait_running(len(FEEDS))
            async with connect(server.client, session_timeout_s=60) as client:
                sick = Partitioner(client, "/p", list(FEEDS), "sick", offer_after_s=2)
                task = asyncio.create_task(sick.run_forever(fail))
                await wait_running(len(FEEDS) // 2)
                await wait_running(len(FEEDS))
                assert not task.done()
                task.cancel()
                await asyncio.wait([task])
        finally:
            member.kill()
            await member.communicate()
