"""One broken scheduler process (a copy) never stops a job, and the safeguards skip no run."""

from __future__ import annotations

import asyncio
import contextlib
import itertools
import math

import pytest

from coord_client import errors
from coord_client._holds.work import signal_check
from tests.client.scheduling import StuckPool, copy_of, fail, history, ignore_cancellation, succeed
from tests.support.client.helpers import until
from tests.support.client.virtual import fast_in_virtual_time, now_ms

pytestmark = pytest.mark.usefixtures("wall_clock", "for_hours")


def statuses(runs):
    """The status of each due time."""
    return [run.status for run in runs for _ in range(run.count)]


@contextlib.contextmanager
def alarm():
    """An event that wakes hung runs, at the latest when the block ends."""
    woken = asyncio.Event()
    try:
        yield woken
    finally:
        woken.set()


# --- a run that hangs -----------------------------------------------------------------------------


@pytest.mark.slow
@pytest.mark.parametrize("is_alone", [False, True])
@pytest.mark.parametrize("expires", [False, True])
@fast_in_virtual_time
async def test_hung_run_is_marked_timed_out_and_fenced(cluster, caplog, is_alone, expires):
    """Otherwise it would stay ``running``, and every later run would be skipped. If it resumes, its
    record does not change.
    """
    steps = []

    async def work(run):
        if not steps:
            steps.append("hung")
            await ignore_cancellation(woken)
            with pytest.raises(errors.TransactionError):
                await client.transaction().add(run.guard()).commit()
            steps.append(("fenced", run.is_held))

    async with contextlib.AsyncExitStack() as stack:
        client = await stack.enter_async_context(copy_of(cluster, work, max_runtime_s=2))
        woken = stack.enter_context(alarm())
        await until(lambda: steps)
        if expires:
            cluster.expire(client.session_id)
        if not is_alone:
            await stack.enter_async_context(copy_of(cluster, succeed))
        await asyncio.sleep(60)
        before = await history(cluster)
        woken.set()
        await asyncio.sleep(5)
    assert steps == ["hung", ("fenced", False)]
    assert (before[0].status, statuses(before)[-10:-1]) == ("timed_out", ["succeeded"] * 9)
    assert (await history(cluster))[0] == before[0]
    assert "later runs may overlap it" in caplog.text


@pytest.mark.slow
@pytest.mark.parametrize("stop_timeout_s", [0, 20, math.inf])
@pytest.mark.parametrize("is_call", [False, True], ids=["task", "call"])
@fast_in_virtual_time
async def test_a_hung_run_keeps_its_hold_for_the_stop_timeout(
    cluster, caplog, is_call, stop_timeout_s
):
    """The scheduler and the client both wait for an executor call, but their waits do not
    add up.
    """
    options = {"every_s": 1_001, "max_runtime_s": 2, "stop_timeout_s": stop_timeout_s}

    async def work(run):
        await (pool.hang(run) if is_call else ignore_cancellation(woken))

    async with copy_of(cluster, work, **options) as client:
        with alarm() as woken, StuckPool() as pool:
            await asyncio.sleep(2.9 + min(stop_timeout_s, 500))
            assert await client.exists("/job/run-1001")
            await asyncio.sleep(0.2)
            assert bool(await client.exists("/job/run-1001")) == (stop_timeout_s == math.inf)
        await asyncio.sleep(1)
    assert statuses(await history(cluster)) == ["timed_out"]
    (warning,) = caplog.messages
    assert ("print() in an executor" in warning) == (is_call and stop_timeout_s < math.inf)


@pytest.mark.parametrize("has_returned", [False, True])
@fast_in_virtual_time
async def test_close_logs_an_abandoned_executor_call_that_will_delay_the_exit(
    cluster, caplog, has_returned
):
    """Otherwise the process would hang without explanation, long after the run was abandoned."""
    with StuckPool() as pool:
        async with copy_of(cluster, pool.hang, every_s=1_001, max_runtime_s=2):
            await asyncio.sleep(60)
            if has_returned:
                pool.calls.pop().set_result(None)
    assert caplog.text.count("abandoned calls have returned: print()") == (not has_returned)


@fast_in_virtual_time
async def test_run_that_stops_at_once_is_not_reported_as_hung_with_a_zero_stop_timeout(
    cluster, caplog
):
    async with copy_of(cluster, lambda run: run.wait_lost(), max_runtime_s=0.1, stop_timeout_s=0):
        await asyncio.sleep(5.9)
    assert [(run.status, run.detail) for run in await history(cluster)] == [("timed_out", None)] * 5
    assert "later runs may overlap it" not in caplog.text


@fast_in_virtual_time
async def test_long_run_without_max_runtime_keeps_its_hold(cluster):
    """It cannot be distinguished from a hung run."""

    async def work(run):
        await asyncio.sleep(300)
        await client.transaction().add(run.guard()).commit()

    async with copy_of(cluster, work, every_s=10) as client:
        await asyncio.sleep(315)
    assert [run.status for run in await history(cluster, 10)][:2] == ["succeeded", "skipped"]


@pytest.mark.slow
@pytest.mark.parametrize("cancels", [False, True], ids=["shutdown", "cancellation"])
@fast_in_virtual_time
async def test_hung_run_keeps_its_hold_beyond_max_runtime_only_during_a_shutdown(cluster, cancels):
    """A program that has merely cancelled its scheduler may keep running for months."""

    async def service():
        options = {"cancels": cancels, "max_runtime_s": 10}
        async with copy_of(cluster, lambda _: ignore_cancellation(woken), **options):
            await asyncio.sleep(1.5)

    with alarm() as woken:
        ending = asyncio.create_task(service())
        await asyncio.sleep(1.2)
        async with copy_of(cluster, succeed):
            await asyncio.sleep(100)
            assert ending.done() == cancels
            assert ("succeeded" in statuses(await history(cluster))) == cancels
            woken.set()
            await ending
            await asyncio.sleep(3)
    found = statuses(await history(cluster))
    assert (found[0], found[-2]) == ("stopped", "succeeded")


@pytest.mark.slow
@pytest.mark.parametrize("max_runtime_s", [None, 2])
@fast_in_virtual_time
async def test_after_a_signal_a_run_keeps_its_hold_until_its_executor_call_ends(
    cluster, max_runtime_s
):
    """The scheduler has not been stopped yet, and must not delete the run's znode as a failed
    claim.
    """
    signals = []
    signal_check.set(lambda: bool(signals))

    async def work(run):
        await (succeed(run) if pool.calls else asyncio.wait_for(pool.hang(run), 3))

    async with copy_of(cluster, work, max_runtime_s=max_runtime_s):
        with StuckPool() as pool:
            await asyncio.sleep(1.5)
            signals.append("SIGTERM")
            await asyncio.sleep(60)
            assert "succeeded" not in statuses(await history(cluster))
        await asyncio.sleep(3)
    assert statuses(await history(cluster))[-1] == "succeeded"


@pytest.mark.slow
@pytest.mark.parametrize("is_call", [False, True], ids=["task", "call"])
@fast_in_virtual_time
async def test_number_of_hung_runs_is_limited_if_every_run_hangs(cluster, is_call):
    """Each hung run may keep a database connection open. A lone scheduler must still detect a
    recovery.
    """
    hung = []

    async def work(run):
        if now_ms() < recovery_ms:
            hung.append(run)
            await (pool.hang(run) if is_call else ignore_cancellation(woken))

    recovery_ms = now_ms() + 2_000_000
    async with copy_of(cluster, work, every_s=10, max_runtime_s=1):
        with alarm() as woken, StuckPool() as pool:
            await asyncio.sleep(5_000)
            assert (await history(cluster, 10))[-2].status == "succeeded"
    assert 3 < len(hung) < 15


@pytest.mark.slow
@fast_in_virtual_time
async def test_scheduler_paused_by_hung_runs_resumes_when_their_calls_return(cluster, caplog):
    """The pause would otherwise last about as long as the fault did."""

    async def work(run):
        await (succeed if is_repaired else pool.hang)(run)

    is_repaired = False
    async with copy_of(cluster, work, every_s=10, max_runtime_s=1):
        with StuckPool() as pool:
            await asyncio.sleep(409)
        is_repaired = True
        await asyncio.sleep(30)
    assert statuses(await history(cluster, 10))[-4:] == ["skipped"] + ["succeeded"] * 3
    assert caplog.messages[-1].endswith("paused after its runs hung")
    assert (await history(cluster, 10))[-4].detail.endswith("paused after its runs hung")


@pytest.mark.slow
@fast_in_virtual_time
async def test_scheduler_stuck_in_a_lost_run_does_not_make_other_schedulers_skip_runs(cluster):
    """It cannot start a run itself, but must not record due runs as skipped."""
    async with copy_of(cluster, lambda _: ignore_cancellation(woken), ahead_s=0.2) as client:
        with alarm() as woken:
            await asyncio.sleep(1.2)
            cluster.expire(client.session_id)
            async with copy_of(cluster, succeed):
                await asyncio.sleep(20)
            assert statuses(await history(cluster))[1:20] == ["succeeded"] * 19


@pytest.mark.slow
@fast_in_virtual_time
async def test_cache_that_stalls_after_a_claim_does_not_block_other_schedulers(cluster):
    """The claimed run waits for the client's caches, and that wait must have a timeout."""
    async with copy_of(cluster, succeed, max_delay_s=3, ahead_s=0.2) as client:
        cache = asyncio.create_task(asyncio.Event().wait())
        await asyncio.sleep(0.5)
        cluster.before_multi = lambda: client.copies.add(cache, "a cache", asyncio.Event().wait)
        await asyncio.sleep(0.5)
        async with copy_of(cluster, succeed):
            await asyncio.sleep(20)
        cache.cancel()
    found = statuses(await history(cluster))
    assert (found[0], found[-10:]) == ("missed", ["succeeded"] * 10)


# --- a copy that fails ----------------------------------------------------------------------------


@pytest.mark.slow
@pytest.mark.parametrize("ahead_s", [0.2, 4, 3_600])
@pytest.mark.parametrize("every_s", [1, 60])
@pytest.mark.parametrize("work", [fail, lambda run: run.wait_lost()], ids=["fails", "times-out"])
@fast_in_virtual_time
async def test_failing_scheduler_leaves_the_runs_to_a_healthy_one(cluster, work, every_s, ahead_s):
    """Otherwise a failing scheduler whose clock is ahead would claim every run."""
    options = {"every_s": every_s, "max_runtime_s": 0.1}
    async with (
        copy_of(cluster, work, ahead_s=ahead_s, **options),
        copy_of(cluster, succeed, **options),
    ):
        await asyncio.sleep(40.5 * every_s)
    assert statuses(await history(cluster, every_s))[-30:] == ["succeeded"] * 30


@pytest.mark.slow
@pytest.mark.parametrize("ahead_s", [0, 0.2])
@fast_in_virtual_time
async def test_healthy_scheduler_that_starts_after_a_failure_gets_the_next_run(cluster, ahead_s):
    """If it delayed its claim as long as the failing one, a daily job could lose another day."""
    async with copy_of(cluster, fail, every_s=600, ahead_s=ahead_s):
        await asyncio.sleep(300)
        async with copy_of(cluster, succeed, every_s=600):
            await asyncio.sleep(1_200)
    assert statuses(await history(cluster, 600)) == ["failed", "succeeded", "succeeded"]


@pytest.mark.slow
@pytest.mark.parametrize("broken", [1, 3])
@fast_in_virtual_time
async def test_scheduler_that_has_recovered_gets_the_runs_back(cluster, broken):
    """While all schedulers fail, they take turns and every run starts."""
    recovery_ms = now_ms() + 20_000

    async def work(run):
        await (fail if now_ms() < recovery_ms else succeed)(run)

    async with contextlib.AsyncExitStack() as stack:
        for number in range(broken):
            await stack.enter_async_context(copy_of(cluster, fail, ahead_s=0.1 * (number + 1)))
        await stack.enter_async_context(copy_of(cluster, work))
        await asyncio.sleep(40.9)
    found = statuses(await history(cluster))
    assert (found[:19], found[25:40]) == (["failed"] * 19, ["succeeded"] * 15)


@pytest.mark.slow
@pytest.mark.parametrize(
    ("every_s", "max_delay_s", "ahead_s", "duration_s"),
    [(1, 60, 0, 0), (1, 1, 0, 0), (1, 60, 0, 0.9), (60, 1, 4, 0), (600, 60, 0, 1), (60, 60, 99, 0)],
)
@fast_in_virtual_time
async def test_lone_scheduler_starts_every_run_despite_failures(
    cluster, every_s, max_delay_s, ahead_s, duration_s
):
    """After a failure its runs start slightly late, and after a success they are on time again."""
    pattern, late = [False] * 5 + [True] * 10, []

    async def work(run):
        late.append(now_ms() / 1_000 - run.due.timestamp())
        await asyncio.sleep(duration_s)
        await (succeed if len(late) > 5 else fail)(run)

    async with copy_of(cluster, work, every_s=every_s, max_delay_s=max_delay_s, ahead_s=ahead_s):
        await asyncio.sleep(16.5 * every_s)
    found = statuses(await history(cluster, every_s))
    assert found[:15] == ["succeeded" if is_good else "failed" for is_good in pattern]
    assert max(late) < min(every_s, max_delay_s, 10)
    assert late[14] < 0.01


@pytest.mark.slow
@fast_in_virtual_time
async def test_scheduler_that_crashes_on_every_run_leaves_the_runs_to_a_healthy_one(cluster):
    """Its supervisor restarts it under a new name, without a memory of the failure."""

    async def restart_forever():
        for number in itertools.count():
            crash = asyncio.Event()

            async def work(run, crash=crash):
                crash.set()
                await run.wait_lost()

            options = {"every_s": 20, "ahead_s": 0.2, "identity": f"broken-{number}"}
            async with copy_of(cluster, work, **options) as client:
                await crash.wait()
                loop.call_later(10, cluster.expire_silently, client.session_id)
                await client.abandon()

    loop = asyncio.get_running_loop()
    supervisor = asyncio.create_task(restart_forever())
    await asyncio.sleep(1)
    async with copy_of(cluster, succeed, every_s=20):
        await asyncio.sleep(210)
    supervisor.cancel()
    await asyncio.wait([supervisor])
    assert statuses(await history(cluster, 20)) == ["lost"] + ["succeeded"] * 9
