"""A cache matches the tree at the revision that it reports, even after connection faults."""

from __future__ import annotations

import asyncio
import contextlib
import random
import threading
from functools import partial
from unittest.mock import Mock
from urllib.request import urlretrieve

import pytest

from coord.model.acl import ALL, READ
from coord.store.apply.applied import ApplyLimits
from coord.store.store import StoreOptions
from coord.testing import Cluster
from coord_client import Acl, ChildrenCache, CreateMode, NodeCache, TreeCache, connect, errors, sync
from coord_client.caches.contents import Contents
from tests.support.cluster import processes
from tests.support.cluster.operations import restore_backup
from tests.support.polling import until

PATIENCE_S = 40


def to(hosts, **options):
    """Return a client whose request timeout is longer than the injected faults."""
    return connect(hosts, request_timeout_s=PATIENCE_S, **options)


def data_of(snapshot):
    """The data by path."""
    return {path: node.data for path, node in snapshot.items()}


class Model:
    """Commits random transactions, and checks every state that a cache shows against them."""

    def __init__(self, client):
        self.client = client
        self.random = random.Random(1)
        self.tree = {}
        self.states = {0: {}}
        self.seen = []

    async def commit(self, values):
        txn = self.client.transaction()
        for path, data in values.items():
            if data is None:
                txn.delete(path)
                del self.tree[path]
            else:
                (txn.set if path in self.tree else txn.create)(path, data)
                self.tree[path] = data
        *_, stat = await txn.set("/", b"").commit()
        self.states[stat.mzxid] = dict(self.tree)

    async def step(self):
        data = b"%d" % len(self.states)
        values = dict.fromkeys(["/t", "/t/0", "/t/1"], data)
        for number in self.random.sample(range(30), 8):
            path = f"/t/{number % 2}/{number}"
            values[path] = self.random.choice([data, None]) if path in self.tree else data
        await self.commit(values)

    @contextlib.asynccontextmanager
    async def writing(self):
        async def write():
            while is_running:
                await self.step()

        is_running = True
        task = asyncio.create_task(write())
        yield
        is_running = False
        await task

    def observe(self, cache):
        updates = []
        cache.on_change(lambda update: updates.append((update, cache.snapshot())))
        self.seen.append((cache, updates))
        return cache

    async def check(self):
        for cache, updates in self.seen:
            await cache.wait_for(max(self.states))
            depth = {NodeCache: 1, ChildrenCache: 2, TreeCache: 9}[type(cache)]
            for snapshot in [*(snapshot for _, snapshot in updates), cache.snapshot()]:
                state = self.states[max(at for at in self.states if at <= snapshot.revision)]
                assert data_of(snapshot) == {
                    p: d for p, d in state.items() if p.count("/") <= depth
                }
            replayed = {}
            for update, snapshot in updates:
                assert update.revision == snapshot.revision
                for path, old, new in update.changes:
                    assert replayed.pop(path, None) == old
                    replayed |= {path: new} if new else {}
                hidden = "/t" if type(cache) is ChildrenCache else None
                assert replayed == {p: node for p, node in snapshot.items() if p != hidden}


@pytest.mark.slow
async def test_cache_snapshots_stay_consistent_during_loads_and_faults(coord_cluster, monkeypatch):
    """Small pages and buffers make loads span many transactions and pause their watches."""
    monkeypatch.setattr("coord_client._api.subtree.READS_IN_FLIGHT", 3)
    monkeypatch.setattr("coord_client._api.watches.BUFFER_CHANGES_MAX", 25)
    async with to(coord_cluster.hosts) as writer, to(coord_cluster.hosts) as reader:
        model = Model(writer)
        for kind in (NodeCache, ChildrenCache, TreeCache):
            early = await model.observe(kind(reader, "/t")).start()
            assert (len(early.snapshot()), early.is_stale) == (0, False)

        async def reconnect():
            coord_cluster.partition(reader)
            await until(lambda: early.is_stale)
            coord_cluster.heal()

        async def fail_over():
            coord_cluster.kill_leader()

        async with model.writing():
            for fault in (reader.sync, reconnect, lambda: coord_cluster.expire(reader), fail_over):
                loading = await model.observe(TreeCache(reader, "/t")).start(wait=False)
                for _ in range(3):
                    await reader.sync()
                await fault()
                await loading.wait_for()
        await model.check()
        assert len(model.states) > 10


@pytest.mark.slow
async def test_a_backlog_larger_than_the_buffer_is_replayed_once(coord_cluster, monkeypatch):
    """If the watch paused whenever the buffer filled, a cache would never catch up with a busy
    writer.
    """
    monkeypatch.setattr("coord_client._api.watches.BUFFER_CHANGES_MAX", 25)
    async with to(coord_cluster.hosts) as writer, to(coord_cluster.hosts) as reader:
        model = Model(writer)
        cache = await model.observe(TreeCache(reader, "/t")).start()
        coord_cluster.partition(reader)
        await until(lambda: cache.is_stale)
        for _ in range(50):
            await model.step()
        ask = Mock(wraps=reader._watches.ask)
        monkeypatch.setattr(reader._watches, "ask", ask)
        coord_cluster.heal()

        await model.check()
        assert ask.call_count == 1


@pytest.mark.slow
async def test_cache_reloads_in_one_update_after_history_is_compacted(monkeypatch):
    """The old contents stay readable until the new ones are complete."""
    options = partial(StoreOptions, limits=ApplyLimits(history_entries=64))
    monkeypatch.setattr("coord.testing.server.StoreOptions", options)
    asyncio.get_running_loop().set_debug(False)
    with Cluster() as cluster:
        async with to(cluster.hosts) as writer, to(cluster.hosts) as reader:
            model = Model(writer)
            await model.step()
            for kind in (NodeCache, ChildrenCache, TreeCache):
                cache = await model.observe(kind(reader, "/t")).start()
            before = dict(model.tree)
            cluster.partition(reader)
            await until(lambda: cache.is_stale)
            for _ in range(10):
                await model.step()
            await asyncio.gather(*(writer.set("/", b"") for _ in range(1_100)))
            with pytest.raises(errors.OperationTimeoutError):
                await cache.wait_for(timeout_s=0.01)
            assert data_of(cache.snapshot()) == before
            cluster.heal()
            await reader.wait_connected()
            async with model.writing():
                await cache.wait_for()
            await model.check()
            assert all(updates[1][0].revision > 1_100 for _, updates in model.seen)
            assert not cache.is_stale


@pytest.mark.integration
async def test_cache_reverts_writes_that_are_missing_from_a_restored_backup(tmp_path):
    with contextlib.closing(processes.Cluster(tmp_path, 1)) as cluster:
        http, backup = f"{processes.HOST}:{processes.free_port()}", tmp_path / "backup"
        cluster[1].start(cluster.initial, "--set", f"node.http={http}")
        cluster[1].wait_ready()
        async with to(cluster.hosts) as client, TreeCache(client, "/t") as cache:
            await client.create("/t/kept", b"1", make_parents=True)
            await asyncio.to_thread(urlretrieve, f"http://{http}/v1/backup", backup)
            await client.transaction().delete("/t/kept").create("/t/lost").commit()
            await cache.wait_for()
            seen = []
            cache.on_change(lambda update: seen.append([(c.kind.name, c.path) for c in update[1]]))
            cluster[1].kill()
            cluster[1].wipe()
            revision = restore_backup(backup, cluster[1].directory)
            cluster.start()
            assert await cache.wait_for() > revision
            assert seen == [[("CREATED", "/t/kept"), ("DELETED", "/t/lost")]]
            await cache.wait_for((await client.set("/t", b"2")).mzxid)
            assert data_of(cache.snapshot()) == {"/t": b"2", "/t/kept": b"1"}


async def test_changes_iterator_merges_updates_and_ends_when_the_client_closes(
    coord_cluster, caplog
):
    """The cache is at the root of a chroot that does not exist yet, and has a callback
    that raises.
    """
    async with to(coord_cluster.hosts + "/app") as client:
        cache = await ChildrenCache(client, "/").start()
        cache.on_change(lambda _: 1 / 0)
        updates = cache.changes()
        assert (await anext(updates)).changes == ()
        await client.create("/a", b"1", make_parents=True)
        await client.create("/e", mode=CreateMode.EPHEMERAL)
        await client.set("/a", b"2")
        await coord_cluster.expire(client)
        await cache.wait_for()
        assert cache.children() == {"a": cache.get("a")}
        assert cache.get("a").data == b"2"
    assert [each.changes async for each in updates] == [(("/a", None, cache.get("a")),)]
    assert cache.is_stale
    assert "ZeroDivisionError" in caplog.text
    with pytest.raises(errors.MisuseError):
        await cache.wait_for()


async def test_cache_omits_unreadable_znodes_and_can_wait_for_an_unrelated_revision(coord_cluster):
    """A cache that followed the changes equals one that loads afterwards."""
    async with to(coord_cluster.hosts) as client, TreeCache(client, "/t") as early:
        await client.create("/t/x", acl=(Acl(ALL & ~READ, "world", "anyone"),), make_parents=True)
        await client.create("/t/x/open")
        revision = (await client.put("/other", b"")).mzxid
        assert await early.wait_for(revision) >= revision
        async with TreeCache(client, "/t") as late:
            assert list(early.snapshot()) == list(late.snapshot()) == ["/t"]
        with pytest.raises(errors.NoAuthError):
            await NodeCache(client, "/t/x").start()


def test_threads_never_see_half_a_transaction(coord_cluster, monkeypatch):
    """A thread tries to take a snapshot after each znode of a transaction is stored."""
    put, threads, sizes = Contents.put, [], []

    def put_and_read(*arguments):
        put(*arguments)
        threads.append(threading.Thread(target=lambda: sizes.append(len(cache.snapshot()))))
        threads[-1].start()
        threads[-1].join(0.02)

    monkeypatch.setattr(Contents, "put", put_and_read)
    with sync.connect(coord_cluster.hosts) as client, client.tree_cache("/t") as cache:
        updates, in_callback = cache.changes(), []
        cache.on_change(lambda _: in_callback.append(cache.children("/t")))
        assert next(updates).changes == ()
        with pytest.raises(errors.OperationTimeoutError):
            updates.next(0.01)
        client.transaction().create("/t").create("/t/a").create("/t/b").commit()
        assert len(next(updates).changes) == 3
    for thread in threads:
        thread.join()
    assert (sizes, in_callback, list(updates)) == ([3, 3, 3], [["a", "b"]], [])
