"""Watch streams deliver every change once and in order, despite faults."""

from __future__ import annotations

import asyncio
import contextlib

import pytest

from coord.model import requests as rq
from coord.model.errors import (
    CompactedError,
    ConnectionLostError,
    CoordError,
    MisuseError,
    NoAuthError,
    NoNodeError,
)
from coord.node.gateway.watches import subtrees
from coord.protocol.native.server import NativeCodec
from coord_client import ChangeKind, WatchBatch, WatchStream
from coord_client._api import watches
from coord_client._network.cluster_choice import IDENTIFY
from tests.support.client.helpers import client_of, settle, until
from tests.support.client.memory_cluster import MemoryCluster
from tests.support.client.virtual import in_virtual_time

HOSTS = ("n1", "n2", "n3")
CREATED, DELETED, DATA = ChangeKind.CREATED, ChangeKind.DELETED, ChangeKind.DATA


def arrived(stream: WatchStream) -> list[WatchBatch]:
    """Return the batches that have already been received."""
    batches = []
    while (batch := stream.next_nowait()) is not None:
        batches.append(batch)
    return batches


def events(batches: list[WatchBatch]) -> list[tuple[ChangeKind, str]]:
    """Kinds and paths."""
    return [(change.kind, change.path) for batch in batches for change in batch.changes]


def cancel_stream(cluster: MemoryCluster, error: CoordError) -> None:
    """End the only stream, as the server does if it fails while it replays history."""
    with cluster.running() as node:
        (stream,), (connection,) = node.registry.streams(), cluster.connections
        node.registry.remove_stream(connection.conn, stream.watch_id)
        connection.send(NativeCodec.cancelled(stream.watch_id, cluster.revision, error))


@in_virtual_time
async def test_recursive_watch_reports_all_changes_in_the_subtree_with_their_values(
    cluster: MemoryCluster,
) -> None:
    async with client_of(cluster) as client:
        await client.create("/a")
        async with client.watch("/a", recursive=True, values=True) as stream:
            await client.create("/a/b", b"1")
            await client.set("/a/b", b"2")
            await client.delete("/a/b")
            await client.create("/other")
            await settle()
            heard = arrived(stream)

        assert events(heard) == [(CREATED, "/a/b"), (DATA, "/a/b"), (DELETED, "/a/b")]
        change = heard[1].changes[0]
        assert (change.prev_data, change.data) == (b"1", b"2")
        assert change.stat is not None
        assert heard[1].revision == change.stat.mzxid


@in_virtual_time
async def test_non_recursive_watch_reports_changes_to_the_data_and_the_child_list(
    cluster: MemoryCluster,
) -> None:
    async with client_of(cluster) as client:
        await client.create("/a")
        async with client.watch("/a") as stream:
            await client.create("/a/b", b"1")
            await client.set("/a/b", b"2")
            await client.set("/a", b"x")
            await settle()

            heard = events(arrived(stream))
        assert heard == [(ChangeKind.CHILDREN, "/a"), (DATA, "/a")]


@pytest.fixture
def one_event_per_part(monkeypatch):
    """The server splits a revision as if it were large."""
    monkeypatch.setattr("coord.watch.notify.PART_EVENTS_MAX", 1)


@pytest.mark.usefixtures("one_event_per_part")
@in_virtual_time
async def test_transaction_arrives_as_one_batch_even_if_the_server_splits_it(
    cluster: MemoryCluster,
) -> None:
    async with client_of(cluster) as client:
        async with client.watch("/", recursive=True) as stream:
            await client.transaction().create("/a").create("/b").create("/c").commit()
            await settle()
            (batch,) = arrived(stream)

        assert len(batch.changes) == 3


@in_virtual_time
async def test_watch_reports_writes_made_before_the_iteration_starts(
    cluster: MemoryCluster,
) -> None:
    async with client_of(cluster) as client:
        stream = client.watch("/", recursive=True)
        await client.create("/a")

        assert events([await anext(stream)]) == [(CREATED, "/a")]
        stream.close()


@in_virtual_time
async def test_event_arrives_before_the_reply_to_a_read_that_reflects_it(
    cluster: MemoryCluster,
) -> None:
    async with (
        client_of(cluster) as one,
        client_of(cluster) as two,
        one.watch("/", recursive=True) as stream,
    ):
        await two.create("/a")
        await one.get("/a")

        assert events(arrived(stream)) == [(CREATED, "/a")]


@in_virtual_time
async def test_no_event_is_lost_or_repeated_across_reconnects(cluster: MemoryCluster) -> None:
    async with client_of(cluster) as one, client_of(cluster) as two:
        stream = one.watch("/", recursive=True)
        await one.sync()
        for number in range(60):
            await two.create(f"/{number}")
            if number % 3 == 0:
                cluster.cut()
            if number % 7 == 0:
                await settle()
        await one.sync()
        await settle()

        assert events(arrived(stream)) == [(CREATED, f"/{number}") for number in range(60)]
        stream.close()


@pytest.mark.usefixtures("one_event_per_part")
@in_virtual_time
async def test_revision_interrupted_by_a_connection_loss_is_delivered_whole_and_once(
    cluster: MemoryCluster,
) -> None:
    """The client drops the incomplete parts, and the server resends the whole revision."""
    async with client_of(cluster) as client:
        stream = client.watch("/", recursive=True)
        await client.sync()
        (connection,) = cluster.connections
        connection.cut_after = 2
        await client.transaction().create("/a").create("/b").create("/c").commit()
        await settle()
        batches = arrived(stream)

        assert [len(batch.changes) for batch in batches] == [3]
        stream.close()


@in_virtual_time
async def test_watch_survives_a_session_expiry(cluster: MemoryCluster) -> None:
    async with client_of(cluster) as one, client_of(cluster) as two:
        stream = one.watch("/", recursive=True)
        await one.sync()
        cluster.expire(one.session_id)
        await two.create("/a")
        await settle()

        assert events(arrived(stream)) == [(CREATED, "/a")]
        stream.close()


@in_virtual_time
async def test_watch_gets_a_new_listing_if_its_missed_changes_were_compacted(
    cluster: MemoryCluster,
) -> None:
    async with client_of(cluster) as one, client_of(cluster) as two:
        await two.create("/a", b"1")
        stream = one.watch("/a", recursive=True, values=True)
        await one.sync()
        cluster.down = {"n1", "n2", "n3"}
        connection = cluster.connection_of(one.session_id)
        connection.reset()
        await two.set("/a", b"2")
        await two.create("/a/b", b"3")
        cluster.compact()
        cluster.down.clear()
        await one.sync()
        await two.set("/a/b", b"4")
        await one.sync()
        listing, change = arrived(stream)

        assert listing.listing is not None
        assert [(node.path, node.data) for node in listing.listing] == [
            ("/a", b"2"),
            ("/a/b", b"3"),
        ]
        assert listing.changes == ()
        assert events([change]) == [(DATA, "/a/b")]
        stream.close()


@in_virtual_time
async def test_watch_gets_an_empty_listing_if_the_nodes_deletion_was_compacted(
    cluster: MemoryCluster,
) -> None:
    """The watch still reports the next creation of the node."""
    async with client_of(cluster) as one, client_of(cluster) as two:
        await two.create("/a")
        stream = one.watch("/a")
        await one.sync()
        cluster.down = {"n1", "n2", "n3"}
        cluster.connection_of(one.session_id).reset()
        await two.delete("/a")
        cluster.compact()
        cluster.down.clear()
        await one.sync()
        await two.create("/a")
        await one.sync()
        listing, created = arrived(stream)

        assert listing.listing == ()
        assert events([created]) == [(CREATED, "/a")]
        stream.close()


@in_virtual_time
async def test_list_and_watch_returns_a_listing_and_then_the_later_changes(
    cluster: MemoryCluster,
) -> None:
    async with client_of(cluster) as client:
        await client.create("/a/b", b"1", make_parents=True)
        listing, stream = await client.list_and_watch("/a")
        await client.set("/a/b", b"2")
        batch = await anext(stream)

        assert [(node.path, node.data) for node in listing.nodes] == [("/a", b""), ("/a/b", b"1")]
        assert batch.revision > listing.revision
        stream.close()


@pytest.mark.slow
@pytest.mark.usefixtures("small_pages")
@in_virtual_time
@pytest.mark.parametrize("values", [True, False])
@pytest.mark.parametrize("recursive", [True, False])
async def test_large_subtree_is_listed_in_pages(
    cluster: MemoryCluster, values: bool, recursive: bool, monkeypatch
) -> None:
    """Changes that happen while the pages are read are not lost."""
    monkeypatch.setattr(subtrees, "LIST_ENTRIES_MAX", 10)
    async with client_of(cluster) as client:
        await client.create("/a/sub/deep", make_parents=True)
        await asyncio.gather(*(client.create(f"/a/{number:03}", b"x") for number in range(50)))
        opening = asyncio.ensure_future(
            client.list_and_watch("/a", recursive=recursive, values=values)
        )
        for number in range(10):
            await client.create(f"/a/new{number}")
        listing, stream = await opening
        await client.create("/a/last")
        await settle()
        known = {node.path for node in listing.nodes}
        for change in (change for batch in arrived(stream) for change in batch.changes):
            assert change.kind in {CREATED, ChangeKind.CHILDREN}
            known.add(change.path)
        stream.close()

    expected = {path for path in cluster.nodes if path.startswith("/a")}
    if recursive:
        assert known == expected
    else:
        assert known >= {"/a", "/a/sub", *(f"/a/{number:03}" for number in range(50))}
        assert "/a/sub/deep" not in known
    assert listing.nodes[0].path == "/a"
    assert {node.data for node in listing.nodes} == ({b"", b"x"} if values else {None})


@pytest.mark.usefixtures("small_pages")
@in_virtual_time
@pytest.mark.parametrize("values", [True, False])
async def test_paged_listing_omits_unreadable_znodes(
    cluster: MemoryCluster, values: bool, monkeypatch
) -> None:
    """An unpaged listing does the same."""
    monkeypatch.setattr(subtrees, "LIST_ENTRIES_MAX", 3)
    async with client_of(cluster) as client:
        for name in ("1", "2", "3", "secret/below"):
            await client.create(f"/a/{name}", make_parents=True)
        cluster.set_readable("/a/secret", readable=False)
        listing, stream = await client.list_and_watch("/a", recursive=True, values=values)
        stream.close()

    assert [node.path for node in listing.nodes] == ["/a", "/a/1", "/a/2", "/a/3"]


@in_virtual_time
@pytest.mark.parametrize("is_ours", [True, False])
async def test_watch_misses_no_write_if_the_connection_fails_before_it_is_confirmed(
    cluster: MemoryCluster, is_ours: bool
) -> None:
    async with client_of(cluster) as client, client_of(cluster) as other:
        connection = cluster.connection_of(client.session_id)
        connection.is_mute = True
        with contextlib.closing(client.watch("/", recursive=True)) as stream:
            writing = asyncio.ensure_future((client if is_ours else other).create("/a"))
            await settle()
            connection.reset()
            await writing
            assert next(iter((await anext(stream)).changes)).path == "/a"


@in_virtual_time
async def test_closing_a_stream_ends_a_pending_wait_established(cluster: MemoryCluster) -> None:
    async with client_of(cluster) as client:
        for host in HOSTS:
            cluster.kill(host)
        stream = client.watch("/a")
        entering = asyncio.ensure_future(stream.wait_established())
        await settle()
        assert not entering.done()
        stream.close()
        await entering


@in_virtual_time
async def test_list_and_watch_of_a_missing_node_raises_no_node_error(
    cluster: MemoryCluster,
) -> None:
    async with client_of(cluster) as client:
        with pytest.raises(NoNodeError):
            await client.list_and_watch("/nothing")


@in_virtual_time
async def test_chroot_is_removed_from_events(cluster: MemoryCluster) -> None:
    async with client_of(cluster, chroot="/app") as client:
        await client.create("/x", make_parents=True)
        async with client.watch("/", recursive=True) as stream:
            await client.create("/x/y")
            await client.set("/", b"1")
            await settle()

            heard = events(arrived(stream))
        assert heard == [(CREATED, "/x/y"), (DATA, "/")]


@in_virtual_time
async def test_watch_pauses_when_its_buffer_is_full_and_resumes_without_losing_events(
    cluster: MemoryCluster, monkeypatch: pytest.MonkeyPatch
) -> None:
    monkeypatch.setattr(watches, "BUFFER_CHANGES_MAX", 10)
    async with client_of(cluster) as one, client_of(cluster) as two:
        stream = one.watch("/", recursive=True)
        await one.sync()
        for number in range(100):
            await two.create(f"/{number}")
        await settle()
        cluster.cut()
        await one.sync()
        assert not cluster.watched
        first = arrived(stream)
        assert len(first) == 11
        heard = events(first)
        while len(heard) < 100:
            heard += events([await anext(stream)])

        assert heard == [(CREATED, f"/{number}") for number in range(100)]
        stream.close()


@in_virtual_time
async def test_watches_are_reestablished_in_order_before_queued_requests_are_sent(
    cluster: MemoryCluster,
) -> None:
    async with client_of(cluster) as client:
        streams = [client.watch(path) for path in ("/a", "/b", "/c")]
        await client.sync()
        cluster.cut()
        cluster.received.clear()
        await client.create("/d")

        sent = [request for _, request, _, _ in cluster.received if request != IDENTIFY]
        assert isinstance(sent[0], rq.Connect)
        assert [getattr(request, "path", "") for request in sent[2:]] == ["/a", "/b", "/c", "/d"]
        for stream in streams:
            stream.close()


@in_virtual_time
async def test_closing_a_stream_ends_the_iteration_and_removes_the_servers_watch(
    cluster: MemoryCluster,
) -> None:
    """Events that have already arrived are still delivered."""
    async with client_of(cluster) as client:
        stream = client.watch("/", recursive=True)
        await client.create("/a")
        await settle()
        stream.close()
        await client.create("/b")
        heard = [batch async for batch in stream]

        assert events(heard) == [(CREATED, "/a")]
        await until(lambda: not cluster.watched)


@in_virtual_time
async def test_stream_closed_before_it_was_established_leaves_no_watch(
    cluster: MemoryCluster,
) -> None:
    async with client_of(cluster) as client:
        client.watch("/").close()
        await settle()

        assert not cluster.watched


@in_virtual_time
async def test_closing_the_client_ends_its_streams(cluster: MemoryCluster) -> None:
    """A waiting consumer gets ConnectionLostError."""
    client = client_of(cluster)
    async with client:
        stream = client.watch("/")
        waiting = asyncio.ensure_future(anext(stream))
        await settle()
    with pytest.raises(ConnectionLostError):
        await waiting


@in_virtual_time
async def test_stream_cancelled_by_the_server_raises_its_error_after_earlier_events(
    cluster: MemoryCluster,
) -> None:
    async with client_of(cluster) as client:
        stream = client.watch("/", recursive=True)
        await client.create("/a")
        cancel_stream(cluster, NoAuthError("no longer yours"))
        await settle()

        assert events([await anext(stream)]) == [(CREATED, "/a")]
        with pytest.raises(NoAuthError, match="no longer yours"):
            await anext(stream)


@in_virtual_time
async def test_watch_gets_a_new_listing_if_the_server_cancels_it_as_compacted(
    cluster: MemoryCluster,
) -> None:
    async with client_of(cluster) as client:
        stream = client.watch("/", recursive=True)
        await client.create("/a")
        cancel_stream(cluster, CompactedError("gone"))
        await settle()
        await client.create("/b")
        await settle()
        first, listing, second = arrived(stream)

        assert events([first, second]) == [(CREATED, "/a"), (CREATED, "/b")]
        assert listing.listing is not None
        paths = [node.path for node in listing.listing]
        assert [path for path in paths if not path.startswith("/zookeeper")] == ["/", "/a"]
        stream.close()


@in_virtual_time
async def test_two_readers_of_one_stream_are_refused(cluster: MemoryCluster) -> None:
    async with client_of(cluster) as client:
        stream = client.watch("/")
        first = asyncio.ensure_future(anext(stream))
        await settle()
        with pytest.raises(MisuseError, match="two tasks"):
            await anext(stream)
        first.cancel()
        stream.close()
