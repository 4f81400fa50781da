"""``run_now`` starts one run, or withdraws its request and raises an error with the reason."""

from __future__ import annotations

import asyncio
import contextlib
import threading

import pytest

from coord.model.acl import CREATE, READ, Acl
from coord.model.causes import Cause
from coord_client import Scheduler, connect, errors, sync
from coord_client.recipes.scheduling.history import History
from tests.client.scheduling import copy_of, fail, history, succeed
from tests.support.client.helpers import client_of
from tests.support.client.virtual import fast_in_virtual_time

HOUR = {"every_s": 3_600}


def job(client):
    """Return a scheduler for the job, as used by a program that does not run it."""
    return Scheduler(client, "/job", **HOUR)


@pytest.mark.slow
@pytest.mark.usefixtures("wall_clock", "for_hours")
@fast_in_virtual_time
async def test_each_run_now_starts_one_run_and_the_schedule_continues(cluster):
    """The first request comes while the schedulers are starting, and the next in the same
    second.
    """
    tokens = []

    async def work(run):
        tokens.append(run.token)

    async with copy_of(cluster, work, **HOUR) as client, copy_of(cluster, work, **HOUR):
        answers = [await job(client).run_now() for _ in range(3)]
        await asyncio.sleep(3_000)
        runs = await job(client).history()
    assert [run.scheduled for run in runs] == [*(run.scheduled for run in answers), 3_600]
    assert [run.is_manual for run in runs] == [True, True, True, False]
    assert {run.status for run in runs} == {"succeeded"}
    assert len(tokens) == len(set(tokens)) == 4


@pytest.mark.slow
@pytest.mark.usefixtures("wall_clock")
@fast_in_virtual_time
async def test_run_now_does_not_displace_a_scheduled_run(cluster):
    """If a run is due every second, the next scheduled run satisfies the request."""
    async with copy_of(cluster, succeed) as client:
        for _ in range(10):
            await asyncio.sleep(0.7)
            assert (await job(client).run_now()).host
    assert {run.status for run in await history(cluster)} == {"succeeded"}


@pytest.mark.slow
@pytest.mark.usefixtures("wall_clock")
@fast_in_virtual_time
async def test_concurrent_run_now_calls_share_a_run_even_if_the_first_times_out(cluster):
    """The shared run starts after the active run has ended."""
    async with copy_of(cluster, lambda _: asyncio.sleep(20), **HOUR) as client:
        await job(client).run_now()
        first = asyncio.create_task(job(client).run_now(5))
        await asyncio.sleep(1)
        second, third = await asyncio.gather(job(client).run_now(60), job(client).run_now(60))
        with pytest.raises(errors.OperationTimeoutError, match="earlier run is still active"):
            await first
        await asyncio.sleep(60)
        runs = await job(client).history()
    assert second.scheduled == third.scheduled == runs[1].scheduled >= runs[0].scheduled + 20
    assert len(runs) == 2


@pytest.mark.usefixtures("wall_clock")
@fast_in_virtual_time
async def test_run_now_does_not_wait_for_the_active_run_with_allow_overlap(cluster):
    async with copy_of(cluster, lambda run: run.wait_lost(), allow_overlap=True, **HOUR) as client:
        await job(client).run_now()
        await job(client).run_now()
        assert [run.status for run in await job(client).history()] == ["running"] * 2


@pytest.mark.usefixtures("wall_clock")
@pytest.mark.parametrize("is_cancelled", [False, True])
@fast_in_virtual_time
async def test_run_now_that_times_out_or_is_cancelled_never_starts_a_run(cluster, is_cancelled):
    """A scheduler that starts later must not find the request, although the caller's session is
    still open.
    """
    async with copy_of(cluster, succeed, **HOUR):
        await asyncio.sleep(1)
    async with client_of(cluster) as client:
        with pytest.raises(TimeoutError) as raised:
            await asyncio.wait_for(job(client).run_now(5), 1 if is_cancelled else None)
        if not is_cancelled:
            assert raised.value.definite
            assert raised.value.cause == Cause.WITHDRAWN
            assert "no process started a run of /job within 5 s" in str(raised.value)
        async with copy_of(cluster, succeed, **HOUR):
            await asyncio.sleep(10)
        assert await job(client).history() == []


@fast_in_virtual_time
async def test_run_now_on_a_missing_job_raises_and_creates_nothing(cluster):
    async with client_of(cluster) as client:
        with pytest.raises(errors.NoNodeError, match="there is no cron job at /job"):
            await job(client).run_now()
        assert await client.children("/") == ["zookeeper"]


@pytest.mark.usefixtures("wall_clock")
@pytest.mark.parametrize("fault", ["expiry", "outage"])
@fast_in_virtual_time
async def test_pending_run_now_survives_an_expiry_and_times_out_in_an_outage(cluster, fault):
    """In an outage the outcome is unknown, so the error is not definite."""
    async with (
        copy_of(cluster, lambda _: asyncio.sleep(10), **HOUR),
        client_of(cluster) as client,
    ):
        first = await job(client).run_now()
        asking = asyncio.create_task(job(client).run_now(30))
        await asyncio.sleep(1)
        if fault == "expiry":
            cluster.expire(client.session_id)
            assert (await asking).scheduled > first.scheduled
        else:
            for host in cluster.connect_string.split(","):
                cluster.kill(host)
            with pytest.raises(errors.OperationTimeoutError, match="may still run") as raised:
                await asking
            assert not raised.value.definite


@pytest.mark.usefixtures("wall_clock")
@fast_in_virtual_time
async def test_failing_scheduler_serves_run_now_only_if_it_is_the_only_one(cluster):
    """An operator's second attempt should go to another scheduler."""
    async with copy_of(cluster, fail, identity="broken", **HOUR) as client:
        hosts = [(await job(client).run_now()).host for _ in range(2)]
        async with copy_of(cluster, succeed, identity="healthy", **HOUR):
            hosts += [(await job(client).run_now()).host for _ in range(5)]
    assert hosts == ["broken"] * 2 + ["healthy"] * 5


@pytest.mark.slow
@pytest.mark.usefixtures("wall_clock")
@pytest.mark.parametrize("keep", [1, 50])
@fast_in_virtual_time
async def test_schedulers_that_all_fail_serve_run_now_in_turns(cluster, keep):
    """Otherwise a scheduler that has recovered might never get a request."""
    async with contextlib.AsyncExitStack() as stack:
        for name in "abc":
            copy = copy_of(cluster, fail, identity=name, keep=keep, **HOUR)
            client = await stack.enter_async_context(copy)
        hosts = []
        for _ in range(9):
            await asyncio.sleep(5)
            hosts.append((await job(client).run_now()).host)
    assert sorted(hosts[:3]) == ["a", "b", "c"]
    assert hosts == hosts[:3] * 3


@pytest.mark.slow
@pytest.mark.parametrize("permissions", [READ, READ | CREATE])
async def test_run_now_reports_the_true_outcome_without_create_or_delete_permission(
    coord_cluster, permissions
):
    """A caller that cannot delete its request must not get an error claiming that it was
    withdrawn.
    """
    async with connect(coord_cluster.hosts) as client:
        await client.create("/job", b"coord recipe cron")
        await client.create("/job/history", History("@every 3600s", "UTC").encode())
        await client.set_acl("/job", [Acl(permissions, "world", "anyone")])
        if permissions == READ:
            with pytest.raises(errors.NoAuthError, match="the ACL of /job"):
                await job(client).run_now()
        else:
            with pytest.raises(errors.OperationTimeoutError, match="it may run until") as raised:
                await job(client).run_now(3)
            assert not raised.value.definite


def test_blocking_run_now_works_while_another_thread_runs_the_same_scheduler(coord_cluster):
    seen = []
    with sync.connect(coord_cluster.hosts) as client:
        scheduler = client.scheduler("/job", cron="@yearly", identity="me", drain_s=60)
        thread = threading.Thread(target=scheduler.run_forever, args=[seen.append])
        thread.start()
        try:
            run = scheduler.run_now(timeout_s=60)
        finally:
            scheduler.cancel()
            thread.join()
        with pytest.raises(errors.OperationTimeoutError, match="no process started a run"):
            scheduler.run_now(timeout_s=0.2)
    assert (run.host, [each.due.timestamp() for each in seen]) == ("me", [run.scheduled])
