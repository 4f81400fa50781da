"""The ids of a work queue's jobs, and the order in which consumers get them."""

from __future__ import annotations

import asyncio
import contextlib
import random
import statistics

import pytest

from coord_client import WorkQueue
from tests.support.client.helpers import client_of
from tests.support.client.virtual import fast_in_virtual_time, in_virtual_time, now_ms


def random_client(cluster, seed=0):
    """A client whose random choices vary, but repeat from run to run."""
    client = client_of(cluster)
    client.spread = random.Random(seed).random
    return client


async def consume(queue, delivered):
    """Acknowledge jobs until none is available, and append their ids to ``delivered``."""
    while job := await queue.get_nowait():
        async with job:
            delivered.append(job.id)
    return delivered


@in_virtual_time
async def test_ids_do_not_repeat_in_a_recreated_queue(cluster):
    async with client_of(cluster) as client:
        queue, ids = WorkQueue(client, "/q"), []
        for _ in range(2):
            added = [await queue.put(b""), *await queue.put_all([b"", b""])]
            assert await consume(queue, []) == added
            ids += added
            await client.delete("/q", recursive=True)
        assert len(set(ids)) == 6


@in_virtual_time
async def test_dead_letters_of_both_name_formats_keep_their_ids(cluster):
    async with client_of(cluster) as client:
        queue = WorkQueue(client, "/q", max_attempts=1)
        item = await queue.put(b"", delay_s=1)
        await (await queue.get()).release()
        assert await queue.get_nowait() is None
        await client.create("/q/dead/100-now-0000000007.3.0000000001")
        assert [each.id for each in await queue.dead_letters()] == [item, "100-now-0000000007"]


@pytest.mark.parametrize(("clients", "tasks", "writes"), [(1, 10, 2), (10, 1, 3.5)])
@in_virtual_time
async def test_competing_consumers_rarely_collide_and_leave_no_item_behind(
    cluster, clients, tasks, writes
):
    async with contextlib.AsyncExitStack() as stack:
        opened = [
            await stack.enter_async_context(random_client(cluster, n)) for n in range(clients)
        ]
        queues, delivered = [WorkQueue(client, "/q") for client in opened], []
        ids = await queues[0].put_all([b""] * 200)
        cluster.reply_delay_s = 0.01
        before = (await opened[0].create("/before")).stat.czxid
        await asyncio.gather(*(consume(it, delivered) for it in queues * tasks))
        assert (await opened[0].create("/after")).stat.czxid - before - 1 <= writes * len(ids)
        assert sorted(delivered) == ids
        assert set(ids[:50]) <= set(delivered[:150])

        # A consumer whose rivals have gone keeps the exact order again.
        ids = await queues[0].put_all([b""] * 20)
        assert await consume(queues[0], []) == ids


@in_virtual_time
async def test_one_consumer_keeps_the_order_past_items_that_become_dead_letters(cluster):
    async with random_client(cluster) as client:
        queue = WorkQueue(client, "/q", max_attempts=1)
        ids = await queue.put_all([b""] * 30)
        for job in [await queue.get() for _ in range(6)]:
            await job.release()
        assert await consume(queue, []) == ids[6:]


@in_virtual_time
async def test_a_task_gets_the_item_that_a_cancelled_task_was_about_to_claim(cluster):
    """The cancelled task has written nothing, so no watch would wake the other."""
    async with client_of(cluster) as client:
        queue, get, is_reading = WorkQueue(client, "/q"), client.get, asyncio.Event()
        item = await queue.put(b"")
        await (await queue.get()).release()

        async def stall(*_, **__):
            client.get = get
            is_reading.set()
            await asyncio.Event().wait()

        client.get = stall
        first = asyncio.create_task(queue.get())
        await is_reading.wait()
        second = asyncio.create_task(queue.get(timeout_s=60))
        await asyncio.sleep(1)
        first.cancel()
        assert (await second).id == item


class IdleWorkers:
    """Consumers that wait on an empty queue, each with a client of its own."""

    def __init__(self, cluster, stack, path):
        self.cluster, self.stack, self.path = cluster, stack, path
        self.started, self.tasks, self.work_s = asyncio.Queue(), [], 0

    async def start(self, count):
        self.client = await self.stack.enter_async_context(client_of(self.cluster))
        self.queue = WorkQueue(self.client, self.path)
        await self.queue.size()
        for seed in range(count):
            client = await self.stack.enter_async_context(random_client(self.cluster, seed))
            self.tasks.append(task := asyncio.create_task(self.work(client)))
            self.stack.push_async_callback(asyncio.wait, [task])
            self.stack.callback(task.cancel)
        self.cluster.reply_delay_s = 0.002
        await asyncio.sleep(1)
        return self

    async def work(self, client):
        queue = WorkQueue(client, self.path)
        while True:
            async with queue.get():
                self.started.put_nowait((now_ms(), asyncio.current_task()))
                await asyncio.sleep(self.work_s)

    async def measure(self, rounds, *, jobs=1, gap_s=0.3):
        """Return the writes for each job, and the median time until a round's last job starts."""
        before, delays = await self.client.sync(), []
        for _ in range(rounds):
            began = now_ms()
            await self.queue.put_all([b""] * jobs)
            for _ in range(jobs):
                at, self.winner = await self.started.get()
            delays.append(at - began)
            await asyncio.sleep(gap_s)
        return (await self.client.sync() - before) / (rounds * jobs), statistics.median(delays)


@pytest.mark.slow
@pytest.mark.parametrize(("count", "gap_s", "most"), [(20, 0.3, 6), (20, 0.01, 6), (200, 0.3, 10)])
@fast_in_virtual_time
async def test_idle_workers_cost_few_writes_and_little_delay(cluster, count, gap_s, most):
    """A job must not cost one failed claim for each waiting worker."""
    async with contextlib.AsyncExitStack() as stack:
        _, alone_ms = await (await IdleWorkers(cluster, stack, "/one").start(1)).measure(3)
        workers = await IdleWorkers(cluster, stack, "/many").start(count)
        await workers.measure(5, gap_s=gap_s)
        writes, delay_ms = await workers.measure(10, gap_s=gap_s)
    assert writes <= most
    assert delay_ms <= 2 * alone_ms


@pytest.mark.slow
@fast_in_virtual_time
async def test_workers_that_lost_races_take_a_burst_and_replace_the_winner(cluster):
    async with contextlib.AsyncExitStack() as stack:
        workers = await IdleWorkers(cluster, stack, "/q").start(10)
        await workers.measure(30, gap_s=0.01)
        workers.work_s = 5
        assert (await workers.measure(1, jobs=10, gap_s=6))[1] < 400

        workers.work_s = 0
        await workers.measure(30, gap_s=0.01)
        for task in workers.tasks:
            if task is not (last := workers.tasks[workers.tasks.index(workers.winner) - 1]):
                task.cancel()
        assert (await workers.measure(1))[1] < 1_100
        assert workers.winner is last
        assert (await workers.measure(1))[1] < 20


@in_virtual_time
async def test_a_get_from_a_backlog_sends_four_requests(cluster):
    """It lists the claims and the first items, claims an item and reads it."""
    async with client_of(cluster) as client:
        queue = WorkQueue(client, "/q")
        await queue.put_all([b""] * 100)
        before = len(cluster.received)
        await queue.get()
        await asyncio.sleep(0.01)
        assert len(cluster.received) - before == 4
