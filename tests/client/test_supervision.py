"""How elections, partitioners, schedulers and queues run, drain and stop their functions."""

from __future__ import annotations

import asyncio
import contextlib
import contextvars
import gc
import logging
import signal
import threading
import weakref
from concurrent.futures import ThreadPoolExecutor

import pytest

from coord.testing import Cluster
from coord_client import Client, LeaderElection, Lock, Partitioner, Scheduler, WorkQueue, sync
from tests.support.client.helpers import client_of, until
from tests.support.client.virtual import in_virtual_time
from tests.support.polling import HANG_AFTER_S, wait_until

pytestmark = pytest.mark.usefixtures("wall_clock")
RECIPES = ["election", "partitioner", "scheduler", "queue"]
DRAINING = ["scheduler", "queue"]


async def serve(client, recipe, work, drain_s=0):
    if recipe == "election":
        await LeaderElection(client, "/r", "me").run_forever(work)
    elif recipe == "partitioner":
        await Partitioner(client, "/r", ["p"], "me").run_forever(work)
    elif recipe == "scheduler":
        await Scheduler(client, "/r", every_s=1, drain_s=drain_s).run_forever(work)
    else:
        await WorkQueue(client, "/r").put(b"")
        await WorkQueue(client, "/r").run_forever(work, drain_s=drain_s)


async def counts_as_done(cluster, recipe):
    async with client_of(cluster) as client:
        if recipe == "queue":
            return await WorkQueue(client, "/r").size() == 0
        runs = await Scheduler(client, "/r", every_s=1).history()
        (status,) = (it.status for it in runs if it.started)
        return {"succeeded": True, "stopped": False}[status]


@pytest.mark.parametrize("how", ["repeated cancellation", "all tasks", "interrupted client"])
@pytest.mark.parametrize("recipe", RECIPES)
@in_virtual_time
async def test_work_is_cancelled_once_and_saves_its_checkpoint(cluster, recipe, how):
    began = asyncio.Event()

    async def work(hold):
        async with Lock(client, "/inner"):
            try:
                began.set()
                await asyncio.Event().wait()
            finally:
                await asyncio.sleep(2)
                await client.transaction().add(hold.guard()).create("/saved").commit()

    with contextlib.suppress(KeyboardInterrupt):
        async with client_of(cluster) as client:
            older = asyncio.all_tasks()
            task = asyncio.create_task(serve(client, recipe, work))
            await began.wait()
            if how == "interrupted client":
                raise KeyboardInterrupt
            for each in asyncio.all_tasks() - older if how == "all tasks" else ():
                each.cancel()
            while how == "repeated cancellation" and task.cancel():
                await asyncio.sleep(0.1)
            await asyncio.wait([task])
    await asyncio.gather(task, return_exceptions=True)
    assert "/saved" in cluster.nodes


@pytest.mark.parametrize("how", ["cancel", "close"])
@pytest.mark.parametrize("watched", ["own", "inner"])
@pytest.mark.parametrize("recipe", RECIPES)
@in_virtual_time
async def test_work_that_waits_for_a_hold_saves_its_checkpoint(cluster, recipe, watched, how):
    """The cleanup also takes a lock, which the closing client must not cancel."""
    began = asyncio.Event()

    async def work(hold):
        try:
            async with Lock(client, "/inner") as inner:
                began.set()
                await (hold if watched == "own" else inner).wait_lost()
        finally:
            async with Lock(client, "/cleanup"):
                await asyncio.sleep(2)
                await client.transaction().add(hold.guard()).create("/saved").commit()

    async with client_of(cluster) as client:
        task = asyncio.create_task(serve(client, recipe, work, drain_s=1))
        await began.wait()
        await client.close() if how == "close" else task.cancel()
        await asyncio.wait([task])
    assert "/saved" in cluster.nodes


@pytest.mark.parametrize(("how", "is_done"), [("cancel", True), ("close", False)])
@pytest.mark.parametrize("recipe", DRAINING)
@in_virtual_time
async def test_work_with_a_lock_inside_counts_as_done_only_if_it_is(cluster, recipe, how, is_done):
    """Closing the client tells the lock to stop, and cancelling the recipe does not."""
    steps = []

    async def work(_):
        async with Lock(client, "/inner") as inner:
            while len(steps) < 20 and not await inner.wait_lost(timeout_s=0.1):
                steps.append(True)

    async with client_of(cluster) as client:
        task = asyncio.create_task(serve(client, recipe, work, drain_s=60))
        await until(lambda: steps)
        await client.close() if how == "close" else task.cancel()
        await asyncio.wait([task])
    assert (len(steps) == 20) == await counts_as_done(cluster, recipe) == is_done


@pytest.mark.parametrize("recipe", DRAINING)
@in_virtual_time
async def test_a_drain_ends_when_a_lock_inside_the_work_is_told_to_stop(cluster, recipe):
    holds = []

    async def work(_):
        async with Lock(client, "/inner") as inner:
            holds.append(inner)
            await asyncio.Event().wait()

    async with client_of(cluster) as client:
        task = asyncio.create_task(serve(client, recipe, work, drain_s=60))
        await until(lambda: holds)
        task.cancel()
        assert (await asyncio.wait([task], timeout=1))[1]
        holds[0].revoke()
        assert (await asyncio.wait([task], timeout=0.5))[0]


@pytest.mark.parametrize("leadership", ["kept", "lost", "lost in the drain", "released"])
@pytest.mark.parametrize("recipe", DRAINING)
@in_virtual_time
async def test_a_recipe_in_a_leaders_function_drains_only_while_it_leads(
    cluster, recipe, leadership
):
    began, ended = asyncio.Event(), asyncio.Event()

    async def work(_):
        began.set()
        try:
            await asyncio.sleep(5)
        finally:
            ended.set()

    async with client_of(cluster) as client:
        holds, election = [], LeaderElection(client, "/leader", "me")
        lead = election.run(lambda it: holds.append(it) or serve(client, recipe, work, 60))
        task = asyncio.create_task(lead)
        await began.wait()
        if leadership in {"kept", "lost in the drain"}:
            task.cancel()
            await asyncio.sleep(1)
        if leadership != "kept":
            if leadership == "released":
                await holds[0].release()
            else:
                cluster.remove("/leader/holder")
            await asyncio.wait_for(ended.wait(), 0.5)
            task.cancel()
        await asyncio.wait([task])
    assert await counts_as_done(cluster, recipe) == (leadership == "kept")


@pytest.mark.parametrize("recipe", DRAINING)
@in_virtual_time
async def test_work_whose_own_thread_sees_the_leader_stop_is_not_done(cluster, recipe):
    """Such a thread does not inherit the context that tells which job it works for."""
    began, clock_ms = asyncio.Event(), asyncio.get_running_loop().now_ms

    async def work(leadership):
        began.set()
        with ThreadPoolExecutor() as pool:
            while pool.submit(lambda: leadership.remaining_s).result():
                await asyncio.sleep(0.001)
        await asyncio.sleep(1)
        await client.create("/saved")

    async with Client(cluster.connect_string, dial=cluster.dial, clock_ms=clock_ms) as client:
        election = LeaderElection(client, "/leader", "me")
        lead = election.run(lambda it: serve(client, recipe, lambda _: work(it), 60))
        task = asyncio.create_task(lead)
        await began.wait()
        task.cancel()
        await asyncio.wait([task])
    assert "/saved" in cluster.nodes
    assert not await counts_as_done(cluster, recipe)


@in_virtual_time
async def test_a_worker_that_has_outlived_a_locks_block_drains(cluster):
    async with client_of(cluster) as client:
        async with Lock(client, "/lock") as hold:
            task = asyncio.create_task(serve(client, "queue", lambda _: asyncio.sleep(2), 60))
            await asyncio.sleep(0.5)
            await hold.release()
        task.cancel()
        await asyncio.wait([task])
    assert await counts_as_done(cluster, "queue")


@pytest.mark.parametrize("recipe", DRAINING)
@pytest.mark.parametrize("how", ["cancelled", "lost", "ended before the work"])
@in_virtual_time
async def test_a_block_that_does_not_await_its_recipe_ends_the_drain(cluster, recipe, how):
    """A cancelled ``asyncio.gather`` does not await it either, once another child has ended."""
    began = asyncio.Event()

    async def work(_):
        began.set()
        await asyncio.sleep(2)

    async with client_of(cluster) as client:
        async with Lock(client, "/lock") as hold:
            task = asyncio.create_task(serve(client, recipe, work, 60))
            if how != "ended before the work":
                await began.wait()
                if how == "lost":
                    cluster.remove(hold.path)
                    await hold.wait_lost()
                task.cancel()
        if how == "ended before the work":
            await began.wait()
            task.cancel()
        await asyncio.wait([task])
    assert await counts_as_done(cluster, recipe) == (how == "ended before the work")


@in_virtual_time
async def test_a_job_drains_if_an_earlier_block_has_released_its_lost_hold(cluster):
    began = asyncio.Event()

    async def work(_):
        began.set()
        await asyncio.sleep(2)

    async with client_of(cluster) as client:
        queue = WorkQueue(client, "/r")
        async with Lock(client, "/lock") as hold:
            task = asyncio.create_task(queue.run_forever(work, drain_s=60))
            await asyncio.sleep(1)
            cluster.remove(hold.path)
            await hold.wait_lost()
            await hold.release()
        await queue.put(b"")
        await began.wait()
        task.cancel()
        await asyncio.wait([task])
    assert await counts_as_done(cluster, "queue")


@in_virtual_time
async def test_a_leader_that_polls_its_hold_saves_its_checkpoint_after_a_signal(cluster):
    began = asyncio.Event()

    async def save(hold):
        async with Lock(client, "/cleanup"):
            await asyncio.sleep(2)
            await client.transaction().add(hold.guard()).create("/saved").commit()

    async def work(hold):
        try:
            began.set()
            while hold.is_held:
                await asyncio.sleep(0)
        finally:
            await asyncio.create_task(save(hold))

    with contextlib.suppress(KeyboardInterrupt):
        async with client_of(cluster) as client:
            task = asyncio.create_task(serve(client, "election", work))
            await began.wait()
            task.cancel()
            raise KeyboardInterrupt
    await asyncio.wait([task])
    assert "/saved" in cluster.nodes


@in_virtual_time
async def test_a_handler_that_sees_the_leadership_lost_does_not_complete_its_job(cluster):
    async def work(leadership):
        cluster.remove("/leader/holder")
        await leadership.wait_lost()

    async def lead(leadership):
        terms.append(leadership)
        if len(terms) == 1:
            await serve(client, "queue", lambda _: work(leadership), 60)

    async with client_of(cluster) as client:
        terms = []
        await LeaderElection(client, "/leader", "me").run(lead)
    assert not await counts_as_done(cluster, "queue")


@pytest.mark.parametrize("how", ["left", "left early", "released", "lost", "revoked"])
@pytest.mark.parametrize("reply", ["return", "raise", "release"])
@in_virtual_time
async def test_a_worker_stops_once_a_handler_has_seen_the_lock_around_it_end(cluster, how, reply):
    """Each later handler would end early too, so the whole backlog is at stake."""
    jobs = []

    async def work(job):
        jobs.append(job.id)
        await hold.wait_lost()
        if len(jobs) > 1:
            await job.ack()  # An endless repetition would keep the virtual clock from advancing.
        if reply == "raise":
            raise ValueError
        if reply == "release":
            await job.release()

    async with client_of(cluster) as client:
        queue = WorkQueue(client, "/r", max_attempts=1)
        await queue.put_all([b""] * 5, delay_s=2 if how == "left early" else 0)
        async with Lock(client, "/lock") as hold:
            task = asyncio.create_task(queue.run_forever(work))
            await asyncio.sleep(1)
            if how == "released":
                await hold.release()
                task.cancel()
            elif not how.startswith("left"):
                cluster.remove(hold.path) if how == "lost" else hold.revoke()
                await asyncio.wait([task], timeout=10)
        assert (await asyncio.wait([task], timeout=10))[0]
        assert task.cancelled() or task.result() is None
    async with client_of(cluster) as client:
        queue = WorkQueue(client, "/r", max_attempts=1)
        assert (len(jobs), await queue.size(), (await queue.get(5)).attempt) == (1, 5, 1)


@in_virtual_time
async def test_a_job_is_returned_if_its_executor_call_has_seen_the_lock_around_it_lost(cluster):
    loop = asyncio.get_running_loop()

    async def work(_):
        with ThreadPoolExecutor() as pool:  # Leaving it waits, while the virtual clock stands.
            call = loop.run_in_executor(pool, lambda: hold.is_held)
        await call

    client = Client(cluster.connect_string, dial=cluster.dial, clock_ms=loop.now_ms)
    async with client, Lock(client, "/lock") as hold:
        cluster.remove(hold.path)
        await hold.wait_lost()
        await asyncio.wait_for(serve(client, "queue", work), 10)
    assert not await counts_as_done(cluster, "queue")


@pytest.mark.parametrize("outer", DRAINING)
@pytest.mark.parametrize("call", ["to_thread", "run_in_executor"])
@in_virtual_time
async def test_a_job_is_returned_if_a_thread_of_outer_work_has_seen_a_stop(cluster, call, outer):
    """That thread may have passed the request on to the handler."""
    loop, flag, ended = asyncio.get_running_loop(), asyncio.Event(), asyncio.Event()

    async def work(hold):
        if not ended.is_set():
            task = asyncio.create_task(serve(client, "queue", lambda _: flag.wait()))
            await asyncio.sleep(1)
            hold.revoke()
            with contextlib.suppress(asyncio.CancelledError):
                await asyncio.Event().wait()
            run = [contextvars.copy_context().run] if call == "to_thread" else []
            with ThreadPoolExecutor() as pool:
                looked = loop.run_in_executor(pool, *run, lambda: hold.is_held)
            flag.set()
            await asyncio.wait([task, looked], timeout=5)
            ended.set()

    client = Client(cluster.connect_string, dial=cluster.dial, clock_ms=loop.now_ms)
    async with client:
        await (queue := WorkQueue(client, "/outer")).put(b"")
        recipe = queue if outer == "queue" else Scheduler(client, "/cron", every_s=60)
        task = asyncio.create_task(recipe.run_forever(work))
        await ended.wait()
    await task
    assert not await counts_as_done(cluster, "queue")


@in_virtual_time
async def test_all_jobs_are_returned_if_one_jobs_thread_has_seen_an_outer_stop(cluster):
    """A thread that one handler has started, such as a shared writer, may work for all."""
    loop, flag = asyncio.get_running_loop(), asyncio.Event()

    async def work(job):
        if job.data == b"looks":
            await asyncio.sleep(2)
            hold.revoke()
            with ThreadPoolExecutor() as pool:
                call = loop.run_in_executor(pool, lambda: hold.is_held)
            await call
            flag.set()
        await flag.wait()

    client = Client(cluster.connect_string, dial=cluster.dial, clock_ms=loop.now_ms)
    async with client, Lock(client, "/lock") as hold:
        queue = WorkQueue(client, "/r")
        await queue.put_all([b"looks", b"", b""])
        await asyncio.wait_for(queue.run_forever(work, 3), 10)
        assert await queue.size() == 3


@pytest.mark.parametrize(("is_lost", "status"), [(False, "succeeded"), (True, "stopped")])
@in_virtual_time
async def test_a_scheduler_outlives_a_locks_block_unless_it_was_lost(cluster, is_lost, status):
    async def work(_):
        assert not hold.is_held

    async with client_of(cluster) as client:
        scheduler = Scheduler(client, "/r", every_s=5)
        async with Lock(client, "/lock") as hold:
            task = asyncio.create_task(scheduler.run_forever(work))
            await asyncio.sleep(0)
            if is_lost:
                cluster.remove(hold.path)
                await hold.wait_lost()
        await asyncio.sleep(12)
        runs = await scheduler.history()
    await task
    assert runs[-1].status == status


@in_virtual_time
async def test_a_run_is_stopped_once_a_thread_has_seen_the_lock_around_it_revoked(cluster):
    clock_ms = asyncio.get_running_loop().now_ms
    client = Client(cluster.connect_string, dial=cluster.dial, clock_ms=clock_ms)
    async with client, Lock(client, "/lock") as hold:
        scheduler = Scheduler(client, "/r", every_s=5)
        task = asyncio.create_task(scheduler.run_forever(lambda _: asyncio.sleep(0)))
        hold.revoke()
        with ThreadPoolExecutor() as pool:
            assert not pool.submit(lambda: hold.is_held).result()
        await asyncio.sleep(12)
        run = (await scheduler.history())[-1]
    await task
    assert (run.status, run.detail) == ("stopped", "a hold around the scheduler ended")


@in_virtual_time
async def test_a_lock_that_was_lost_long_ago_is_not_why_a_shutdown_stops_a_run(cluster):
    async with client_of(cluster) as client:
        scheduler, began = Scheduler(client, "/r", every_s=60), asyncio.Event()
        async with Lock(client, "/lock") as hold:
            serving = scheduler.run_forever(lambda run: began.set() or run.wait_lost())
            task = asyncio.create_task(serving)
            await asyncio.sleep(0)
            cluster.remove(hold.path)
            await hold.wait_lost()
        await began.wait()
        task.cancel()
        await asyncio.wait([task])
        assert "shutdown" in (await scheduler.history())[-1].detail


@pytest.mark.parametrize("is_cancelled", [False, True])
@in_virtual_time
async def test_a_run_is_stopped_by_the_loss_of_the_lock_around_it(cluster, is_cancelled):
    async def work(_):
        cluster.remove(hold.path)
        if is_cancelled:
            task.cancel()
            await asyncio.Event().wait()
        await hold.wait_lost()

    async with client_of(cluster) as client, Lock(client, "/lock") as hold:
        scheduler = Scheduler(client, "/r", every_s=60)
        task = asyncio.create_task(scheduler.run_forever(work))
        await hold.wait_lost()
        await asyncio.sleep(1)
        (run,) = await scheduler.history()
    await asyncio.wait([task])
    assert (run.status, run.detail) == ("stopped", "a hold around the scheduler ended")


@pytest.mark.parametrize("handler", ["ignores it", "acknowledges", "fails once", "is lost once"])
@in_virtual_time
async def test_a_worker_can_go_on_without_the_lock_around_it(cluster, caplog, handler):
    async def work(job):
        if handler != "ignores it" and not hold.is_held:
            if (handler, job.attempt) == ("is lost once", 1):
                cluster.remove(job.path)
                await job.wait_lost()
            fails = (handler, job.attempt) == ("fails once", 1)
            await job.ack(client.transaction().delete("/missing") if fails else None)

    async with client_of(cluster) as client, Lock(client, "/lock") as hold:
        queue = WorkQueue(client, "/r")
        task = asyncio.create_task(queue.run_forever(work))
        cluster.remove(hold.path)
        await hold.wait_lost()
        await queue.put_all([b""] * 5)
        await asyncio.sleep(20)
        assert (await queue.size(), task.done()) == (0, False)
    await task
    assert ("failed in attempt 1" in caplog.text) == (handler == "fails once")


@in_virtual_time
async def test_a_thread_that_an_earlier_block_has_abandoned_does_not_undo_jobs(cluster):
    began, may_end, loop = threading.Event(), threading.Event(), asyncio.get_running_loop()

    async with Client(cluster.connect_string, dial=cluster.dial, clock_ms=loop.now_ms) as client:
        with ThreadPoolExecutor() as pool:
            async with Lock(client, "/lock") as hold:
                call = loop.run_in_executor(pool, lambda: (began.set(), may_end.wait(HANG_AFTER_S)))
                assert began.wait(HANG_AFTER_S)
                call.cancel()
            task = asyncio.create_task(serve(client, "queue", lambda _: asyncio.sleep(0.1)))
            assert not pool.submit(lambda: hold.is_held).result()
            await asyncio.sleep(1)
            is_done = await counts_as_done(cluster, "queue")
            may_end.set()
    await task
    assert is_done


@in_virtual_time
async def test_closing_cancels_a_block_that_has_outlived_a_leaders_cleanup(cluster):
    began, tasks = asyncio.Event(), []

    async def refresh():
        async with Lock(client, "/inner"):
            await asyncio.sleep(10)

    async def work(_):
        try:
            began.set()
            await asyncio.Event().wait()
        finally:
            tasks.append(asyncio.create_task(refresh()))
            await asyncio.sleep(1)

    async with client_of(cluster) as client:
        task = asyncio.create_task(serve(client, "election", work))
        await began.wait()
        task.cancel()
        await asyncio.wait([task])
    assert tasks[0].cancelled()


@pytest.mark.slow
def test_a_leader_that_blocks_the_event_loop_sees_ctrl_c(monkeypatch):
    is_lost = []

    async def work(hold):
        signal.raise_signal(signal.SIGINT)
        wait_until(lambda: not hold.is_held)
        is_lost.append(hold.is_lost)

    async def main():
        async with Client(cluster.hosts) as client:
            await serve(client, "election", work)

    monkeypatch.undo()  # A real cluster needs the real time of day.
    with Cluster(1) as cluster, pytest.raises(KeyboardInterrupt):
        asyncio.run(main())
    assert is_lost == [False]


@in_virtual_time
async def test_a_run_that_has_survived_a_cancellation_succeeds_in_the_drain(cluster):
    """Before Python 3.13, a failed TaskGroup leaves its task's count of cancellations raised."""
    began = asyncio.Event()

    async def work(_):
        asyncio.current_task().cancel()
        with contextlib.suppress(asyncio.CancelledError):
            await asyncio.Event().wait()
        began.set()
        await asyncio.sleep(0.5)

    async with client_of(cluster) as client:
        task = asyncio.create_task(serve(client, "scheduler", work, 60))
        await began.wait()
        task.cancel()
        await asyncio.wait([task])
    assert await counts_as_done(cluster, "scheduler")


@in_virtual_time
async def test_a_handler_that_stops_a_recipe_of_its_own_completes_its_job(cluster):
    async def work(_):
        with contextlib.suppress(TimeoutError):
            async with asyncio.timeout(1):
                await election.run(lambda leadership: leadership.wait_lost())
        assert not election.is_leader

    async with client_of(cluster) as client:
        election = LeaderElection(client, "/leader", "me")
        task = asyncio.create_task(serve(client, "queue", work))
        await asyncio.sleep(2)
        assert await counts_as_done(cluster, "queue")
    await task


@in_virtual_time
async def test_wait_lost_notices_that_a_recipe_has_cancelled_the_owner(cluster):
    """A thread may wait so while the cancelled task waits for that thread."""
    waits = []

    async def work(_):
        async with Lock(client, "/inner") as inner:
            waits.append(asyncio.create_task(inner.wait_lost()))
            try:
                await asyncio.Event().wait()
            finally:
                await waits[0]

    async with client_of(cluster) as client:
        task = asyncio.create_task(serve(client, "election", work))
        await asyncio.sleep(1)
        task.cancel()
        assert (await asyncio.wait([task], timeout=1))[0]


class Document:
    """Stands for a large variable of the work."""


@pytest.fixture
def documents():
    """The documents that are alive, without help from the garbage collector or the log."""
    gc.disable()
    logging.disable()
    yield weakref.WeakSet()
    logging.disable(logging.NOTSET)
    gc.enable()


@pytest.mark.parametrize("recipe", RECIPES)
@in_virtual_time
async def test_the_variables_of_failed_work_are_freed(cluster, documents, recipe):
    counts = []

    async def work(_):
        counts.append(len(documents))
        documents.add(document := Document())
        raise ValueError(id(document))

    async with client_of(cluster) as client:
        task = asyncio.create_task(serve(client, recipe, work))
        await until(lambda: len(counts) == 3)
    await task
    assert counts == [0, 0, 0]


@pytest.fixture
def client(monkeypatch):
    monkeypatch.undo()  # A real cluster needs the real time of day.
    with Cluster(1) as cluster, sync.connect(cluster.hosts) as connected:
        yield connected


def serve_blocking(client, recipe, work):
    if recipe == "election":
        client.election("/r", "me").run_forever(work)
    elif recipe == "partitioner":
        client.partitioner("/r", ["p"], "me").run_forever(work)
    elif recipe == "scheduler":
        client.scheduler("/r", every_s=1).run_forever(work)
    else:
        client.work_queue("/r").put(b"")
        client.work_queue("/r").run_forever(work)


@pytest.mark.slow
@pytest.mark.parametrize("recipe", RECIPES)
def test_the_variables_of_failed_blocking_work_are_freed(client, documents, recipe):
    counts = []

    def work(_):
        counts.append(len(documents))
        documents.add(document := Document())
        raise ValueError(id(document))

    with ThreadPoolExecutor() as pool:
        serving = pool.submit(serve_blocking, client, recipe, work)
        wait_until(lambda: len(counts) >= 2)
        client.close()
        serving.result(HANG_AFTER_S)
    assert counts[:2] == [0, 0]


@pytest.mark.slow
def test_a_blocking_drain_ends_when_the_lock_around_the_recipe_is_lost(client):
    queue, began = client.work_queue("/q"), threading.Event()

    def consume():
        with client.lock("/lock"):
            queue.run_forever(lambda job: (began.set(), job.wait_lost()), drain_s=3_600)

    queue.put(b"")
    with ThreadPoolExecutor() as pool:
        serving = pool.submit(consume)
        assert began.wait(HANG_AFTER_S)
        queue.cancel()
        client.delete("/lock/holder")
        serving.result(HANG_AFTER_S)
    assert queue.size() == 1


@pytest.mark.slow
def test_a_blocking_worker_lets_its_partition_move_once_a_handler_has_seen_that(client):
    queue, jobs = client.work_queue("/q"), []
    partitioner = client.partitioner("/r", ["p"], "me")

    def consume(partition):
        queue.run_forever(lambda job: (jobs.append(job.id), partition.wait_lost()))

    queue.put_all([b""] * 5)
    with ThreadPoolExecutor() as pool:
        serving = pool.submit(partitioner.run_forever, consume)
        try:
            wait_until(lambda: jobs)
            partitioner.set_partitions([])
            wait_until(lambda: len(jobs) > 1 or not client.children("/r/owners"))
            assert (len(jobs), queue.size()) == (1, 5)
        finally:
            client.close()
        serving.result(HANG_AFTER_S)


@pytest.mark.slow
def test_closing_waits_for_a_block_that_ends_with_its_threads_local_data(client):
    local, began, was_kept = threading.local(), threading.Event(), []

    def resource():
        with client.lock("/lock") as hold:
            try:
                yield
            finally:
                began.set()
                wait_until(lambda: not hold.is_held)
                hold_ended.wait(0.5)
                was_kept.append(not hold_ended.is_set())

    def work():
        local.resource = resource()
        next(local.resource)

    hold_ended = threading.Event()
    (thread := threading.Thread(target=work)).start()
    assert began.wait(HANG_AFTER_S)
    client.close()
    hold_ended.set()
    thread.join(HANG_AFTER_S)
    assert was_kept == [True]
