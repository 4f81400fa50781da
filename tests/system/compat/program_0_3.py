"""An application written against 0.3.0: ``python program_0_3.py HOSTS``. Do not adapt it.

It prints ``holding``, keeps a lock, a waiter for it and a service instance until
``/program_0_3/finish`` is created, and then prints ``done``.
"""

from __future__ import annotations

import asyncio
import contextlib
import sys
from concurrent.futures import ThreadPoolExecutor

from coord_client import DeadLetter, Lock, WorkQueue, connect, sync
from coord_client.caches import NodeCache
from coord_client.discovery import Service, ServiceView
from coord_client.errors import OperationCancelledError, OperationTimeoutError

HOSTS = f"{sys.argv[1]}/program_0_3"


async def _failed_jobs(client):
    queue = WorkQueue(client, "/queue", max_attempts=2, backoff_s=0)
    await queue.put(b"poison", priority=5)
    for attempt in (1, 2):
        with contextlib.suppress(ZeroDivisionError):
            async with await queue.get(timeout_s=0) as job:
                assert job.attempt == attempt
                raise ZeroDivisionError
    assert await queue.get_nowait() is None
    (letter,) = await queue.dead_letters()
    assert isinstance(letter, DeadLetter)
    assert (letter.data, letter.priority, letter.attempts) == (b"poison", 5, 2)
    await queue.requeue(letter)


async def _hold(client, other):
    async with (
        Service(client, "web", id="one", address="192.0.2.1", port=80, meta={"zone": "a"}) as web,
        ServiceView(other, "web", retain_s=30) as view,
        NodeCache(other, "/finish") as finish,
    ):
        hold = await Lock(client, "/lock", b"first").acquire(timeout_s=0)
        waiter = asyncio.create_task(Lock(other, "/lock", b"second").acquire())
        while await Lock(other, "/lock").contenders() != [b"first", b"second"]:
            await other.sync()
        _report("holding")
        async for _ in finish.changes():
            if finish.node:
                break
        await hold.release()
        successor = await waiter
        assert successor.token > hold.token
        await successor.release()
        await web.update(meta={"zone": "b"})
        await view.wait_for()
        assert [dict(each.meta) for each in view.state.instances] == [{"zone": "b"}]
        assert not view.state.retained


async def _asynchronous():
    async with (
        connect(HOSTS, session_timeout_s=60) as client,
        connect(HOSTS, session_timeout_s=60) as other,
    ):
        await _failed_jobs(client)
        await _hold(client, other)


@sync.per_process
def _shared_client():
    with sync.connect(HOSTS, session_timeout_s=60) as client:
        yield client


def _blocking():
    client = _shared_client()
    assert _shared_client() is client
    with client.work_queue("/queue", max_attempts=1).get() as job:
        assert (job.data, job.attempt) == (b"poison", 1)
    with client.lock("/cancelled") as hold, ThreadPoolExecutor() as threads:
        assert isinstance(hold, sync.SyncHold)
        error = threads.submit(client.lock("/cancelled").acquire, timeout_s=0.01).exception()
        assert isinstance(error, OperationTimeoutError), error
        assert isinstance(error, TimeoutError)
        lock = client.lock("/cancelled", b"waiter")
        waiting = threads.submit(lock.acquire)
        while b"waiter" not in lock.contenders():
            client.sync()
        lock.cancel()
        assert isinstance(waiting.exception(), OperationCancelledError)
    observer = client.election("/election", "observer")
    with client.election("/election", "one"), observer.leaders() as leaders:
        assert leaders.next(60)
        assert observer.contenders() == ["one"]
    _shared_client.close()


def _report(line):
    sys.stdout.write(f"{line}\n")
    sys.stdout.flush()


if __name__ == "__main__":
    with sync.connect(sys.argv[1]) as unconfined:
        unconfined.create("/program_0_3")
    asyncio.run(_asynchronous())
    _blocking()
    _report("done")
