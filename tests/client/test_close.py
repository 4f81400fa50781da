"""``close()`` waits for the work under the holds, and later calls end as a shutdown ends them."""

from __future__ import annotations

import asyncio
import contextlib
import math
import signal
import threading
import time
from concurrent.futures import ThreadPoolExecutor

import pytest

from coord_client import (
    Client,
    ConnectionState,
    LeaderElection,
    Lock,
    Partitioner,
    Scheduler,
    errors,
)
from coord_client._holds import processes
from coord_client.sync import SyncClient, per_process
from tests.support.client.helpers import client_of
from tests.support.client.virtual import in_virtual_time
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


def in_block(make):
    """Return a function that runs ``work`` in the block of ``make(client)``."""

    def run(client, work):
        with make(client) as hold:
            work(hold)

    return run


def in_nested_blocks(client, work):
    """Run ``work`` with the outer hold, and close the client in the inner block."""
    with client.lock("/r") as outer:
        with client.lock("/inner"):
            client.close()
        work(outer)


OWN_BLOCKS = {
    "lock": in_block(lambda client: client.lock("/r")),
    "acquire": in_block(lambda client: client.lock("/r").acquire()),
    "nested": in_nested_blocks,
    "run": lambda client, work: client.election("/r", "me").run(work),
    "run_forever": lambda client, work: client.election("/r", "me").run_forever(work),
}


@pytest.mark.parametrize("block", OWN_BLOCKS)
def test_blocking_close_in_a_block_keeps_the_hold_until_the_block_ends(cluster, blocking, block):
    """A SIGTERM handler runs on the thread that it interrupts. The next leader must wait until that
    thread has finished its step."""
    seen = []

    def work(hold):
        for _ in range(2):
            blocking.close()
            seen.append(hold.is_held)
            blocking.transaction().add(hold.guard()).commit()
        seen.append("saved")

    OWN_BLOCKS[block](blocking, work)
    assert seen == [False, False, "saved"]
    wait_until(lambda: not cluster.sessions)


def test_closing_a_per_process_value_in_a_block_keeps_the_hold_until_the_block_ends(cluster):
    """A SIGTERM handler that calls ``state.close()`` leaves the client's block inside a hold's."""

    @per_process
    def state():
        with SyncClient(lambda: new_client(cluster)) as client:
            yield client

    with (client := state()).lock("/r") as hold:
        state.close()
        assert not hold.is_held
        client.transaction().add(hold.guard()).commit()
    wait_until(lambda: not cluster.sessions)


@pytest.mark.parametrize("closer", ["the block", "another thread"])
def test_signal_during_a_close_keeps_the_hold_of_the_main_thread(cluster, blocking, closer):
    """The signal only interrupts the block, whose cleanup still needs the hold."""
    with ThreadPoolExecutor() as pool, blocking.lock("/r") as hold:
        if closer == "the block":
            blocking.close()
        else:
            pool.submit(blocking.close)
        hold.wait_lost()
        processes.interrupt_clients()
        blocking.call(lambda _: asyncio.sleep(0.2))  # The client's timers fire before this one.
        blocking.transaction().add(hold.guard()).commit()
    wait_until(lambda: not cluster.sessions)


@pytest.mark.parametrize(("ending", "left"), [("finishes", 0), ("stops", 1), ("stops and acks", 0)])
def test_blocking_close_in_a_job_acknowledges_it_only_if_it_was_done(
    cluster, blocking, ending, left
):
    (queue := blocking.work_queue("/q")).put(b"")
    with pytest.raises(errors.GuardError) if left else contextlib.nullcontext(), queue.get() as job:
        blocking.close()
        if ending != "finishes":
            assert not job.is_held
        if ending == "stops and acks":
            job.ack()
            wait_until(lambda: not cluster.sessions)
            blocking.close()
    wait_until(lambda: not cluster.sessions)
    with SyncClient(lambda: new_client(cluster)) as other:
        assert other.work_queue("/q").size() == left


@pytest.mark.slow
def test_acquire_does_not_return_a_hold_that_a_signal_handler_has_closed(cluster, blocking):
    def close_after_the_grant(*_):
        first.release()
        wait_until(lambda: (it := lock.holder()) and it.session_id == blocking.session_id)
        blocking.close()

    def interrupt():
        wait_until(lambda: len(lock.contenders()) == 2)
        signal.raise_signal(signal.SIGTERM)

    with SyncClient(lambda: new_client(cluster)) as other, ThreadPoolExecutor() as pool:
        first = (lock := other.lock("/r")).acquire()
        previous = signal.signal(signal.SIGTERM, close_after_the_grant)
        try:
            pool.submit(interrupt)
            with pytest.raises(errors.CoordError):
                blocking.lock("/r").acquire()
        finally:
            signal.signal(signal.SIGTERM, previous)


LOSABLE = {
    "lock": OWN_BLOCKS["lock"],
    "multi-lock": in_block(lambda client: client.multi_lock(["/r", "/s"])),
    **{
        name: lambda client, work, make=make: make(client).run_forever(work)
        for name, make in RECIPES.items()
    },
}


@pytest.mark.slow
@pytest.mark.parametrize("recipe", LOSABLE)
def test_blocking_close_does_not_wait_for_work_whose_hold_was_lost(cluster, blocking, recipe):
    """A watchdog closes the client and exits, because the work now runs beside the next holder."""
    cluster.set_wall_clock(time.time)
    holds, may_end = [], threading.Event()

    def work(hold):
        holds.append(hold)
        may_end.wait(HANG_AFTER_S)
        holds.clear()

    with ThreadPoolExecutor() as pool:
        running = pool.submit(LOSABLE[recipe], blocking, work)
        try:
            wait_until(lambda: holds)
            blocking.delete("/r/holder" if recipe == "multi-lock" else holds[0].path)
            holds[0].wait_lost()
            blocking.close()
            assert holds, "close() waited for the work"
            assert bool(cluster.sessions) == (recipe == "multi-lock"), "only intact locks stay"
        finally:
            may_end.set()
        running.result()
    wait_until(lambda: not cluster.sessions)


async def test_close_waits_for_intact_work_but_not_for_work_whose_hold_was_lost(cluster):
    client, may_end = await new_client(cluster).start(), asyncio.Event()
    holds, saved = asyncio.Queue(), []

    async def deposed():
        async with Lock(client, "/lost") as hold:
            await client.delete(hold.path)
            await hold.wait_lost()
            holds.put_nowait(hold)
            try:
                await asyncio.Future()
            finally:
                await may_end.wait()

    async def intact():
        async with Lock(client, "/kept") as hold:
            holds.put_nowait(hold)
            await hold.wait_lost()
            saved.append(await client.transaction().add(hold.guard()).commit())

    tasks = asyncio.create_task(deposed()), asyncio.create_task(intact())
    for _ in tasks:
        await holds.get()
    await client.close()
    assert (tasks[0].done(), len(saved), cluster.sessions) == (False, 1, {})
    may_end.set()
    await asyncio.wait(tasks, timeout=HANG_AFTER_S)
    assert [it.cancelled() for it in tasks] == [True, False]


@pytest.mark.slow
async def test_close_does_not_cancel_a_task_that_has_left_its_lost_hold(cluster):
    client = await new_client(cluster).start()
    async with Lock(client, "/r") as hold:
        await client.delete(hold.path)
        await hold.wait_lost()
        await asyncio.create_task(client.close())
    await asyncio.sleep(2)  # The timer that would cancel the task fires before this one.
    assert not asyncio.current_task().cancelling()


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


async def test_run_forever_returns_once_the_client_has_closed(cluster):
    async def work(_):
        pytest.fail("the work ran")

    client = await new_client(cluster).start()
    await client.close()
    await LeaderElection(client, "/e", "me").run_forever(work)
    await Partitioner(client, "/p", ["p"], "me").run_forever(work)
    await Scheduler(client, "/s", every_s=1).run_forever(work)


async def cancel_new_tasks(call, before, turns):
    """After ``turns`` iterations of the loop, cancel all tasks that are not in ``before``. Wait for
    them and for ``call``."""
    for _ in range(turns):
        await asyncio.sleep(0)
    for task in (cancelled := asyncio.all_tasks() - before):
        task.cancel()
    await asyncio.wait([call, *cancelled])


@pytest.mark.slow
@in_virtual_time
async def test_a_close_that_is_cancelled_with_all_tasks_leaves_no_session_alive(cluster):
    """The client must disconnect and free its locks, at the latest in a second close."""
    for turns in range(1, 12):
        async with client_of(cluster) as client:
            await Lock(client, "/lock").acquire()
            before = asyncio.all_tasks()
            closing = asyncio.create_task(client.close())
            await cancel_new_tasks(closing, before, turns)
        await asyncio.sleep(60)
        assert (client.state, cluster.sessions) == (ConnectionState.CLOSED, {}), turns


@pytest.mark.parametrize("turns", range(4))
@in_virtual_time
async def test_a_start_that_is_cancelled_with_all_tasks_can_be_closed_and_repeated(cluster, turns):
    async def use():
        async with Lock(client, "/lock") as hold:
            return hold.is_held

    client, before = new_client(cluster), asyncio.all_tasks()
    starting = asyncio.create_task(client.start())
    await asyncio.sleep(0)
    starting.cancel()
    await cancel_new_tasks(starting, before, turns)
    await client.close()
    async with client:
        assert await asyncio.create_task(use())
