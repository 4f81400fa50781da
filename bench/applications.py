"""The loads of ``bench.release`` and ``bench.slow_commits``, and the process that runs one.

The process imports the client of the release that is measured, so this file may use only the
public interface of the last release, and nothing else from this checkout. Its arguments are the
name of a load, a server, a new znode to work under and, for TLS, a directory of certificates. It
warms up, and then runs one round for each line of its input. It prints one line of JSON after each.
"""

from __future__ import annotations

import asyncio
import itertools
import json
import math
import os
import random
import resource
import selectors
import statistics
import sys
import time
from collections import defaultdict
from collections.abc import Awaitable, Callable, Iterator, Sequence
from concurrent.futures import ThreadPoolExecutor
from dataclasses import dataclass
from functools import partial
from typing import Any, Final

from coord_client import Client, Lock, WorkQueue, connect, sync, tls_context

VALUE: Final = b"x" * 100
ZNODES: Final = 16
THREADS: Final = 32
BATCH: Final = 20
BACKLOG: Final = 10
CONSUMERS: Final = 4
WATCHERS: Final = 5
WARMUP_S: Final = 0.3
ANSWER_S: Final = 6.0
"""A request counts as failed if it is unanswered this long after the end of its round."""

Request = Callable[[int], Awaitable[object]]
"""Handles the request with the given number."""
Order = Sequence[bool]
"""A repeating pattern of gets (false) and sets (true)."""
RANDOM: Final = random.Random(1).choices((True, False), k=1_000)
ALTERNATING: Final = (False, True)
"""Every set follows a get, which is the worst case if writes wait for earlier reads."""


@dataclass(frozen=True)
class Target:
    """The server that a load uses, and the znode that it works under."""

    host: str
    root: str
    certificates: str = ""

    async def client(self) -> Client:
        """A new session."""
        tls = tls_context(self.certificates) if self.certificates else None
        return await connect(self.host, tls=tls).start()

    def path(self, number: int) -> str:
        """One of the znodes that exist from the start."""
        return f"{self.root}/{number % ZNODES}"

    async def prepare(self) -> Client:
        """Create the znodes, and return the session that did so."""
        client = await self.client()
        await client.create(self.root)
        await asyncio.gather(*(client.create(self.path(it), VALUE) for it in range(ZNODES)))
        return client


def _mixed(client: Any, target: Target, znodes: int, is_write: Order) -> Callable[[int], Any]:
    def request(number: int) -> Any:
        path = target.path(number % znodes)
        return client.set(path, VALUE) if is_write[number % len(is_write)] else client.get(path)

    return request


async def tasks(target: Target, znodes: int = ZNODES, order: Order = RANDOM) -> Request:
    """Each request is a task, and all of them share one client."""
    return _mixed(await target.prepare(), target, znodes, order)


def _in_threads(call: Callable[[int], object]) -> Request:
    loop, pool = asyncio.get_running_loop(), ThreadPoolExecutor(THREADS)
    return lambda number: loop.run_in_executor(pool, call, number)


async def _blocking_client(target: Target) -> sync.SyncClient:
    await target.prepare()
    return await asyncio.to_thread(sync.connect(target.host).start)


def _kazoo_client(target: Target) -> Any:
    """Like ``Target.prepare``, but it also works on ZooKeeper."""
    from kazoo.client import KazooClient  # noqa: PLC0415 - the other loads start sooner without it

    client = KazooClient(target.host)
    client.start()
    client.create(target.root)
    for created in [client.create_async(target.path(it), VALUE) for it in range(ZNODES)]:
        created.get()
    return client


async def threads(target: Target, order: Order = RANDOM) -> Request:
    """A pool of threads shares one blocking client."""
    return _in_threads(_mixed(await _blocking_client(target), target, ZNODES, order))


async def kazoo(target: Target, order: Order = RANDOM) -> Request:
    """A pool of threads shares one kazoo client."""
    return _in_threads(_mixed(_kazoo_client(target), target, ZNODES, order))


async def _in_turn(use_lock: Request, paths: int) -> Request:
    """Create ``paths`` locks and use them in turn. With 0, each request has a new lock."""
    await asyncio.gather(*map(use_lock, range(paths)))
    return lambda number: use_lock(number % paths if paths else number)


async def free_locks(target: Target, paths: int = ZNODES) -> Request:
    """Tasks share one client. Each takes and releases a lock that no other task wants."""
    client = await target.prepare()

    async def use_lock(number: int) -> None:
        async with Lock(client, f"{target.root}/lock-{number}"):
            pass

    return await _in_turn(use_lock, paths)


async def kazoo_locks(target: Target, paths: int) -> Request:
    """As ``free_locks``, from threads that share one kazoo client."""
    client = _kazoo_client(target)

    def use_lock(number: int) -> None:
        with client.Lock(f"{target.root}/lock-{number}"):
            pass

    return await _in_turn(_in_threads(use_lock), paths)


async def updates(target: Target) -> Request:
    """Threads share one blocking client. Each reads and writes a znode under a free lock."""
    client = await _blocking_client(target)

    def use_lock(number: int) -> None:
        with client.lock(f"{target.root}/lock-{number}"):
            client.get(target.path(number))
            client.set(target.path(number), VALUE)

    return await _in_turn(_in_threads(use_lock), ZNODES // 2)


async def batches(target: Target) -> Request:
    """Create a batch of znodes, and then read and delete all of them at once."""
    client = await target.prepare()

    async def request(number: int) -> None:
        paths = [f"{target.root}/item-{number}-{it}" for it in range(BATCH)]
        await asyncio.gather(*(client.create(it, VALUE) for it in paths))
        await asyncio.gather(*(asyncio.gather(client.get(it), client.delete(it)) for it in paths))

    return request


async def locks(target: Target) -> Request:
    """Two sessions contend for a lock, and each reads and writes a znode while it holds it."""
    clients = [await target.prepare(), await target.client()]

    async def turn(client: Client, path: str) -> None:
        async with Lock(client, f"{path}/lock"):
            await client.get(path)
            await client.set(path, VALUE)

    return lambda number: asyncio.gather(*(turn(it, target.path(number)) for it in clients))


async def queue(target: Target) -> Request:
    """Put a job, and wait until one of the consumers on another session has acknowledged it."""
    producer = WorkQueue(await target.prepare(), f"{target.root}/queue")
    consumer = WorkQueue(await target.client(), f"{target.root}/queue")
    slots = asyncio.Semaphore(CONSUMERS)

    async def consume() -> None:
        async with slots:
            await (await consumer.get()).ack()

    return lambda _: asyncio.gather(consume(), producer.put(VALUE))


async def _one_at_a_time(replace_job: Request, count: int) -> Request:
    """Use ``count`` queues in turn. A request waits for the previous one on its queue, because an
    object of kazoo's ``LockingQueue`` holds only one job."""
    turns = [asyncio.Lock() for _ in range(count)]

    async def request(number: int) -> None:
        async with turns[number]:
            await replace_job(number)

    return await _in_turn(request, count)


async def free_queues(target: Target, count: int) -> Request:
    """Tasks share one client. Each takes a job from a queue that no other task is using,
    acknowledges it and puts a new one."""
    client = await target.prepare()
    queues = [WorkQueue(client, f"{target.root}/queue-{it}") for it in range(count)]
    await asyncio.gather(*(it.put_all([VALUE] * BACKLOG) for it in queues))

    async def replace_job(number: int) -> None:
        await (await queues[number].get()).ack()
        await queues[number].put(VALUE)

    return await _one_at_a_time(replace_job, count)


async def kazoo_queues(target: Target, count: int) -> Request:
    """As ``free_queues``, from threads that share one kazoo client."""
    client = _kazoo_client(target)
    queues = [client.LockingQueue(f"{target.root}/queue-{it}") for it in range(count)]
    fill = _in_threads(lambda number: queues[number].put_all([VALUE] * BACKLOG))
    await asyncio.gather(*map(fill, range(count)))

    def replace_job(number: int) -> None:
        queues[number].get()
        if not queues[number].consume():
            raise RuntimeError("kazoo lost the lock of a job")
        queues[number].put(VALUE)

    return await _one_at_a_time(_in_threads(replace_job), count)


async def watches(target: Target) -> Request:
    """Set a znode, and wait until several other sessions have seen the new value."""
    writer = await target.prepare()
    seen: dict[bytes | None, asyncio.Queue[None]] = defaultdict(asyncio.Queue)

    async def follow(stream: Any) -> None:
        async for batch in stream:
            for change in batch.changes:
                seen[change.data].put_nowait(None)

    for client in await asyncio.gather(*(target.client() for _ in range(WATCHERS))):
        stream = client.watch(target.root, recursive=True, values=True)
        await stream.wait_established()
        _ = client.spawn(follow(stream), "watcher")

    async def request(number: int) -> None:
        await writer.set(target.path(number), value := b"%d" % number)
        for _ in range(WATCHERS):
            await seen[value].get()

    return request


async def imports(_: Target) -> Request:
    """Start Python and import the client."""

    async def request(_: int) -> None:
        process = await asyncio.create_subprocess_exec(sys.executable, "-c", "import coord_client")
        if await process.wait():
            raise ImportError("cannot import coord_client")

    return request


@dataclass(frozen=True)
class Load:
    """An application, its requests per second, and the kind of cluster that it runs on."""

    set_up: Callable[[Target], Awaitable[Request]]
    rate: int
    cluster: str = "loopback"
    beside: str = ""
    """Another load, which a second process runs against the same server at the same time."""
    round_s: float = 1.0

    @property
    def is_distant(self) -> bool:
        """Whether its cluster has delayed links."""
        return self.cluster in {"40ms", "regions"}


LOADS: Final = {
    "import": Load(imports, 2),
    "reads": Load(partial(tasks, order=[False]), 300),
    "tasks": Load(tasks, 100),
    "threads": Load(threads, 100),
    "kazoo": Load(kazoo, 100),
    "batches": Load(batches, 4),
    "locks": Load(locks, 6),
    "watches": Load(watches, 30),
    "quiet": Load(tasks, 47, beside="batches"),  # A prime rate meets a batch in every phase.
    "tls": Load(tasks, 100, "tls"),
    "shared-40ms": Load(partial(tasks, znodes=1), 100, "40ms"),
    "batches-40ms": Load(batches, 4, "40ms"),
    "locks-40ms": Load(locks, 6, "40ms"),
    "queue-40ms": Load(queue, 6, "40ms"),
    # A session that passes one request in each commit falls behind at these rates. They are no
    # higher, because the next round waits until such a session has caught up.
    "tasks-regions": Load(partial(tasks, order=ALTERNATING), 100, "regions"),
    "threads-regions": Load(partial(threads, order=ALTERNATING), 100, "regions"),
    "free-locks-regions": Load(free_locks, 30, "regions"),
    "new-locks-regions": Load(partial(free_locks, paths=0), 12, "regions"),
    "updates-regions": Load(updates, 15, "regions"),
}
"""The loads of ``bench.release``."""
_published: Final = partial(Load, cluster="regions", round_s=3.0)
PUBLISHED: Final = {
    "tasks-mixed": _published(partial(tasks, order=ALTERNATING), 100),
    "kazoo-mixed": _published(partial(kazoo, order=ALTERNATING), 100),
    "tasks-free": _published(partial(free_locks, paths=50), 50),
    "kazoo-free": _published(partial(kazoo_locks, paths=50), 50),
    "tasks-new": _published(partial(free_locks, paths=0), 50),
    "kazoo-new": _published(partial(kazoo_locks, paths=0), 50),
    "tasks-queue": _published(partial(free_queues, count=20), 20),
    "kazoo-queue": _published(partial(kazoo_queues, count=20), 20),
}
"""The loads of ``bench.slow_commits``."""
ALL: Final = LOADS | PUBLISHED


def _cpu_s() -> float:
    children = resource.getrusage(resource.RUSAGE_CHILDREN)
    return time.process_time() + children.ru_utime + children.ru_stime


async def run_round(
    request: Request, numbers: Iterator[int], arrivals_s: list[float], deadline_s: float
) -> dict[str, Any]:
    """Start a request at each arrival time, whether or not the earlier ones have finished."""

    async def timed(number: int, arrival_s: float) -> float:
        await request(number)
        return 1_000 * (time.monotonic() - arrival_s)

    started, before_s = [], _cpu_s()
    for arrival_s in arrivals_s:
        await asyncio.sleep(arrival_s - time.monotonic())
        started.append(asyncio.create_task(timed(next(numbers), arrival_s)))
    done, late = await asyncio.wait(started, timeout=deadline_s - time.monotonic())
    errors = [repr(it.exception()) for it in done if it.exception()] + ["no answer"] * len(late)
    if errors:
        return {"error": f"{len(errors)} of {len(started)} requests failed: {errors[0]}"}
    times_ms = sorted(it.result() for it in done)
    return {
        "p50": statistics.median(times_ms),
        "p90": times_ms[len(times_ms) * 9 // 10],
        "client CPU": 1_000 * (_cpu_s() - before_s) / len(times_ms),
    }


async def serve(load: Load, target: Target) -> None:
    """An input line has the round's start, and its delay as a share of the arrival interval."""
    request, numbers = await load.set_up(target), itertools.count()
    start_s, delay, seconds = time.monotonic(), 0.0, WARMUP_S
    while True:
        count = math.ceil(seconds * load.rate)
        arrivals_s = [start_s + (it + delay) / load.rate for it in range(count)]
        found = await run_round(request, numbers, arrivals_s, start_s + seconds + ANSWER_S)
        print(json.dumps(found), flush=True)
        if not (line := await asyncio.to_thread(sys.stdin.readline)):
            os._exit(0)
        (start_s, delay), seconds = json.loads(line), load.round_s


if __name__ == "__main__":
    # The default selector rounds each sleep up to a millisecond, which is longer than a read.
    asyncio.SelectorEventLoop(selectors.SelectSelector()).run_until_complete(
        serve(ALL[sys.argv[1]], Target(*sys.argv[2:]))
    )
