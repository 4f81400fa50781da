"""Recipes reject a path that another library uses, so that two libraries never both grant it."""

from __future__ import annotations

import asyncio

import pytest

from coord.model.errors import BadArgumentsError, MisuseError, OperationTimeoutError
from coord.model.recipes import kind_of
from coord.model.znode import CreateMode
from coord_client import (
    Barrier,
    Counter,
    ForeignPathError,
    Group,
    LeaderElection,
    Lock,
    Partitioner,
    WorkQueue,
)
from tests.support.client.helpers import LOCK_ACLS, before_grant, client_of, settle
from tests.support.client.memory_cluster import MemoryCluster
from tests.support.client.virtual import in_virtual_time

HEX = "0123456789abcdef" * 2
UUID = "01234567-89ab-cdef-0123-456789abcdef"
KAZOO = f"{HEX}__lock__0000000000"
FOREIGN = {
    KAZOO: "kazoo",
    f"{HEX}__rlock__0000000012": "kazoo",
    f"_c_{UUID}-lock-0000000003": "Curator",
    f"_c_{HEX}-lock-0000000003": "Curator",
    f"_c_{UUID}-latch-0000000003": "Curator",
    "latch-0000000003": "Curator",
    f"_c_{UUID}-__WRIT__0000000003": "Curator",
    f"_c_{UUID}-anything": "Curator",
    "n_0000000001": "an unrelated znode",
    "leases": "an unrelated znode",
    "c-": "an unrelated znode",
}


@pytest.mark.slow
@pytest.mark.parametrize(("name", "whose"), FOREIGN.items())
def test_lock_and_election_reject_a_path_with_another_librarys_znode(name: str, whose: str) -> None:
    """The error names the znode and the library, and no contender is left behind."""

    @in_virtual_time
    async def story() -> None:
        cluster = MemoryCluster()
        async with client_of(cluster) as client:
            await client.create(f"/x/{name}", make_parents=True)
            for recipe in (Lock(client, "/x"), LeaderElection(client, "/x", "me")):
                for attempt in (recipe.acquire, recipe.acquire_nowait):
                    with pytest.raises(ForeignPathError, match=whose) as refusal:
                        await attempt()
                    assert name in str(refusal.value)
            assert await client.children("/x") == [name]

    story()


@in_virtual_time
async def test_lock_rejects_a_znode_that_holds_application_data(cluster: MemoryCluster) -> None:
    async with client_of(cluster) as client:
        await client.create("/x", b"precious")
        with pytest.raises(MisuseError, match="holds a value, not a lock") as refusal:
            await Lock(client, "/x").acquire()
        assert "precious" not in str(refusal.value)  # The value may be a secret.
        assert (await client.get("/x")).data == b"precious"


@in_virtual_time
async def test_acquire_fails_if_a_kazoo_znode_appears_in_a_lock_that_is_in_use(
    cluster: MemoryCluster,
) -> None:
    """The rejected contender is removed from the queue."""
    async with client_of(cluster) as one, client_of(cluster) as two, Lock(one, "/x"):
        queue = await one.children("/x")
        await two.create(f"/x/{KAZOO}")
        with pytest.raises(ForeignPathError, match="kazoo"):
            await Lock(two, "/x").acquire()
        await settle()
        assert await one.children("/x") == [KAZOO, *queue]


@in_virtual_time
async def test_waiting_contender_fails_if_a_kazoo_znode_appears_before_its_turn(
    cluster: MemoryCluster,
) -> None:
    async with client_of(cluster) as one, client_of(cluster) as two:
        hold = await Lock(one, "/x").acquire()
        waiting = asyncio.ensure_future(Lock(two, "/x").acquire())
        await settle()
        await one.create(f"/x/{KAZOO}")
        await hold.release()
        with pytest.raises(ForeignPathError, match="kazoo"):
            await waiting
        await settle()
        assert await one.children("/x") == [KAZOO]


@pytest.mark.parametrize("acl", LOCK_ACLS)
@in_virtual_time
async def test_lock_is_released_if_a_kazoo_znode_appears_just_before_the_grant(
    cluster: MemoryCluster, acl
) -> None:
    """The znode appears after the last listing, so it can be detected only after the grant."""
    async with client_of(cluster) as client:
        async with Lock(client, "/x"):
            waiting = asyncio.ensure_future(Lock(client, "/x", acl=acl).acquire())
            await asyncio.sleep(1)
            before_grant(cluster, acl, lambda: cluster.create(f"/x/{KAZOO}"))
        with pytest.raises(ForeignPathError, match="kazoo"):
            await waiting
        await settle()
        assert await client.children("/x") == [KAZOO]


@in_virtual_time
async def test_leaders_iterator_raises_if_the_election_path_has_a_kazoo_znode(
    cluster: MemoryCluster,
) -> None:
    async with client_of(cluster) as client, LeaderElection(client, "/x", "me"):
        await client.create(f"/x/{KAZOO}")
        with pytest.raises(ForeignPathError):
            await anext(LeaderElection(client, "/x", "me").leaders())


@pytest.mark.parametrize("prefix", [f"{HEX}__lock__", f"_c_{UUID}-latch-", "n_"])
@pytest.mark.parametrize("data", [b"", b"coord recipe election"])
@in_virtual_time
async def test_run_forever_waits_outside_the_queue_until_foreign_contenders_have_left(
    cluster: MemoryCluster, caplog, prefix: str, data: bytes
) -> None:
    async with client_of(cluster) as old, client_of(cluster) as new:
        await old.create("/x", data)
        mode = CreateMode.EPHEMERAL_SEQUENTIAL
        theirs = [(await old.create(f"/x/{prefix}", mode=mode)).path for _ in range(2)]
        election = LeaderElection(new, "/x", "me")
        running = asyncio.create_task(election.run_forever(lambda hold: hold.wait_lost()))
        await asyncio.sleep(1)
        changes = (await old.get("/x")).stat.cversion
        await old.delete(theirs[0])
        await asyncio.sleep(5)
        assert (await old.get("/x")).stat.cversion == changes + 1
        assert [f"/x/{name}" for name in await old.children("/x")] == theirs[1:]
        await old.delete(theirs[1])
        await asyncio.sleep(1)
        assert election.is_leader
        assert caplog.text.count("another library's contenders") == 1
        running.cancel()
        await asyncio.wait([running])


@pytest.mark.parametrize("name", [f"leases/_c_{UUID}-lease-0000000000", HEX])
@in_virtual_time
async def test_a_lease_of_curator_or_kazoo_on_an_idle_path_keeps_coord_out(
    cluster: MemoryCluster, name: str
) -> None:
    async with client_of(cluster) as old, client_of(cluster) as new:
        election = LeaderElection(new, "/x", "me")
        await (await election.acquire()).release()
        await old.create("/x/leases")
        await old.create(f"/x/{name}", mode=CreateMode.EPHEMERAL)
        with pytest.raises(ForeignPathError, match=name):
            await election.acquire()
        running = asyncio.create_task(election.run_forever(lambda hold: hold.wait_lost()))
        await asyncio.sleep(1)
        changes = (await old.get("/x")).stat.cversion
        await asyncio.sleep(10)
        assert not election.is_leader
        assert (await old.get("/x")).stat.cversion == changes
        await old.delete(f"/x/{name}")
        await asyncio.sleep(1)
        assert election.is_leader
        running.cancel()
        await asyncio.wait([running])


@in_virtual_time
async def test_run_forever_ends_if_the_client_closes_while_it_waits_for_kazoo(
    cluster: MemoryCluster,
) -> None:
    async with client_of(cluster) as client:
        await client.create(f"/x/{KAZOO}", make_parents=True)
        election = LeaderElection(client, "/x", "me")
        running = asyncio.create_task(election.run_forever(lambda hold: hold.wait_lost()))
        await asyncio.sleep(1)
        assert not running.done()
    await asyncio.wait_for(running, 1)


@in_virtual_time
async def test_run_forever_raises_for_a_numbered_znode_that_is_no_contender(
    cluster: MemoryCluster,
) -> None:
    async with client_of(cluster) as client:
        await client.create("/x/n_0000000001", make_parents=True)
        with pytest.raises(ForeignPathError):
            await LeaderElection(client, "/x", "me").run_forever(lambda hold: hold.wait_lost())


@in_virtual_time
async def test_errors_name_kazoo_for_the_znodes_that_it_leaves(cluster: MemoryCluster) -> None:
    async with client_of(cluster) as client:
        for path in ("/q/entries", "/q/taken", "/r/entry-100-0000000000", "/p/locks", "/p/party"):
            await client.create(path, make_parents=True)
        await client.create("/n", b"41")
        for kind, use in (
            ("queue", WorkQueue(client, "/q").size),
            ("queue", WorkQueue(client, "/r").size),
            ("counter", Counter(client, "/n").get),
            ("partitioner", lambda: Partitioner(client, "/p", [], "me").run(asyncio.sleep)),
        ):
            with pytest.raises(ForeignPathError, match=f"a {kind} of kazoo.* new path"):
                await use()


@pytest.mark.parametrize("is_adopted", [False, True])
@in_virtual_time
async def test_barrier_waits_while_kazoo_has_set_it(cluster: MemoryCluster, is_adopted) -> None:
    """A waiter must not create the path, because that is how kazoo sets a barrier."""
    async with client_of(cluster) as client:
        barrier = Barrier(client, "/b")
        await barrier.wait()
        await client.create("/b")
        with pytest.raises(OperationTimeoutError):
            await barrier.wait(0)
        waiting = asyncio.create_task(barrier.wait())
        await asyncio.sleep(1)
        if is_adopted:
            assert await barrier.create()
            await asyncio.sleep(1)
        assert not waiting.done()
        await (barrier.remove() if is_adopted else client.delete("/b"))
        await asyncio.wait_for(waiting, 1)
        assert bool(await client.exists("/b")) == is_adopted


@in_virtual_time
async def test_barrier_that_kazoo_removes_releases_waiters_even_if_coord_sets_it_at_once(
    cluster: MemoryCluster,
) -> None:
    async with client_of(cluster) as client:
        await client.create("/b")
        waiting = asyncio.create_task(Barrier(client, "/b").wait())
        await asyncio.sleep(1)
        async with client.transaction() as txn:
            txn.delete("/b").create("/b", b"coord recipe barrier").create("/b/closed")
        await asyncio.wait_for(waiting, 1)


@in_virtual_time
async def test_group_operations_raise_while_the_path_has_a_kazoo_lock_znode(
    cluster: MemoryCluster,
) -> None:
    async with client_of(cluster) as client:
        group = Group(client, "/g")
        async with await group.join("one"), group.view() as view:
            await client.create(f"/g/{KAZOO}")
            with pytest.raises(ForeignPathError, match="kazoo"):
                await view.wait_changed()
            with pytest.raises(ForeignPathError):
                _ = view.members
            for refused in (group.join("two"), group.members(), group.view().__aenter__()):
                with pytest.raises(ForeignPathError):
                    await refused
            await client.delete(f"/g/{KAZOO}")
            await client.sync()
            assert list(view.members) == ["one"]


@in_virtual_time
async def test_join_rejects_a_member_name_that_looks_like_a_curator_znode(
    cluster: MemoryCluster,
) -> None:
    async with client_of(cluster) as client:
        with pytest.raises(BadArgumentsError, match="Curator"):
            await Group(client, "/g").join("latch-0000000001")


def test_coord_znode_names_are_not_attributed_to_another_library() -> None:
    """The names include a contender after the sequence counter has wrapped, and typical member
    names.
    """
    for name in ("c-0000000007", "c--000000001", "holder", "web-1", "node-0000000001"):
        assert kind_of(name) is None
