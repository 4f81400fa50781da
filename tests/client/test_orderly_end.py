"""A hold is not released while its work is still running.

``test_orderly_end_matrix.py`` checks this on real processes.
"""

from __future__ import annotations

import asyncio
import contextlib
import math
import signal
import sys
import threading
import time
from concurrent.futures import ThreadPoolExecutor
from functools import partial
from importlib.metadata import version
from types import SimpleNamespace

import anyio
import pytest
from packaging.version import Version

from coord.model import requests as rq
from coord_client import (
    Client,
    ConnectionState,
    LeaderElection,
    Lock,
    Partitioner,
    Scheduler,
    WorkQueue,
    connect,
    errors,
)
from coord_client._holds import executors
from coord_client._holds.executors import busy_threads
from coord_client.sync import OperationCancelledError, SyncClient
from tests.client.scheduling import StuckPool
from tests.support.client.helpers import client_of
from tests.support.client.memory_cluster import Connection
from tests.support.client.virtual import fast_in_virtual_time
from tests.support.polling import HANG_AFTER_S, repeat_for, until, wait_until


def real_time_client(cluster, stop_timeout_s=HANG_AFTER_S):
    """A client for a test that uses threads."""
    return Client(cluster.connect_string, dial=cluster.dial, stop_timeout_s=stop_timeout_s)


def blocking_client(cluster, stop_timeout_s=HANG_AFTER_S):
    """Like ``real_time_client``, but blocking."""
    return SyncClient(lambda: real_time_client(cluster, stop_timeout_s))


def is_any_session_open(cluster):
    """Whether the server still has a session."""
    return bool(cluster.sessions)


class Step:
    """Blocking work that runs until the test lets it end."""

    def __init__(self):
        self.began, self.may_end, self.hold = threading.Event(), threading.Event(), None

    def run(self, hold=None):
        """Do the work."""
        self.hold = hold
        self.began.set()
        assert self.may_end.wait(HANG_AFTER_S)


@pytest.fixture
def step():
    """Work that ends with the test at the latest."""
    made = Step()
    yield made
    made.may_end.set()


async def under_lock(client, work):
    """Run ``work`` in a lock's block."""
    async with Lock(client, "/r") as hold:
        await work(hold)


RUNNERS = {
    "lock": under_lock,
    "run": lambda client, work: LeaderElection(client, "/r", "me").run(work),
    "run_forever": lambda client, work: LeaderElection(client, "/r", "me").run_forever(work),
    "partitioner": lambda client, work: Partitioner(client, "/r", ["p"], "me").run(work),
}


async def under_job(client, work):
    """Run ``work`` as a queue's consumer."""
    await WorkQueue(client, "/r").put(b"")
    async with await WorkQueue(client, "/r").get() as job:
        await work(job)


SERVICES = RUNNERS | {
    "job": under_job,
    "scheduler": lambda client, work: Scheduler(client, "/r", every_s=1).run_forever(work),
}


ANYIO_WAITS = Version(version("anyio")) >= Version("4.17")
"""Whether a cancelled task waits for its thread."""
ABANDONING_ANYIO = partial(anyio.to_thread.run_sync, abandon_on_cancel=True)


# --- telling the work first -----------------------------------------------------------------------


async def call_and_outwait(function, *args):
    """Call ``function`` on a thread, and wait for it even if cancelled, as AnyIO does from 4.17."""
    call = asyncio.ensure_future(asyncio.to_thread(function, *args))
    try:
        await asyncio.shield(call)
    finally:
        await asyncio.wait([call])


class Loop:
    """Blocking work that runs while ``is_held``, and then saves a checkpoint under its guard."""

    def __init__(self, client):
        self._client, self.began, self.saved = client, threading.Event(), []

    def run(self, hold):
        """Do the work."""
        self.began.set()
        wait_until(lambda: not hold.is_held)
        save = self._client.transaction().add(hold.guard()).commit()
        self.saved.append(asyncio.run_coroutine_threadsafe(save, self._client.loop).result())


@pytest.mark.slow
@pytest.mark.parametrize("call", [call_and_outwait, anyio.to_thread.run_sync])
@pytest.mark.parametrize("inner", [None, "lock", "job"])
@pytest.mark.parametrize("recipe", ["run", "run_forever", "partitioner", "scheduler"])
async def test_cancelled_recipe_tells_its_thread_before_it_waits_for_its_task(
    cluster, caplog, recipe, inner, call
):
    cluster.set_wall_clock(time.time)

    async def work(hold):
        await (queue := WorkQueue(client, "/q")).put(b"")
        if inner is None:
            return await call(loop.run, hold)
        async with Lock(client, "/inner") if inner == "lock" else queue.get() as nested:
            return await call(loop.run, nested)

    async with real_time_client(cluster) as client:
        loop = Loop(client)
        if recipe == "scheduler":
            running = Scheduler(client, "/r", every_s=1, drain_s=0).run_forever(work)
        else:
            running = RUNNERS[recipe](client, work)
        task = asyncio.create_task(running)
        await until(loop.began.is_set)
        task.cancel()
        await until(lambda: task.cancelled() and loop.saved)
        assert await WorkQueue(client, "/q").size() == 1
        if recipe == "scheduler":
            runs = await Scheduler(client, "/r", every_s=1).history()
            assert {it.status for it in runs if it.started} == {"stopped"}
    assert "upgrade coord" not in caplog.text


@pytest.mark.slow
async def test_removed_partition_tells_its_thread_before_it_waits_for_its_task(cluster):
    async with real_time_client(cluster) as client:
        loop, member = Loop(client), Partitioner(client, "/r", ["p"], "me")
        task = asyncio.create_task(member.run_forever(partial(call_and_outwait, loop.run)))
        await until(loop.began.is_set)
        member.set_partitions([])
        await until(lambda: loop.saved)
    await task


@pytest.mark.slow
def test_ctrl_c_under_asyncio_run_tells_the_thread_that_a_block_waits_for(cluster):
    loops = []

    async def press_ctrl_c():
        await until(loops[0].began.is_set)
        signal.raise_signal(signal.SIGINT)

    async def main():
        async with real_time_client(cluster) as client, Lock(client, "/r") as hold:
            loops.append(Loop(client))
            async with asyncio.TaskGroup() as tasks:
                tasks.create_task(press_ctrl_c())
                await call_and_outwait(loops[0].run, hold)

    previous = signal.signal(signal.SIGINT, signal.default_int_handler)
    try:
        with pytest.raises(KeyboardInterrupt):
            asyncio.run(main())
    finally:
        signal.signal(signal.SIGINT, previous)
    assert loops[0].saved


async def test_timeout_inside_a_leaders_block_does_not_tell_it_to_stop(cluster):
    seen = []

    async def lead(leadership):
        async with Lock(client, "/inner") as inner:
            with contextlib.suppress(TimeoutError):
                async with asyncio.timeout(0):
                    try:
                        await asyncio.Future()
                    finally:
                        seen.append(leadership.is_held and inner.is_held)

    async with real_time_client(cluster) as client:
        await LeaderElection(client, "/r", "me").run(lead)
    assert seen == [True]


# --- executor calls -------------------------------------------------------------------------------


@pytest.mark.slow
@pytest.mark.parametrize("call", [asyncio.to_thread, ABANDONING_ANYIO], ids=["asyncio", "anyio"])
@pytest.mark.parametrize("runner", RUNNERS)
async def test_cancelled_task_keeps_its_hold_until_its_executor_call_ends(
    cluster, step, runner, call
):
    """A lock's block exits at once, whereas a recipe waits for the call. In both cases no successor
    runs concurrently with the thread.
    """
    async with real_time_client(cluster) as client:
        running = RUNNERS[runner](client, lambda hold: call(step.run, hold))
        task = asyncio.create_task(running)
        await until(step.began.is_set)
        task.cancel()
        await asyncio.wait([task], timeout=HANG_AFTER_S if runner == "lock" else 0.1)
        await until(lambda: not step.hold.is_held)
        assert task.done() == (runner == "lock")
        await client.transaction().add(step.hold.guard()).commit()
        async with client.watch(step.hold.path) as changes:
            step.may_end.set()
            await anext(changes)
        assert await client.exists(step.hold.path) is None
        await until(task.cancelled)


@pytest.mark.slow
@pytest.mark.parametrize("is_group", [False, True], ids=["task", "group"])
@pytest.mark.parametrize("service", SERVICES)
@pytest.mark.usefixtures("wall_clock")
@fast_in_virtual_time
async def test_hung_work_keeps_its_hold_if_shutdown_awaits_the_cancelled_task(
    cluster, service, is_group
):
    """A web server's lifespan handler shuts down like this. If the task waited until its hold was
    released, the client's block would end too late to keep the hold.
    """
    holds = []

    async def work(hold):
        holds.append(hold)
        await pool.hang(hold)

    with StuckPool() as pool:
        async with client_of(cluster) as client, asyncio.TaskGroup() as group:
            task = (group if is_group else asyncio).create_task(SERVICES[service](client, work))
            await until(lambda: pool.calls)
            task.cancel()
            if not is_group:
                await asyncio.wait([task])
        async with client_of(cluster) as other:
            await other.transaction().add(holds[0].guard()).commit()
    await until(lambda: not is_any_session_open(cluster))
    assert sum(type(it) is rq.Close for it in cluster.applied) == 2, "neither session expired"


async def abandon(step):
    """Time out while waiting for ``step``."""
    call = asyncio.create_task(asyncio.to_thread(step.run))
    await until(step.began.is_set)
    with pytest.raises(TimeoutError):
        await asyncio.wait_for(call, 0)


@pytest.mark.parametrize("is_same_object", [False, True])
async def test_reacquiring_a_lock_waits_for_the_callers_abandoned_executor_call(
    cluster, step, is_same_object
):
    async with real_time_client(cluster) as client:
        async with (lock := Lock(client, "/r")):
            await abandon(step)
        assert await lock.acquire_nowait() is None
        asyncio.get_running_loop().call_later(0.05, step.may_end.set)
        async with lock if is_same_object else Lock(client, "/r"):
            assert step.may_end.is_set()


async def test_abandoned_executor_call_keeps_the_lock_only_for_stop_timeout_s(
    cluster, caplog, step
):
    """Otherwise a hung call would keep the lock forever. Afterwards its guard fails, and a warning
    names the call.
    """
    async with real_time_client(cluster, 0.05) as client:
        async with (lock := Lock(client, "/r")) as old:
            await abandon(step)
        async with lock:
            with pytest.raises(errors.TransactionError):
                await client.transaction().add(old.guard()).commit()
    assert "the lock /r (Step.run() in an executor) is still running" in caplog.text
    assert "releasing its hold" in caplog.text
    step.may_end.set()


@pytest.mark.parametrize("is_explicit", [False, True])
async def test_closing_the_client_ends_the_session_despite_a_timed_out_executor_call(
    cluster, step, is_explicit
):
    """Otherwise a worker that connects for each job would keep the lock forever."""
    async with real_time_client(cluster, 0.05) as client:
        async with Lock(client, "/r"):
            await abandon(step)
        if is_explicit:
            await client.close()
    assert not is_any_session_open(cluster)
    step.may_end.set()


@pytest.mark.parametrize("is_failed", [False, True])
async def test_abandoned_executor_call_delays_a_jobs_retry_but_not_its_ack(
    cluster, step, is_failed
):
    """An acknowledgement need not wait, because no other consumer can get the item afterwards."""
    async with real_time_client(cluster) as client:
        await (queue := WorkQueue(client, "/q", backoff_s=0)).put(b"")
        with contextlib.suppress(OSError):
            async with queue.get():
                await abandon(step)
                if is_failed:
                    raise OSError
        assert (await queue.size(), await queue.get_nowait()) == (is_failed, None)
        step.may_end.set()
        if is_failed:
            async with queue.get() as job:
                assert job.attempt == 2


@pytest.mark.slow
async def test_scheduler_continues_after_a_run_abandons_an_executor_call(cluster, step):
    cluster.set_wall_clock(time.time)
    runs = []

    async def work(run):
        runs.append(run)
        if len(runs) == 1:
            await abandon(step)

    async with real_time_client(cluster, 0.05) as client:
        task = asyncio.create_task(Scheduler(client, "/r", every_s=1).run_forever(work))
        await until(lambda: len(runs) > 1 or task.done())
        assert not task.done()
    step.may_end.set()
    await task


@pytest.mark.parametrize("seconds", [-1, math.nan, None, "5", True])
def test_connect_rejects_an_invalid_stop_timeout(seconds):
    """Otherwise the error would appear only at shutdown."""
    with pytest.raises(errors.MisuseError, match="stop_timeout_s"):
        connect(stop_timeout_s=seconds)


@pytest.mark.slow
@pytest.mark.parametrize("ending", ["cancel", "timeout around", "timeout inside"])
async def test_lock_is_kept_until_its_call_in_anyios_thread_pool_ends(
    cluster, caplog, step, ending
):
    """FastAPI's ``run_in_threadpool`` uses that pool. Another request's call does not delay the
    release. Whether the task waits for its thread depends on the version of AnyIO.
    """
    unrelated, limit = Step(), asyncio.timeout(None)
    around, inside = (
        limit if ending == it else contextlib.nullcontext()
        for it in ("timeout around", "timeout inside")
    )

    async def request():
        async with around, Lock(client, "/r"), inside:
            await anyio.to_thread.run_sync(step.run)

    async with real_time_client(cluster) as client:
        task = asyncio.create_task(request())
        await until(step.began.is_set)
        other = asyncio.create_task(anyio.to_thread.run_sync(unrelated.run))
        await until(unrelated.began.is_set)
        if ending == "cancel":
            task.cancel()
        else:
            limit.reschedule(0)
        await until(lambda: task.done() or task.cancelling())
        try:
            assert await Lock(client, "/r").acquire_nowait() is None
            step.may_end.set()
            await asyncio.gather(task, return_exceptions=True)
            await (await Lock(client, "/r").acquire()).release()
            assert not other.done()
        finally:
            unrelated.may_end.set()
            await other
    assert "upgrade coord" not in caplog.text


@pytest.mark.slow
@pytest.mark.parametrize("ending", ["cancel", "timeout"])
async def test_a_block_that_the_program_cancels_stops_its_thread_in_anyios_pool(
    cluster, caplog, ending
):
    """From AnyIO 4.17 the task waits for the thread, so the stop is final and is logged."""
    checks, limit, is_over, after = [], asyncio.timeout(None), threading.Event(), []

    def work(hold):
        while hold.is_held and not is_over.wait(0.001):
            checks.append(True)

    async def request():
        async with Lock(client, "/r") as hold:
            if ending == "cancel":  # An earlier cancellation that the task survives does not count.
                asyncio.current_task().cancel()
                with contextlib.suppress(asyncio.CancelledError):
                    await asyncio.Event().wait()
            with contextlib.suppress(TimeoutError):
                async with limit:
                    await anyio.to_thread.run_sync(work, hold)
            after.append(hold.is_held)

    async with real_time_client(cluster) as client:
        task = asyncio.create_task(request())
        try:
            await until(lambda: len(checks) > 2)
            task.cancel() if ending == "cancel" else limit.reschedule(0)
            await until(task.done)
            await (await Lock(client, "/r").acquire(timeout_s=60)).release()
        finally:
            is_over.set()
    assert after == ([] if ending == "cancel" else [not ANYIO_WAITS])
    assert caplog.text.count("has stayed cancelled") == ANYIO_WAITS


@pytest.mark.slow
@pytest.mark.parametrize("runner", [under_lock, under_job])
async def test_thread_in_anyios_pool_sees_a_cancellation_that_precedes_its_first_check(
    cluster, step, runner
):
    """The second counts from the cancellation, so a thread with long steps begins no other."""
    seen = []

    def work(hold):
        step.run()
        seen.append(hold.is_held)

    async with real_time_client(cluster) as client:
        task = asyncio.create_task(runner(client, partial(anyio.to_thread.run_sync, work)))
        await until(step.began.is_set)
        task.cancel()
        for _ in range(25):  # Short waits let the client's timer run, also on a busy machine.
            await asyncio.wait([task], timeout=0.1)
        step.may_end.set()
        await until(lambda: seen and task.cancelled())
    assert seen == [False]


@pytest.mark.slow
async def test_a_timeout_in_a_block_does_not_stop_an_unrelated_thread_in_anyios_pool(cluster, step):
    limit = asyncio.timeout(None)

    async def work(hold):
        with contextlib.suppress(TimeoutError):
            async with limit:
                await anyio.to_thread.run_sync(step.run, hold)
        await is_checked.wait()

    async with real_time_client(cluster) as client:
        is_checked = asyncio.Event()
        task = asyncio.create_task(under_lock(client, work))
        await until(step.began.is_set)
        limit.reschedule(0)
        await until(limit.expired)
        is_held = await anyio.to_thread.run_sync(lambda: step.hold.is_held)
        step.may_end.set()
        is_checked.set()
        await task
    assert is_held


async def in_task_group(call):
    """Await ``call`` in a task of its own."""
    async with asyncio.TaskGroup() as tasks:
        tasks.create_task(call)


async def in_anyios_task_group(call):
    """Await ``call`` in a task that AnyIO shields while its thread runs."""
    async with anyio.create_task_group() as tasks:
        tasks.start_soon(lambda: call)


async def in_generator(call):
    """Await ``call`` in an async generator."""

    async def results():
        yield await call

    async for _ in results():
        pass


@pytest.mark.slow
@pytest.mark.parametrize(
    "through",
    [
        asyncio.gather,
        partial(asyncio.wait_for, timeout=HANG_AFTER_S),
        in_task_group,
        in_anyios_task_group,
        in_generator,
    ],
    ids=["gather", "wait_for", "TaskGroup", "AnyIO", "generator"],
)
async def test_cancelled_block_stops_a_thread_that_its_subtask_awaits(cluster, step, through):
    has_stopped = threading.Event()

    def work(hold):
        step.began.set()
        wait_until(lambda: not hold.is_held)
        has_stopped.set()

    async with real_time_client(cluster) as client:
        running = under_lock(client, lambda hold: through(anyio.to_thread.run_sync(work, hold)))
        task = asyncio.create_task(running)
        await until(step.began.is_set)
        task.cancel()
        await until(lambda: has_stopped.is_set() and task.cancelled())


@pytest.mark.slow
async def test_a_brief_timeout_in_a_block_does_not_stop_the_thread_of_its_subtask(cluster, step):
    limit, seen = asyncio.timeout(None), []

    def background(hold):
        seen.append(hold.is_held)
        assert step.began.wait(HANG_AFTER_S)
        anyio.from_thread.run_sync(limit.reschedule, 0)
        wait_until(limit.expired)
        seen.append(hold.is_held)
        step.may_end.set()

    async with real_time_client(cluster) as client, Lock(client, "/r") as hold:
        task = asyncio.create_task(anyio.to_thread.run_sync(background, hold))
        with pytest.raises(TimeoutError):
            async with limit:
                await anyio.to_thread.run_sync(step.run)
        await task
    assert seen == [True, True]


@pytest.mark.slow
async def test_cancelled_task_with_many_locks_stops_the_thread_that_checks_the_first(cluster, step):
    async def work():
        holds = [await Lock(client, f"/many/{n}").acquire() for n in range(300)]
        try:
            await anyio.to_thread.run_sync(loop, holds[0])
        finally:
            await asyncio.gather(*(it.release() for it in holds))

    def loop(hold):
        step.began.set()
        wait_until(lambda: not hold.is_held)
        step.may_end.set()

    async with real_time_client(cluster) as client:
        task = asyncio.create_task(work())
        await until(step.began.is_set)
        task.cancel()
        await until(lambda: step.may_end.is_set() and task.cancelled())


async def test_a_hold_leaves_the_creation_and_cancellation_of_tasks_alone(cluster):
    loop, task = asyncio.get_running_loop(), asyncio.current_task()
    before = loop.create_task, task.cancel
    async with real_time_client(cluster) as client, Lock(client, "/r"):
        assert (loop.create_task, task.cancel) == before


@pytest.mark.slow
async def test_a_cancel_scope_lets_a_thread_in_anyios_pool_finish(cluster):
    """AnyIO raises no error if the thread returns, so work that stopped early would look done."""

    def work(hold, scope):
        anyio.from_thread.run_sync(scope.cancel)
        return hold.is_held

    async with real_time_client(cluster) as client, Lock(client, "/r") as hold:
        with anyio.CancelScope() as scope:
            is_held = await anyio.to_thread.run_sync(work, hold, scope)
    assert is_held


async def test_lock_is_kept_for_a_call_that_anyios_timeout_abandons(cluster, step):
    """The TimeoutError from anyio has the cancellation as its ``__context__``, and no
    ``__cause__``.
    """
    async with real_time_client(cluster) as client:
        with contextlib.suppress(TimeoutError):
            async with Lock(client, "/r"):
                with anyio.fail_after(None) as scope:
                    began = asyncio.create_task(until(step.began.is_set))
                    began.add_done_callback(lambda _: setattr(scope, "deadline", 0))
                    await anyio.to_thread.run_sync(step.run, abandon_on_cancel=True)
        try:
            assert await Lock(client, "/r").acquire_nowait() is None
        finally:
            step.may_end.set()
        await (await Lock(client, "/r").acquire()).release()


async def test_normal_exit_from_a_lock_block_does_not_wait_for_an_executor_call(cluster, step):
    """A program can start a background call under a lock and collect its result later."""
    async with real_time_client(cluster) as client:
        async with Lock(client, "/r"):
            call = asyncio.get_running_loop().run_in_executor(None, lambda: step.run() or "result")
        step.may_end.set()
        assert await call == "result"


async def test_lock_block_does_not_wait_for_an_executor_call_after_an_explicit_release(
    cluster, step
):
    """Waiting would deadlock a program that stops the call only after the block."""
    async with real_time_client(cluster) as client:
        async with Lock(client, "/r") as hold:
            call = asyncio.get_running_loop().run_in_executor(None, step.run)
            await hold.release()
        step.may_end.set()
        await call


@pytest.mark.parametrize("is_default", [False, True])
async def test_executor_call_that_is_cancelled_before_it_starts_does_not_keep_the_lock(
    cluster, step, is_default
):
    """The block does not wait for the unrelated call that occupies the executor."""
    loop, ran = asyncio.get_running_loop(), []
    async with real_time_client(cluster) as client:
        with ThreadPoolExecutor(1) as pool:
            loop.set_default_executor(pool)
            pool.submit(step.run)
            async with Lock(client, "/r"):
                loop.run_in_executor(None if is_default else pool, ran.append, 1).cancel()
            async with Lock(client, "/r"):
                step.may_end.set()
    assert not ran


# --- the end of an asyncio client -----------------------------------------------------------------


@pytest.mark.slow
@pytest.mark.parametrize("runner", RUNNERS)
@pytest.mark.parametrize("error", [None, asyncio.CancelledError])
@fast_in_virtual_time
async def test_client_exit_waits_for_the_cleanup_of_tasks_that_have_holds(cluster, runner, error):
    """The cleanup takes longer than a session timeout, and its guarded write succeeds."""
    began, done = asyncio.Event(), []

    async def work(hold):
        began.set()
        try:
            await asyncio.Event().wait()
        finally:
            await asyncio.sleep(60)
            done.append(await client.transaction().add(hold.guard()).commit())

    with contextlib.suppress(asyncio.CancelledError):
        async with client_of(cluster, stop_timeout_s=100) as client:
            task = asyncio.create_task(RUNNERS[runner](client, work))
            await began.wait()
            if error:
                raise error
    assert len(done) == 1
    assert not is_any_session_open(cluster)
    await asyncio.gather(task, return_exceptions=True)


@pytest.mark.slow
@pytest.mark.parametrize("runner", RUNNERS)
@fast_in_virtual_time
async def test_task_that_exceeds_stop_timeout_keeps_its_hold_but_its_requests_fail(cluster, runner):
    """The client's block ends on time, and the session is closed once the task has ended."""
    holds, may_end = [], asyncio.Event()

    async def work(hold):
        holds.append(hold)
        with contextlib.suppress(asyncio.CancelledError):
            await asyncio.Event().wait()
        with pytest.raises(errors.MisuseError, match="stop_timeout_s"):  # noqa: PT012
            while True:
                await client.put("/data", b"")
                await asyncio.sleep(1)
        await may_end.wait()

    async with asyncio.timeout(30), client_of(cluster, stop_timeout_s=10) as client:
        task = asyncio.create_task(RUNNERS[runner](client, work))
        await asyncio.sleep(1)
    await asyncio.sleep(60)
    async with client_of(cluster) as other:
        assert await other.exists(holds[0].path)
    may_end.set()
    await asyncio.sleep(1)
    assert not is_any_session_open(cluster)
    (outcome,) = await asyncio.gather(task, return_exceptions=True)
    assert outcome is None or isinstance(outcome, errors.CoordError)


@fast_in_virtual_time
async def test_task_that_returns_on_wait_lost_is_not_cancelled_at_client_exit(cluster):
    """As after ``close()``, the program can collect the task's result."""
    async with client_of(cluster) as client:
        task = asyncio.create_task(under_lock(client, lambda hold: hold.wait_lost()))
        await asyncio.sleep(1)
    assert await task is None


@fast_in_virtual_time
async def test_lock_holder_can_await_the_task_that_owns_the_client_without_deadlock(cluster):
    opened = asyncio.get_running_loop().create_future()

    async def keep_client():
        async with client_of(cluster) as client:
            opened.set_result(client)
            await asyncio.Event().wait()

    keeper = asyncio.create_task(keep_client())
    await Lock(await opened, "/r").acquire()
    keeper.cancel()
    await asyncio.wait([keeper], timeout=60)
    assert not is_any_session_open(cluster)


@fast_in_virtual_time
async def test_cancelled_client_block_cancels_a_task_that_called_acquire_directly(cluster):
    """The task was started in the client's block, so the guarded write in its cleanup still
    succeeds.
    """
    done = []

    async def work():
        hold = await Lock(client, "/r").acquire()
        try:
            await asyncio.Event().wait()
        finally:
            done.append(await client.transaction().add(hold.guard()).commit())

    with contextlib.suppress(asyncio.CancelledError):
        async with client_of(cluster) as client:
            task = asyncio.create_task(work())
            await asyncio.sleep(1)
            raise asyncio.CancelledError
    assert done
    assert task.cancelled()


@fast_in_virtual_time
async def test_a_task_that_once_ignored_a_cancellation_is_stopped(cluster):
    """If the client assumed that the task was already stopping, it would wait forever."""

    async def work():
        with contextlib.suppress(asyncio.CancelledError):
            await asyncio.Event().wait()
        await under_lock(client, lambda _: asyncio.sleep(600))

    async with client_of(cluster) as client:
        task = asyncio.create_task(work())
        await asyncio.sleep(1)
        task.cancel()
        await asyncio.sleep(1)
    assert task.cancelled()


@fast_in_virtual_time
async def test_explicit_close_cancels_tasks_that_hold_locks(cluster):
    client = await client_of(cluster).start()
    task = asyncio.create_task(under_lock(client, lambda _: asyncio.sleep(3_600)))
    await asyncio.sleep(1)
    await client.close()
    assert not is_any_session_open(cluster)
    assert task.cancelled()


@fast_in_virtual_time
async def test_a_partitioner_continues_after_an_outage(cluster, caplog):
    """A write can time out before the session expires, and its error must not end ``run``."""
    writes = []

    async def consume(partition):
        while True:
            writes.append(await client.transaction().add(partition.guard()).commit())
            await asyncio.sleep(1)

    async with client_of(cluster, timeout_ms=30_000) as client:
        task = asyncio.create_task(Partitioner(client, "/r", ["p"], "me").run(consume))
        await asyncio.sleep(5)
        for host in cluster.connect_string.split(","):
            cluster.kill(host)
        await asyncio.sleep(13)
        cluster.down.clear()
        writes.clear()
        await asyncio.sleep(10)
        assert writes
        assert "the work for the partition p of /r failed, starting it again" in caplog.text
        task.cancel()
        await asyncio.wait([task])


@pytest.mark.parametrize("carries_on", [False, True])
def test_ctrl_c_under_asyncio_run_keeps_the_lock_for_a_running_thread(
    cluster, caplog, step, carries_on
):
    """The lock is kept beyond ``stop_timeout_s`` even if the cleanup is slow to leave the client's
    block, unless the program uncancels its task and continues.
    """

    async def main():
        async with real_time_client(cluster, 0.2) as client:
            task = asyncio.create_task(under_lock(client, lambda _: asyncio.to_thread(step.run)))
            await until(step.began.is_set)
            signal.raise_signal(signal.SIGINT)
            with contextlib.suppress(asyncio.CancelledError):
                await task
            if carries_on:
                asyncio.current_task().uncancel()
            await until(lambda: "is still running" in caplog.text)
            step.may_end.set()

    previous = signal.signal(signal.SIGINT, signal.default_int_handler)
    try:
        asyncio.run(main())
    finally:
        signal.signal(signal.SIGINT, previous)
    assert ("releasing its hold" in caplog.text) == carries_on
    wait_until(lambda: not is_any_session_open(cluster))


@pytest.mark.parametrize("is_block", [False, True])
@pytest.mark.parametrize("has_work", [False, True])
def test_closing_a_client_after_its_event_loop_has_ended_does_nothing(
    cluster, step, has_work, is_block
):
    """This also holds if the session has moved to a background thread to wait for running work."""

    async def use():
        await stack.enter_async_context(client)
        async with Lock(client, "/r"):
            if has_work:
                call = asyncio.get_running_loop().run_in_executor(pool, step.run)
                await until(step.began.is_set)
                call.cancel()

    stack, client = contextlib.AsyncExitStack(), real_time_client(cluster)
    with ThreadPoolExecutor() as pool:
        asyncio.run(use())
        asyncio.run(stack.aclose() if is_block else client.close())
        assert is_any_session_open(cluster)
        step.may_end.set()
    if has_work:
        wait_until(lambda: not is_any_session_open(cluster))


@pytest.mark.slow
@pytest.mark.parametrize("turns", [None, 0, 1, 2])
def test_session_is_closed_if_the_event_loop_ends_just_after_a_deferred_release(
    cluster, monkeypatch, step, turns
):
    """If the client has not yet detected the release, the thread that takes over the session must
    still exit. If it detected the release ``turns`` iterations earlier, the loop's shutdown must
    not cancel the close.
    """
    monkeypatch.setattr("coord_client._holds.work.POLL_S", 0.2)  # This widens the race.
    # The hold must stay until the step ends, however slowly the other client connects.
    monkeypatch.setattr("coord_client._holds.work.WorkTable._stays", lambda *_: True)
    # Like a socket, the connection must deliver what the client wrote just before closing it.
    abort = Connection.abort
    monkeypatch.setattr(
        Connection, "abort", lambda it: asyncio.get_running_loop().call_soon(abort, it)
    )
    threads = set(threading.enumerate())

    async def use():
        with contextlib.suppress(TimeoutError):
            async with (
                asyncio.timeout(None) as limit,
                real_time_client(cluster, 0.5) as client,
                Lock(client, "/r") as hold,
            ):
                call = asyncio.create_task(asyncio.to_thread(step.run))
                await until(step.began.is_set)
                limit.reschedule(0)
                await call
        async with real_time_client(cluster) as other:
            assert await other.exists(hold.path)
            step.may_end.set()
            while await other.exists(hold.path):
                await asyncio.sleep(0.01)
        if turns is not None:
            repeat_for(0.25, lambda: None)  # The loop is blocked until the client's timer is due.
            for _ in range(turns):
                await asyncio.sleep(0)

    asyncio.run(use())
    wait_until(lambda: set(threading.enumerate()) <= threads, "the end of the client's thread")
    assert not is_any_session_open(cluster)


def test_event_loop_shutdown_does_not_wait_for_tasks_spawned_during_it(cluster, step):
    """A new hold's watchdog can start at that moment. Waiting for it would leave the client
    disconnected until its session expired.
    """
    client, has_waited = real_time_client(cluster), []

    async def upkeep(restarts):
        try:
            await asyncio.sleep(5)
            has_waited.append(True)
        finally:
            if restarts:
                client.spawn(upkeep(restarts - 1), "upkeep")

    async def use():
        await client.start()
        client.spawn(upkeep(2), "upkeep")  # The loop cancels the first, and the client the second.
        async with Lock(client, "/r"):
            call = asyncio.get_running_loop().run_in_executor(pool, step.run)
            await until(step.began.is_set)
            call.cancel()

    with ThreadPoolExecutor() as pool:
        asyncio.run(use())
        step.may_end.set()
    wait_until(lambda: not is_any_session_open(cluster))
    assert not has_waited


@pytest.mark.slow
@pytest.mark.parametrize("iterations", range(16))
def test_no_client_task_is_left_pending_on_an_event_loop_that_has_ended(cluster, step, iterations):
    """A hold's watchdog that was left there could not use the client, and would report the hold as
    lost.
    """
    client, tasks = real_time_client(cluster), []

    def spawn_after(left):
        if left:
            asyncio.get_running_loop().call_soon(spawn_after, left - 1)
        else:
            with contextlib.suppress(errors.MisuseError):  # It has already left this loop.
                tasks.append(client.spawn(asyncio.Event().wait(), "upkeep"))

    async def use():
        await client.start()
        async with Lock(client, "/r"):
            call = asyncio.get_running_loop().run_in_executor(pool, step.run)
            await until(step.began.is_set)
            call.cancel()
        spawn_after(iterations)

    with ThreadPoolExecutor() as pool:
        asyncio.run(use())
        step.may_end.set()
    wait_until(lambda: not is_any_session_open(cluster))
    assert all(task.done() for task in tasks)


# --- the end of a blocking client -----------------------------------------------------------------


def test_only_work_in_progress_can_acquire_locks_while_the_client_is_exiting(cluster, step):
    def work():
        with client.lock("/r") as hold:
            step.began.set()
            hold.wait_lost()
            refusal = pool.submit(client.lock("/new").acquire).exception()
            with client.lock("/needed-to-finish"):
                client.transaction().add(hold.guard()).commit()
        return refusal

    with ThreadPoolExecutor() as pool, blocking_client(cluster) as client:
        working = pool.submit(work)
        step.began.wait()
    assert isinstance(working.result(), errors.ConnectionLostError)
    assert not is_any_session_open(cluster)


def test_process_exit_keeps_a_lock_that_a_thread_acquired_without_a_with_block(
    cluster, monkeypatch, step
):
    """Closing the session would give the lock to another process while the thread still works."""
    exiting = SimpleNamespace(is_exiting=lambda: True)
    monkeypatch.setattr("coord_client._blocking.ending.processes", exiting)

    def work():
        hold = client.lock("/r").acquire()
        step.run()
        hold.release()

    with ThreadPoolExecutor() as pool:
        with blocking_client(cluster, 0.01) as client:
            working = pool.submit(work)
            step.began.wait()
        is_kept = is_any_session_open(cluster)
        step.may_end.set()
        working.result()

    assert is_kept
    wait_until(lambda: not is_any_session_open(cluster))


def test_session_stays_open_after_the_clients_block_until_slow_work_ends(cluster, step):
    """The program stops its thread only after the block, so the block must neither hang nor release
    the hold.
    """
    threads, states = set(threading.enumerate()), []

    def work():
        with client.work_queue("/q").get():
            step.run()
            with pytest.raises(errors.MisuseError, match="stop_timeout_s"):
                client.counter("/c").add()

    with ThreadPoolExecutor() as pool:
        with blocking_client(cluster, 0.01) as client:
            client.on_state(states.append)
            client.work_queue("/q").put(b"")
            working = pool.submit(work)
            step.began.wait()
        wait_until(lambda: states)
        assert is_any_session_open(cluster)
        step.may_end.set()
        working.result()
    wait_until(lambda: set(threading.enumerate()) <= threads)
    assert states == [client.state] == [ConnectionState.CLOSED]
    assert not is_any_session_open(cluster)
    with client:
        assert client.work_queue("/q").size() == 0, "the job's acknowledgement was refused"


@pytest.mark.slow
@pytest.mark.parametrize("error", [None, OSError, KeyboardInterrupt])
def test_lock_is_kept_for_a_thread_pool_call_only_after_keyboard_interrupt(cluster, step, error):
    """The lock's block must still exit, because this program stops the call only afterwards."""
    submit = ThreadPoolExecutor.submit
    with ThreadPoolExecutor() as pool, blocking_client(cluster) as client:
        lock = client.lock("/r")
        with contextlib.suppress(OSError, KeyboardInterrupt), lock as hold:
            working = pool.submit(step.run)
            if error:
                raise error
        assert (lock.holder() is not None) == (error is KeyboardInterrupt)
        step.may_end.set()
        working.result()
        with lock:
            assert not hold.is_held
    assert ThreadPoolExecutor.submit is submit
    assert not hasattr(submit, "__wrapped__")


def test_pool_worker_counts_as_busy_before_it_has_picked_up_the_call(monkeypatch):
    """Otherwise, from Python 3.13, Ctrl-C would release the lock although the call is about to run.

    A second such call, a minute later, must not be mistaken for the first and ignored as too old.
    """
    with ThreadPoolExecutor(1) as pool:
        worker = pool.submit(threading.current_thread).result()
        interval_s = sys.getswitchinterval()
        wait_until(lambda: worker not in busy_threads())
        for now_s in (time.monotonic() - 60, time.monotonic()):
            with monkeypatch.context() as patch:  # The worker gets no turn, as on a busy machine.
                patch.setattr(time, "sleep", lambda _: None)
                patch.setattr(executors, "time", SimpleNamespace(monotonic=partial(float, now_s)))
                sys.setswitchinterval(HANG_AFTER_S)
                may_end = threading.Event()
                try:
                    call = pool.submit(may_end.wait)
                    assert worker in busy_threads()
                finally:
                    may_end.set()
                    call.result()  # The worker now runs until it waits for its next call.
                    sys.setswitchinterval(interval_s)
        wait_until(lambda: worker not in busy_threads())


@pytest.mark.parametrize("is_pool", [False, True])
def test_lock_is_kept_beyond_stop_timeout_after_keyboard_interrupt(cluster, caplog, step, is_pool):
    """For a pool's call, it is kept even if the program continues. For a plain thread, it is kept
    while the interrupt is being handled.
    """

    def check():
        wait_until(lambda: "is still running" in caplog.text)
        assert "releasing" not in caplog.text
        assert lock.holder() is not None
        step.may_end.set()
        wait_until(lambda: lock.holder() is None)

    with ThreadPoolExecutor() as pool, blocking_client(cluster, 0.2) as client:
        try:
            with (lock := client.lock("/r")):
                pool.submit(step.run) if is_pool else threading.Thread(target=step.run).start()
                raise KeyboardInterrupt
        except KeyboardInterrupt:
            if not is_pool:
                check()
        if is_pool:
            check()


@pytest.mark.parametrize("queued", ["shutdown", "older call", "own call"])
def test_queued_pool_call_keeps_a_lock_only_if_it_was_submitted_under_the_lock(
    cluster, step, queued
):
    """A pool that is shut down has a marker in its queue, which must not be mistaken for a new
    call.
    """
    with ThreadPoolExecutor(1) as pool, blocking_client(cluster, math.inf) as client:
        pool.submit(step.run)
        step.began.wait()
        if queued == "shutdown":
            pool.shutdown(wait=False)
        elif queued == "older call":
            pool.submit(int)
        with contextlib.suppress(SystemExit), (lock := client.lock("/r")):
            if queued == "own call":
                pool.submit(int)
            raise SystemExit(2)
        is_held = lock.holder() is not None
        step.may_end.set()
    assert is_held == (queued == "own call")


def test_idle_thread_pool_does_not_keep_a_lock_after_keyboard_interrupt(cluster):
    """The pool's threads stay alive until the process exits."""
    with ThreadPoolExecutor() as pool, blocking_client(cluster, math.inf) as client:
        with contextlib.suppress(KeyboardInterrupt), client.lock("/r"):
            pool.submit(int).result()
            raise KeyboardInterrupt
        assert client.lock("/r").acquire(HANG_AFTER_S)


def test_explicit_close_keeps_the_session_open_until_interrupted_work_ends(cluster, step):
    """A ``close()`` in a ``finally`` clause runs immediately after the lock's block."""
    with ThreadPoolExecutor() as pool:
        client = blocking_client(cluster, 0.01).start()
        with contextlib.suppress(KeyboardInterrupt), client.lock("/r"):
            pool.submit(step.run)
            raise KeyboardInterrupt
        client.close()
        wait_until(lambda: client.state is ConnectionState.CLOSED)
        assert is_any_session_open(cluster)
        step.may_end.set()
    wait_until(lambda: not is_any_session_open(cluster))
    client.close()


def read_view(client):
    """Wait for a member that never joins."""
    with client.group("/g").view() as view:
        view.wait_changed()


def read_cache(client):
    """Follow a tree that never changes."""
    with client.tree_cache("/t") as cache:
        list(cache.changes())


@pytest.mark.parametrize(
    ("wait", "error"),
    [
        (lambda client: client.watch("/w").next(), errors.ConnectionLostError),
        (read_view, errors.ConnectionLostError),
        (lambda client: (it := client.barrier("/b"), it.create(), it.wait()), errors.CoordError),
        (lambda client: client.double_barrier("/d", 2).enter(), errors.ConnectionLostError),
        (read_cache, None),
        (lambda client: list(client.election("/e", "me").leaders()), None),
    ],
)
def test_client_exit_interrupts_a_lock_holder_that_waits_for_a_change(cluster, wait, error):
    """The wait ends as it would on ``close()``. Otherwise the exit and the thread would wait for
    each other.
    """
    began = threading.Event()

    def work():
        with client.lock("/r") as hold:
            began.set()
            with pytest.raises(error) if error else contextlib.nullcontext():
                wait(client)
            client.transaction().add(hold.guard()).commit()

    with ThreadPoolExecutor() as pool:
        with blocking_client(cluster) as client:
            working = pool.submit(work)
            began.wait()
        with contextlib.closing(client):
            working.result(HANG_AFTER_S)


def test_the_wait_for_slow_work_ends_under_a_frozen_clock(cluster, monkeypatch, step):
    """Otherwise the exit from the client's block would hang under freezegun."""
    with ThreadPoolExecutor() as pool:
        with monkeypatch.context() as patches, blocking_client(cluster, 0.01) as client:
            working = pool.submit(client.election("/r", "me").run, step.run)
            step.began.wait()
            patches.setattr("time.monotonic", lambda now=time.monotonic(): now)  # noqa: B008
        step.may_end.set()
        working.result()
    client.close()


@pytest.mark.parametrize("is_checked", [False, True])
def test_job_is_acked_at_client_exit_only_if_it_did_not_see_is_held_turn_false(cluster, is_checked):
    """A job that saw ``is_held`` turn False may have stopped early. No further job begins."""
    began = threading.Event()

    def consume(queue):
        with contextlib.suppress(errors.GuardError), queue.get() as job:
            began.set()
            probe.wait_lost()
            assert not (is_checked and job.is_held)
            with pytest.raises(OperationCancelledError):
                queue.get()

    with ThreadPoolExecutor() as pool, blocking_client(cluster) as client:
        queue, probe = client.work_queue("/q"), client.lock("/probe").acquire()
        queue.put(b"")
        consuming = pool.submit(consume, queue)
        began.wait()
    consuming.result()
    with blocking_client(cluster) as client:
        job = client.work_queue("/q").get_nowait()
        assert (job and job.attempt) == (1 if is_checked else None)


@pytest.mark.slow
def test_warning_about_a_slow_scheduled_run_names_the_thread_of_the_run(cluster, step, caplog):
    """The run does not execute on the thread that called ``run_forever``."""
    names = []

    def work(run):
        names.append(threading.current_thread().name)
        step.run(run)

    with ThreadPoolExecutor() as pool:
        with blocking_client(cluster, 0.1) as client:
            pool.submit(client.scheduler("/r", every_s=1, drain_s=0).run_forever, work)
            assert step.began.wait(HANG_AFTER_S)
        wait_until(lambda: "is still running" in caplog.text)
        step.may_end.set()
    assert f"(thread {names[0]}) is still running" in caplog.text
    wait_until(lambda: not is_any_session_open(cluster))
