"""The ids of a work queue's jobs, and the order in which consumers get them."""

from __future__ import annotations

import asyncio
import contextlib
import random

import pytest

from coord_client import WorkQueue
from tests.support.client.helpers import client_of
from tests.support.client.virtual import in_virtual_time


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
