"""Every recipe works with the permissions that the guide lists, for more than one participant."""

from __future__ import annotations

import asyncio
import contextlib

import pytest

from coord.model.acl import ALL, CREATE, DELETE, READ, WRITE, Acl
from coord.model.errors import NoAuthError
from coord_client import (
    Barrier,
    Counter,
    DoubleBarrier,
    Group,
    LeaderElection,
    Lock,
    MultiLock,
    Partitioner,
    ReadWriteLock,
    Scheduler,
    Semaphore,
    WorkQueue,
    digest_id,
)
from tests.support.client.helpers import client_of, until
from tests.support.client.virtual import fast_in_virtual_time

pytestmark = [pytest.mark.slow, pytest.mark.usefixtures("wall_clock")]

PATH = "/app/recipe"
LISTED = READ | CREATE | DELETE


def acl_of(**permissions):
    return [Acl(perms, "digest", digest_id(name, "pw")) for name, perms in permissions.items()]


@contextlib.asynccontextmanager
async def user(cluster, name):
    async with client_of(cluster) as client:
        await client.add_auth("digest", f"{name}:pw")
        yield client


@contextlib.asynccontextmanager
async def running(work):
    async with asyncio.TaskGroup() as tasks:
        task = tasks.create_task(work)
        yield
        task.cancel()


def contended(make):
    async def use(one, other):
        async def take(client):
            async with make(client):
                await asyncio.sleep(1)

        await asyncio.gather(take(one), take(other))

    return use


async def election(one, other):
    elections = (LeaderElection(it, PATH, str(at)) for at, it in enumerate((one, other)))
    await asyncio.gather(*(it.run(lambda _: asyncio.sleep(1)) for it in elections))


async def group(one, other):
    async with Group(one, PATH).join("member") as membership:
        await membership.update(b"new")
        assert await Group(other, PATH).members() == {"member": b"new"}


async def barrier(one, other):
    assert await Barrier(one, PATH).create()
    assert await Barrier(other, PATH).remove()
    await Barrier(one, PATH).wait()


async def double_barrier(one, other):
    barriers = [DoubleBarrier(it, PATH, 2) for it in (one, other)]
    await asyncio.gather(*(it.enter() for it in barriers))
    await asyncio.gather(*(it.leave() for it in barriers))


async def counter(one, other):
    await Counter(one, PATH).add(1)
    await Counter(other, PATH).add(1)
    assert await Counter(one, PATH).get() == 2


async def queue(one, other):
    first, second = (WorkQueue(it, PATH, max_attempts=2) for it in (one, other))
    await first.put(b"job")
    await (await second.get()).retry()
    for consumer in (first, second):
        with contextlib.suppress(OSError, TimeoutError):
            async with await consumer.get(timeout_s=60):
                raise OSError("the job fails")
    (letter,) = await second.dead_letters()
    await second.requeue(letter)
    await (await second.get()).release()
    await (await first.get()).ack()
    assert await second.size() == 0


async def partitioner(one, other):
    first, second = (Partitioner(it, PATH, ["a", "b"], str(n)) for n, it in enumerate((one, other)))
    async with running(first.run(lambda _: asyncio.Event().wait())):
        await until(lambda: len(first.owned) == 2)
        async with running(second.run(lambda _: asyncio.Event().wait())):
            await until(lambda: len(first.owned) == len(second.owned) == 1)


async def scheduler(one, other):
    """Each host runs the job often enough to add and delete pages of the archive."""
    for host, requester in ((one, other), (other, one)):
        job = Scheduler(host, PATH, every_s=1, keep=60)
        async with running(job.run_forever(lambda _: asyncio.sleep(0))):
            await asyncio.sleep(90)
            await Scheduler(requester, PATH, every_s=1).run_now()
        assert {it.status for it in (await job.history())[-50:-1]} == {"succeeded"}


RECIPES = {
    "lock": (contended(lambda it: Lock(it, PATH)), LISTED),
    "semaphore": (contended(lambda it: Semaphore(it, PATH, 1)), LISTED),
    "read lock": (contended(lambda it: ReadWriteLock(it, PATH).read), LISTED),
    "write lock": (contended(lambda it: ReadWriteLock(it, PATH).write), LISTED),
    "multi-lock": (contended(lambda it: MultiLock(it, [PATH, f"{PATH}-2"])), LISTED),
    "election": (election, LISTED),
    "group": (group, LISTED),
    "barrier": (barrier, LISTED),
    "double barrier": (double_barrier, LISTED),
    "counter": (counter, LISTED | WRITE),
    "queue": (queue, LISTED),
    "partitioner": (partitioner, LISTED),
    "scheduler": (scheduler, LISTED),
}


@pytest.mark.parametrize("name", RECIPES)
@fast_in_virtual_time
async def test_a_recipe_works_with_the_listed_permissions(cluster, caplog, name):
    use, needed = RECIPES[name]
    async with user(cluster, "ann") as ann, user(cluster, "bob") as bob, asyncio.timeout(600):
        await ann.create("/app", acl=acl_of(ann=needed, bob=needed))
        await use(ann, bob)
    assert "does not allow" not in caplog.text


@pytest.mark.parametrize(
    ("acl", "of_history"),
    [
        (acl_of(ann=ALL, bob=LISTED, eve=READ), acl_of(ann=ALL, bob=LISTED | WRITE, eve=READ)),
        (acl_of(ann=ALL, eve=READ | CREATE), acl_of(ann=ALL, eve=READ | CREATE)),
        (
            acl_of(ann=ALL, bob=LISTED, eve=READ | CREATE, joe=CREATE),
            acl_of(ann=ALL, bob=LISTED | WRITE, eve=READ | CREATE, joe=CREATE),
        ),
        (acl_of(ann=ALL, bob=DELETE, eve=CREATE), acl_of(ann=ALL, bob=DELETE, eve=CREATE)),
        # Without ADMIN, ann cannot see the hashes, and so cannot extend only bob's entry.
        (
            acl_of(ann=LISTED | WRITE, bob=LISTED, eve=CREATE, ops=ALL),
            acl_of(ann=LISTED | WRITE, bob=LISTED, eve=CREATE, ops=ALL),
        ),
    ],
)
@fast_in_virtual_time
async def test_a_jobs_history_gains_writers_only_for_participants(cluster, acl, of_history):
    async with user(cluster, "ann") as ann:
        await ann.create("/job", acl=acl)
        async with running(
            Scheduler(ann, "/job", every_s=1).run_forever(lambda _: asyncio.sleep(0))
        ):
            await asyncio.sleep(0.5)
        await ann.add_auth("digest", "ops:pw")
        assert list((await ann.get_acl("/job/history"))[0]) == of_history


@pytest.mark.parametrize("given", [None, acl_of(ann=ALL, eve=READ)])
@pytest.mark.parametrize("protected", ["items", "item"])
@fast_in_virtual_time
async def test_a_dead_letter_is_no_more_readable_than_its_item(cluster, protected, given):
    async with user(cluster, "ann") as ann:
        queue = WorkQueue(ann, PATH, max_attempts=1, acl=given)
        await queue.put(b"secret")
        (name,) = await ann.children(f"{PATH}/items")
        await ann.set_acl(f"{PATH}/items/{name}", acl_of(ann=ALL))
        if protected == "items":
            await ann.set_acl(f"{PATH}/items", acl_of(ann=ALL))
        with contextlib.suppress(OSError):
            async with await queue.get():
                raise OSError("the job fails")

        (letter,) = await queue.dead_letters()
        assert list((await ann.get_acl(letter.path))[0]) == acl_of(ann=ALL)


@pytest.mark.parametrize("who", ["holder", "waiter", "member"])
@fast_in_virtual_time
async def test_a_refused_delete_is_repeated_until_the_acl_is_repaired(cluster, caplog, who):
    """Otherwise it would block the recipe for as long as its session lasts."""
    async with user(cluster, "ann") as ann, user(cluster, "root") as root:
        if who == "member":
            leave = (await Group(ann, PATH).join("ann")).leave
        elif who == "holder":
            leave = (await Lock(ann, PATH).acquire()).release
        else:
            await Lock(root, PATH).acquire()
            waiting = asyncio.create_task(Lock(ann, PATH).acquire())
            await asyncio.sleep(1)

            async def leave():
                waiting.cancel()

        def own():
            return ann.session_id in {it.stat.ephemeral_owner for it in cluster.nodes.values()}

        await root.set_acl(PATH, acl_of(root=ALL))
        await leave()
        await asyncio.sleep(100)
        assert own()
        await root.set_acl(PATH, acl_of(root=ALL, ann=ALL))
        await asyncio.sleep(31)
        assert not own()
    assert caplog.text.count("no permission to delete") == 1


async def fail_next(queue):
    with contextlib.suppress(OSError):
        async with await queue.get():
            raise OSError("the job fails")


def readers_of(cluster, directory):
    """The names of those who may read the only child of one of the queue's znodes."""
    (path,) = (it for it in cluster.nodes if it.startswith(f"{PATH}/{directory}/"))
    acl = cluster.server.node.reader.acl(path)[0]
    return {name.partition(":")[0] for perms, _, name in acl if perms & READ}


TEAM = acl_of(ann=LISTED, bob=LISTED, joe=LISTED)


@pytest.mark.parametrize(
    ("of_dead", "given", "readers"),
    [
        (None, [Acl(LISTED, "auth", ""), *acl_of(bob=LISTED, joe=LISTED)], {"ann", "bob", "joe"}),
        (TEAM, acl_of(ann=LISTED, eve=READ), {"ann", "bob", "joe"}),
        (None, acl_of(ann=LISTED, bob=LISTED, eve=READ), {"ann", "bob"}),
        (None, None, {"ann"}),
    ],
)
@fast_in_virtual_time
async def test_a_letter_keeps_the_readers_that_a_consumer_without_admin_can_name(
    cluster, of_dead, given, readers
):
    async with user(cluster, "ann") as ann:
        await WorkQueue(ann, PATH).size()
        if of_dead:
            await ann.create(f"{PATH}/dead", acl=of_dead)
        await WorkQueue(ann, PATH, acl=TEAM).put(b"secret")
        await fail_next(WorkQueue(ann, PATH, max_attempts=1, acl=given))
        assert readers_of(cluster, "dead") == readers


@fast_in_virtual_time
async def test_unreadable_dead_letters_are_left_out_before_the_limit_applies(cluster):
    async with user(cluster, "ann") as ann, user(cluster, "eve") as eve:
        queue = WorkQueue(ann, PATH, max_attempts=1)
        await queue.size()
        await WorkQueue(ann, PATH, acl=TEAM).put(b"secret")
        await queue.put_all([b"first", b"second"])
        for _ in range(3):
            await fail_next(queue)
        assert [it.data for it in await WorkQueue(eve, PATH).dead_letters(1)] == [b"first"]


@pytest.mark.parametrize(
    ("protected", "how", "readers"),
    [
        ("item", "retry", {"ann", "bob"}),
        ("item", "requeue", {"ann", "bob"}),
        ("dead", "requeue", {"anyone"}),
    ],
)
@fast_in_virtual_time
async def test_a_new_item_keeps_the_protection_of_the_old_one_but_not_that_of_dead(
    cluster, protected, how, readers
):
    acl = acl_of(ann=ALL, bob=READ)
    async with user(cluster, "ann") as ann:
        queue = WorkQueue(ann, PATH, max_attempts=1)
        await queue.size()
        if protected == "dead":
            await ann.create(f"{PATH}/dead", acl=acl)
        await WorkQueue(ann, PATH, acl=acl if protected == "item" else None).put(b"secret")
        if how == "retry":
            await (await queue.get()).retry()
        else:
            await fail_next(queue)
            await queue.requeue(*await queue.dead_letters())
        assert readers_of(cluster, "items") == readers


@fast_in_virtual_time
async def test_a_requeue_that_would_lock_the_consumers_out_is_refused(cluster):
    async with user(cluster, "ann") as ann, user(cluster, "joe") as joe:
        await WorkQueue(ann, PATH).size()
        await ann.create(f"{PATH}/dead")
        queue = WorkQueue(ann, PATH, max_attempts=1, acl=TEAM)
        await queue.put(b"secret")
        await fail_next(queue)
        (letter,) = await queue.dead_letters()
        with pytest.raises(NoAuthError, match="would lose readers"):
            await WorkQueue(joe, PATH).requeue(letter)
        await WorkQueue(joe, PATH, acl=TEAM).requeue(letter)
        assert readers_of(cluster, "items") == {"ann", "bob", "joe"}


@pytest.mark.parametrize("how", ["retry", "requeue", "suspect"])
@fast_in_virtual_time
async def test_a_worker_skips_an_item_until_it_may_read_it(cluster, caplog, how):
    """The copy is readable only by ann. The other job has failed or crashed twice, so its turn
    depends on the copy."""
    seen = []

    async def handler(job):
        seen.append(job.data)

    async with user(cluster, "ann") as ann, user(cluster, "bob") as bob:
        queue = WorkQueue(ann, PATH, max_attempts=1)
        await queue.size()
        await WorkQueue(ann, PATH, acl=TEAM).put(b"secret")
        if how == "requeue":
            await fail_next(queue)
            await queue.requeue(*await queue.dead_letters())
        else:
            await (await queue.get()).retry()
        assert readers_of(cluster, "items") == {"ann"}
        await queue.put(b"other")
        copy, other = sorted(await ann.children(f"{PATH}/items"))
        await ann.create(f"{PATH}/claims/{other}.attempts", b"2")
        if how == "suspect":
            await ann.create(f"{PATH}/claims/{copy}.attempts", b"2")
        else:
            await ann.create(f"{PATH}/claims/{other}.after1000")

        async with running(WorkQueue(bob, PATH).run_forever(handler)):
            await asyncio.sleep(5)
            assert seen == [b"other"]
            await asyncio.sleep(100)
            await bob.add_auth("digest", "ann:pw")
            await asyncio.sleep(61)
            assert seen == [b"other", b"secret"]
    assert caplog.text.count("may not read") == 1


@fast_in_virtual_time
async def test_a_worker_that_may_not_claim_a_readable_item_stops(cluster):
    async with user(cluster, "ann") as ann, user(cluster, "bob") as bob, asyncio.timeout(60):
        await WorkQueue(ann, PATH, acl=acl_of(ann=ALL, bob=READ)).put(b"job")
        with pytest.raises(NoAuthError):
            await WorkQueue(bob, PATH).run_forever(lambda _: asyncio.sleep(0))


@pytest.mark.slow
@fast_in_virtual_time
async def test_a_worker_that_may_read_none_of_a_long_backlog_stops(cluster):
    async with user(cluster, "ann") as ann, user(cluster, "bob") as bob, asyncio.timeout(600):
        await WorkQueue(ann, PATH).size()
        for _ in range(3):
            await WorkQueue(ann, PATH, acl=acl_of(ann=ALL)).put_all([b"job"] * 400)
        with pytest.raises(NoAuthError):
            await WorkQueue(bob, PATH).run_forever(lambda _: asyncio.sleep(0))
