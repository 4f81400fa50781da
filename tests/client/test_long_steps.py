"""Shutdown and handover while work is in a slow or hung step, with the default ``stop_timeout_s``.

A step is an executor call, which cannot be cancelled.
"""

from __future__ import annotations

import asyncio
import contextlib

import pytest

from coord_client import LeaderElection, Lock, Partitioner, Scheduler, WorkQueue
from tests.client.scheduling import StuckPool
from tests.support.client.helpers import client_of
from tests.support.client.virtual import fast_in_virtual_time
from tests.support.polling import until

pytestmark = [pytest.mark.slow, pytest.mark.usefixtures("wall_clock")]

RECIPES = {
    "run": lambda client: LeaderElection(client, "/r", "me").run,
    "run_forever": lambda client: LeaderElection(client, "/r", "me").run_forever,
    "partitioner": lambda client: Partitioner(client, "/r", ["p"], "me").run,
    "scheduler": lambda client: Scheduler(client, "/r", every_s=1, drain_s=0).run_forever,
}
PARTITIONS = list("abcdef")


class Steps(StuckPool):
    """Work whose executor calls run until the ``with`` block ends. Later work only waits."""

    def __init__(self):
        super().__init__()
        self.holds = []

    async def work(self, hold):
        self.holds.append(hold)
        await (hold.wait_lost() if any(it.done() for it in self.calls) else self.hang(hold))

    async def start(self, run):
        task = asyncio.create_task(run(self.work))
        await until(lambda: self.calls)
        return task


async def is_current(client, hold):
    stat = await client.exists(hold.path)
    return stat is not None and stat.mzxid == hold.token


async def stop(*tasks):
    for task in tasks:
        task.cancel()
    await asyncio.wait(tasks)


@pytest.mark.parametrize("recipe", RECIPES)
@fast_in_virtual_time
async def test_cancelled_recipe_waits_for_its_running_executor_call(cluster, caplog, recipe):
    """Otherwise the program could close a database that the call is still using."""
    async with client_of(cluster) as client:
        with Steps() as steps:
            task = await steps.start(RECIPES[recipe](client))
            for _ in range(2):
                task.cancel()
                await asyncio.sleep(14.5)
            assert not task.done()
            assert not steps.holds[0].is_held
            await client.transaction().add(steps.holds[0].guard()).commit()
        await asyncio.wait([task], timeout=0.5)
        assert task.cancelled()
        assert not await is_current(client, steps.holds[0])
    assert caplog.text.count("waiting for the work for") == 1
    assert "`finally`" in caplog.text


@pytest.mark.parametrize("recipe", RECIPES)
@fast_in_virtual_time
async def test_hung_work_delays_a_shutdown_only_once_and_keeps_its_holds(cluster, recipe):
    """If the program installs its own signal handler, the client detects the shutdown only when its
    ``async with`` block ends.
    """

    async def work(hold):
        steps.holds.append(hold)
        async with Lock(client, "/inner") as inner:
            await steps.work(inner)

    with Steps() as steps:
        async with asyncio.timeout(41), client_of(cluster) as client:
            await stop(await steps.start(lambda _: RECIPES[recipe](client)(work)))
            await asyncio.sleep(3)
        await asyncio.sleep(3)
        async with client_of(cluster) as other:
            assert [await is_current(other, it) for it in steps.holds] == [True, True]
    await until(lambda: not cluster.sessions)


@pytest.mark.parametrize("is_closed", [False, True])
@pytest.mark.parametrize("recipe", RECIPES)
@fast_in_virtual_time
async def test_hung_work_loses_its_hold_if_the_program_is_not_shutting_down(
    cluster, recipe, is_closed
):
    with Steps() as steps:
        async with client_of(cluster) as client, client_of(cluster) as other:
            task = await steps.start(RECIPES[recipe](client))
            async with asyncio.timeout(36 if is_closed else 31):
                await stop(task)
                if is_closed:
                    await client.close()
            await asyncio.sleep(6)
            assert not await is_current(other, steps.holds[0])


@pytest.mark.parametrize("step_ms", range(100, 120, 4))
@fast_in_virtual_time
async def test_session_is_closed_on_block_exit_however_the_executor_call_is_timed(cluster, step_ms):
    """If the client's block ended just before the release, uvicorn would end the process with the
    session still open.
    """

    async def run(work):
        async with Lock(client, "/r") as hold:
            await work(hold)

    async with client_of(cluster) as client:
        await stop(await (steps := Steps()).start(run))
        asyncio.get_running_loop().call_later(step_ms / 1_000, steps.shutdown)
        with Steps() as other:  # Ending it shifts the client's timer relative to the block's poll.
            (task := await other.start(LeaderElection(client, "/e", "me").run)).cancel()
            await asyncio.sleep(0.01)
    assert not cluster.sessions
    await stop(task)


@fast_in_virtual_time
async def test_guarded_write_succeeds_if_hung_work_is_stopped_during_the_clients_exit(cluster):
    async def save():
        with steps:
            await asyncio.sleep(3)
            await client.transaction().add(steps.holds[0].guard()).commit()

    async with client_of(cluster) as client:
        await stop(await (steps := Steps()).start(RECIPES["run_forever"](client)))
        saving = asyncio.create_task(save())
    saving.result()


@fast_in_virtual_time
async def test_cancelling_a_nested_recipe_marks_the_outer_hold_as_lost(cluster):
    """The executor call may check only the outer hold to decide when to stop."""
    outer = []

    async def lead(leadership):
        outer.append(leadership)
        await RECIPES["partitioner"](client)(steps.work)

    async with client_of(cluster) as client:
        with Steps() as steps:
            task = await steps.start(lambda _: LeaderElection(client, "/e", "me").run(lead))
            task.cancel()
            assert await outer[0].wait_lost(timeout_s=1)
        await asyncio.wait([task])


@fast_in_virtual_time
async def test_long_executor_call_keeps_its_hold_while_another_recipe_is_stopping(cluster):
    async with client_of(cluster) as client, client_of(cluster) as other:
        with Steps() as long:
            with Steps() as short:
                second = await short.start(LeaderElection(other, "/e", "me").run)
                await stop(await long.start(RECIPES["run"](client)))
                second.cancel()
                await asyncio.sleep(12)
            await asyncio.wait([second])
            assert await is_current(client, long.holds[0])


@pytest.mark.parametrize("step_s", [29, 31])
@pytest.mark.parametrize("cause", ["rebalance", "eviction", "job", "max_runtime_s"])
@fast_in_virtual_time
async def test_successor_waits_for_a_running_executor_call_for_up_to_30_seconds(
    cluster, cause, step_s
):
    """Otherwise a slow but healthy call would run concurrently with its successor."""
    began = []

    async def succeed(hold):
        began.append(hold)
        await hold.wait_lost()

    def recipe(client, name):
        async def consume(work):
            with contextlib.suppress(TimeoutError):
                async with WorkQueue(client, "/r", backoff_s=0).get() as job:
                    await asyncio.wait_for(work(job), 0.2)

        return {
            "rebalance": Partitioner(client, "/r", PARTITIONS, name).run,
            "eviction": LeaderElection(client, "/r", name).run_forever,
            "job": consume,
            "max_runtime_s": Scheduler(client, "/r", every_s=1, max_runtime_s=0.2).run_forever,
        }[cause]

    async with client_of(cluster) as old, client_of(cluster) as new:
        if cause == "job":
            await WorkQueue(old, "/r").put(b"")
        with Steps() as steps:
            first = await steps.start(recipe(old, "old"))
            await asyncio.sleep(0.1)
            second = asyncio.create_task(recipe(new, "new")(succeed))
            if cause == "eviction":
                await new.delete(steps.holds[0].path)
            await asyncio.sleep(step_s + 0.5)
            assert bool(began) == (step_s > 30)
        await asyncio.wait_for(until(lambda: began), 1.5)
        await stop(first, second)


@fast_in_virtual_time
async def test_each_partition_is_handed_over_as_soon_as_its_work_has_stopped(cluster):
    """A member that is leaving must not keep all its partitions until the slowest one has
    stopped.
    """

    async def work(partition):
        try:
            await asyncio.Event().wait()
        finally:
            await asyncio.sleep(20 if partition.name == slow else 0)

    async with client_of(cluster) as client, client_of(cluster) as other:
        old = Partitioner(client, "/r", PARTITIONS, "old")
        new = Partitioner(other, "/r", PARTITIONS, "new")
        slow, tasks = None, [asyncio.create_task(it.run(work)) for it in (old, new)]
        await asyncio.sleep(2)
        slow, _, *_ = old.owned
        tasks[0].cancel()
        await asyncio.sleep(1)
        assert new.owned.keys() == set(PARTITIONS) - {slow}
        await asyncio.sleep(20)
        assert slow in new.owned
        await stop(*tasks)


@fast_in_virtual_time
async def test_reacquired_partition_waits_for_its_previous_executor_call(cluster):
    """After a session expiry, nothing else prevents a member from running the partition twice."""
    async with client_of(cluster) as client, client_of(cluster) as other:
        with Steps() as steps:
            task = await steps.start(Partitioner(client, "/r", PARTITIONS, "old").run)
            await asyncio.sleep(1)
            rival = asyncio.create_task(Partitioner(other, "/r", PARTITIONS, "new").run(steps.work))
            await asyncio.sleep(1)
            await stop(rival)
            cluster.expire(client.session_id)
            await asyncio.sleep(20)
            assert len(steps.holds) == len(PARTITIONS)
        await asyncio.sleep(3)
        assert len(steps.holds) == 2 * len(PARTITIONS)
        await stop(task)
