"""``close()`` waits for the work under the holds, and later calls end as a shutdown ends them."""

from __future__ import annotations

import asyncio
import math
import threading
from concurrent.futures import ThreadPoolExecutor

import pytest

from coord_client import Client, LeaderElection, Lock, Partitioner, Scheduler, WorkQueue, errors
from coord_client.sync import SyncClient
from tests.support.polling import HANG_AFTER_S, wait_until

RECIPES = {
    "election": lambda client: client.election("/r", "me"),
    "partitioner": lambda client: client.partitioner("/r", ["p"], "me"),
    "scheduler": lambda client: client.scheduler("/r", every_s=1),
}


def new_client(cluster):
    """A client that does not give up on its work before the test times out."""
    return Client(cluster.connect_string, dial=cluster.dial, stop_timeout_s=10 * HANG_AFTER_S)


@pytest.fixture
def blocking(cluster):
    """A started blocking client."""
    with SyncClient(lambda: new_client(cluster)) as client:
        yield client


async def test_close_lets_a_leader_save_its_last_step(cluster):
    began, saved = asyncio.Event(), []

    async def lead(leadership):
        began.set()
        try:
            await asyncio.sleep(math.inf)
        finally:
            saved.append(await client.transaction().add(leadership.guard()).commit())

    client = await new_client(cluster).start()
    leading = asyncio.create_task(LeaderElection(client, "/r", "me").run_forever(lead))
    await began.wait()
    await client.close()
    assert (len(saved), cluster.sessions) == (1, {})
    await leading


def test_blocking_close_lets_a_leader_save_its_last_step(cluster, blocking):
    began, saved = threading.Event(), []

    def lead(leadership):
        began.set()
        leadership.wait_lost()
        saved.append(blocking.transaction().add(leadership.guard()).commit())

    with ThreadPoolExecutor() as pool:
        pool.submit(blocking.election("/r", "me").run_forever, lead)
        assert began.wait(HANG_AFTER_S)
        blocking.close()
        assert (len(saved), cluster.sessions) == (1, {})


async def test_close_does_not_wait_for_the_block_that_calls_it(cluster):
    client = await new_client(cluster).start()
    async with asyncio.timeout(HANG_AFTER_S), Lock(client, "/r") as hold:
        await client.close()
        assert (hold.is_held, cluster.sessions) == (False, {})


async def test_close_after_an_election_waits_for_the_call_that_its_work_left_running(cluster):
    began, may_end = threading.Event(), threading.Event()

    def step():
        began.set()
        may_end.wait(HANG_AFTER_S)

    async def lead(_):
        call = asyncio.create_task(asyncio.to_thread(step))
        await asyncio.to_thread(began.wait, HANG_AFTER_S)
        call.cancel()
        await asyncio.wait([call])

    client = await new_client(cluster).start()
    await LeaderElection(client, "/r", "me").run(lead)
    asyncio.get_running_loop().call_soon(may_end.set)
    await client.close()
    assert cluster.sessions == {}


async def test_two_holders_that_both_close_do_not_wait_for_each_other(cluster):
    client, both_hold = await new_client(cluster).start(), asyncio.Barrier(2)

    async def hold_and_close(path):
        async with Lock(client, path):
            await both_hold.wait()
            await client.close()
            assert cluster.sessions == {}

    async with asyncio.timeout(HANG_AFTER_S):
        await asyncio.gather(hold_and_close("/a"), hold_and_close("/b"))


@pytest.mark.parametrize("recipe", RECIPES)
def test_close_does_not_wait_for_the_recipe_work_that_calls_it(cluster, blocking, recipe):
    has_returned = threading.Event()

    def work(_):
        blocking.close()
        has_returned.set()

    threading.Thread(target=RECIPES[recipe](blocking).run_forever, args=[work], daemon=True).start()
    assert has_returned.wait(HANG_AFTER_S)
    wait_until(lambda: not cluster.sessions)


def test_blocking_get_is_cancelled_once_the_client_has_closed(blocking):
    """A consumer's loop would take another error for a failed job, and never end."""
    queue = blocking.work_queue("/q")
    queue.put(b"")
    blocking.close()
    with pytest.raises(errors.OperationCancelledError):
        queue.get()


@pytest.mark.parametrize("recipe", RECIPES)
def test_blocking_recipe_returns_once_the_client_has_closed(blocking, recipe):
    made, holds = RECIPES[recipe](blocking), []
    blocking.close()
    made.run_forever(holds.append)
    if recipe != "scheduler":
        made.run(holds.append)
    assert holds == []


async def test_another_task_gets_the_error_of_a_closing_client_after_the_close(cluster):
    client = await new_client(cluster).start()
    takes = WorkQueue(client, "/q").get, Lock(client, "/r").acquire
    await client.close()
    for take in takes:
        with pytest.raises(errors.ConnectionLostError):
            await asyncio.ensure_future(take())


async def test_run_forever_returns_once_the_client_has_closed(cluster):
    async def work(_):
        pytest.fail("the work ran")

    client = await new_client(cluster).start()
    await client.close()
    await LeaderElection(client, "/e", "me").run_forever(work)
    await Partitioner(client, "/p", ["p"], "me").run_forever(work)
    await Scheduler(client, "/s", every_s=1).run_forever(work)
