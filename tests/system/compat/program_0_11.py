"""An application written against 0.11.0: ``python program_0_11.py HOSTS``. Do not adapt it.

It prints ``holding``, keeps a lock until ``/program_0_11/finish`` is created, and then prints
``done``.
"""

from __future__ import annotations

import asyncio
import sys

from coord_client import Lock, NodeCache, WorkQueue, connect, sync

HOSTS = f"{sys.argv[1]}/program_0_11"


def _blocking():
    with sync.connect(HOSTS, session_timeout_s=60) as client:
        queue = client.work_queue("/blocking")
        ids = queue.put_all([b"b", b"a"], client.transaction().put("/offset", b"2"), priority=5)
        assert client.get("/offset").data == b"2"
        for expected in zip(ids, [b"b", b"a"], strict=True):
            with queue.get(timeout_s=60) as job:
                assert (job.id, job.data) == expected


async def _add_guarded_batch(client, hold, number):
    items = [b"%d-%d" % (number, each) for each in range(3)]
    txn = client.transaction().add(hold.guard()).put("/checkpoint", b"%d" % number)
    queue = WorkQueue(client, "/queue")
    ids = await queue.put_all(items, txn, timeout_s=60)
    assert (await client.get("/checkpoint")).data == b"%d" % number
    for expected in zip(ids, items, strict=True):
        async with await queue.get(timeout_s=60) as job:
            assert (job.id, job.data) == expected


async def _main():
    async with connect(sys.argv[1]) as unconfined:
        await unconfined.create("/program_0_11")
    await asyncio.to_thread(_blocking)
    async with (
        connect(HOSTS, session_timeout_s=60) as client,
        Lock(client, "/lock").acquire(timeout_s=60) as hold,
        NodeCache(client, "/finish").start() as finish,
    ):
        await _add_guarded_batch(client, hold, 1)
        _report("holding")
        async for _ in finish.changes():
            if finish.node:
                break
        await _add_guarded_batch(client, hold, 2)


def _report(line):
    sys.stdout.write(f"{line}\n")
    sys.stdout.flush()


if __name__ == "__main__":
    asyncio.run(_main())
    _report("done")
