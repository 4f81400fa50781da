"""An application written against 0.6.0: ``python program_0_6.py HOSTS``. Do not adapt it.

It prints ``holding``, keeps a lock until ``/program_0_6/finish`` is created, and then prints
``done``.
"""

from __future__ import annotations

import asyncio
import sys

from coord_client import Effect, ExclusiveWork, Lock, NodeCache, Scheduler, connect, sync
from coord_client.errors import TransactionError

HOSTS = f"{sys.argv[1]}/program_0_6"


async def _run_now(client, path, request):
    """Host a job that is hardly ever due, until ``request`` has started a run."""
    ran = asyncio.Event()

    async def work(_run):
        ran.set()

    scheduler = Scheduler(client, path, cron="0 0 29 2 *", identity="host")
    running = asyncio.create_task(scheduler.run_forever(work))
    run = await request(scheduler)
    assert (run.is_manual, run.host) == (True, "host")
    await ran.wait()
    running.cancel()
    await asyncio.wait([running])
    assert [it.scheduled for it in await scheduler.history() if it.is_manual] == [run.scheduled]


def _blocking_request():
    with sync.connect(HOSTS, session_timeout_s=60, stop_timeout_s=30) as client:
        return client.scheduler("/blocking", cron="0 0 29 2 *").run_now(timeout_s=60)


async def _stale_write(client):
    async with Lock(client, "/lock").acquire() as hold:
        guard, token = hold.guard(), hold.token
    with ExclusiveWork("lock", token) as work, work.effect() as write:
        assert isinstance(write, Effect)
        try:
            await client.transaction().add(guard).create("/stale").commit()
        except TransactionError:
            write.refused()
    assert not await client.exists("/stale")


async def _main():
    async with connect(sys.argv[1]) as unconfined:
        await unconfined.create("/program_0_6")
    async with connect(HOSTS, session_timeout_s=60, stop_timeout_s=30) as client:
        await asyncio.gather(
            _run_now(client, "/asyncio", lambda scheduler: scheduler.run_now(timeout_s=60)),
            _run_now(client, "/blocking", lambda _: asyncio.to_thread(_blocking_request)),
            _stale_write(client),
        )
        async with (
            Lock(client, "/lock").acquire(timeout_s=60),
            NodeCache(client, "/finish") as finish,
        ):
            _report("holding")
            async for _ in finish.changes():
                if finish.node:
                    break


def _report(line):
    sys.stdout.write(f"{line}\n")
    sys.stdout.flush()


if __name__ == "__main__":
    asyncio.run(_main())
    _report("done")
