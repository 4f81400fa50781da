"""A request for a run starts one run, or is withdrawn with an error that says why."""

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
    """The job, as a program sees it that does not run it."""
    return Scheduler(client, "/job", **HOUR)


@pytest.mark.slow
@pytest.mark.usefixtures("wall_clock", "for_hours")
@fast_in_virtual_time
async def test_each_request_starts_one_run_and_the_schedule_goes_on(cluster):
    """The first request comes while the copies are starting, and the next in the same second."""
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
async def test_requests_displace_no_due_run(cluster):
    """If every second has a run, the next one answers the request."""
    async with copy_of(cluster, succeed) as client:
        for _ in range(10):
            await asyncio.sleep(0.7)
            assert (await job(client).run_now()).host
    assert {run.status for run in await history(cluster)} == {"succeeded"}


@pytest.mark.slow
@pytest.mark.usefixtures("wall_clock")
@fast_in_virtual_time
async def test_concurrent_callers_share_a_run_even_if_the_first_gives_up(cluster):
    """They wait for the active run to end."""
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
async def test_a_request_does_not_wait_if_runs_may_overlap(cluster):
    """The first run is still active."""
    async with copy_of(cluster, lambda run: run.wait_lost(), allow_overlap=True, **HOUR) as client:
        await job(client).run_now()
        await job(client).run_now()
        assert [run.status for run in await job(client).history()] == ["running"] * 2


@pytest.mark.usefixtures("wall_clock")
@pytest.mark.parametrize("is_cancelled", [False, True])
@fast_in_virtual_time
async def test_a_request_that_no_copy_takes_never_runs(cluster, is_cancelled):
    """A copy that starts later must not find it, although the caller's session is still open."""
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
async def test_a_request_creates_no_job(cluster):
    """A mistyped path is named as such."""
    async with client_of(cluster) as client:
        with pytest.raises(errors.NoNodeError, match="there is no cron job at /job"):
            await job(client).run_now()
        assert await client.children("/") == ["zookeeper"]


@pytest.mark.usefixtures("wall_clock")
@pytest.mark.parametrize("fault", ["expiry", "outage"])
@fast_in_virtual_time
async def test_a_waiting_request_and_a_fault(cluster, fault):
    """It outlives its session. Without a cluster, the caller cannot know what became of it."""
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
async def test_a_broken_copy_takes_a_request_only_if_it_is_alone(cluster):
    """An operator's second try goes to another copy."""
    async with copy_of(cluster, fail, identity="broken", **HOUR) as client:
        hosts = [(await job(client).run_now()).host for _ in range(2)]
        async with copy_of(cluster, succeed, identity="healthy", **HOUR):
            hosts += [(await job(client).run_now()).host for _ in range(5)]
    assert hosts == ["broken"] * 2 + ["healthy"] * 5


@pytest.mark.slow
@pytest.mark.usefixtures("wall_clock")
@pytest.mark.parametrize("keep", [1, 50])
@fast_in_virtual_time
async def test_copies_that_all_fail_take_requests_in_turns(cluster, keep):
    """Their waits were equal between two due times, so one that had recovered got no request."""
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
async def test_a_caller_with_too_few_permissions(coord_cluster, permissions):
    """One that could not delete its request was told that it had been withdrawn."""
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


def test_blocking_client(coord_cluster):
    """One object can run the job on one thread, and ask for a run on another."""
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
