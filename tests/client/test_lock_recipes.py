"""Every kind of lock, handover, nesting and the cleanup of lock paths, on real servers."""

from __future__ import annotations

import asyncio
import contextlib
import functools
import threading
from concurrent.futures import ThreadPoolExecutor

import pytest

from coord.model import requests as rq
from coord.model.acl import ADMIN, ALL, READ
from coord.model.recipes import LOCK_PATH_TTL_MS, MARKS
from coord.node.settings import NodeSettings
from coord.testing import Cluster
from coord_client import (
    OPEN,
    Acl,
    CreateMode,
    ForeignPathError,
    LeaderElection,
    Lock,
    MultiLock,
    ReadWriteLock,
    Semaphore,
    connect,
    errors,
    sync,
)
from coord_client._blocking.loop_thread import Background
from coord_client._session.session import Session


@pytest.fixture
async def client(coord_cluster):
    """A client of a new cluster."""
    async with connect(coord_cluster.hosts) as opened:
        yield opened


async def until_children(client, path, count):
    """Wait for that many children."""
    while len(await client.children(path)) != count:
        await client.sync()


async def queued(client, path, lock):
    """Start acquiring a lock that is not available."""
    count = len(await client.children(path))
    task = asyncio.create_task(lock.acquire())
    await until_children(client, path, count + 1)
    await assert_waiting(client, task)
    return task


async def assert_waiting(client, *tasks):
    """Assert that the tasks are still pending after enough round trips for a wrong grant
    to arrive.
    """
    for _ in range(5):
        await client.sync()
    assert not any(task.done() for task in tasks)


async def test_uncontended_acquire_and_release_take_one_request_each(client, monkeypatch):
    """No read or watch is sent, even through a new Lock object."""
    await (await Lock(client, "/a").acquire()).release()
    sent, submit = [], Session.submit

    def record(session, operation, **options):
        sent.append(type(operation.request))
        submit(session, operation, **options)

    monkeypatch.setattr(Session, "submit", record)
    async with Lock(client, "/a"):
        assert sent == [rq.Multi]
    assert sent == [rq.Multi, rq.Multi]


def test_blocking_acquire_and_release_take_one_request_and_thread_switch_each(
    coord_cluster, monkeypatch
):
    """Creating a new lock object costs neither a request nor a thread switch."""
    monkeypatch.setattr("coord_client.recipes.hold.WATCH_AFTER_S", 60)
    steps, send, switch = [], Session.submit, Background.submit

    def record_request(session, operation, **options):
        steps.append(type(operation.request))
        send(session, operation, **options)

    def record_switch(background, step):
        steps.append("switch")
        return switch(background, step)

    with sync.connect(coord_cluster.hosts) as client:
        known = client.lock("/a")
        known.acquire().release()
        monkeypatch.setattr(Session, "submit", record_request)
        monkeypatch.setattr(Background, "submit", record_switch)
        for lock in (known, client.lock("/a")):
            with lock:
                assert steps == ["switch", rq.Multi]
            assert steps == ["switch", rq.Multi] * 2
            steps.clear()


async def test_cancelled_waiter_does_not_let_a_later_waiter_skip_the_queue(client):
    """The grant checks every earlier contender, not only the predecessor."""
    hold = await Lock(client, "/a").acquire()
    hold.defer_release()
    quitter, last = [await queued(client, "/a", Lock(client, "/a")) for _ in range(2)]
    await client.delete("/a/holder")
    quitter.cancel()
    await until_children(client, "/a", 2)
    await assert_waiting(client, last)
    await hold.release()
    assert (await last).token > hold.token


@pytest.mark.slow
@pytest.mark.parametrize("name", ["row-1", "c-row", "row-0000000001", "rows/1/lock"])
@pytest.mark.parametrize("order", [1, -1])
async def test_locks_on_nested_paths_are_independent(client, name, order):
    paths = ["/a", f"/a/{name}"][::order]
    for _ in range(2):
        async with Lock(client, paths[0]), Lock(client, paths[1]):
            assert [await Lock(client, path).acquire_nowait() for path in paths] == [None, None]


async def test_nested_lock_with_a_name_reserved_by_the_outer_lock_is_rejected(client):
    await (await Lock(client, "/a").acquire()).release()
    for name in ("holder", "holder/x", "c-0000000000"):
        with pytest.raises(ForeignPathError, match="reserved"):
            await Lock(client, f"/a/{name}").acquire()
    assert await client.children("/a") == []


async def test_a_contender_of_an_unknown_library_is_refused(client):
    """It is recognised as an ephemeral sequential znode."""
    await (await Lock(client, "/a").acquire()).release()
    await client.create("/a/n_", mode=CreateMode.EPHEMERAL_SEQUENTIAL)
    with pytest.raises(ForeignPathError, match="n_0"):
        await Lock(client, "/a").acquire()


@pytest.mark.slow
async def test_cleanup_deletes_only_unused_and_unmodified_lock_paths(monkeypatch):
    """A deleted path is recreated on the next acquire, and its tokens keep increasing."""
    settings = functools.partial(NodeSettings, reap_interval_ms=100)
    monkeypatch.setattr("coord.testing.server.NodeSettings", settings)
    monkeypatch.setattr("coord.node.core.lock_paths.IDLE_MS", 0)
    monkeypatch.setattr("coord.node.core.lock_paths.SCAN_BATCH", 3)
    with Cluster() as cluster:
        async with connect(cluster.hosts) as client:
            await client.create("/l/premade", make_parents=True)
            await client.create("/l/marked", MARKS["lock"])
            ttl = {"mode": CreateMode.PERSISTENT_TTL, "ttl_s": LOCK_PATH_TTL_MS / 1_000}
            await client.create("/l/ttl", b"mine", **ttl)
            names = ["premade", "marked", "data", "acl", "child", "frozen/x"]
            async with MultiLock(client, [f"/l/{name}" for name in names]):
                await client.set("/l/data", b"mine")
                await client.set_acl("/l/acl", OPEN)
                await client.create("/l/child/mine")
                await client.set_acl("/l/frozen", (Acl(READ, "world", "anyone"),))
            held = await Lock(client, "/l/held").acquire()
            for lock in (
                Lock(client, "/l/private", acl=[Acl(ALL & ~ADMIN, "world", "anyone")]),
                Semaphore(client, "/l/gone-semaphore", 2),
                ReadWriteLock(client, "/l/gone-rw").read,
            ):
                await (await lock.acquire()).release()
            # Were the outer path deleted first, the inner lock would create it as a plain parent.
            async with Lock(client, "/l/gone"), Lock(client, "/l/gone/nested"):
                pass
            async with client.watch("/l") as changes:
                while any("gone" in name for name in await client.children("/l")):
                    await anext(changes)
            for name in (*names, "ttl", "held", "private"):
                assert await client.exists(f"/l/{name}"), name
            assert (await Lock(client, "/l/gone").acquire()).token > held.token


async def test_spawn_on_a_closed_client_closes_the_rejected_coroutine(client):
    """Otherwise Python warns, at some later garbage collection, that it was never awaited."""
    await client.close()
    step = asyncio.sleep(0)
    with pytest.raises(errors.MisuseError):
        _ = client.spawn(step, "grant")
    assert step.cr_frame is None


async def test_readers_share_and_do_not_overtake_a_writer(client):
    """Tokens increase from readers to writer to readers."""
    lock = ReadWriteLock(client, "/a")
    first, second = await lock.read.acquire(), await lock.read.acquire()
    writer = await queued(client, "/a", lock.write)
    readers = [await queued(client, "/a", lock.read) for _ in range(2)]
    await second.release()
    await assert_waiting(client, writer, *readers)
    await first.release()
    hold = await writer
    await assert_waiting(client, *readers)
    await client.transaction().add(hold.guard()).commit()
    await hold.release()
    assert all(r.token > hold.token > second.token for r in await asyncio.gather(*readers))
    with pytest.raises(errors.TransactionError):
        await client.transaction().add(hold.guard()).commit()


@pytest.mark.slow
@pytest.mark.parametrize("permits", [2, 10])
async def test_each_release_of_a_semaphore_admits_one_waiter(client, permits):
    """The two permit counts cover watches on single contenders and on the list of children."""
    semaphore = Semaphore(client, "/a", permits)
    holds = [await semaphore.acquire() for _ in range(permits)]
    first, second = [await queued(client, "/a", semaphore) for _ in range(2)]
    assert await semaphore.acquire_nowait() is None
    await holds[0].release()
    hold = await first
    await assert_waiting(client, second)
    await hold.release()
    assert (await second).is_held
    await until_children(client, "/a", permits)
    with pytest.raises(ForeignPathError, match=f"semaphore of {permits}"):
        await Semaphore(client, "/a", 3).acquire()


async def test_semaphore_and_multi_lock_reject_invalid_arguments(client):
    for permits in (0, -1, 1.5, True, "2"):
        with pytest.raises(errors.BadArgumentsError):
            Semaphore(client, "/a", permits)
    for paths in ([], "/a", ["a"]):
        with pytest.raises(errors.BadArgumentsError):
            MultiLock(client, paths)


async def test_multi_lock_acquires_all_locks_or_none(client, coord_cluster):
    """The test covers a failed ``acquire_nowait``, a cancellation and a session expiry."""
    both = MultiLock(client, ["/b", "/a", "/b"])
    async with connect(coord_cluster.hosts) as other, Lock(other, "/b"):
        assert await both.acquire_nowait() is None
        await until_children(client, "/b", 2)
        (await queued(client, "/b", both)).cancel()
        await until_children(client, "/a", 0)
        await until_children(client, "/b", 2)
        waiting = await queued(client, "/b", both)
        await coord_cluster.expire(client)
    hold = await waiting
    assert hold.tokens == {p: (await Lock(client, p).holder()).token for p in ("/a", "/b")}
    await client.delete("/b/holder")
    assert await hold.wait_lost()
    assert not hold.is_held


async def test_handover_skips_earlier_candidates_which_stay_in_the_election(client):
    """A handover to an unknown name fails and leaves the leader in place."""
    a, b, c, d = (LeaderElection(client, "/e", name) for name in "abcd")
    leadership = await a.campaign()
    *skipped, chosen = [await queued(client, "/e", each) for each in (b, c, d)]
    for name in ("nobody", "a"):
        with pytest.raises(errors.NoNodeError, match="no candidate"):
            await leadership.hand_over(name)
    assert leadership.is_held
    await leadership.hand_over("d")
    assert not leadership.is_held
    assert (await chosen).token > leadership.token
    with pytest.raises(errors.GuardError):
        await leadership.hand_over("b")
    await assert_waiting(client, *skipped)
    await (await chosen).release()
    for task in asyncio.as_completed(skipped):
        await (await task).release()
    assert await client.children("/e") == []


def test_blocking_semaphore_read_write_lock_multi_lock_and_handover(coord_cluster):
    """Each thread releases its own permit of a shared semaphore."""
    with ThreadPoolExecutor(4) as pool, sync.connect(coord_cluster.hosts) as client:
        semaphore, pair = client.semaphore("/s", 2), threading.Barrier(2)

        def work(_):
            with semaphore as hold:
                pair.wait(30)
                assert hold.is_held
            assert not hold.is_held
            return hold.token

        assert len(set(pool.map(work, range(4)))) == 4
        lock = client.read_write_lock("/rw")
        with lock.read, client.multi_lock(["/a", "/b"]) as both:
            assert lock.write.acquire_nowait() is None
            assert client.lock("/b").acquire_nowait() is None
            assert not both.wait_lost(timeout_s=0)
        assert not both.is_held
        with client.election("/e", "a") as leadership:
            successor = pool.submit(client.election("/e", "b").campaign)
            while leadership.is_held:
                with contextlib.suppress(errors.NoNodeError):
                    leadership.hand_over("b")
        assert successor.result().is_held
