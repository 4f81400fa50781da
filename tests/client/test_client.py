"""Operations of the client against a real server, in virtual time."""

from __future__ import annotations

import asyncio
import os
from collections.abc import Coroutine
from typing import Any

import pytest

from coord.model import requests as rq
from coord.model.errors import (
    BadArgumentsError,
    BadVersionError,
    MisuseError,
    NodeExistsError,
    NoNodeError,
    NotEmptyError,
    OperationTimeoutError,
    TransactionError,
)
from coord.model.limits import PINNED_LISTING_MS_MAX
from coord_client import Acl, ConnectionState, CreateMode
from coord_client._api.client import CLOSE_S
from tests.support.client.helpers import client_of, settle
from tests.support.client.memory_cluster import MemoryCluster
from tests.support.client.virtual import in_virtual_time


@in_virtual_time
async def test_created_node_can_be_read(cluster: MemoryCluster) -> None:
    async with client_of(cluster) as client:
        created = await client.create("/a", b"one")
        node = await client.get("/a")

        assert (node.path, node.data, node.stat) == ("/a", b"one", created.stat)
        assert node.revision >= created.stat.czxid


@in_virtual_time
async def test_exists_of_a_missing_node_is_none(cluster: MemoryCluster) -> None:
    async with client_of(cluster) as client:
        assert await client.exists("/nothing") is None


@in_virtual_time
async def test_set_with_a_wrong_version_raises_a_definite_error(cluster: MemoryCluster) -> None:
    async with client_of(cluster) as client:
        await client.create("/a", b"one")
        stat = await client.set("/a", b"two", version=0)

        assert stat.version == 1
        with pytest.raises(BadVersionError) as refusal:
            await client.set("/a", b"three", version=0)
        assert refusal.value.definite
        assert (await client.get("/a")).data == b"two"


@in_virtual_time
async def test_put_creates_then_sets(cluster: MemoryCluster) -> None:
    """The upsert works whether the node exists or not."""
    async with client_of(cluster) as client:
        first = await client.put("/a/b", b"one", make_parents=True)
        second = await client.put("/a/b", b"two")

        assert (first.version, second.version) == (0, 1)


@in_virtual_time
async def test_create_with_make_parents_creates_missing_parents(cluster: MemoryCluster) -> None:
    async with client_of(cluster) as client:
        with pytest.raises(NoNodeError):
            await client.create("/a/b/c")
        await client.create("/a/b/c", b"deep", make_parents=True)

        assert (await client.get("/a/b/c")).data == b"deep"
        with pytest.raises(NodeExistsError):
            await client.create("/a/b/c", make_parents=True)


@in_virtual_time
async def test_sequential_create_returns_the_path_with_its_suffix(cluster: MemoryCluster) -> None:
    async with client_of(cluster) as client:
        await client.create("/q")
        mode = CreateMode.PERSISTENT_SEQUENTIAL
        names = [(await client.create("/q/n-", mode=mode)).path for _ in range(2)]

        assert names == ["/q/n-0000000000", "/q/n-0000000001"]


@pytest.mark.usefixtures("small_pages")
@in_virtual_time
async def test_children_fetches_all_pages_and_restarts_an_expired_listing(
    cluster: MemoryCluster,
) -> None:
    async with client_of(cluster) as client:
        await client.create("/d")
        await asyncio.gather(*(client.create(f"/d/{number}") for number in range(8)))
        cluster.received.clear()
        delays_s = [PINNED_LISTING_MS_MAX / 1_000 + 0.1]
        cluster.request_delay_s = lambda request, _seq: (
            delays_s.pop() if delays_s and getattr(request, "after", "") else 0
        )

        assert await client.children("/d") == [str(number) for number in range(8)]
        pages = [it for _, it, *_ in cluster.received if type(it) is rq.Children and it.limit]
        assert [page.after for page in pages] == ["", "2", "", "2", "5"]


@pytest.mark.slow
@pytest.mark.usefixtures("small_pages")
@in_virtual_time
async def test_only_a_recursive_delete_removes_a_node_with_children(cluster: MemoryCluster) -> None:
    async with client_of(cluster) as client:
        await client.create("/a/b/c/d", make_parents=True)
        await asyncio.gather(*(client.create(f"/a/b/{number}") for number in range(300)))
        with pytest.raises(NotEmptyError):
            await client.delete("/a")
        await client.delete("/a", recursive=True)

        assert set(cluster.nodes) == {"/"}


@in_virtual_time
async def test_acl_round_trip(cluster: MemoryCluster) -> None:
    acl = (Acl(31, "world", "anyone"), Acl(1, "digest", "u:p"))
    async with client_of(cluster) as client:
        await client.create("/a")
        stat = await client.set_acl("/a", acl)

        assert await client.get_acl("/a") == (acl, stat)


@in_virtual_time
async def test_transaction_commits_at_the_end_of_its_block(cluster: MemoryCluster) -> None:
    """All operations happen in one revision; results keep their order."""
    async with client_of(cluster) as client:
        await client.create("/a", b"x")
        async with client.transaction() as txn:
            txn.check("/a").compare("/a", "value", "=", b"x")
            txn.create("/b", b"y").set("/a", b"z").delete("/b")
        assert txn.results is not None
        check, compare, created, stat, deleted = txn.results

        assert (check, compare, deleted) == (None, None, None)
        assert created is not None
        assert getattr(created, "path", None) == "/b"
        assert getattr(stat, "version", None) == 1


@in_virtual_time
async def test_transaction_whose_outcome_is_unknown_is_not_repeated(cluster: MemoryCluster) -> None:
    """If leaving the block committed again after the timeout was handled, the job could be queued
    twice.
    """
    async with client_of(cluster) as client:
        await client.create("/q")
        async with client.transaction() as txn:
            txn.create("/q/job-", mode=CreateMode.PERSISTENT_SEQUENTIAL)
            cluster.connections[-1].is_mute = True
            with pytest.raises(OperationTimeoutError):
                await txn.commit(timeout_s=0.1)

        assert len(await client.children("/q")) == 1


@in_virtual_time
async def test_failed_transaction_changes_nothing(cluster: MemoryCluster) -> None:
    """The error contains a result code for each operation."""
    async with client_of(cluster) as client:
        txn = client.transaction().create("/a").check("/missing").create("/c")
        with pytest.raises(TransactionError) as refusal:
            await txn.commit()

        assert refusal.value.results == (0, NoNodeError.code, -2)
        assert set(cluster.nodes) == {"/"}


@in_virtual_time
async def test_transaction_block_that_raises_commits_nothing(cluster: MemoryCluster) -> None:
    async with client_of(cluster) as client:

        async def discard() -> None:
            async with client.transaction() as txn:
                txn.create("/a")
                raise KeyError

        with pytest.raises(KeyError):
            await discard()
        assert set(cluster.nodes) == {"/"}


@in_virtual_time
async def test_chroot_is_added_to_request_paths_and_stripped_from_results(
    cluster: MemoryCluster,
) -> None:
    async with client_of(cluster) as outer, client_of(cluster, chroot="/app/x") as inner:
        created = await inner.create("/a/b", make_parents=True)
        txn = inner.transaction().create("/a/c")
        results = await txn.commit()

        assert created.path == "/a/b"
        assert getattr(results[0], "path", None) == "/a/c"
        assert await outer.children("/app/x/a") == ["b", "c"]
        assert await inner.children("/") == ["a"]


@in_virtual_time
async def test_closing_ends_the_session(cluster: MemoryCluster) -> None:
    """After close the session has ended on the server, and the client refuses to work."""
    client = client_of(cluster)
    async with client:
        session = client.session_id
        await client.create("/e", mode=CreateMode.EPHEMERAL)

    assert session not in cluster.sessions
    assert "/e" not in cluster.nodes
    assert client.state is ConnectionState.CLOSED
    with pytest.raises(MisuseError):
        await client.get("/e")


@in_virtual_time
async def test_closing_client_does_not_log_session_expiry(cluster, caplog):
    """If the reply to the close request is lost, the client reconnects and finds that the session
    has ended.
    """
    client = await client_of(cluster).start()
    cluster.expire_silently(client.session_id)
    cluster.cut()

    await client.close()

    assert "expired" not in caplog.text


async def _cancelled_at_every_await(work: Coroutine[Any, Any, object], after_s: float) -> None:
    """Cancel ``work`` repeatedly until it finishes, as a cancel scope of anyio does."""
    task = asyncio.ensure_future(work)
    await asyncio.sleep(after_s)
    while not task.done():
        task.cancel()
        await asyncio.sleep(0)


@in_virtual_time
@pytest.mark.parametrize("is_reachable", [True, False])
async def test_cancelled_close_completes_in_the_background(is_reachable: bool) -> None:
    """Otherwise the client would keep an unused session alive."""
    cluster = MemoryCluster()
    client = client_of(cluster)
    await client.start()
    session = client.session_id
    if not is_reachable:
        cluster.frozen = {"n1", "n2", "n3"}
    await _cancelled_at_every_await(client.close(), after_s=0)
    await asyncio.sleep(2 * CLOSE_S)

    assert client.state is ConnectionState.CLOSED
    assert cluster.connections == []
    assert (session in cluster.sessions) is not is_reachable
    assert asyncio.all_tasks() == {asyncio.current_task()}


@in_virtual_time
@pytest.mark.parametrize("is_reachable", [True, False])
async def test_a_close_that_times_out_is_logged(is_reachable, caplog):
    """The warning explains why the client's ephemeral znodes still exist."""
    cluster = MemoryCluster()
    client = await client_of(cluster).start()
    if not is_reachable:
        cluster.frozen = {"n1", "n2", "n3"}

    await client.close()

    assert ("may remain until it expires" in caplog.text) is not is_reachable


@in_virtual_time
@pytest.mark.parametrize(
    ("write_s", "closing_s", "is_open"), [(0.25, 5.25, False), (1, 10, True), (3, CLOSE_S, True)]
)
async def test_close_waits_while_earlier_writes_are_answered(write_s, closing_s, is_open):
    """With a fixed short timeout, close() on a busy cluster would leave ephemeral znodes behind."""
    cluster, loop = MemoryCluster(), asyncio.get_running_loop()
    client = await client_of(cluster, timeout_ms=10_000).start()
    session, began_s = client.session_id, loop.time()
    cluster.request_delay_s = lambda _request, seq: seq * write_s
    writes = [asyncio.ensure_future(client.create(f"/{n}", timeout_s=60)) for n in range(20)]
    await settle()
    await client.close()

    assert loop.time() - began_s == pytest.approx(closing_s, abs=0.1)
    assert (session in cluster.sessions) is is_open
    await asyncio.gather(*writes, return_exceptions=is_open)


@in_virtual_time
async def test_cancelled_start_leaves_no_connection(cluster: MemoryCluster) -> None:
    """The caller never receives the client, and so cannot close it."""
    cluster.frozen = {"n1", "n2", "n3"}
    client = client_of(cluster)
    await _cancelled_at_every_await(client.start(), after_s=0.1)
    await settle()

    assert client.state is ConnectionState.CLOSED
    assert cluster.connections == []
    assert asyncio.all_tasks() == {asyncio.current_task()}


@in_virtual_time
async def test_requests_of_one_event_loop_iteration_share_a_socket_write(
    cluster: MemoryCluster,
) -> None:
    async with client_of(cluster) as client:
        await client.create("/a")
        (connection,) = cluster.connections
        before = connection.writes
        await asyncio.gather(*(client.get("/a") for _ in range(100)))

        assert connection.writes == before + 1


@in_virtual_time
async def test_start_timeout_reports_why_each_host_failed(cluster: MemoryCluster) -> None:
    cluster.down = {"n1", "n2", "n3"}
    with pytest.raises(OperationTimeoutError, match=r"n1:2181: .*n2:2181: .*refuses") as error:
        await client_of(cluster).start(timeout_s=1)

    assert error.value.definite


@in_virtual_time
@pytest.mark.parametrize("path", ["a", "/a/", "/a//b", "/a/../b", ""])
async def test_bad_paths_are_refused_before_they_are_sent(
    cluster: MemoryCluster, path: str
) -> None:
    async with client_of(cluster) as client:
        sent = len(cluster.received)
        with pytest.raises(BadArgumentsError):
            await client.get(path)

        assert len(cluster.received) == sent


@in_virtual_time
async def test_operation_before_start_raises_misuse_error(cluster: MemoryCluster) -> None:
    with pytest.raises(MisuseError, match="async with"):
        await client_of(cluster).get("/a")


@in_virtual_time
async def test_operation_after_a_fork_raises_misuse_error(
    cluster: MemoryCluster, monkeypatch: pytest.MonkeyPatch
) -> None:
    """A forked child must not use its parent's session."""
    async with client_of(cluster) as client:
        with monkeypatch.context() as patch:
            patch.setattr(os, "getpid", lambda: -1)
            with pytest.raises(MisuseError, match="fork"):
                await client.get("/")
            with pytest.raises(MisuseError, match="fork"):
                client.watch("/")
        await client.sync()
