"""A resent get or exists does not see the session's later writes."""

from __future__ import annotations

import asyncio

import pytest

from coord.model import requests as rq
from coord.model.acl import ALL, READ, Acl
from coord.model.errors import (
    ConnectionLostError,
    LimitError,
    NoAuthError,
    NoNodeError,
    NotReadyError,
    OperationTimeoutError,
    OverloadedError,
)
from coord.model.znode import CreateMode
from coord_client._network.cluster_choice import IDENTIFY
from tests.support.client.helpers import client_of
from tests.support.client.virtual import in_virtual_time
from tests.support.node.single import create

UNREADABLE = (Acl(ALL - READ, "world", "anyone"),)
LARGE = b"x" * 50_000


async def without_replies(cluster, client, *calls, meanwhile=lambda: None):
    """Let the server execute the calls, lose their replies, and return the calls' outcomes."""
    cluster.connection_of(client.session_id).is_mute = True
    outcomes = asyncio.gather(*calls, return_exceptions=True)
    await asyncio.sleep(0.01)
    meanwhile()
    cluster.cut()
    return await outcomes


def history_requests(cluster):
    requests = [request for _, request, *_ in cluster.received if request != IDENTIFY]
    return [it for it in requests if type(it) is rq.Admin and it.op == rq.HISTORY]


WRITES = {
    "delete": lambda client: client.delete("/job"),
    "set": lambda client: client.set("/job", b"new"),
    "set_acl": lambda client: client.set_acl("/job", [Acl(READ, "world", "anyone")]),
    "transaction": lambda client: client.transaction().delete("/job").create("/job").commit(),
}


@pytest.mark.parametrize("write", WRITES)
@in_virtual_time
async def test_resent_read_returns_the_znode_as_it_was_before_the_later_write(cluster, write):
    """Otherwise a get followed by a delete would raise NoNodeError, and the value would be lost."""
    cluster.create("/job", b"work")
    before = cluster.nodes["/job"].stat
    async with client_of(cluster) as client:
        node, stat, written = await without_replies(
            cluster, client, client.get("/job"), client.exists("/job"), WRITES[write](client)
        )

    assert (node.data, node.stat, stat) == (b"work", before, before)
    assert not isinstance(written, Exception)


@in_virtual_time
async def test_a_resent_read_does_not_find_the_znode_that_is_created_after_it(cluster):
    async with client_of(cluster, chroot="/app") as client:
        cluster.create("/app")
        error, stat, _ = await without_replies(
            cluster, client, client.get("/job"), client.exists("/job"), client.create("/job")
        )

    assert isinstance(error, NoNodeError)
    assert stat is None


@pytest.mark.parametrize("frames_before_second_loss", range(12))
@in_virtual_time
async def test_resent_reads_keep_their_order_among_pipelined_writes(
    cluster, frames_before_second_loss
):
    def accept(host, protocol):
        cluster.accept = accept_normally
        connection = accept_normally(host, protocol)
        connection.cut_after = frames_before_second_loss
        return connection

    cluster.create("/n", b"0")
    async with client_of(cluster) as client:
        accept_normally, cluster.accept = cluster.accept, accept
        calls = [it for n in b"123" for it in (client.get("/n"), client.set("/n", bytes([n])))]
        outcomes = await without_replies(cluster, client, *calls, client.get("/n"))

    assert [node.data for node in outcomes[::2]] == [b"0", b"1", b"2", b"3"]
    assert [node.revision + 1 for node in outcomes[:-1:2]] == [it.mzxid for it in outcomes[1::2]]
    assert cluster.nodes["/n"].stat.version == 3


@in_virtual_time
async def test_a_resent_read_does_not_see_what_the_next_lock_holder_wrote(cluster):
    cluster.create("/data", b"mine")
    cluster.create("/lock")
    async with client_of(cluster) as client:
        node, _ = await without_replies(
            cluster,
            client,
            client.get("/data"),
            client.delete("/lock"),
            meanwhile=lambda: cluster.write(rq.Set("/data", b"theirs", -1)),
        )

    assert node.data == b"mine"


@in_virtual_time
async def test_a_read_of_an_unchanged_znode_needs_no_history(cluster):
    cluster.create("/settings", b"x")
    async with client_of(cluster) as client:
        node, created = await without_replies(
            cluster, client, client.get("/settings"), client.create("/other")
        )

    assert (node.data, node.revision) == (b"x", created.stat.czxid - 1)
    assert not history_requests(cluster)


@in_virtual_time
async def test_an_old_acl_change_does_not_make_resent_reads_download_the_history(cluster):
    """If each read fetched the znode's old values, other calls would time out behind them."""
    cluster.create("/settings", b"x")
    cluster.set_readable("/settings", readable=True)
    async with client_of(cluster) as client:
        reads = client.get("/settings"), client.exists("/settings")
        node, stat, _ = await without_replies(cluster, client, *reads, client.create("/other"))

    assert (node.data, stat) == (b"x", cluster.nodes["/settings"].stat)
    assert not history_requests(cluster)


@in_virtual_time
async def test_a_resent_exists_sees_another_clients_change_only_if_the_value_is_large(cluster):
    values = {"/small": b"x", "/large": LARGE, "/mine": LARGE}
    for path, value in values.items():
        cluster.create(path, value)
    async with client_of(cluster) as client:
        *stats, _ = await without_replies(
            cluster,
            client,
            *map(client.exists, values),
            client.set("/mine", LARGE),
            meanwhile=lambda: cluster.write(*(rq.Set(*it, -1) for it in values.items())),
        )

    assert [it.version for it in stats] == [0, 1, 0]
    assert {it.arguments["path"] for it in history_requests(cluster)} == {"/small", "/mine"}


@pytest.mark.parametrize("other_writes", [0, 150])
@in_virtual_time
async def test_resent_reads_of_a_large_value_download_it_once(cluster, other_writes):
    received = []

    def accept(host, protocol):
        deliver = protocol.data_received
        protocol.data_received = lambda data: (received.append(len(data)), deliver(data))
        return accept_normally(host, protocol)

    cluster.create("/table")
    cluster.write(*[rq.Set("/table", LARGE, -1)] * 10)
    writes = [rq.Set("/other", b"", -1)] * other_writes + [rq.Set("/table", b"new", -1)]
    async with client_of(cluster) as client:
        accept_normally, cluster.accept = cluster.accept, accept
        calls = client.get("/table"), client.exists("/table"), client.create("/other")
        node, stat, _ = await without_replies(
            cluster, client, *calls, meanwhile=lambda: cluster.write(*writes)
        )

    assert (node.data, stat) == (LARGE, node.stat)
    assert sum(received) // len(LARGE) == 1


@pytest.mark.parametrize("was_acl_set", [False, True])
@in_virtual_time
async def test_a_resent_read_does_not_count_the_child_that_is_created_after_it(
    cluster, was_acl_set
):
    cluster.create("/jobs")
    if was_acl_set:
        cluster.set_readable("/jobs", readable=True)
    before = cluster.nodes["/jobs"].stat
    async with client_of(cluster) as client:
        stat, _ = await without_replies(
            cluster, client, client.exists("/jobs"), client.create("/jobs/a")
        )

    assert (stat.num_children, stat.cversion) == (before.num_children, before.cversion)


@pytest.mark.slow
@in_virtual_time
async def test_resent_reads_search_the_history_only_for_znodes_that_were_written(cluster):
    """If each read searched all changes made during a busy outage, hundreds of reads would time out
    together.
    """

    def meanwhile():
        cluster.write(*[rq.Multi((rq.Set("/busy", b"", -1),) * 20)] * 250)
        cluster.write(rq.Set("/theirs", b"new", -1), create("/folder/a"))

    for path in ("/busy", "/job", "/acl", "/theirs", "/folder"):
        cluster.create(path, b"old")
    cluster.set_readable("/acl", readable=True)
    async with client_of(cluster) as client:
        reads = [client.get(path) for path in ("/busy", "/job", "/acl", "/theirs", "/folder")]
        *nodes, none, _ = await without_replies(
            cluster,
            client,
            *reads,
            client.exists("/none"),
            client.delete("/job"),
            meanwhile=meanwhile,
        )

    assert ({node.data for node in nodes}, none) == ({b"old"}, None)
    searches = [it.arguments for it in history_requests(cluster) if "since" in it.arguments]
    assert sorted(it["path"] for it in searches) == ["/busy", "/job", "/theirs"]


@in_virtual_time
async def test_resent_read_returns_the_current_value_if_the_later_write_was_lost_too(cluster):
    cluster.create("/job", b"old")
    async with client_of(cluster) as client:
        cluster.connection_of(client.session_id).is_deaf = True
        node, _ = await without_replies(
            cluster,
            client,
            client.get("/job"),
            client.delete("/job"),
            meanwhile=lambda: cluster.write(rq.Set("/job", b"new", -1)),
        )

    assert node.data == b"new"
    assert not history_requests(cluster)


@pytest.mark.parametrize("expires", [False, True])
@pytest.mark.parametrize("timeout_s", [None, 0.005])
@in_virtual_time
async def test_resent_read_returns_the_old_value_despite_expiry_or_a_write_timeout(
    cluster, timeout_s, expires
):
    cluster.create("/job", b"work")
    async with client_of(cluster) as client:
        session = client.session_id
        node, deleted = await without_replies(
            cluster,
            client,
            client.get("/job"),
            client.delete("/job", timeout_s=timeout_s),
            meanwhile=lambda: expires and cluster.expire(session),
        )

        assert node.data == b"work"
        assert isinstance(deleted, OperationTimeoutError) == bool(timeout_s)
        assert (client.session_id != session) == expires


@in_virtual_time
async def test_resending_a_read_does_not_resend_a_lost_write_that_has_timed_out(cluster):
    cluster.create("/job", b"work")
    async with client_of(cluster) as client:
        cluster.connection_of(client.session_id).is_deaf = True
        await without_replies(
            cluster, client, client.get("/job"), client.delete("/job", timeout_s=0.005)
        )

        assert await client.exists("/job")


@in_virtual_time
async def test_read_retried_after_not_ready_does_not_see_the_later_delete(cluster):
    cluster.create("/job", b"work")
    async with client_of(cluster) as client:
        cluster.refusals(rq.Get).append(NotReadyError("no leader"))

        node, _ = await asyncio.gather(client.get("/job"), client.delete("/job"))

    assert node.data == b"work"


@pytest.mark.parametrize("writes", [1, 3])
@in_virtual_time
async def test_read_sees_earlier_writes_that_were_rejected_and_retried(cluster, writes):
    """The server may answer the read before the writes have been resent."""
    cluster.create("/job", b"old")
    async with client_of(cluster) as client:
        cluster.refusals(rq.Set).append(OverloadedError("busy"))
        sets = [client.set("/job", b"new") for _ in range(writes)]

        *_, read, _ = await asyncio.gather(*sets, client.get("/job"), client.delete("/job"))

        assert (read.data, read.stat.version) == (b"new", writes)


@pytest.mark.parametrize("write", WRITES)
@pytest.mark.parametrize("obstacle", ["compacted", "refused"])
@in_virtual_time
async def test_without_history_a_resent_read_fails_only_if_a_later_own_write_affects_it(
    cluster, write, obstacle
):
    def meanwhile():
        cluster.write(rq.Set("/other", b"new", -1))
        if obstacle == "compacted":
            cluster.compact()
        else:
            cluster.refusals(rq.Admin).extend([LimitError("too much work")] * 3)

    cluster.create("/job")
    cluster.create("/other", b"old")
    async with client_of(cluster) as client:
        reads = client.get("/job"), client.get("/other"), client.exists("/none")
        writes = WRITES[write](client), client.delete("/none")
        error, other, none, *_ = await without_replies(
            cluster, client, *reads, *writes, meanwhile=meanwhile
        )

    assert isinstance(error, ConnectionLostError)
    assert "a later write of this client had changed the znode" in str(error)
    assert (other.data, none) == (b"new", None)


@in_virtual_time
async def test_without_history_a_read_does_not_return_a_later_sequential_znode(cluster):
    cluster.create("/q")
    async with client_of(cluster) as client:
        error, created = await without_replies(
            cluster,
            client,
            client.exists("/q/0000000000"),
            client.create("/q/", mode=CreateMode.PERSISTENT_SEQUENTIAL),
            meanwhile=cluster.compact,
        )

    assert created.path == "/q/0000000000"
    assert isinstance(error, ConnectionLostError)


@in_virtual_time
async def test_resent_read_raises_connection_lost_if_a_later_acl_denies_reading(cluster):
    """NoAuthError would be a wrong result. The new ACL also hides the history."""
    cluster.create("/job")
    async with client_of(cluster) as client:
        error, _ = await without_replies(
            cluster, client, client.get("/job"), client.set_acl("/job", UNREADABLE)
        )

    assert isinstance(error, ConnectionLostError)


@pytest.mark.parametrize(
    ("write", "error"), [("set", NoAuthError), ("delete", ConnectionLostError)]
)
@in_virtual_time
async def test_a_resent_read_of_an_unreadable_znode_fails(cluster, write, error):
    cluster.create("/job")
    cluster.set_readable("/job", readable=False)
    async with client_of(cluster) as client:
        read, _ = await without_replies(cluster, client, client.get("/job"), WRITES[write](client))

    assert type(read) is error


@in_virtual_time
async def test_resent_read_returns_the_old_value_if_later_history_is_unreadable(cluster):
    cluster.create("/job", b"work")
    async with client_of(cluster) as client:
        writes = client.set_acl("/job", UNREADABLE), client.delete("/job"), client.create("/job")
        node, *_ = await without_replies(cluster, client, client.get("/job"), *writes)

    assert node.data == b"work"


@in_virtual_time
async def test_a_resent_read_keeps_its_timeout_while_it_waits_for_the_history(cluster):
    cluster.create("/job")
    async with client_of(cluster) as client:
        cluster.request_delay_s = lambda request, _: (
            5 if type(request) is rq.Admin and request.op == rq.HISTORY else 0
        )
        error, _ = await without_replies(
            cluster, client, client.get("/job", timeout_s=1), client.delete("/job")
        )

    assert str(error).startswith("get timed out")


@in_virtual_time
async def test_watch_reports_a_change_that_a_resent_read_does_not_see(cluster):
    """Recipes watch a znode, read it, and then wait. They would hang if both missed a change."""
    cluster.create("/lock")
    async with client_of(cluster) as client:
        stream = client.watch("/lock")
        stat, _ = await without_replies(
            cluster,
            client,
            client.exists("/lock"),
            client.create("/other"),
            meanwhile=lambda: cluster.remove("/lock"),
        )

        assert stat is not None
        assert [change.path for change in (await anext(stream)).changes] == ["/lock"]
