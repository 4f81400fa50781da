"""No scheduled run starts twice, the history covers every due time, and a clean shutdown loses no
run.
"""

from __future__ import annotations

import asyncio
import contextlib
import inspect
import random
import sys
import threading

import pytest

from coord.model import requests as rq
from coord.model.acl import ALL, Acl
from coord.model.paths import QUOTA
from coord_client import Scheduler, errors, sync
from tests.client.scheduling import copy_of, history, succeed
from tests.support.client.helpers import client_of, until
from tests.support.client.virtual import fast_in_virtual_time
from tests.support.polling import wait_until


@pytest.fixture
def slow_replies(cluster):
    """Delay replies, so that a scheduler can be stopped in the middle of claiming a run."""
    cluster.reply_delay_s = 0.02


@pytest.mark.slow
@pytest.mark.usefixtures("slow_replies")
@pytest.mark.parametrize("ending", ["cancel", "block", "crash"])
@fast_in_virtual_time
async def test_no_run_starts_twice_if_all_schedulers_are_replaced_at_any_phase_of_a_run(
    cluster, wall_clock, ending
):
    """Each replacement comes 20 ms later in the second, from before the claim to after
    the release.
    """
    started, finished, copies, dice = [], [], [], random.Random(0)

    async def work(run):
        started.append((run.due.timestamp(), run.token))
        await asyncio.sleep(0.05)
        finished.append(run.due.timestamp())

    async def add_copy():
        stack, copy = contextlib.AsyncExitStack(), copy_of(cluster, work, cancels=ending != "block")
        copies.append((stack, await stack.enter_async_context(copy)))

    for phase in range(15):
        while len(copies) < 3:
            await add_copy()
        await asyncio.sleep(2 - wall_clock() % 1 + phase * 0.02 - 0.01)
        # All three end at once, because any of them may be the one with the claim.
        old, copies[:] = copies[:], []
        if ending == "crash":
            for _, client in old:
                expiry = dice.uniform(0.5, 3), cluster.expire_silently, client.session_id
                asyncio.get_running_loop().call_later(*expiry)
            await asyncio.gather(*(client.abandon() for _, client in old))
        await asyncio.gather(add_copy(), *(stack.aclose() for stack, _ in old))
    await asyncio.sleep(5)
    await copies[0][0].aclose()

    runs = await history(cluster)
    times, tokens = map(list, zip(*started, strict=True))
    assert (times, tokens) == (sorted(set(times)), sorted(set(tokens)))
    succeeded = [run.scheduled for run in runs if run.status == "succeeded"]
    assert set(succeeded) <= set(finished) <= set(times) <= {it.scheduled for it in runs if it.host}
    expected = {"succeeded", "lost", "skipped"} if ending == "crash" else {"succeeded"}
    assert {run.status for run in runs} == expected
    assert runs[-1].status == "succeeded"


@pytest.mark.slow
@pytest.mark.usefixtures("wall_clock")
@pytest.mark.parametrize(
    "kind", [ValueError, TimeoutError, errors.NoAuthError, asyncio.CancelledError]
)
@fast_in_virtual_time
async def test_failed_run_is_logged_and_recorded(cluster, caplog, kind):
    """The schedule continues, even after an exception type that the scheduler handles specially
    itself.
    """
    failures = [kind("x" * 2_000_000 if kind is ValueError else "x")]

    async def work(_):
        if failures:
            raise failures.pop()

    async with copy_of(cluster, work):
        await asyncio.sleep(2.75)
    first, second = await history(cluster)
    assert (first.status, second.status) == ("failed", "succeeded")
    assert kind.__name__ in first.detail
    assert [bool(it.exc_info) for it in caplog.records if "failed" in it.message] == [True]


@pytest.mark.slow
@pytest.mark.usefixtures("wall_clock")
@pytest.mark.parametrize("cause", ["shutdown", "timeout", "expiry"])
@fast_in_virtual_time
async def test_a_run_that_is_slow_to_stop_overlaps_no_other(cluster, cause):
    """The run's guard stays valid until it has stopped, unless its session has expired."""
    steps = []

    async def work(run):
        steps.append("start")
        if len(steps) == 1:
            with contextlib.suppress(asyncio.CancelledError):
                await asyncio.Event().wait()
            await asyncio.sleep(3)
            try:
                await client.transaction().add(run.guard()).commit()
                steps.append(("written", run.is_held))
            except errors.TransactionError:
                steps.append(("fenced", run.is_held))

    async with copy_of(cluster, work, max_runtime_s=1 if cause == "timeout" else None) as client:
        await until(lambda: steps)
        if cause == "expiry":
            cluster.expire(client.session_id)
        await asyncio.sleep(8)
    assert steps[1] == ("fenced" if cause == "expiry" else "written", False)
    statuses = [run.status for run in await history(cluster)]
    assert statuses[:2] == ["timed_out" if cause == "timeout" else "stopped", "skipped"]


@pytest.mark.usefixtures("wall_clock")
@fast_in_virtual_time
async def test_run_forever_raises_a_permanent_error(cluster):
    """Otherwise the scheduler would log one warning and never run the job."""
    async with client_of(cluster) as client, asyncio.timeout(10):
        scheduler = Scheduler(client, "/job", every_s=1, acl=[Acl(ALL, "auth", "")])
        with pytest.raises(errors.InvalidAclError):
            await scheduler.run_forever(succeed)


@pytest.mark.usefixtures("wall_clock")
@fast_in_virtual_time
async def test_the_schedule_continues_after_a_full_quota(cluster, caplog):
    cluster.create(f"{QUOTA}/job")
    cluster.create(limits := f"{QUOTA}/job/zookeeper_limits", b"countHardLimit=3")
    cluster.create(f"{QUOTA}/job/zookeeper_stats")
    async with copy_of(cluster, succeed):
        await asyncio.sleep(3)
        cluster.remove(limits)
        await asyncio.sleep(3)
    assert "retrying" in caplog.text
    assert (await history(cluster))[-1].status == "succeeded"


@pytest.mark.usefixtures("wall_clock")
@fast_in_virtual_time
async def test_a_result_that_is_permanently_refused_does_not_block_later_runs(cluster, caplog):
    async def work(_):
        if not refused:
            refused.append(True)
            cluster.refusals(rq.Multi).append(errors.TooLargeError("refused"))

    refused = []
    async with copy_of(cluster, work):
        await asyncio.sleep(4)
    assert "cannot record the result" in caplog.text
    assert (await history(cluster))[-1].status == "succeeded"


@pytest.mark.usefixtures("wall_clock")
@fast_in_virtual_time
async def test_second_scheduler_on_the_same_client_and_path_is_rejected(cluster):
    """It would mistake the first one's run for an abandoned claim, and delete it."""
    async with copy_of(cluster, lambda run: run.wait_lost()) as client:
        await asyncio.sleep(2)
        with pytest.raises(errors.MisuseError, match="already runs a schedule at /job"):
            await Scheduler(client, "/job", every_s=1).run_forever(lambda run: run.wait_lost())


@pytest.mark.slow
@pytest.mark.usefixtures("wall_clock")
@fast_in_virtual_time
async def test_only_cron_expressions_need_the_cron_extra_installed(cluster, monkeypatch):
    """An interval counts from the epoch. The virtual clock starts at 1,000."""
    monkeypatch.setitem(sys.modules, "cronsim", None)
    async with copy_of(cluster, lambda _: asyncio.sleep(0), every_s=90.0) as client:
        await asyncio.sleep(200)
        runs = await Scheduler(client, "/job", every_s=90).history()
        assert [run.scheduled for run in runs] == [1_080, 1_170]
        with pytest.raises(errors.ConfigError, match="extra 'cron'"):
            Scheduler(client, "/job", cron="@daily")


@pytest.mark.usefixtures("wall_clock")
@pytest.mark.parametrize("after_s", [0.5, 1.5], ids=["idle", "active"])
@pytest.mark.parametrize("is_outage", [False, True])
@fast_in_virtual_time
async def test_scheduler_leaves_no_task_after_its_client_is_closed(cluster, after_s, is_outage):
    async with copy_of(cluster, lambda _: asyncio.Event().wait(), cancels=False) as client:
        await asyncio.sleep(after_s)
        if is_outage:
            for host in cluster.connect_string.split(","):
                cluster.kill(host)
            await asyncio.sleep(1)
        else:
            await client.close()
            await asyncio.sleep(1)  # An explicit close does not wait for work.
    assert asyncio.all_tasks() == {asyncio.current_task()}


@pytest.mark.parametrize(
    ("name", "value"),
    [
        *(("every_s", value) for value in (None, 0, 0.5, "1")),
        *(("cron", "@daily"), ("timezone", "Mars"), ("timezone", 1), ("identity", ""), ("keep", 0)),
        ("timezone", "Europe\\Paris"),  # Windows found that file, but Linux does not.
        *(("max_delay_s", 0), ("max_runtime_s", "1"), ("drain_s", float("nan"))),
    ],
)
@fast_in_virtual_time
async def test_invalid_option_raises_an_error_that_names_it(cluster, name, value):
    with pytest.raises(errors.BadArgumentsError, match=name):
        Scheduler(client_of(cluster), "/job", **{"every_s": 1, name: value})


def test_blocking_and_async_schedulers_have_the_same_options_and_defaults():
    ours, theirs = (
        inspect.signature(it).parameters for it in (Scheduler, sync.SyncClient.scheduler)
    )
    assert list(ours.values())[1:] == list(theirs.values())[1:]


@pytest.mark.slow
def test_sys_exit_fails_only_one_blocking_run_and_cancel_lets_a_run_finish(coord_cluster):
    seen = []

    def work(run):
        seen.append(run.due.timestamp())
        if len(seen) == 1:
            sys.exit(3)
        scheduler.cancel()
        assert not run.wait_lost(timeout_s=0.1)
        client.transaction().add(run.guard()).commit()

    with sync.connect(coord_cluster.hosts) as client:
        scheduler = client.scheduler("/job", cron="* * * * * *", identity="me", drain_s=60)
        assert scheduler.history() == []
        scheduler.run_forever(work)
        runs = [(it.scheduled, it.status) for it in scheduler.history() if it.host == "me"]
    assert runs == list(zip(seen, ["failed", "succeeded"], strict=True))


@pytest.mark.slow
@pytest.mark.usefixtures("wall_clock", "slow_replies")
@pytest.mark.parametrize("is_restarted", [False, True])
@fast_in_virtual_time
async def test_run_is_not_marked_lost_while_its_result_is_slow_to_save(
    cluster, caplog, is_restarted
):
    """The run's znode must not be deleted as an abandoned claim in the meantime."""
    seen = set()

    async def slow_update(*arguments):
        await asyncio.sleep(20)
        return await update(*arguments)

    async with client_of(cluster) as client:
        update, client.update = client.update, slow_update
        scheduler = Scheduler(client, "/job", every_s=1)
        task = asyncio.create_task(scheduler.run_forever(succeed))
        for second in range(30):
            await asyncio.sleep(1)
            seen |= {run.status for run in await scheduler.history()}
            if is_restarted and second == 2:
                task.cancel()
                await asyncio.wait([task])
                task = asyncio.create_task(scheduler.run_forever(succeed))
    assert "succeeded" in seen
    assert "lost" not in seen
    assert "its znode was deleted" not in caplog.text


@pytest.mark.slow
def test_blocking_runs_share_a_thread_unless_it_hangs(coord_cluster):
    """A new thread for each run would leak a database connection each time."""
    threads, woken, is_held = [], threading.Event(), []

    def work(run):
        threads.append(threading.current_thread())
        if len(threads) == 1:
            raise ValueError("the thread survives this")
        if len(threads) == 2:
            woken.wait()
            is_held.append(run.is_held)
        elif len(threads) == 4:
            scheduler.cancel()

    with sync.connect(coord_cluster.hosts, stop_timeout_s=0.1) as client:
        scheduler = client.scheduler("/job", every_s=1, max_runtime_s=2)
        scheduler.run_forever(work)
        runs = [run.status for run in scheduler.history() if run.host]
        woken.set()
        wait_until(lambda: not any(thread.is_alive() for thread in threads))
    assert threads[0] is threads[1] is not threads[2] is threads[3]
    assert (runs[:4], is_held) == (["failed", "timed_out", "succeeded", "succeeded"], [False])
