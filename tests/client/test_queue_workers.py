"""``run_forever`` of a work queue, in both clients."""

from __future__ import annotations

import asyncio
import contextlib
import itertools
import queue as queues
import sys
import threading
from concurrent.futures import ThreadPoolExecutor
from functools import partial

import pytest

from coord.testing import Cluster
from coord_client import Client, Lock, WorkQueue, connect, errors, sync
from tests.support.client.helpers import client_of, settle, until
from tests.support.client.memory_cluster import HOSTS
from tests.support.client.virtual import fast_in_virtual_time, in_virtual_time
from tests.support.polling import wait_until

HANG_S = 60
_paths = itertools.count()


@contextlib.asynccontextmanager
async def running(queue, handler, concurrency=1, **options):
    task = asyncio.create_task(queue.run_forever(handler, concurrency, **options))
    try:
        yield task
    finally:
        task.cancel()
        await asyncio.wait([task])


def claims(cluster):
    return [path for path in cluster.nodes if path.startswith("/q/claims/") and "." not in path]


def errors_in(caplog):
    return [it.getMessage() for it in caplog.records if it.levelname == "ERROR"]


@in_virtual_time
async def test_it_claims_only_the_jobs_that_it_can_start(cluster):
    done, active = [], set()

    async def handler(job):
        active.add(job.id)
        await asyncio.sleep(10)
        active.remove(job.id)
        done.append(job.id)

    async with client_of(cluster) as client:
        queue = WorkQueue(client, "/q")
        async with running(queue, handler, 8):
            for _ in range(2):  # The second burst finds the workers idle again.
                await asyncio.sleep(1)
                done.clear()
                ids = await queue.put_all([b""] * 20)
                for count in (8, 8, 4, 0):
                    await asyncio.sleep(5)
                    assert len(active) == len(claims(cluster)) == count
                    await asyncio.sleep(5)
                assert (sorted(done), await queue.size()) == (ids, 0)


@in_virtual_time
async def test_an_idle_process_has_one_waiter_at_any_concurrency(cluster):
    async def requests_for_a_job(concurrency):
        queue = WorkQueue(client, f"/q{concurrency}")
        async with running(queue, lambda _: asyncio.sleep(0.1), concurrency):
            await asyncio.sleep(1)
            before = len(cluster.received)
            await queue.put(b"")
            await asyncio.sleep(0.5)
            return len(cluster.received) - before

    async with client_of(cluster) as client:
        assert await requests_for_a_job(100) == await requests_for_a_job(4)


@pytest.mark.parametrize("error", [KeyError, asyncio.CancelledError, errors.NoNodeError])
@in_virtual_time
async def test_an_exception_is_logged_and_counts_as_an_attempt(cluster, caplog, error):
    seen = []

    async def handler(job):
        seen.append((job.data, job.attempt))
        if job.data == b"bad":
            raise error("failed")

    async with client_of(cluster) as client:
        queue = WorkQueue(client, "/q", max_attempts=2, backoff_s=0)
        bad, _ = await queue.put_all([b"bad", b"good"])
        async with running(queue, handler):
            await asyncio.sleep(5)
        assert seen == [(b"bad", 1), (b"bad", 2), (b"good", 1)]
        assert [it.id for it in await queue.dead_letters()] == [bad]
    assert [f"job {bad} failed in attempt" in it for it in errors_in(caplog)] == [True, True]


@in_virtual_time
async def test_a_handler_goes_on_after_its_own_ack(cluster, caplog):
    done = []

    async def handler(job):
        await asyncio.sleep(3)
        await job.ack(client.transaction().create("/result"))
        await asyncio.sleep(3)
        done.append(job.id)

    async with client_of(cluster) as client:
        queue = WorkQueue(client, "/q")
        ids = [await queue.put(b"")]
        async with running(queue, handler):
            await asyncio.sleep(10)
        assert (done, await queue.size(), errors_in(caplog)) == (ids, 0, [])


@in_virtual_time
async def test_close_waits_for_a_handler_that_has_acknowledged_its_job(cluster):
    async def handler(job):
        await job.ack()
        try:
            await asyncio.Event().wait()
        finally:
            await asyncio.sleep(2)
            await client.create("/cleaned")

    async with client_of(cluster) as client:
        queue = WorkQueue(client, "/q")
        await queue.put(b"")
        async with running(queue, handler):
            await asyncio.sleep(1)
            await client.close()
            assert "/cleaned" in cluster.nodes


@in_virtual_time
async def test_close_does_not_wait_for_the_handler_of_a_lost_job(cluster):
    may_end = asyncio.Event()

    async def handler(_):
        try:
            await asyncio.Event().wait()
        finally:
            await may_end.wait()

    async with client_of(cluster) as client:
        queue = WorkQueue(client, "/q")
        await queue.put(b"")
        async with running(queue, handler):
            await asyncio.sleep(1)
            cluster.remove(*claims(cluster))
            await asyncio.sleep(1)
            try:
                await asyncio.wait_for(client.close(), 5)
            finally:
                may_end.set()


@pytest.mark.parametrize("loss", ["expiry", "deletion"])
@in_virtual_time
async def test_a_lost_job_is_stopped_and_the_work_goes_on(cluster, caplog, loss):
    events = []

    async def handler(job):
        try:
            await asyncio.sleep(1 if events else 1_000)
        finally:
            events.append(job.is_held)

    async with client_of(cluster) as client:
        queue = WorkQueue(client, "/q")
        await queue.put(b"")
        async with running(queue, handler, 2):
            await asyncio.sleep(5)
            if loss == "expiry":
                cluster.expire(client.session_id)
            else:
                cluster.remove(*claims(cluster))
            await asyncio.sleep(10)
        assert (events, await queue.size(), errors_in(caplog)) == ([False, True], 0, [])


@pytest.mark.parametrize("swallows", [False, True])
@pytest.mark.parametrize("how", ["cancel", "close"])
@in_virtual_time
async def test_a_shutdown_waits_and_returns_the_jobs_uncounted(cluster, caplog, how, swallows):
    async def handler(job):
        try:
            await asyncio.Event().wait()
        except asyncio.CancelledError:
            await asyncio.sleep(2)
            txn = client.transaction().add(job.guard())
            await txn.create(f"/saved-{job.data.decode()}-{job.is_held}").commit()
            if not swallows:
                raise

    async with client_of(cluster) as client:
        queue = WorkQueue(client, "/q", max_attempts=1)
        await queue.put_all([b"a", b"b"])
        async with running(queue, handler, 3) as task:
            await asyncio.sleep(1)
            if how == "close":
                await client.close()
                assert await task is None
    assert {"/saved-a-False", "/saved-b-False"} <= set(cluster.nodes)
    async with client_of(cluster) as client:
        queue = WorkQueue(client, "/q", max_attempts=1)
        assert [(await queue.get(0)).attempt for _ in range(2)] == [1, 1]
    assert errors_in(caplog) == []


@pytest.mark.parametrize("how", ["cancel", "close"])
@in_virtual_time
async def test_a_shutdown_claims_nothing_and_lets_jobs_finish_for_drain_s(cluster, caplog, how):
    began, done = [], []

    async def handler(job):
        began.append(job.data)
        await asyncio.sleep(int(job.data))
        done.append((job.data, job.is_held))

    async with client_of(cluster) as client:
        queue = WorkQueue(client, "/q")
        await queue.put_all([b"2", b"3", b"5", b"6", b"0"])
        async with running(queue, handler, 4):
            await asyncio.sleep(1)
            if how == "close":
                await client.close()
    assert (b"0" in began, done) == (False, [(b"2", True), (b"3", True)])
    async with client_of(cluster) as client:
        queue = WorkQueue(client, "/q")
        left = [await queue.get(0) for _ in range(await queue.size())]
    assert [(it.data, it.attempt) for it in left] == [(b"5", 1), (b"6", 1), (b"0", 1)]
    assert caplog.text.count("drain_s") == 1


@in_virtual_time
async def test_a_job_that_is_lost_during_the_drain_is_stopped_at_once(cluster, caplog):
    async with client_of(cluster) as client:
        queue = WorkQueue(client, "/q")
        await queue.put(b"")
        async with running(queue, lambda _: asyncio.Event().wait(), drain_s=60) as task:
            await asyncio.sleep(1)
            task.cancel()
            await asyncio.sleep(1)
            cluster.remove(*claims(cluster))
            await asyncio.sleep(1)
            assert task.done()
    assert "drain_s" not in caplog.text


@pytest.mark.parametrize("consumer", ["run_forever", "get"])
@in_virtual_time
async def test_the_ack_outlasts_an_outage_while_the_job_is_held(cluster, consumer):
    async def handler(_):
        cluster.down = HOSTS
        cluster.cut()
        asyncio.get_running_loop().call_later(15, setattr, cluster, "down", set())

    async with client_of(cluster, timeout_ms=40_000) as client:
        queue = WorkQueue(client, "/q", max_attempts=1)
        await queue.put(b"")
        if consumer == "get":
            async with queue.get() as job:
                await handler(job)
        else:
            async with running(queue, handler):
                await asyncio.sleep(20)
        assert (await queue.size(), await queue.dead_letters()) == (0, [])


@pytest.mark.parametrize(("how", "limit_s"), [("cancel", 10), ("close", 13), ("loss", 40)])
@in_virtual_time
async def test_the_wait_for_an_ack_ends_after_a_stop_or_a_loss(cluster, caplog, how, limit_s):
    async def handler(_):
        cluster.down = HOSTS
        cluster.cut()

    async with client_of(cluster, timeout_ms=40_000) as client:
        queue = WorkQueue(client, "/q")
        await queue.put(b"")
        async with running(queue, handler) as task:
            await asyncio.sleep(12)
            assert "has ended, but" not in caplog.text
            async with asyncio.timeout(limit_s + 0.1):
                if how == "loss":
                    await asyncio.sleep(limit_s)
                else:
                    await client.close() if how == "close" else task.cancel()
                    await asyncio.wait([task])
            assert "has ended, but may be delivered again" in caplog.text
    assert "drain_s" not in caplog.text


@pytest.mark.slow
@pytest.mark.parametrize("consumer", ["run_forever", "own ack", "get"])
@pytest.mark.parametrize("how", ["cancel", "close"])
@fast_in_virtual_time
async def test_a_shutdown_at_any_moment_uses_no_attempt_and_loses_no_job(cluster, how, consumer):
    """A stop during a claim or an ack must not make a dead letter."""

    async def handler(job):
        await asyncio.sleep(0)
        done.append(job.id)
        if consumer == "own ack":
            await job.ack()

    async def consume(queue):
        if consumer != "get":
            return await queue.run_forever(handler, 2)
        with contextlib.suppress(errors.CoordError):
            while True:
                async with queue.get() as job:
                    await handler(job)

    async with client_of(cluster) as successor:
        for turns in itertools.count():
            done, left = [], []
            queue = WorkQueue(successor, path := f"/q{turns}")
            ids = await queue.put_all([b""] * 3)
            async with client_of(cluster) as client:
                task = asyncio.create_task(consume(WorkQueue(client, path)))
                for _ in range(turns):
                    await asyncio.sleep(0)
                is_last = len(done) == len(ids)
                await client.close() if how == "close" else task.cancel()
                await asyncio.wait([task])
            while job := await queue.get_nowait():
                assert job.attempt == 1, turns
                left.append(job.id)
                await job.ack()
            assert {*done, *left} == set(ids), turns
            if is_last:
                break


@pytest.mark.parametrize("cause", ["enclosing hold", "all tasks cancelled"])
@in_virtual_time
async def test_a_handler_that_returns_early_in_a_shutdown_keeps_its_job(cluster, cause):
    """It learns of the shutdown before the recipe has cancelled it."""
    handlers = []

    async def handler(_):
        handlers.append(asyncio.current_task())
        with contextlib.suppress(asyncio.CancelledError):
            await outer.wait_lost()

    async with client_of(cluster) as client:
        queue, outer = WorkQueue(client, "/q"), await Lock(client, "/outer").acquire()
        await queue.put(b"")
        async with running(queue, handler):
            await asyncio.sleep(1)
            await client.close() if cause == "enclosing hold" else handlers[0].cancel()
    async with client_of(cluster) as client:
        assert await WorkQueue(client, "/q").size() == 1


@pytest.mark.slow
def test_the_session_closes_if_the_loop_ends_while_the_close_waits_for_a_claim(cluster):
    async def main():
        client = await Client(cluster.connect_string, dial=cluster.dial).start()
        await (queue := WorkQueue(client, "/q")).put(b"")
        cluster.before_multi = partial(setattr, cluster, "reply_delay_s", HANG_S)
        tasks = [asyncio.create_task(queue.get())]
        await until(lambda: claims(cluster))
        cluster.reply_delay_s = 0
        tasks.append(asyncio.create_task(client.close()))
        await settle()

    asyncio.run(main())
    wait_until(lambda: not cluster.sessions)


@in_virtual_time
async def test_stopping_and_starting_again_uses_up_no_attempt(cluster):
    attempts = []

    async def handler(job):
        attempts.append(job.attempt)
        await job.wait_lost()

    async with client_of(cluster) as client:
        queue = WorkQueue(client, "/q", max_attempts=1)
        await queue.put(b"")
        for _ in range(3):
            async with running(queue, handler):
                await asyncio.sleep(1)
    assert attempts == [1, 1, 1]


@in_virtual_time
async def test_a_failed_ack_is_logged(cluster, caplog):
    async def handler(_):
        cluster.remove(*(it for it in cluster.nodes if it.startswith("/q/items/")))

    async with client_of(cluster) as client:
        queue = WorkQueue(client, "/q")
        item = await queue.put(b"")
        async with running(queue, handler):
            await asyncio.sleep(1)
    assert f"job {item} has ended, but may be delivered again" in caplog.text


@in_virtual_time
async def test_a_plain_function_ends_the_loop_at_its_first_job(cluster):
    """Otherwise it would do each job again and again."""
    done = []
    async with client_of(cluster) as client:
        queue = WorkQueue(client, "/q")
        await queue.put_all([b""] * 3)
        with pytest.raises(errors.MisuseError, match="async def"):
            await queue.run_forever(done.append)
        assert (len(done), await queue.size()) == (1, 3)


@in_virtual_time
async def test_mistakes_and_permanent_errors_are_raised(cluster):
    cluster.create("/other", b"data")
    async with client_of(cluster) as client:
        queue = WorkQueue(client, "/q")
        with pytest.raises(errors.BadArgumentsError, match="concurrency"):
            await queue.run_forever(lambda _: asyncio.sleep(0), 0)
        with pytest.raises(errors.ForeignPathError):
            await WorkQueue(client, "/other").run_forever(lambda _: asyncio.sleep(0), 4)
    assert await queue.run_forever(lambda _: asyncio.sleep(0)) is None


@pytest.fixture(scope="module")
def hosts():
    with Cluster(1) as cluster:
        yield cluster.hosts


@pytest.mark.slow
def test_blocking_handlers_run_together_and_survive_an_exception(hosts, caplog):
    together, done = threading.Barrier(3), queues.Queue()

    def handler(job):
        if job.attempt == 1:
            together.wait(HANG_S)
            raise KeyError
        done.put(job.id)

    with ThreadPoolExecutor() as pool, sync.connect(hosts) as client:
        queue = client.work_queue(f"/q{next(_paths)}", backoff_s=0)
        ids = queue.put_all([b""] * 3)
        serving = pool.submit(queue.run_forever, handler, 3)
        assert sorted(done.get(timeout=HANG_S) for _ in ids) == ids
        queue.cancel()
        assert (serving.result(HANG_S), queue.size()) == (None, 0)
    assert len(errors_in(caplog)) == 3


@pytest.mark.slow
@pytest.mark.parametrize("how", ["cancel", "close", "close in a handler"])
def test_a_blocking_shutdown_acknowledges_only_the_finished_jobs(hosts, how):
    """One handler stops early, one fails after the request to stop, and one finishes its job."""
    path, started, told = f"/q{next(_paths)}", threading.Barrier(4), threading.Event()

    def handler(job):
        started.wait(HANG_S)
        if job.data == b"stops":
            if how == "close in a handler":
                client.close()
            job.wait_lost()
            told.set()
        else:
            told.wait(HANG_S)
            if job.data == b"fails":
                raise KeyError

    with ThreadPoolExecutor() as pool, sync.connect(hosts) as client:
        queue = client.work_queue(path, max_attempts=1)
        queue.put_all([b"stops", b"fails", b"finishes"])
        serving = pool.submit(queue.run_forever, handler, 3)
        started.wait(HANG_S)
        {"cancel": queue.cancel, "close": client.close}.get(how, lambda: None)()
        assert serving.result(HANG_S) is None
    with sync.connect(hosts) as client:
        queue = client.work_queue(path, max_attempts=1)
        wait_until(lambda: queue.size() == 2)
        jobs = [queue.get(HANG_S) for _ in range(2)]
        assert sorted((it.data, it.attempt) for it in jobs) == [(b"fails", 1), (b"stops", 1)]


class GreenTimeout(BaseException):
    """Like ``gevent.Timeout``, it is not an Exception."""


@pytest.mark.slow
@pytest.mark.parametrize("error", [SystemExit, GreenTimeout, asyncio.CancelledError])
def test_a_blocking_handler_that_does_not_return_fails_only_its_job(hosts, caplog, error):
    def handler(job):
        if job.data == b"bad":
            raise error
        queue.cancel()

    with sync.connect(hosts) as client:
        queue = client.work_queue(f"/q{next(_paths)}", max_attempts=1)
        bad, _ = queue.put_all([b"bad", b"good"])
        queue.run_forever(handler)
        assert ([it.id for it in queue.dead_letters()], queue.size()) == ([bad], 0)
    assert [f"job {bad} failed in attempt 1" in it for it in errors_in(caplog)] == [True]


@pytest.mark.slow
def test_ctrl_c_in_a_blocking_handler_reaches_the_caller(hosts, monkeypatch):
    """Under gevent, a signal interrupts whichever greenlet is running."""
    reported = queues.Queue()
    monkeypatch.setattr(threading, "excepthook", reported.put)

    def handler(_):
        raise KeyboardInterrupt

    with sync.connect(hosts) as client:
        path = f"/q{next(_paths)}"
        client.work_queue(path).put(b"")
        with pytest.raises(KeyboardInterrupt):
            client.work_queue(path).run_forever(handler)
        assert client.work_queue(path).get(HANG_S).attempt == 1
    reported.get(timeout=HANG_S)


@pytest.mark.slow
@pytest.mark.parametrize(("status", "attempts"), [(1, [2, 1]), (0, [1, 1])])
def test_a_handler_that_ends_the_program_with_an_error_uses_an_attempt(hosts, status, attempts):
    path = f"/q{next(_paths)}"

    async def main():
        started = asyncio.Event()

        async def handler(job):
            if job.data == b"exits":
                await started.wait()
                sys.exit(status)
            started.set()
            await asyncio.Event().wait()

        async with connect(hosts) as client:
            queue = WorkQueue(client, path)
            await queue.put_all([b"exits", b"waits"])
            await queue.run_forever(handler, 2)

    with pytest.raises(SystemExit):
        asyncio.run(main())
    with sync.connect(hosts) as client:
        queue = client.work_queue(path)
        wait_until(lambda: all("." in it for it in client.children(f"{path}/claims")))
        assert [queue.get(HANG_S).attempt for _ in attempts] == attempts
