"""An application written against 0.10.0: ``python program_0_10.py HOSTS``. Do not adapt it.

It prints ``holding``, keeps a lock and a partition until ``/program_0_10/finish`` is created, and
then prints ``done``.
"""

from __future__ import annotations

import asyncio
import queue
import sys
from concurrent.futures import ThreadPoolExecutor

from coord_client import Group, Lock, NodeCache, Partitioner, WorkQueue, connect, sync

HOSTS = f"{sys.argv[1]}/program_0_10"


def _blocking():
    seen = queue.Queue()

    def work(partition):
        seen.put(partitioner.failing)
        if not partitioner.failing:
            raise ValueError("the first attempt fails")
        partition.wait_lost()

    with sync.connect(HOSTS, session_timeout_s=60) as client, ThreadPoolExecutor() as threads:
        partitioner = client.partitioner("/blocking", ["eu"], "one", offer_after_s=None)
        running = threads.submit(partitioner.run_forever, work)
        try:
            assert [seen.get(timeout=60) for _ in range(2)] == [set(), {"eu"}]
        finally:
            partitioner.stop()
        running.result()


async def _recipes_on_new_paths(client):
    """At feature level 7, these recipes leave their ACLs to the servers."""

    async def lock(number):
        async with Lock(client, f"/locks/{number}") as hold:
            await client.transaction().add(hold.guard()).create(f"/guarded-{number}").commit()

    await asyncio.gather(*map(lock, range(5)))
    async with Group(client, "/group").join("one", b"data"):
        assert await Group(client, "/group").members() == {"one": b"data"}
    jobs = WorkQueue(client, "/queue")
    await jobs.put(b"item")
    async with await jobs.get() as job:
        assert job.data == b"item"


async def _pipelined_reads(client):
    await client.create("/pipelined", b"old")
    before, _, after = await asyncio.gather(
        client.get("/pipelined"), client.set("/pipelined", b"new"), client.get("/pipelined")
    )
    assert (before.data, after.data) == (b"old", b"new")


async def _start_partitioner(client):
    """Return the partitioner and its task, once it has restarted work that failed."""
    seen = asyncio.Queue()

    async def work(_partition):
        seen.put_nowait(partitioner.failing)
        if not partitioner.failing:
            raise ValueError("the first attempt fails")
        await asyncio.Event().wait()

    partitioner = Partitioner(client, "/asyncio", ["eu"], identity="one", offer_after_s=600)
    running = asyncio.create_task(partitioner.run_forever(work))
    assert [await seen.get() for _ in range(2)] == [set(), {"eu"}]
    return partitioner, running


async def _main():
    async with connect(sys.argv[1]) as unconfined:
        await unconfined.create("/program_0_10")
    async with connect(HOSTS, session_timeout_s=60) as client:
        await asyncio.gather(asyncio.to_thread(_blocking), _recipes_on_new_paths(client))
        await _pipelined_reads(client)
        partitioner, running = await _start_partitioner(client)
        token = partitioner.owned["eu"]
        async with (
            Lock(client, "/lock").acquire(timeout_s=60),
            NodeCache(client, "/finish").start() as finish,
        ):
            _report("holding")
            async for _ in finish.changes():
                if finish.node:
                    break
        assert partitioner.owned == {"eu": token}
        running.cancel()
        await asyncio.wait([running])


def _report(line):
    sys.stdout.write(f"{line}\n")
    sys.stdout.flush()


if __name__ == "__main__":
    asyncio.run(_main())
    _report("done")
