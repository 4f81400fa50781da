"""Every recipe and cache keeps working while an operator edits its znodes."""

from __future__ import annotations

import asyncio
import contextlib
import subprocess
import sys

import pytest

from coord.testing import Cluster
from coord_client import (
    Barrier,
    ChildrenCache,
    Counter,
    DoubleBarrier,
    Group,
    LeaderElection,
    LiveConfig,
    Lock,
    MultiLock,
    NodeCache,
    Partitioner,
    ReadWriteLock,
    Semaphore,
    Service,
    ServiceView,
    TreeCache,
    WorkQueue,
    connect,
    errors,
)
from tests.support.polling import until

RECIPES = {}
"""Generators that start a recipe below ``root``, yield for the edit, and then check the recipe."""


def recipe(story):
    """Register a scenario in ``RECIPES``."""
    RECIPES[story.__name__] = contextlib.asynccontextmanager(story)
    return story


@contextlib.asynccontextmanager
async def running(work):
    """Run ``work`` during the block. It must not end."""
    task = asyncio.ensure_future(work)
    try:
        yield task
        assert not task.done(), task
    finally:
        task.cancel()
        await asyncio.wait([task])


async def is_valid(client, *guards):
    """Whether the cluster agrees that these grants are current."""
    txn = client.transaction()
    for guard in guards:
        txn.add(guard)
    try:
        await txn.commit()
    except errors.TransactionError:
        return False
    return True


async def lock_story(client, new_lock, observer):
    """The holder notices a loss, and the waiter gets the lock."""
    hold = await new_lock().acquire()
    waiter = asyncio.ensure_future(new_lock().acquire())

    async def is_waiting():
        return len(await observer.contenders()) == 2

    await until(is_waiting)
    yield
    if not await is_valid(client, *(hold.guards() if hasattr(hold, "guards") else [hold.guard()])):
        await hold.wait_lost()
    await hold.release()
    successor = await waiter
    await successor.release()
    await (await new_lock().acquire()).release()


def register_lock(name, make):
    """Register the scenario for one kind of lock."""

    def story(client, root):
        observer = Lock(client, f"{root}/r")
        return lock_story(client, lambda: make(client, f"{root}/r"), observer)

    RECIPES[name] = contextlib.asynccontextmanager(story)


register_lock("lock", Lock)
register_lock("semaphore", lambda client, path: Semaphore(client, path, 1))
register_lock("write_lock", lambda client, path: ReadWriteLock(client, path).write)
register_lock("multi_lock", lambda client, path: MultiLock(client, [path, f"{path}2"]))


@recipe
async def election(client, root):
    """The candidate becomes leader again, and an observer is notified."""
    terms, seen = [], []
    candidate = LeaderElection(client, f"{root}/r", "me")

    async def lead(leadership):
        terms.append(leadership)
        await asyncio.Event().wait()

    async def observe():
        async for holder in candidate.leaders():
            seen.append(holder and holder.token)  # noqa: PERF401

    async def leads():
        term = terms[-1]
        return await is_valid(client, term.guard()) and term.is_held and seen[-1] == term.token

    async with running(candidate.run_forever(lead)), running(observe()):
        await until(lambda: terms and seen)
        yield
        await until(leads)
        assert not any(term.is_held for term in terms[:-1])


@recipe
async def group(client, root):
    """The member rejoins with its latest data, and is the only member."""
    members = Group(client, f"{root}/r")
    async with await members.join("a", b"old") as member, members.view() as view:
        yield
        await member.update(b"new")
        await until(lambda: view.members == {"a": b"new"} and member.is_member)
        assert await members.members() == {"a": b"new"}


@recipe
async def service(client, root):
    """The instance is registered again."""
    async with (
        Service(client, "r", address="10.0.0.1", port=80, root=root) as instance,
        ServiceView(client, "r", root=root) as view,
    ):
        yield
        await instance.update(weight=2)
        await until(lambda: [each.weight for each in view.state.instances] == [2])
        await until(lambda: instance.is_registered)


@recipe
async def partitioner(client, root):
    """Both partitions have an owner again, and a newcomer can use the path."""
    latest = {}

    async def work(partition):
        latest[partition.name] = partition
        await asyncio.Event().wait()

    async def owns_all():
        return await is_valid(client, *(each.guard() for each in latest.values())) and one.owned

    one, two = (Partitioner(client, f"{root}/r", ["a", "b"], name) for name in ("one", "two"))
    async with running(one.run(work)):
        await until(lambda: len(latest) == 2)
        yield
        await until(owns_all)
        async with running(two.run(work)):
            await until(lambda: len(one.owned) == len(two.owned) == 1)


@recipe
async def work_queue(client, root):
    """A job is acknowledged or reported as lost, and a waiting consumer gets later items."""
    queue, done = WorkQueue(client, f"{root}/r"), []

    async def consume():
        while True:
            with contextlib.suppress(errors.GuardError):
                async with await queue.get() as job:
                    done.append(job.data)

    async def is_empty():
        return await queue.size() == 0

    await queue.put(b"held")
    held = await queue.get()
    async with running(consume()):
        yield
        with contextlib.suppress(errors.GuardError):
            await held.ack()
        await queue.put(b"later")
        await until(lambda: b"later" in done)
        await until(is_empty)


@recipe
async def barrier(client, root):
    """The waiter passes once the barrier is gone."""
    gate = Barrier(client, f"{root}/r")
    await gate.create()
    waiter = asyncio.ensure_future(gate.wait())
    yield
    await gate.remove()
    await waiter


@recipe
async def double_barrier(client, root):
    """A lone participant is not admitted, and a second one completes the round."""
    first, second = (DoubleBarrier(client, f"{root}/r", 2) for _ in range(2))
    await asyncio.gather(first.enter(), second.enter())
    await asyncio.gather(first.leave(), second.leave())

    async def is_waiting():
        with contextlib.suppress(errors.NoNodeError):
            return any(name.startswith("p2-") for name in await client.children(f"{root}/r"))

    alone = asyncio.ensure_future(first.enter())
    await until(is_waiting)
    yield
    await until(is_waiting)
    await asyncio.wait([alone], timeout=0.2)
    assert not alone.done()
    await asyncio.gather(alone, second.enter())
    await asyncio.gather(first.leave(), second.leave())


@recipe
async def counter(client, root):
    """The counter continues from the value that is stored in the tree."""
    number = Counter(client, f"{root}/r")
    await number.add(5)
    yield
    assert await number.add() == int((await client.get(f"{root}/r/value")).data) in (1, 6)


@recipe
async def caches(client, root):
    """Each cache and the configuration follow later writes."""
    path = f"{root}/r/setting"
    await client.put(path, b"1", make_parents=True)
    async with (
        NodeCache(client, path) as node,
        ChildrenCache(client, f"{root}/r") as children,
        TreeCache(client, root) as tree,
        LiveConfig(client, path) as config,
    ):
        yield
        await tree.wait_for()
        assert sorted(tree.snapshot()) == sorted(n.path for n in await znodes(client, root))
        await client.put(path, b"2", make_parents=True)
        await until(lambda: config.value == 2)
        for read in (lambda: node.node, lambda: children.get("setting"), lambda: tree.get(path)):
            await until(lambda read=read: read() and read().data == b"2")


async def znodes(client, path):
    """List a subtree, parents first."""
    try:
        listing, stream = await client.list_and_watch(path)
    except errors.NoNodeError:
        return []
    stream.close()
    return listing.nodes


async def delete_znodes(operator, hosts):
    """Delete every leaf below the recipes' paths."""
    for node in await znodes(operator, "/app"):
        if not node.stat.num_children:
            with contextlib.suppress(errors.NoNodeError, errors.NotEmptyError):
                await operator.delete(node.path)


async def delete_paths(operator, hosts):
    """The delete must also succeed although the recipes are repairing themselves."""
    for name in RECIPES:
        await operator.delete(f"/app/{name}", recursive=True)


async def revert(operator, hosts):
    """Undo a recursive delete, by which time the recipes have recreated some of their znodes."""
    revision = await operator.sync()
    await delete_paths(operator, hosts)
    command = f"-m coord revert /app --to {revision} --recursive --yes --hosts {hosts}".split()

    async def reverted():  # The command refuses to overwrite changes that it has not shown.
        run = await asyncio.to_thread(
            subprocess.run, [sys.executable, *command], capture_output=True, check=False
        )
        assert run.returncode in (0, 1), run.stderr
        return run.returncode == 0

    await until(reverted)


async def leave_strays(operator, hosts):
    """Put a stray znode into every directory of every recipe."""
    for node in await znodes(operator, "/app"):
        if node.path.endswith(("/r", "/items", "/claims", "/members", "/owners")):
            await operator.create(f"{node.path}/stray", b"a\nb")


@pytest.fixture(scope="module")
def hosts():
    """A server for the whole module."""
    with Cluster(1) as cluster:
        yield cluster.hosts


@pytest.mark.integration
@pytest.mark.parametrize("edit", [delete_znodes, delete_paths, revert, leave_strays])
async def test_recipes_recover_after_their_znodes_are_edited(edit, hosts, caplog):
    """All recipes run concurrently during the edit. None warns twice about the same stray znode."""
    edited = asyncio.Event()
    started = []

    async def run(name, story):
        async with story(client, f"/app/{name}"):
            started.append(name)
            await edited.wait()

    async with connect(hosts) as client, connect(hosts) as operator:
        with contextlib.suppress(errors.NoNodeError):
            await operator.delete("/app", recursive=True)
        async with asyncio.TaskGroup() as tasks:
            stories = {name: tasks.create_task(run(name, RECIPES[name])) for name in RECIPES}
            await until(lambda: len(started) == len(RECIPES))
            await edit(operator, hosts)
            edited.set()
            await until(
                lambda: all(task.done() for task in stories.values()),
                lambda: f"stuck: {[name for name, task in stories.items() if not task.done()]}",
            )
    warnings = [line for line in caplog.messages if "stray" in line]
    assert len(warnings) == len(set(warnings))
    if edit is leave_strays:
        for parent in (
            "group/r",
            "work_queue/r/items",
            "double_barrier/r",
            "partitioner/r/members",
        ):
            assert f"ignoring the stray znode /app/{parent}/stray" in warnings


@pytest.mark.parametrize("make", [Lock, lambda client, path: Semaphore(client, path, 1)])
async def test_a_persistent_contender_is_skipped(make, hosts, request):
    """Otherwise a persistent copy of a lock's znodes would block the lock forever."""
    async with connect(hosts) as client:
        path = f"/copied{request.node.callspec.indices['make']}"
        lock = make(client, path)
        await (await lock.acquire()).release()
        await client.create(f"{path}/c-0000000000")
        await (await lock.acquire_nowait()).release()
        async with lock:
            assert await lock.contenders() == [b""]
            assert await lock.acquire_nowait() is None


async def test_stray_holder_znode_is_logged_and_not_returned_as_the_leader(hosts, caplog):
    """The candidate cannot ignore the znode, so it logs what it is waiting for."""
    async with connect(hosts) as client:
        candidate = LeaderElection(client, "/blocked", "me")
        await (await candidate.campaign()).release()
        await client.create("/blocked/holder", b"ghost")
        campaign = asyncio.ensure_future(candidate.campaign())
        await until(lambda: "waiting for someone to delete /blocked/holder" in caplog.text)
        assert await candidate.leader() is None
        await client.delete("/blocked/holder")
        assert (await campaign).is_held


async def test_former_holder_does_not_delete_a_new_contender_with_the_same_name(hosts):
    """A recreated path numbers its contenders from 0 again."""
    async with connect(hosts) as client:
        former = await Lock(client, "/reused", b"old").acquire()
        former.defer_release()
        await client.delete("/reused", recursive=True)
        async with Lock(client, "/reused", b"new"):
            await former.release()
            await asyncio.sleep(0.1)
            assert await Lock(client, "/reused").contenders() == [b"new"]


async def test_double_barrier_ignores_a_restored_round_record(hosts):
    """The record admits the sequence numbers up to 5, but the recreated path numbers its
    participants from 0 again.
    """
    async with connect(hosts) as client:
        first, second = (DoubleBarrier(client, "/rounds", 2) for _ in range(2))
        await client.create("/rounds", b"coord recipe double barrier")
        await client.create("/rounds/round", b"5")
        with pytest.raises(errors.OperationTimeoutError):
            await first.enter(timeout_s=0.3)
        await asyncio.gather(first.enter(), second.enter())


async def test_queue_put_skips_sequence_numbers_used_by_restored_items(hosts):
    async with connect(hosts) as client:
        queue = WorkQueue(client, "/restored")
        await queue.size()
        for number in range(3, 6):
            await client.create(f"/restored/items/100-now-{number:010}")
        assert await queue.put(b"") > "100-now-0000000005"
