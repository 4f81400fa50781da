"""Delivery counts, backoff and dead letters of the work queue."""

from __future__ import annotations

import asyncio
import contextlib
import itertools
import threading

import pytest

from coord.model import requests as rq
from coord.testing import Cluster
from coord_client import WorkQueue, connect, errors, sync
from tests.support.client.helpers import client_of
from tests.support.client.virtual import in_virtual_time
from tests.support.polling import until, wait_until

_paths = itertools.count()


@pytest.fixture(scope="module")
def hosts():
    """A server for the whole module."""
    with Cluster(1) as cluster:
        yield cluster.hosts


@pytest.fixture
def path():
    """The path of a new queue."""
    return f"/q{next(_paths)}"


@pytest.fixture
def client(hosts):
    """A blocking client."""
    with sync.connect(hosts) as opened:
        yield opened


def fail(job):
    """Raise in the job's block."""
    with pytest.raises(KeyError), job:
        raise KeyError
    return job


def test_item_in_backoff_does_not_block_later_items(client, path):
    """The backoff applies to every consumer. An ack whose transaction is rejected starts a backoff
    too.
    """
    queue = client.work_queue(path, backoff_s=3_600)
    for data in (b"raises", b"rejected", b"good"):
        queue.put(data)
    fail(queue.get())
    with pytest.raises(errors.TransactionError):
        queue.get().ack(client.transaction().delete("/missing"))
    other = client.work_queue(path)
    with other.get(timeout_s=0) as job:
        assert (job.data, job.attempt) == (b"good", 1)
    assert (other.get_nowait(), other.size()) == (None, 2)


def test_the_backoff_doubles_after_each_failure(client, path):
    queue = client.work_queue(path, backoff_s=0.1)
    item, times_ms = queue.put(b""), []
    for attempt in (1, 2, 3):
        job = queue.get()
        assert (job.id, job.attempt) == (item, attempt)
        times_ms.append(client.exists(job.path).ctime_ms)
        job.ack() if attempt == 3 else fail(job)
    assert times_ms[1] - times_ms[0] >= 100
    assert times_ms[2] - times_ms[1] >= 200
    assert client.children(f"{path}/claims") == []


def test_dead_letters_are_listed_requeued_and_discarded(client, path):
    """A requeued item starts again at its first attempt."""
    queue = client.work_queue(path, max_attempts=2, backoff_s=0)
    assert queue.dead_letters() == []
    ids = [queue.put(b"one", priority=7), queue.put(b"two")]
    assert [fail(queue.get()).attempt for _ in range(4)] == [1, 2, 1, 2]
    one, two = queue.dead_letters()
    assert [one[:4], two[:4]] == [(ids[0], b"one", 7, 2), (ids[1], b"two", 100, 2)]
    assert (queue.size(), queue.dead_letters(limit=1)) == (0, [one])
    item = queue.requeue(one)
    queue.discard(two)
    for again in (queue.requeue, queue.discard):
        with pytest.raises(errors.NoNodeError):
            again(one)
    with queue.get() as job:
        assert (job.id, job.data, job.priority, job.attempt) == (item, b"one", 7, 1)
    assert queue.dead_letters() == client.children(f"{path}/claims") == []


def test_an_item_that_kills_its_consumers_becomes_a_dead_letter(client, hosts, path):
    """The attempt is recorded together with the claim, so it counts even if the consumer dies."""
    queue = client.work_queue(path, max_attempts=2)
    queue.put(b"fatal")
    for attempt in (1, 2):
        with sync.connect(hosts) as dying:
            assert dying.work_queue(path).get().attempt == attempt
    assert queue.get_nowait() is None
    assert [(each.data, each.attempts) for each in queue.dead_letters()] == [(b"fatal", 2)]


async def test_cancelled_get_does_not_count_as_an_attempt(hosts, path):
    """An item could otherwise become a dead letter without having been seen."""
    async with connect(hosts) as client:
        queue = WorkQueue(client, path)
        await queue.put(b"")
        for attempt in (1, 2):
            get, caller = client.get, asyncio.ensure_future(queue.get())

            async def cancel_after_claim(*args, get=get, caller=caller, **options):
                if "level" in options:
                    caller.cancel()
                return await get(*args, **options)

            client.get = cancel_after_claim
            await asyncio.wait([caller])
            del client.get
            assert caller.cancelled()
            job = await queue.get()
            assert job.attempt == attempt
            await job.release()


async def test_job_failure_counts_as_an_attempt_even_if_the_task_is_then_cancelled(hosts, path):
    """Otherwise an item whose consumer is always cancelled after the failure would never become a
    dead letter.
    """

    async def consume():
        async with connect(hosts) as own, await WorkQueue(own, path, max_attempts=1).get():
            asyncio.get_running_loop().call_later(0.001, consumer.cancel)
            raise ChildProcessError

    async with connect(hosts) as client:
        queue = WorkQueue(client, path)
        await queue.put(b"")
        consumer = asyncio.create_task(consume())
        await asyncio.gather(consumer, return_exceptions=True)
        assert await queue.get_nowait() is None
        assert len(await queue.dead_letters()) == 1


@pytest.mark.slow
@pytest.mark.parametrize("has_block", [False, True])
async def test_consumer_shutdown_does_not_count_as_an_attempt(hosts, path, has_block):
    """Otherwise a rolling restart of the consumers would turn a long job into a dead letter."""
    attempts = asyncio.Queue()

    async def consume():
        async with connect(hosts) as client:
            job = await WorkQueue(client, path, max_attempts=2).get()
            async with job if has_block else contextlib.nullcontext():
                attempts.put_nowait(job.attempt)
                await asyncio.Event().wait()

    async with connect(hosts) as client:
        queue = WorkQueue(client, path)
        await queue.put(b"")
        await (await queue.get()).release()
        for _ in range(3):
            consumer = asyncio.create_task(consume())
            assert await asyncio.wait_for(attempts.get(), 60) == 2
            consumer.cancel()
            await asyncio.wait([consumer])


@pytest.mark.parametrize(
    ("error", "attempt"), [(KeyboardInterrupt(), 1), (SystemExit(0), 1), (SystemExit(1), 2)]
)
def test_exit_counts_as_an_attempt_only_with_a_nonzero_exit_code(client, path, error, attempt):
    """A job that makes its consumer call sys.exit(1) must not be delivered for ever."""
    client.work_queue(path).put(b"")
    with pytest.raises(type(error)), client.work_queue(path).get():
        raise error
    assert client.work_queue(path).get().attempt == attempt


async def test_a_job_that_keeps_timing_out_becomes_a_dead_letter(hosts, path):
    """A timeout raises the same CancelledError in the job's block as a shutdown does."""
    async with connect(hosts) as client:
        queue = WorkQueue(client, path, max_attempts=2)
        await queue.put(b"")
        for attempt in (1, 2):
            job = await queue.get()
            assert job.attempt == attempt
            with pytest.raises(TimeoutError):
                async with asyncio.timeout(0), job:
                    await asyncio.Event().wait()
        assert await queue.get_nowait() is None
        assert [each.attempts for each in await queue.dead_letters()] == [2]


async def test_failed_job_gets_a_backoff_even_if_its_worker_thread_is_still_running(hosts, path):
    async with connect(hosts) as client:
        queue, began = WorkQueue(client, path, backoff_s=3_600), threading.Event()
        await queue.put(b"")

        def work(job):
            began.set()
            wait_until(lambda: not job.is_held)

        with contextlib.suppress(KeyError):
            async with await queue.get() as job:
                call = asyncio.create_task(asyncio.to_thread(work, job))
                await until(began.is_set)
                raise KeyError
        await call
        assert await queue.get_nowait() is None


def test_attempt_and_backoff_records_of_a_removed_item_are_deleted(client, path):
    """An item that is deleted by hand leaves these records behind."""
    queue = client.work_queue(path, backoff_s=3_600)
    queue.put(b"")
    client.delete(fail(queue.get()).path.replace("/claims/", "/items/"))
    assert queue.get_nowait() is None
    assert client.children(f"{path}/claims") == []


def test_ack_and_retry_fail_without_the_item_but_work_without_its_attempt_count(client, path):
    queue = client.work_queue(path)
    for settle in ("ack", "retry"):
        queue.put(b"")
        job = queue.get()
        client.delete(job.path.replace("/claims/", "/items/"))
        with pytest.raises(errors.GuardError, match="deleted"):
            getattr(job, settle)()
        queue.put(b"")
        job = queue.get()
        client.delete(f"{job.path}.attempts")
        getattr(job, settle)()
    assert queue.size() == 1


def test_bad_options_are_rejected(client, path):
    for options in ({"max_attempts": 0}, {"max_attempts": "3"}, {"backoff_s": -1}):
        with pytest.raises(errors.BadArgumentsError):
            client.work_queue(path, **options)
    with pytest.raises(errors.BadArgumentsError, match="dead_letters"):
        client.work_queue(path).requeue("100-now-0000000000")


@pytest.mark.parametrize("fails_before", [rq.Get, rq.Multi])
@in_virtual_time
async def test_a_backoff_applies_to_a_consumer_that_listed_the_claims_earlier(
    cluster, fails_before
):
    """Otherwise a slow consumer with an outdated listing would retry the failed item at once."""
    async with client_of(cluster) as one, client_of(cluster) as two:
        fast, slow = WorkQueue(one, "/q", backoff_s=60), WorkQueue(two, "/q")
        assert await slow.get_nowait() is None
        await fast.put(b"")
        await (await fast.get()).release()
        submit, jobs = two._call, []

        async def overtaken(request, *arguments, **options):
            if type(request) is rq.Get and not jobs:
                jobs.append(await fast.get())
            if type(request) is fails_before and jobs and jobs[0].is_held:
                with contextlib.suppress(KeyError):
                    async with jobs[0]:
                        raise KeyError
            return await submit(request, *arguments, **options)

        two._call = lambda *args, **options: asyncio.create_task(overtaken(*args, **options))
        assert await slow.get_nowait() is None
        assert jobs
