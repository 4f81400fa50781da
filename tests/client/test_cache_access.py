"""Once a client may read a znode, its caches show it. A cache that has lost access says so."""

from __future__ import annotations

import asyncio
import contextlib
import random

import pytest

from coord.model import requests as rq
from coord.model.acl import READ
from coord.model.errors import AuthFailedError, NoAuthError
from coord_client import (
    Acl,
    ChildrenCache,
    Group,
    LiveConfig,
    Lock,
    NodeCache,
    ServiceView,
    TreeCache,
    digest_id,
)
from tests.support.client.helpers import client_of, settle, until
from tests.support.client.virtual import in_virtual_time
from tests.support.node import accounts


def data_of(cache):
    return {path: node.data for path, node in cache.snapshot().items()}


def create(cluster, *paths, readable=True):
    for path in paths:
        cluster.create(path)
        if not readable:
            cluster.set_readable(path, readable=False)


def count(cluster, kind):
    return sum(type(item[1]) is kind for item in cluster.received)


@pytest.mark.parametrize("is_connected", [True, False])
@in_virtual_time
async def test_caches_show_a_znode_that_becomes_readable(cluster, is_connected):
    create(cluster, "/t")
    create(cluster, "/t/a", "/t/secret", readable=False)
    create(cluster, "/t/a/open")
    async with (
        client_of(cluster) as client,
        TreeCache(client, "/t") as tree,
        ChildrenCache(client, "/t") as children,
    ):
        updates = []
        tree.on_change(updates.append)
        if not is_connected:
            cluster.cut()
        cluster.set_readable("/t/a", readable=True)
        await tree.wait_for()
        await children.wait_for()
        assert sorted(tree.snapshot()) == ["/t", "/t/a", "/t/a/open"]
        assert sorted(children.snapshot()) == ["/t", "/t/a"]
        assert [[it.path for it in each.changes] for each in updates] == [["/t/a", "/t/a/open"]]
        assert not tree.is_stale


@in_virtual_time
async def test_a_configuration_gets_the_value_that_was_set_during_a_lockout(cluster):
    cluster.create("/c", b"1")
    async with client_of(cluster) as client, LiveConfig(client, "/c") as config:
        cluster.set_readable("/c", readable=False)
        cluster.write(rq.Set("/c", b"2", -1))
        with pytest.raises(NoAuthError):
            await config.wait_for()
        assert config.require() == 1
        cluster.set_readable("/c", readable=True)
        await client.get("/c")
        assert config.is_stale or config.value == 2
        await until(lambda: config.value == 2 and not config.is_stale)


@pytest.mark.parametrize("is_connected", [True, False])
@in_virtual_time
async def test_a_cache_shows_what_a_later_login_may_read(cluster, is_connected):
    create(cluster, "/t", "/t/a")
    cluster.write(rq.SetAcl("/t/a", (Acl(READ, "digest", digest_id("ann", "secret")),), -1))
    async with client_of(cluster) as client, TreeCache(client, "/t") as cache:
        assert cache.children("/t") == []
        if not is_connected:
            cluster.cut()
        await client.add_auth("digest", "ann:secret")
        await cache.wait_for()
        assert cache.children("/t") == ["a"]


def edit_accounts(cluster, action, **arguments):
    cluster.write(accounts.request(action, **arguments))


@contextlib.asynccontextmanager
async def cache_of_ann(cluster):
    """A cache of /t. Its user has read grants on /t and /t/b, but /t/a is unreadable."""
    create(cluster, "/t", "/t/b")
    create(cluster, "/t/a", readable=False)
    edit_accounts(cluster, "add_role", role="app", grants=[["/t", "read"]])
    edit_accounts(cluster, "add_role", role="base", grants=[["/t/b", "read"]])
    edit_accounts(
        cluster, "add_user", name="ann", password="open sesame", add_roles=["app", "base"]
    )
    async with client_of(cluster) as client:
        await client.add_auth("digest", accounts.ANN)
        async with TreeCache(client, "/t") as cache:
            yield client, cache


@pytest.mark.parametrize(
    ("action", "arguments"),
    [
        ("update_user", {"name": "ann", "add_roles": ["admin"]}),
        ("grant", {"role": "app", "access": "admin", "path": "/t/a"}),
    ],
)
@in_virtual_time
async def test_a_cache_notices_access_that_was_granted_during_an_outage(cluster, action, arguments):
    async with cache_of_ann(cluster) as (_, cache):
        assert cache.children("/t") == ["b"]
        cluster.cut()
        edit_accounts(cluster, action, **arguments)
        await cache.wait_for()
        assert cache.children("/t") == ["a", "b"]


@in_virtual_time
async def test_a_cache_gets_what_it_missed_while_its_user_lacked_a_grant(cluster):
    """The watch survives the revocation, because the user keeps a grant below the cache's path."""
    async with cache_of_ann(cluster) as (client, cache):
        edit_accounts(cluster, "revoke", role="app", path="/t")
        cluster.write(rq.Set("/t", b"new", -1))
        await client.get("/t/b")
        edit_accounts(cluster, "grant", role="app", access="read", path="/t")
        await until(lambda: cache.get("/t").data == b"new")


@pytest.mark.parametrize("is_connected", [True, False])
@in_virtual_time
async def test_a_cache_does_not_load_again_if_its_user_may_read_the_same(cluster, is_connected):
    async with cache_of_ann(cluster) as (client, cache):
        cluster.received.clear()
        await client.add_auth("digest", accounts.ANN)
        if not is_connected:
            cluster.cut()
        edit_accounts(cluster, "add_role", role="other", grants=[["/to", "admin"]])
        edit_accounts(cluster, "update_user", name="ann", add_roles=["other"])
        await cache.wait_for()
        assert count(cluster, rq.Get) == 0


@in_virtual_time
async def test_a_repaired_parent_loses_only_the_children_that_were_deleted(cluster):
    """A recursive repair reaches the parent first. Its children must not vanish meanwhile."""
    paths = ["/t", "/t/kept", "/t/gone", "/t/gone/below"]
    create(cluster, *paths)
    async with client_of(cluster) as client, TreeCache(client, "/t") as cache:
        for path in paths:
            cluster.set_readable(path, readable=False)
        cluster.remove("/t/gone/below")
        cluster.remove("/t/gone")
        cluster.set_readable("/t", readable=True)
        await cache.wait_for()
        assert sorted(cache.snapshot()) == ["/t", "/t/kept"]


@pytest.mark.parametrize("is_recreated", [False, True])
@in_virtual_time
async def test_a_znode_deleted_while_unreadable_does_not_outlive_its_parent(cluster, is_recreated):
    create(cluster, "/t", "/t/a", "/t/a/x", "/t/a/x/z")
    async with client_of(cluster) as client, TreeCache(client, "/t") as cache:
        for path in ("/t/a/x/z", "/t/a/x"):
            cluster.set_readable(path, readable=False)
            cluster.remove(path)
        cluster.set_readable("/t/a", readable=not is_recreated)
        cluster.remove("/t/a")
        if is_recreated:
            cluster.create("/t/a")
        await cache.wait_for()
        assert sorted(cache.snapshot()) == ["/t"] + ["/t/a"] * is_recreated


@in_virtual_time
async def test_acl_changes_cost_no_listing_each_and_reach_no_ordinary_watch(cluster):
    paths = [f"/t/{number}" for number in range(20)]
    create(cluster, "/t")
    create(cluster, *paths, readable=False)
    async with (
        client_of(cluster) as client,
        TreeCache(client, "/t") as cache,
        client.watch("/t", recursive=True, values=True) as stream,
    ):
        for reads in (len(paths), 0):  # The second round changes nobody's access.
            cluster.received.clear()
            for path in paths:
                cluster.set_readable(path, readable=True)
                await settle()
            await cache.wait_for()
            assert len(cache.children("/t")) == len(paths)
            assert (count(cluster, rq.Get), count(cluster, rq.Children)) == (reads, 0)
        assert stream.next_nowait() is None


@pytest.mark.slow
@pytest.mark.parametrize("seed", range(20))
@in_virtual_time
async def test_caches_match_the_tree_after_lockouts_that_race_with_their_reads(cluster, seed):
    rng = random.Random(seed)
    paths = ["/t", "/t/a", "/t/b", "/t/a/x", "/t/a/y", "/t/b/x", "/t/a/x/z"]
    tree = dict.fromkeys(paths, b"")
    create(cluster, *paths)

    def change(_request=None):
        path, roll = rng.choice(paths), rng.random()
        if path not in tree:
            if path.rpartition("/")[0] in tree:
                cluster.create(path)
                tree[path] = b""
        elif roll < 0.6:
            cluster.set_readable(path, readable=roll < 0.35)
        else:
            tree[path] = b"%d" % cluster.revision
            cluster.write(rq.Set(path, tree[path], -1))

    for path in paths[:2:-1]:
        cluster.remove(path)
        del tree[path]
    async with (
        client_of(cluster) as client,
        TreeCache(client, "/t") as whole,
        NodeCache(client, "/t/a") as node,
    ):
        cluster.before_request = lambda _: [change() for _ in range(rng.randrange(3))]
        for _ in range(30):
            change()
            if rng.random() < 0.05:
                cluster.cut()
            await asyncio.sleep(rng.choice([0, 0, 0.01]))
        cluster.before_request = lambda _: None
        for path in rng.sample(sorted(tree), len(tree)):
            cluster.set_readable(path, readable=True)
            await asyncio.sleep(0)
        await whole.wait_for()
        await node.wait_for()
        assert (data_of(whole), node.node.data) == (tree, tree["/t/a"])


@pytest.mark.slow
@pytest.mark.parametrize("is_connected", [True, False])
@pytest.mark.parametrize("loss", ["acl", "role"])
@in_virtual_time
async def test_a_locked_out_cache_says_so_delays_no_lock_and_recovers(
    cluster, caplog, loss, is_connected
):
    def set_access(*, readable):
        if loss == "acl":
            cluster.set_readable("/t", readable=readable)
        elif readable:
            edit_accounts(cluster, "grant", role="app", access="read", path="/t")
        else:
            edit_accounts(cluster, "revoke", role="app", path="/t")

    cluster.create("/t", b"1")
    create(cluster, "/lock")
    edit_accounts(cluster, "add_role", role="app", grants=[["/t", "read"], ["/lock", "write"]])
    edit_accounts(cluster, "add_user", name="ann", password="open sesame", add_roles=["app"])
    async with client_of(cluster) as client, contextlib.AsyncExitStack() as stack:
        await client.add_auth("digest", accounts.ANN)
        copies = [kind(client, "/t") for kind in (LiveConfig, NodeCache, ChildrenCache, TreeCache)]
        copies.append(ServiceView(client, "t", root="/"))
        for each in copies:
            await stack.enter_async_context(each)
        if not is_connected:
            cluster.cut()
        set_access(readable=False)
        cluster.write(rq.Set("/t", b"2", -1))
        await until(lambda: all(isinstance(each.error, NoAuthError) for each in copies))
        async with Lock(client, "/lock"):
            await asyncio.sleep(100)
        assert all(each.is_stale for each in copies)
        assert (copies[0].require(), copies[1].node.data) == (1, b"1")
        assert sum("/t" in it.getMessage() for it in caplog.records) == len(copies)

        set_access(readable=True)
        await asyncio.sleep(10)
        assert [(each.is_stale, each.error) for each in copies] == [(False, None)] * len(copies)
        assert (copies[0].require(), copies[1].node.data) == (2, b"2")


@in_virtual_time
async def test_a_cache_reports_a_refused_login_and_a_default_still_stands_in(cluster):
    async with (
        cache_of_ann(cluster) as (client, cache),
        LiveConfig(client, "/t/absent", default=7) as config,
    ):
        edit_accounts(cluster, "update_user", name="ann", password="another one")
        await until(lambda: isinstance(cache.error, AuthFailedError))
        assert isinstance(config.error, AuthFailedError)
        assert (cache.is_stale, cache.children("/t"), config.require()) == (True, ["b"], 7)
        edit_accounts(cluster, "update_user", name="ann", password="open sesame")
        await until(lambda: not cache.is_stale)
        assert cache.error is None


@in_virtual_time
async def test_a_locked_out_cache_waits_without_requests_and_notices_a_deletion(cluster):
    create(cluster, "/t")
    async with client_of(cluster) as client, NodeCache(client, "/t") as cache:
        cluster.set_readable("/t", readable=False)
        await until(lambda: cache.error)
        cluster.received.clear()
        for _ in range(20):
            cluster.write(rq.Set("/t", b"new", -1))
            await asyncio.sleep(1)
        assert (count(cluster, rq.Watch), count(cluster, rq.Get)) == (0, 0)
        cluster.remove("/t")
        await asyncio.sleep(2)
        assert (cache.node, cache.error, cache.is_stale) == (None, None, False)


@in_virtual_time
async def test_a_cache_shows_no_part_of_the_transaction_that_locks_it_out(cluster):
    create(cluster, "/t", "/t/a")
    async with client_of(cluster) as client, TreeCache(client, "/t") as cache:
        closed = [Acl(READ, "sasl", "bob")]
        await client.set("/t/a", b"before")
        await client.transaction().set("/t/a", b"part").set_acl("/t", closed).commit()
        assert cache.is_stale
        await until(lambda: cache.error)
        assert cache.get("/t/a").data == b"before"


@in_virtual_time
async def test_a_group_view_keeps_its_members_through_a_recursive_lockout(cluster):
    async with client_of(cluster) as client:
        group = Group(client, "/g")
        await group.join("stays")
        leaving = await group.join("leaves")
        async with group.view() as view:
            seen = []
            view.on_change(lambda members: seen.append(sorted(members)))
            for path in ("/g", "/g/stays"):
                cluster.set_readable(path, readable=False)
            await leaving.leave()
            await until(lambda: isinstance(view.error, NoAuthError))
            assert (view.is_stale, sorted(view.members)) == (True, ["leaves", "stays"])
            for path in ("/g", "/g/stays"):
                cluster.set_readable(path, readable=True)
                await asyncio.sleep(1)
            assert (view.is_stale, view.error, seen) == (False, None, [["stays"]])


@in_virtual_time
async def test_a_default_still_stands_in_for_an_empty_znode_during_a_lockout(cluster):
    cluster.create("/c", b"")
    async with client_of(cluster) as client, LiveConfig(client, "/c", default=7) as config:
        cluster.set_readable("/c", readable=False)
        await until(lambda: isinstance(config.error, NoAuthError))
        assert (config.is_stale, config.require()) == (True, 7)
