"""A job that keeps failing, or that kills its worker, does not harm the other jobs of its queue."""

from __future__ import annotations

import asyncio
import contextlib

import pytest

from coord.model import requests as rq
from coord_client import WorkQueue
from tests.support.client.helpers import client_of
from tests.support.client.virtual import fast_in_virtual_time, in_virtual_time, now_ms


async def fail(job):
    with contextlib.suppress(KeyError):
        async with job:
            raise KeyError


async def fail_all(queue, count, times):
    """Fail the first ``count`` jobs ``times`` times. Their last backoff has just begun."""
    for _ in range(times):
        for job in [await queue.get() for _ in range(count)]:
            await fail(job)


async def drain(queue):
    """Acknowledge all available jobs, and return their data."""
    data = []
    while job := await queue.get_nowait():
        async with job:
            data.append(job.data)
    return data


async def crash(cluster, count, times, path="/q"):
    """End the session of a consumer that holds the first ``count`` jobs, ``times`` times."""
    for _ in range(times):
        async with client_of(cluster) as client:
            queue = WorkQueue(client, path)
            for _ in range(count):
                await queue.get()
            cluster.expire(client.session_id)


@contextlib.asynccontextmanager
async def running(queue, handler, concurrency):
    task = asyncio.create_task(queue.run_forever(handler, concurrency))
    try:
        yield
    finally:
        task.cancel()
        await asyncio.wait([task])


async def start_times(queue, *, work_s, watch_s):
    """Run eight jobs at once, and return the second in which each job has started."""
    began, starts = now_ms(), []

    async def handler(_):
        starts.append((now_ms() - began) // 1_000)
        await asyncio.sleep(work_s)

    async with running(queue, handler, 8):
        await asyncio.sleep(watch_s)
    return starts


@in_virtual_time
async def test_a_first_retry_keeps_its_place(cluster):
    async with client_of(cluster) as client:
        queue = WorkQueue(client, "/q")
        await queue.put_all([b"failed", b"next"])
        await fail_all(queue, 1, times=1)
        await asyncio.sleep(5)
        assert await drain(queue) == [b"failed", b"next"]


@pytest.mark.parametrize("delay_s", [0, 1])
@pytest.mark.parametrize("failing", [1, 50])
@pytest.mark.slow
@fast_in_virtual_time
async def test_later_retries_go_between_the_jobs_due_before_and_after(cluster, failing, delay_s):
    """The consumer is new, so its first page is shorter than 50 jobs."""
    async with client_of(cluster) as client:
        queue = WorkQueue(client, "/q", backoff_s=10)
        await queue.put_all([b"failed"] * failing, delay_s=delay_s)
        await fail_all(queue, failing, times=2)
        await asyncio.sleep(15)
        await queue.put_all([b"before"] * 40)
        await queue.put(b"worse priority", priority=101)
        await asyncio.sleep(10)
        await queue.put_all([b"after"] * 2)
        await queue.put(b"better priority", priority=99)
        assert await drain(WorkQueue(client, "/q")) == [
            b"better priority",
            *[b"before"] * 40,
            *[b"failed"] * failing,
            *[b"after"] * 2,
            b"worse priority",
        ]


@pytest.mark.parametrize("later", [1, 50])
@pytest.mark.slow
@fast_in_virtual_time
async def test_a_retry_goes_between_delayed_jobs_by_their_due_times(cluster, later):
    async with client_of(cluster) as client:
        queue = WorkQueue(client, "/q", backoff_s=10)
        await queue.put(b"failed")
        await fail_all(queue, 1, times=2)
        await queue.put_all([b"after"] * later, delay_s=25)
        await queue.put(b"before", delay_s=15)
        await asyncio.sleep(30)
        assert await drain(queue) == [b"before", b"failed", *[b"after"] * later]


@in_virtual_time
async def test_a_later_delayed_job_does_not_let_a_retry_pass_the_backlog(cluster):
    """The jobs that are not due fill the first page, and hide the backlog."""
    async with client_of(cluster) as client:
        queue = WorkQueue(client, "/q", backoff_s=10)
        await queue.put(b"failed")
        await fail_all(queue, 1, times=2)
        await queue.put(b"backlog")
        await queue.put(b"delayed", delay_s=25)
        await queue.put_all([b"not due"] * 50, delay_s=1_000)
        await asyncio.sleep(30)
        assert await drain(queue) == [b"delayed", b"backlog", b"failed"]


@in_virtual_time
async def test_retries_go_by_priority_and_then_by_the_ends_of_their_backoffs(cluster):
    async with client_of(cluster) as client:
        queue = WorkQueue(client, "/q")
        await queue.put_all([b"a", b"b"])
        await queue.put(b"c", priority=101)
        await fail_all(queue, 3, times=1)
        await asyncio.sleep(5)
        for job in reversed([await queue.get() for _ in range(3)]):
            await fail(job)
            await asyncio.sleep(0.1)
        await asyncio.sleep(5)
        assert await drain(queue) == [b"b", b"a", b"c"]


@pytest.mark.parametrize("end", [fail, lambda job: job.release()], ids=["failure", "release"])
@in_virtual_time
async def test_jobs_returned_without_a_backoff_keep_their_place_and_run_together(cluster, end):
    async with client_of(cluster) as client:
        queue = WorkQueue(client, "/q", backoff_s=0)
        ids = await queue.put_all([b""] * 4)
        for _ in range(3):
            jobs = [await queue.get() for _ in range(3)]
            assert [job.id for job in jobs] == ids[:3]
            for job in jobs:
                await end(job)
        assert await start_times(queue, work_s=10, watch_s=15) == [0] * 4
        assert await client.children("/q/claims") == []


@in_virtual_time
async def test_the_records_of_a_deleted_retry_are_removed_during_a_backlog(cluster):
    async with client_of(cluster) as client:
        queue = WorkQueue(client, "/q")
        await queue.put(b"deleted")
        await fail_all(queue, 1, times=2)
        cluster.remove(*(it for it in cluster.nodes if it.startswith("/q/items/")))
        await asyncio.sleep(5)
        await queue.put_all([b"next", b"last"])
        async with queue.get() as job:
            assert job.data == b"next"
        assert await client.children("/q/claims") == []


@pytest.mark.parametrize(
    ("max_attempts", "concurrency", "crash_s"),
    [(2, 8, 2), (3, 8, 2), (5, 8, 2), (None, 8, 2), (None, 1, 2), (None, 8, 0)],
)
@pytest.mark.slow
@fast_in_virtual_time
async def test_only_the_job_that_kills_its_worker_is_left(
    cluster, max_attempts, concurrency, crash_s
):
    done, has_crashed = [], asyncio.Event()

    async def handler(job):
        await asyncio.sleep(crash_s if job.data == b"fatal" else 3)
        if job.data == b"fatal":
            cluster.expire(worker.session_id)
            has_crashed.set()
            await asyncio.Event().wait()
        done.append(job.id)

    async with client_of(cluster) as client:
        queue = WorkQueue(client, "/q", max_attempts=max_attempts)
        fatal, *healthy = await queue.put_all([b"fatal", *[b"healthy"] * 15])
        for _ in range(10):
            has_crashed.clear()
            async with (
                client_of(cluster) as worker,
                running(WorkQueue(worker, "/q", max_attempts=max_attempts), handler, concurrency),
            ):
                with contextlib.suppress(TimeoutError):
                    await asyncio.wait_for(has_crashed.wait(), 100)
        assert set(done) == set(healthy)
        assert [it.id for it in await queue.dead_letters()] == ([fatal] if max_attempts else [])
        assert await queue.size() == (0 if max_attempts else 1)


@pytest.mark.parametrize(
    ("max_attempts", "crashes", "work_s", "starts"),
    [
        (3, 1, 10, [0, 0, 0, 0]),
        (2, 1, 10, [0, 0, 10, 20]),
        (None, 2, 10, [0, 0, 10, 20]),
        (None, 2, 1_000, [0, 0, 60, 120]),
    ],
)
@pytest.mark.slow
@fast_in_virtual_time
async def test_suspects_start_one_at_a_time_beside_other_jobs(
    cluster, max_attempts, crashes, work_s, starts
):
    async with client_of(cluster) as client:
        queue = WorkQueue(client, "/q", max_attempts=max_attempts)
        await queue.put_all([b""] * 4)
        await crash(cluster, 3, times=crashes)
        assert await start_times(queue, work_s=work_s, watch_s=130) == starts


@in_virtual_time
async def test_the_suspect_with_the_fewest_attempts_goes_first(cluster):
    seen = []

    async def handler(job):
        seen.append(job.data)

    async with client_of(cluster) as client:
        queue = WorkQueue(client, "/q")
        await queue.put(b"three crashes", priority=1)
        await queue.put(b"two crashes")
        await crash(cluster, 2, times=2)
        await crash(cluster, 1, times=1)
        async with running(queue, handler, 8):
            await asyncio.sleep(1)
    assert seen == [b"two crashes", b"three crashes"]


@pytest.mark.parametrize(("is_suspect", "starts"), [(True, [0, 10]), (False, [0, 0])])
@pytest.mark.slow
@fast_in_virtual_time
async def test_a_shutdown_neither_makes_nor_clears_a_suspect(cluster, is_suspect, starts):
    async with client_of(cluster) as client:
        queue = WorkQueue(client, "/q", max_attempts=3)
        await queue.put_all([b""] * 2)
        await (crash(cluster, 2, times=2) if is_suspect else fail_all(queue, 2, times=2))
        await asyncio.sleep(5)
        assert len(await start_times(queue, work_s=1_000, watch_s=70)) == 2
        assert await start_times(queue, work_s=10, watch_s=30) == starts


@in_virtual_time
async def test_get_is_not_limited_to_one_suspect(cluster):
    async with client_of(cluster) as client:
        queue = WorkQueue(client, "/q")
        ids = await queue.put_all([b""] * 3)
        await crash(cluster, 3, times=2)
        async with running(queue, lambda _: asyncio.sleep(10), 2):
            await asyncio.sleep(1)
            assert [(await queue.get(0)).id for _ in range(2)] == ids[1:]


@pytest.mark.slow
@fast_in_virtual_time
async def test_waiting_suspects_cost_other_jobs_no_requests(cluster):
    async def handler(job):
        await asyncio.sleep(50 if job.data else 0)

    async def requests_for_a_job(suspects):
        queue = WorkQueue(client, "/q")
        await queue.put_all([b"suspect"] * suspects)
        await crash(cluster, suspects, times=2)
        async with running(queue, handler, 2):
            await asyncio.sleep(1)
            before = len(cluster.received)
            await queue.put(b"")
            await asyncio.sleep(0.5)
            count = len(cluster.received) - before
            assert await queue.size() == suspects
        await client.delete("/q", recursive=True)
        return count

    async with client_of(cluster) as client:
        assert await requests_for_a_job(50) == await requests_for_a_job(1)


@pytest.mark.slow
@fast_in_virtual_time
async def test_the_queues_of_a_client_run_one_suspect_at_a_time(cluster):
    """The first call is cancelled while its suspect runs, which drains for three more seconds."""
    async with client_of(cluster) as client:
        for path in ("/q", "/r"):
            await WorkQueue(client, path).put(b"")
            await crash(cluster, 1, times=2, path=path)
        async with running(WorkQueue(client, "/q"), lambda _: asyncio.sleep(100), 1):
            await asyncio.sleep(1)
            other = asyncio.create_task(start_times(WorkQueue(client, "/r"), work_s=1, watch_s=30))
            await asyncio.sleep(10)
        assert await other == [13]


@pytest.mark.slow
@fast_in_virtual_time
async def test_a_job_that_kills_its_worker_lets_the_suspects_of_other_queues_go_ahead(cluster):
    """The worker always starts the fatal job's queue first, and after its session has ended."""
    done = []

    async def kill(_):
        await asyncio.sleep(2)
        cluster.expire(worker.session_id)
        has_crashed.set()
        await asyncio.Event().wait()

    async def finish(job):
        await asyncio.sleep(1)
        done.append(job.data)

    async with client_of(cluster) as client:
        for path in ("/q", "/r"):
            await WorkQueue(client, path).put(b"job")
            await crash(cluster, 1, times=2, path=path)
        for _ in range(5):
            has_crashed = asyncio.Event()
            async with (
                client_of(cluster) as worker,
                running(WorkQueue(worker, "/q"), kill, 1),
                running(WorkQueue(worker, "/r"), finish, 1),
            ):
                await has_crashed.wait()
    assert done == [b"job"]


@pytest.mark.slow
@fast_in_virtual_time
async def test_a_suspect_starts_once_the_claim_of_another_has_failed(cluster):
    """A rival takes the first suspect while the worker's claim is on its way."""
    is_claiming = asyncio.Event()

    def delay_s(request, _):
        if type(request) is rq.Multi and not is_claiming.is_set():
            is_claiming.set()
            return 2
        return 0

    async with client_of(cluster) as client, client_of(cluster) as rival:
        for path in ("/q", "/r"):
            await WorkQueue(client, path).put(b"")
            await crash(cluster, 1, times=2, path=path)
        cluster.request_delay_s = delay_s
        async with running(WorkQueue(client, "/q"), lambda _: asyncio.sleep(100), 1):
            await is_claiming.wait()
            other = asyncio.create_task(start_times(WorkQueue(client, "/r"), work_s=1, watch_s=30))
            async with WorkQueue(rival, "/q").get():
                assert await other == [2]


@pytest.mark.parametrize(("count", "has_backoff"), [(b"1", True), (b"2", True), (b"1", False)])
@pytest.mark.slow
@fast_in_virtual_time
async def test_a_search_costs_no_more_requests_with_more_failed_jobs(cluster, count, has_backoff):
    async def requests_for_a_job(path, failed):
        await WorkQueue(client, path).put_all([b""] * failed)
        txn = client.transaction()
        for name in await client.children(f"{path}/items"):
            txn.create(f"{path}/claims/{name}.attempts", count)
            if has_backoff:
                txn.create(f"{path}/claims/{name}.after1000")
        await txn.commit()
        before = len(cluster.received)
        async with running(WorkQueue(client, path), lambda _: asyncio.sleep(1), 1):
            await asyncio.sleep(0.5)
            requests = len(cluster.received) - before
        assert await WorkQueue(client, path).size() == failed - 1
        return requests

    async with client_of(cluster) as client:
        assert await requests_for_a_job("/q", 400) <= await requests_for_a_job("/r", 200) + 1


@pytest.mark.slow
@fast_in_virtual_time
async def test_interrupted_jobs_are_no_suspects(cluster):
    async with client_of(cluster) as client:
        queue = WorkQueue(client, "/q")
        await queue.put_all([b""] * 2)
        for _ in range(3):
            with contextlib.suppress(TimeoutError):
                async with asyncio.timeout(1), queue.get(), queue.get():
                    await asyncio.sleep(5)
            await asyncio.sleep(1)
        assert await start_times(WorkQueue(client, "/q"), work_s=10, watch_s=15) == [0, 0]
