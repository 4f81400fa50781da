"""An application written against 0.13.0: ``python program_0_13.py HOSTS``. Do not adapt it.

It prints ``holding``, keeps a lock until ``/program_0_13/finish`` is created, and then prints
``done``.
"""

from __future__ import annotations

import asyncio
import sys

from coord_client import Lock, NodeCache, WorkQueue, connect, run, sync

HOSTS = f"{sys.argv[1]}/program_0_13"
ITEMS = [b"1", b"2", b"3"]


async def _consume(client):
    """The workers run each job once, and stop when their task is cancelled."""
    queue, finished = WorkQueue(client, "/queue"), asyncio.Queue()

    async def handle(job):
        await job.ack()
        finished.put_nowait(job.data)

    await queue.put_all(ITEMS, timeout_s=60)
    async with asyncio.TaskGroup() as tasks:
        workers = tasks.create_task(queue.run_forever(handle, concurrency=2))
        assert sorted([await finished.get() for _ in ITEMS]) == ITEMS
        workers.cancel()


def _consume_blocking():
    """A return acknowledges the job, also if the handler has cancelled the workers."""
    with sync.connect(HOSTS, session_timeout_s=60) as client:
        queue, finished = client.work_queue("/blocking-queue"), []

        def handle(job):
            finished.append(job.data)
            if finished == ITEMS:
                queue.cancel()

        queue.put_all(ITEMS, timeout_s=60)
        queue.run_forever(handle)
        assert finished == ITEMS
        assert queue.get_nowait() is None


async def _main():
    async with connect(sys.argv[1]) as unconfined:
        await unconfined.create("/program_0_13")
    async with (
        connect(HOSTS, session_timeout_s=60) as client,
        Lock(client, "/lock").acquire(timeout_s=60),
        NodeCache(client, "/finish").start() as finish,
    ):
        await _consume(client)
        _report("holding")
        async for _ in finish.changes():
            if finish.node:
                break
        await _consume(client)


def _report(line):
    sys.stdout.write(f"{line}\n")
    sys.stdout.flush()


if __name__ == "__main__":
    run(_main(), sigterm_status=0)
    _consume_blocking()
    _report("done")
