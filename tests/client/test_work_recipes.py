"""Barriers, counters, work queues and partitioners on three server processes, with both clients."""

from __future__ import annotations

import asyncio
import contextlib
import itertools
import math
import threading
from concurrent.futures import ThreadPoolExecutor

import pytest

from coord.model.acl import ALL, CREATE, DELETE, READ, WRITE
from coord_client import (
    Acl,
    Barrier,
    Counter,
    DoubleBarrier,
    ForeignPathError,
    Partitioner,
    WorkQueue,
    connect,
    digest_id,
    errors,
    sync,
)
from coord_client.recipes.assignment import assign
from tests.support.cluster.processes import Cluster
from tests.support.polling import until

pytestmark = pytest.mark.integration
_roots = itertools.count()


@pytest.fixture(scope="module")
def servers(tmp_path_factory):
    """Three server processes for the whole module."""
    cluster = Cluster(tmp_path_factory.mktemp("recipes"), 3)
    try:
        cluster.start()
        yield cluster
    finally:
        cluster.close()


@pytest.fixture
def hosts(servers):
    """A connect string with a new chroot."""
    root = f"/t{next(_roots)}"
    with sync.connect(servers.hosts) as client:
        client.create(root)
    return servers.hosts + root


@pytest.fixture
async def client(hosts):
    """An asyncio client."""
    async with connect(hosts) as opened:
        yield opened


@pytest.fixture
def threads():
    """Runs blocking calls."""
    with ThreadPoolExecutor(4) as pool:
        yield pool


@pytest.fixture
def blocking(hosts, threads):
    """A blocking client that is closed before the threads are joined."""
    with sync.connect(hosts) as opened:
        yield opened


async def cancel(task):
    """Cancel a task and wait for it."""
    task.cancel()
    with contextlib.suppress(asyncio.CancelledError):
        await task


async def znodes(client, path):
    """List a subtree."""
    listing, stream = await client.list_and_watch(path)
    stream.close()
    return listing.nodes


async def idle(_):
    """Work that runs until it is cancelled."""
    await asyncio.Event().wait()


async def test_barrier_blocks_until_removed(client, blocking):
    """Both the asyncio and the blocking client can create, remove and wait for it."""
    barrier, other = Barrier(client, "/b"), blocking.barrier("/b")
    await barrier.wait()
    assert [other.create(), await barrier.create()] == [True, False]
    waiter = asyncio.create_task(barrier.wait())
    with pytest.raises(errors.OperationTimeoutError):
        await asyncio.to_thread(other.wait, 0.1)
    assert not waiter.done()
    assert [other.remove(), await barrier.remove()] == [True, False]
    await waiter
    other.wait()


async def test_double_barrier_keeps_participants_in_the_same_round(client, blocking):
    """Tokens increase from round to round."""
    steps = []

    async def task():
        barrier = DoubleBarrier(client, "/b", 3)
        for step in range(4):
            async with barrier as hold:
                steps.append((hold.token, step))
            assert len(steps) >= 3 * (step + 1)

    def thread():
        for step in range(4):
            with blocking.double_barrier("/b", 3) as hold:
                blocking.transaction().add(hold.guard()).commit()
                steps.append((hold.token, step))

    await asyncio.gather(task(), task(), asyncio.to_thread(thread))
    assert [step for _, step in sorted(steps)] == sorted([0, 1, 2, 3] * 3)
    assert await client.children("/b") == ["round"]


async def test_double_barrier_rejects_a_different_size_and_survives_an_ended_session(
    hosts, client, blocking
):
    """A participant whose session ends counts as having left."""
    async with connect(hosts) as dying:
        first = asyncio.create_task(DoubleBarrier(dying, "/d", 2).enter())
        await until(lambda: blocking.exists("/d") and blocking.children("/d"))
        with pytest.raises(errors.MisuseError, match="2 parties, not 3"):
            await DoubleBarrier(client, "/d", 3).enter()
        second = DoubleBarrier(client, "/d", 2)
        await asyncio.gather(first, second.enter())
        leaving = asyncio.create_task(second.leave())
        await asyncio.sleep(0.1)
        assert not leaving.done()
    await leaving


async def test_counter_returns_each_value_once(client, blocking):
    """It also rejects other data, and restarts at 0 after a delete."""
    counter, other = Counter(client, "/n"), blocking.counter("/n")
    assert await counter.get() == 0
    adds = [each for _ in range(10) for each in (counter.add(), asyncio.to_thread(other.add))]
    assert sorted(await asyncio.gather(*adds)) == list(range(1, 21))
    assert [other.set(2**70), await counter.add(-1), other.get()] == [20, 2**70 - 1, 2**70 - 1]
    await client.set("/n/value", b"text")
    with pytest.raises(ForeignPathError):
        await counter.add()
    await client.delete("/n", recursive=True)
    assert await counter.add() == 1


async def test_queue_delivers_by_priority_and_then_in_order_across_pages(client, blocking):
    """Delayed and claimed items do not hide the ones behind them."""
    queue, other = WorkQueue(client, "/q"), blocking.work_queue("/q")
    await asyncio.gather(*(queue.put(b"later", priority=0, delay_s=3_600) for _ in range(40)))
    other.put(b"last", priority=999)
    for number in range(40):
        await queue.put(b"%d" % number)
    first = other.put(b"first", priority=0)
    with other.get() as job:
        assert (job.id, job.data, job.priority) == (first, b"first", 0)
    assert [int((await queue.get()).data) for _ in range(40)] == list(range(40))
    assert other.get_nowait().data == b"last"
    assert (other.get_nowait(), other.size()) == (None, 81)


async def test_racing_consumers_respect_priorities(client):
    """A consumer that keeps losing the race for an item skips ahead only within the same
    priority.
    """
    queue = WorkQueue(client, "/q")
    ids = [await queue.put(b"", priority=priority) for priority in [1] * 10 + [2] * 10]
    jobs = await asyncio.gather(*(queue.get_nowait() for _ in range(10)))
    assert sorted(job.id for job in jobs) == ids[:10]


async def test_a_retried_item_is_not_delivered_early(client, blocking):
    """The delay is measured on the clock of the cluster."""
    queue = WorkQueue(client, "/q")
    await queue.put(b"x", priority=7)
    with blocking.work_queue("/q").get() as job:
        start_ms = blocking.exists(job.path).ctime_ms
        waiter = asyncio.create_task(queue.get())
        new_id = await asyncio.to_thread(job.retry, 0.3)
    async with await waiter as again:
        assert (again.id, again.data, again.priority) == (new_id, b"x", 7)
        assert (await client.exists(again.path)).ctime_ms >= start_ms + 300
    assert await queue.size() == 0


async def test_redelivery_fences_the_former_consumer(client, blocking):
    """An error, a deleted claim and a closed session each return the item to the queue."""
    queue = WorkQueue(client, "/q")
    await queue.put(b"x")
    with pytest.raises(KeyError), blocking.work_queue("/q").get() as failed:
        raise KeyError
    stale = await queue.get()
    # The event loop is blocked, so `stale` cannot notice these two calls.
    blocking.delete(stale.path)
    dead = blocking.work_queue("/q").get()
    with pytest.raises(errors.GuardError):
        await stale.ack(client.transaction().create("/result", b"stale"))
    assert await queue.get_nowait() is None
    blocking.close()
    job = await queue.get()
    assert failed.token < stale.token < dead.token < job.token
    await job.ack(client.transaction().create("/result", job.data))
    assert ((await client.get("/result")).data, await queue.size()) == (b"x", 0)


def test_ack_with_a_failing_transaction_returns_the_item_to_the_queue(blocking):
    """The result and the acknowledgement are applied together or not at all."""
    queue = blocking.work_queue("/q")
    queue.put(b"x")
    with pytest.raises(errors.TransactionError):
        queue.get().ack(blocking.transaction().delete("/missing"))
    with queue.get() as job, blocking.transaction() as txn:
        job.ack(txn.create("/result"))
    assert (txn.results[0].path, queue.size()) == ("/result", 0)


async def test_a_partition_moves_only_after_its_thread_returns(client, blocking, threads):
    """The other partitions keep their tokens."""
    finish = threading.Event()
    stopping, saved = [], []

    def work(partition):
        partition.wait_lost()
        stopping.append(partition.name)
        finish.wait(20)
        blocking.transaction().add(partition.guard()).commit()
        saved.append(partition.name)

    one = blocking.partitioner("/p", list("abcd"), "one")
    thread = threads.submit(one.run, work)
    await until(lambda: len(one.owned) == 4)
    tokens = one.owned
    two = Partitioner(client, "/p", list("abcd"), "two")
    task = asyncio.create_task(two.run(idle))
    await until(lambda: len(stopping) == 2)
    await asyncio.sleep(0.1)
    assert not two.owned
    finish.set()
    await until(lambda: len(two.owned) == 2)
    assert one.owned == {name: tokens[name] for name in tokens if name not in two.owned}
    one.stop()
    thread.result()
    assert sorted(saved) == list("abcd")
    await until(lambda: len(two.owned) == 4)
    assert all(two.owned[name] > tokens[name] for name in tokens)
    await cancel(task)


async def test_partitioner_run_ends_on_a_work_error_or_when_its_client_closes(blocking, threads):
    """An error in one partition releases all of them."""
    partitioner = blocking.partitioner("/p", ["a", "b"], "one")
    with pytest.raises(ZeroDivisionError):
        partitioner.run(lambda _: 1 / 0)
    assert blocking.children("/p/owners") == blocking.children("/p/members") == []
    thread = threads.submit(partitioner.run, lambda partition: partition.wait_lost())
    await until(lambda: len(partitioner.owned) == 2)
    blocking.close()
    assert (thread.result(), partitioner.owned) == (None, {})


def test_assignment_is_balanced_and_moves_few_partitions():
    """Members get only partitions that they accept."""
    names = frozenset(map(str, range(100)))
    results = [dict(assign({f"m{n}": names for n in range(size)})) for size in range(1, 12)]
    for size, owners in enumerate(results, 1):
        loads = {list(owners.values()).count(f"m{n}") for n in range(size)}
        assert owners.keys() == names
        assert max(loads) - min(loads) <= 1
    assert len(results[-1].items() - results[-2].items()) < 30
    # Pinned, because members that run different releases must agree.
    assert "".join(owner[1] for owner in results[2].values())[:20] == "02010021222001222010"
    mixed = dict(assign({"old": frozenset("a"), "new": frozenset("bcd")}))
    assert mixed == {"a": "old", "b": "new", "c": "new", "d": "new"}


@pytest.mark.parametrize("recipe", ["queue", "barrier", "partitioner"])
async def test_recipe_cancelled_at_any_request_leaves_no_ephemeral_znode_watch_or_task(
    client, monkeypatch, recipe
):
    queue = WorkQueue(client, "/q")
    await queue.put(b"x")
    partitioner = Partitioner(client, "/p", ["a"], "one")
    call = {
        "queue": queue.get,
        "barrier": DoubleBarrier(client, "/b", 1).enter,
        "partitioner": lambda: partitioner.run(idle),
    }[recipe]
    submit = client._session.submit

    def counting(operation, **options):
        nonlocal left
        submit(operation, **options)
        if (left := left - 1) == 0:
            asyncio.get_running_loop().call_soon(task.cancel)

    monkeypatch.setattr(client._session, "submit", counting)
    for requests in itertools.count(1):
        left, task = requests, asyncio.create_task(call())
        await until(lambda task=task: task.done() or partitioner.owned)
        if not task.cancelled():
            break
        await until(lambda: not client._tasks)
        assert not [node.path for node in await znodes(client, "/") if node.stat.ephemeral_owner]
        assert not client._watches._all
    await cancel(task)
    assert requests > 3


@pytest.mark.parametrize("explicit", [False, True])
async def test_every_recipe_znode_gets_the_explicit_or_inherited_acl(hosts, client, explicit):
    """The user lacks ADMIN, so it cannot read the password hashes in the inherited ACL."""
    acl = (
        Acl(ALL, "digest", digest_id("admin", "a")),
        Acl(READ | WRITE | CREATE | DELETE, "digest", digest_id("app", "b")),
    )
    await client.add_auth("digest", "admin:a")
    await client.create("/s", acl=None if explicit else acl)
    given = acl if explicit else None
    async with connect(hosts, auth=[("digest", "app:b")]) as app:
        await Barrier(app, "/s/b", acl=given).create()
        await DoubleBarrier(app, "/s/d", 1, acl=given).enter()
        await Counter(app, "/s/n", acl=given).add()
        queue = WorkQueue(app, "/s/q", acl=given)
        await queue.put(b"x")
        await (await queue.get()).retry(0.001)
        await queue.get()
        partitioner = Partitioner(app, "/s/p", ["a"], "one", acl=given)
        task = asyncio.create_task(partitioner.run(idle))
        await until(lambda: partitioner.owned)
        found = [set((await client.get_acl(n.path))[0]) for n in (await znodes(client, "/s"))[1:]]
        assert found == [set(acl)] * 18
        await cancel(task)
    async with connect(hosts) as stranger:
        with pytest.raises(errors.NoAuthError):
            await WorkQueue(stranger, "/s/q").get()


def test_bad_input_writes_nothing(blocking):
    """Arguments are checked before the path is created."""
    queue = blocking.work_queue("/q")
    for call in (
        lambda: queue.put("text"),
        lambda: queue.put(b"", priority=1_000),
        lambda: queue.put(b"", delay_s=math.nan),
        lambda: blocking.counter("/n").add(0.5),
        lambda: blocking.barrier("relative"),
        lambda: blocking.double_barrier("/b", 0),
        lambda: blocking.partitioner("/p", "abc", "one"),
        lambda: blocking.partitioner("/p", range(3), "one"),
        lambda: blocking.partitioner("/p", ["a\nb"], "one"),
    ):
        with pytest.raises(errors.BadArgumentsError):
            call()
    assert blocking.children("/") == []
    blocking.counter("/q").add()
    with pytest.raises(ForeignPathError):
        queue.put(b"")
