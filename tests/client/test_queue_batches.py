"""``WorkQueue.put_all`` commits a batch of items and the caller's transaction, or nothing."""

from __future__ import annotations

import asyncio
import itertools
import threading

import pytest

from coord.model.acl import ALL, CREATE, DELETE, OPEN, READ, Acl
from coord_client import Client, ExclusiveWork, LeaderElection, WorkQueue, digest_id, errors
from coord_client.sync import SyncClient
from tests.support.client.helpers import client_of
from tests.support.client.virtual import in_virtual_time

ITEMS = [b"c", b"a", b"b"]


def path_of(item_id):
    """The znode of an item of the queue /q."""
    return f"/q/items/{item_id.rpartition('-')[0]}"


async def drain(queue):
    """Acknowledge the available items, and return their data by id, in the order of delivery."""
    found = {}
    while job := await queue.get_nowait():
        async with job:
            found[job.id] = job.data
    return found


@pytest.mark.parametrize("count", range(4))
@in_virtual_time
async def test_items_and_transaction_commit_at_one_revision(cluster, count):
    cluster.create("/app")
    async with client_of(cluster, chroot="/app") as client:
        queue, own_acl = WorkQueue(client, "/q"), [Acl(READ, "world", "anyone")]
        async with client.transaction() as txn:
            txn.put("/state/checkpoint", b"1", make_parents=True).create("/own", acl=own_acl)
            ids = await queue.put_all(iter(ITEMS[:count]), txn)
        checkpoint, created = txn.results
        assert created.path == "/own"
        assert list((await client.get_acl("/own"))[0]) == own_acl
        for item in ids:
            assert (await client.exists(path_of(item))).czxid == checkpoint.mzxid
        assert list((await drain(queue)).items()) == list(zip(ids, ITEMS[:count], strict=True))
        with pytest.raises(errors.MisuseError, match="has been committed"):
            await queue.put_all(ITEMS, txn)


@in_virtual_time
async def test_priority_and_delay_apply_to_all_items_and_an_empty_batch_writes_nothing(cluster):
    async with client_of(cluster) as client:
        queue = WorkQueue(client, "/q")
        assert await queue.put_all([]) == []
        assert "/q" not in cluster.nodes
        await queue.put_all([b"late 1", b"late 2"], delay_s=3)
        await queue.put(b"usual")
        await queue.put_all(ITEMS, priority=1)
        assert list((await drain(queue)).values()) == [*ITEMS, b"usual"]
        await asyncio.sleep(4)
        assert list((await drain(queue)).values()) == [b"late 1", b"late 2"]


@pytest.mark.parametrize("items", [[], ITEMS])
@in_virtual_time
async def test_a_former_leader_adds_nothing(cluster, items):
    async with client_of(cluster) as client:
        queue = WorkQueue(client, "/q")
        async with LeaderElection(client, "/leader", "a") as leadership:
            await queue.put_all([b"first"], client.transaction().add(leadership.guard()))
            cluster.expire_silently(client.session_id)
            txn = client.transaction().add(leadership.guard()).put("/checkpoint", b"")
            with pytest.raises(errors.GuardError):
                await queue.put_all(items, txn)
        assert await queue.size() == 1
        assert "/checkpoint" not in cluster.nodes


@pytest.fixture
def outcomes(tmp_path, monkeypatch):
    """A function that returns the outcomes that ``ExclusiveWork.effect`` has reported."""
    path = tmp_path / "reports.txt"
    monkeypatch.setenv("JEPSEN_LITE_REPORTS", str(path))
    return lambda: [line.split()[1] for line in path.read_text().splitlines()[1::2]]


@pytest.mark.parametrize("batch", ["small", "large"])
@in_virtual_time
async def test_a_failed_guard_is_reported_as_refused_after_one_round_trip(cluster, outcomes, batch):
    """A former leader is cancelled after that round trip, which left its fencing untested."""
    async with client_of(cluster) as client:
        queue = WorkQueue(client, "/q")
        await queue.size()
        txn = client.transaction().guard("/lost", 1).put("/checkpoint", b"")
        items = ITEMS if batch == "large" else ITEMS[:1]
        cluster.reply_delay_s = 0.1
        with pytest.raises(errors.GuardError), ExclusiveWork("lead", 1).effect():
            await queue.put_all(items, txn, timeout_s=0.15)
        assert (outcomes(), await queue.size()) == (["refused"], 0)


@in_virtual_time
async def test_a_leader_that_is_deposed_while_its_batch_prepares_the_queue_adds_nothing(cluster):
    async with client_of(cluster) as client:
        queue = WorkQueue(client, "/q")
        async with LeaderElection(client, "/leader", "a") as leadership:
            guard, cluster.reply_delay_s = leadership.guard(), 0.1
            asyncio.get_running_loop().call_later(0.05, cluster.remove, guard.path)
            with pytest.raises(errors.GuardError):
                await queue.put_all(ITEMS, client.transaction().add(guard))
        assert await queue.size() == 0


@in_virtual_time
async def test_a_batch_that_times_out_before_its_commit_is_not_sent_later(cluster):
    async with client_of(cluster) as client, LeaderElection(client, "/leader", "a") as leadership:
        queue, txn = WorkQueue(client, "/q"), client.transaction().add(leadership.guard())
        cluster.reply_delay_s = 0.1
        with pytest.raises(errors.OperationTimeoutError):
            await queue.put_all(ITEMS, txn, timeout_s=0.15)
        await asyncio.sleep(5)
        assert await queue.size() == 0


@pytest.mark.parametrize(("verb", "timeout_s"), [("ack", 0.15), ("retry", 0.25)])
@in_virtual_time
async def test_a_lost_job_is_reported_as_refused_only_if_the_server_says_so(
    cluster, outcomes, verb, timeout_s
):
    """The time limit allows no request after the refused one. A retry first reads an ACL."""
    async with client_of(cluster) as client:
        queue = WorkQueue(client, "/q")
        await queue.put(b"item")
        job = await queue.get()
        cluster.reply_delay_s = 0.1
        cluster.remove(job.guard().path)
        for _ in range(2):  # The second call sends nothing, because the job has ended.
            with pytest.raises(errors.GuardError), ExclusiveWork("item", job.token).effect():
                await getattr(job, verb)(timeout_s=timeout_s)
        assert outcomes() == ["refused", "failed"]


@in_virtual_time
async def test_a_repeated_batch_fails_its_comparison_which_is_no_refusal(cluster, outcomes):
    async with client_of(cluster) as client, LeaderElection(client, "/leader", "a") as leadership:
        queue = WorkQueue(client, "/q")

        async def add():
            txn = client.transaction().add(leadership.guard())
            txn.compare("/checkpoint", "exists", "=", operand=False).put("/checkpoint", b"3")
            with ExclusiveWork("lead", leadership.token).effect():
                await queue.put_all(ITEMS, txn)

        await add()
        with pytest.raises(errors.TransactionError) as caught:
            await add()
        assert errors.CompareError.code in caught.value.results
        assert (outcomes(), await queue.size()) == (["effect", "failed"], len(ITEMS))


@pytest.mark.parametrize(("verb", "path"), [("delete", "/missing"), ("create", "/q")])
@in_virtual_time
async def test_a_failing_transaction_is_raised_and_not_retried(cluster, verb, path):
    """The queue retries if its own operations fail with the same codes."""
    async with client_of(cluster) as client:
        queue = WorkQueue(client, "/q")
        with pytest.raises(errors.TransactionError, match="operation 1 of 4"):
            await queue.put_all(ITEMS, getattr(client.transaction(), verb)(path))
        assert await queue.size() == 0


@pytest.mark.parametrize(
    ("items", "error", "text"),
    [
        ("ab", errors.BadArgumentsError, "list of bytes, not str"),
        (b"", errors.BadArgumentsError, "list of bytes, not bytes"),
        (None, errors.BadArgumentsError, "list of bytes, not NoneType"),
        ([b"a", "b"], errors.BadArgumentsError, "must be bytes, not str"),
        ([b""] * 1_000, errors.TooLargeError, "1000 operations; use smaller batches"),
        (itertools.repeat(b""), errors.TooLargeError, "1000 operations; use smaller batches"),
        ([bytes(1 << 19)] * 3, errors.TooLargeError, "1048576; use smaller batches"),
        ([bytes(1 << 19)] * 2, errors.TooLargeError, "1048576; use smaller batches"),
    ],
    ids=["str", "bytes", "None", "item", "count", "endless", "size", "size with paths"],
)
@in_virtual_time
async def test_a_refused_batch_does_not_commit_its_checkpoint(cluster, items, error, text):
    async with client_of(cluster) as client:
        queue = WorkQueue(client, "/q")
        async with client.transaction() as txn:
            with pytest.raises(error, match=text):
                await queue.put_all(items, txn.put("/checkpoint", b""))
        assert "/checkpoint" not in cluster.nodes
        await queue.put_all(ITEMS, txn)
        assert await queue.size() == len(ITEMS)


@in_virtual_time
async def test_the_largest_batch_fits_and_a_positional_priority_is_explained(cluster):
    async with client_of(cluster) as client:
        queue = WorkQueue(client, "/q")
        with pytest.raises(errors.BadArgumentsError, match="priority as a keyword"):
            await queue.put_all(ITEMS, 10)
        ids = await queue.put_all([bytes(1_000)] * 1_000)
        assert (ids, await queue.size()) == (sorted(ids), 1_000)


@pytest.mark.parametrize("fault", ["deleted queue", "taken name", "lost request", "lost reply"])
@in_virtual_time
async def test_a_batch_is_added_once_despite_a_fault(cluster, fault):
    async with client_of(cluster) as client:
        queue = WorkQueue(client, "/q")
        await queue.size()
        cluster.create("/checkpoint")
        if fault == "deleted queue":
            await client.delete("/q", recursive=True)
        elif fault == "taken name":
            cluster.create("/q/items/100-now-0000000002", b"restored")
        elif fault == "lost request":
            cluster.requests_to_lose = 1
        else:
            cluster.replies_to_lose = 1
        ids = await queue.put_all(ITEMS, client.transaction().put("/checkpoint", b"1"))
        found = await drain(queue)
        assert [found.pop(item) for item in ids] == ITEMS
        assert list(found.values()) == ([b"restored"] if fault == "taken name" else [])
        assert (await client.exists("/checkpoint")).version == 1


def acl_of(perms):
    return [
        Acl(perms, "digest", digest_id("ann", "secret")),
        Acl(READ | CREATE | DELETE, "digest", digest_id("bob", "secret")),
    ]


@pytest.mark.parametrize(
    ("perms", "acl", "count"),
    [(ALL, None, 3), (READ | CREATE, None, 3), (READ | CREATE, acl_of(READ | CREATE), 3)],
    ids=["admin", "hidden hashes", "given"],
)
@in_virtual_time
async def test_a_batch_gets_the_acl_of_a_single_item(cluster, perms, acl, count):
    async with client_of(cluster) as client, client_of(cluster) as consumer:
        await client.add_auth("digest", "ann:secret")
        await consumer.add_auth("digest", "bob:secret")
        await client.create("/app", acl=acl_of(perms))
        queue = WorkQueue(client, "/app/q", acl=acl)
        ids = [await queue.put(b"single"), *await queue.put_all(ITEMS[:count])]
        single, *batch = [(await client.get_acl(f"/app{path_of(item)}"))[0] for item in ids]
        assert batch == [single] * count
        assert tuple(single) != OPEN
        assert list(await drain(WorkQueue(consumer, "/app/q"))) == ids


@in_virtual_time
async def test_a_repeated_batch_gets_the_acl_that_another_client_has_just_set(cluster):
    async with client_of(cluster) as client, client_of(cluster) as admin:
        queue, acl = WorkQueue(client, "/q"), [Acl(READ | CREATE, "world", "anyone")]
        await queue.put_all(ITEMS)
        await admin.set_acl("/q/items", acl)
        for item in await queue.put_all(ITEMS):
            assert list((await client.get_acl(path_of(item)))[0]) == acl


def test_the_blocking_client_reads_the_items_on_the_calling_thread(cluster):
    names = (threading.current_thread().name.encode() for _ in range(3))
    with SyncClient(lambda: Client(cluster.connect_string, dial=cluster.dial)) as client:
        queue = client.work_queue("/q")
        with client.transaction() as txn:
            ids = queue.put_all(names, txn.create("/checkpoint"), priority=7)
        assert txn.results[0].path == "/checkpoint"
        for item in ids:
            with queue.get() as job:
                assert (job.id, job.priority) == (item, 7)
                assert job.data.decode() == threading.current_thread().name
        assert len(ids) == 3
