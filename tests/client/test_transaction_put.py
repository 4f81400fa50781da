"""``put`` in a transaction writes its znode whether or not that exists."""

from __future__ import annotations

import asyncio
import itertools
import random

import pytest

from coord.model import requests as rq
from coord.testing import Cluster
from coord_client import READ_ONLY, Acl, Created, Stat, sync
from coord_client.errors import (
    BadVersionError,
    GuardError,
    NoAuthError,
    NoNodeError,
    OperationTimeoutError,
    TransactionError,
)
from tests.support.client.helpers import between_transactions, client_of
from tests.support.client.virtual import in_virtual_time, now_ms

NOT_TRIED = -2


@pytest.fixture(scope="module")
def hosts():
    """A real server."""
    with Cluster(1) as started:
        yield started.hosts


@pytest.fixture
def client(hosts, request):
    """A blocking client with a chroot that does not exist yet."""
    with sync.connect(f"{hosts}/{request.node.name}") as connected:
        yield connected


def attempts(cluster):
    """The number of transactions that the server has received."""
    return sum(isinstance(request, rq.Multi) for _, request, _, _ in cluster.received)


def test_commit_returns_one_result_for_each_operation_of_the_caller(client):
    """The parents and the chroot are created at the same revision, and have no results."""
    txn = client.transaction().put("/a/b/c", b"1", make_parents=True).create("/a/d")
    first, created, second = txn.put("/a/b/c", b"2").commit()
    assert isinstance(created, Created)
    assert (first.version, second.version) == (0, 1)
    assert client.get("/a/b/c")[1:3] == (b"2", second)
    assert client.exists("/").czxid == first.czxid


def test_guarded_put_by_a_former_holder_creates_nothing(client):
    """The error numbers only the caller's operations, not the implicit creates of parents."""
    with client.lock("/lock") as hold:
        client.transaction().add(hold.guard()).put("/report", b"1").commit()
    txn = client.transaction().put("/a/b/c", b"", make_parents=True).add(hold.guard())
    with pytest.raises(TransactionError, match="operation 2 of 3 failed") as caught:
        txn.put("/x/y", b"", make_parents=True).commit()
    assert caught.value.results == (0, GuardError.code, NOT_TRIED)
    assert client.children("/") == ["lock", "report"]


def test_transaction_fails_at_the_put_if_its_parent_or_a_permission_is_missing(client):
    client.create("/closed", acl=READ_ONLY, make_parents=True)
    for path, parents, cause in [("/a/b", False, NoNodeError), ("/closed/a/b", True, NoAuthError)]:
        with pytest.raises(TransactionError, match="operation 2 of 2 failed") as caught:
            client.transaction().check("/").put(path, b"", make_parents=parents).commit()
        assert caught.value.results == (0, cause.code)


def test_put_works_under_a_default_acl_without_read_permission(hosts):
    write_and_create = (Acl(2 | 4, "world", "anyone"),)
    with sync.connect(f"{hosts}/unreadable", default_acl=write_and_create) as client:
        client.put("/a/old", b"", make_parents=True)
        txn = client.transaction()
        for path in ("/a/new", "/a/old", "/a/b/new"):
            txn.put(path, b"", make_parents=True)
        assert [stat.version for stat in txn.commit()] == [0, 1, 0]
        with pytest.raises(NoAuthError):
            client.get("/a/b/new")


def test_put_works_in_the_transaction_that_acknowledges_a_job(client):
    """The queue adds its own operations to the caller's."""
    queue = client.work_queue("/queue")
    queue.put(b"job")
    txn = client.transaction().put("/done/job", b"1", make_parents=True)
    queue.get().ack(txn)
    assert txn.results[0] == client.get("/done/job").stat
    assert client.children("/queue/items") == []


@pytest.mark.slow
@in_virtual_time
async def test_random_transactions_with_puts_apply_all_operations_in_order_or_none(cluster):
    dice, paths = random.Random(1), ["/a", "/a/b", "/a/b/c", "/d"]
    async with client_of(cluster) as client:
        for number in range(300):
            before = {path: node.data for path, node in cluster.nodes.items()}
            tree, txn, failed, data = dict(before), client.transaction(), None, b"%d" % number
            for index in range(dice.randint(1, 4)):
                path, verb = dice.choice(paths), dice.choice(["put", "parents", "create", "delete"])
                if verb == "delete":
                    txn.delete(path)
                    works = tree.pop(path, None) is not None
                    works &= not any(each.startswith(path) for each in tree)
                else:
                    if verb == "create":
                        txn.create(path, data)
                    else:
                        txn.put(path, data, make_parents=verb == "parents")
                    if verb == "parents":
                        tree = {each: b"" for each in paths if path.startswith(each)} | tree
                    works = (path[:-2] or "/") in tree and not (verb == "create" and path in tree)
                    tree[path] = data
                if not works and failed is None:
                    failed = index
            if failed is None:
                await txn.commit()
            else:
                with pytest.raises(TransactionError) as caught:
                    await txn.commit()
                assert len([*itertools.takewhile((0).__eq__, caught.value.results)]) == failed
            after = {path: node.data for path, node in cluster.nodes.items()}
            assert after == (tree if failed is None else before)


@in_virtual_time
async def test_many_puts_need_two_attempts_for_new_znodes_and_one_for_existing_ones(cluster):
    async with client_of(cluster) as client:
        await client.put("/p/3/old", b"", make_parents=True)
        for expected in (2, 3):
            txn = client.transaction().put("/p/3/old", b"")
            for number in range(100):
                txn.put(f"/p/{number % 10}/{number}", b"", make_parents=True)
            assert [type(result) for result in await txn.commit()] == [Stat] * 101
            assert attempts(cluster) == expected


@in_virtual_time
async def test_put_recreates_a_parent_that_is_deleted_between_attempts(cluster):
    async with client_of(cluster) as client:
        await client.create("/a")
        between_transactions(cluster, lambda: cluster.remove("/a"))
        await client.transaction().put("/a/b", b"1", make_parents=True).commit()
        assert (await client.get("/a/b")).data == b"1"


@in_virtual_time
async def test_put_updates_a_znode_that_is_created_between_attempts(cluster):
    async with client_of(cluster) as client:
        between_transactions(cluster, lambda: cluster.create("/a"))
        (stat,) = await client.transaction().put("/a", b"1").commit()
        assert stat.version == 1


@in_virtual_time
async def test_put_is_applied_once_if_the_reply_to_its_create_is_lost(cluster):
    async with client_of(cluster) as client:
        between_transactions(cluster, lambda: setattr(cluster, "replies_to_lose", 1))
        await client.transaction().put("/a", b"1").commit()
        assert cluster.replies_to_lose == 0
        assert (await client.get("/a")).stat.version == 0


@in_virtual_time
async def test_transaction_is_not_retried_if_an_operation_other_than_a_put_fails(cluster):
    async with client_of(cluster) as client:
        with pytest.raises(TransactionError) as caught:
            await client.transaction().check("/", 7).put("/a", b"").commit()
        assert (caught.value.results, attempts(cluster)) == ((BadVersionError.code, NOT_TRIED), 1)


@in_virtual_time
async def test_timeout_covers_all_attempts(cluster):
    """The first attempt waits for a connection, and the second gets no reply."""
    hosts = {"n1", "n2", "n3"}

    def fail():
        cluster.replies_to_lose = 1
        cluster.down |= hosts

    async with client_of(cluster) as client:
        cluster.down |= hosts
        cluster.cut()
        asyncio.get_running_loop().call_later(1, cluster.down.clear)
        between_transactions(cluster, fail)
        started_ms = now_ms()
        with pytest.raises(OperationTimeoutError) as caught:
            await client.transaction().put("/a", b"").commit(timeout_s=4)
        assert now_ms() - started_ms == pytest.approx(4_000, abs=10)
        assert not caught.value.definite


@in_virtual_time
async def test_later_request_does_not_overtake_a_put_of_an_existing_znode(cluster):
    async with client_of(cluster) as client:
        await client.create("/a")
        await asyncio.gather(client.transaction().put("/a", b"1").commit(), client.set("/a", b"2"))
        assert (await client.get("/a")).data == b"2"
