"""Walks of subtrees that are deep, wide or changing."""

from __future__ import annotations

import asyncio
import sys

import pytest
from click.testing import CliRunner

from coord.cli.root import root
from coord.model.acl import READ, Acl
from coord.testing import Cluster
from coord_client import CreateMode, connect, sync
from coord_client._api.subtree import DELETES_IN_FLIGHT, RACES_MAX
from coord_client.errors import NoAuthError, NoNodeError, NotEmptyError


@pytest.mark.slow
@pytest.mark.timeout(600)  # Its thousands of round trips take minutes under Wine on a busy machine.
def test_tree_deeper_than_the_recursion_limit_can_be_printed_and_deleted():
    depth, limit = 400, sys.getrecursionlimit()
    with Cluster(1) as cluster, sync.connect(cluster.hosts) as client:
        client.create("/top" + "/d" * depth, make_parents=True)
        for number in range(DELETES_IN_FLIGHT + 1):
            client.create(f"/top/{number}/leaf", make_parents=True)
        sys.setrecursionlimit(depth)
        try:
            arguments = ["tree", "/top/d", "--depth", "999", "--hosts", cluster.hosts]
            printed = CliRunner().invoke(root, arguments)
            client.delete("/top", recursive=True)
        finally:
            sys.setrecursionlimit(limit)
        assert printed.stdout.endswith(f"└── d\n{depth - 1} znodes\n")
        assert client.exists("/top") is None


@pytest.mark.parametrize("races", [2, 2 * RACES_MAX])
async def test_recursive_delete_retries_a_limited_number_of_times_for_new_children(
    coord_cluster, monkeypatch, races
):
    async with connect(coord_cluster.hosts) as client:
        await client.create("/top/a/b", make_parents=True)
        children, late = client.children, list(range(races))

        async def list_then_create(path, **options):
            names = await children(path, **options)
            if path == "/top/a" and late:
                await client.create(f"/top/a/{late.pop()}")
            return names

        monkeypatch.setattr(client, "children", list_then_create)
        if races > RACES_MAX:
            with pytest.raises(NotEmptyError):
                await client.delete("/top", recursive=True)
        else:
            await client.delete("/top", recursive=True)
            assert not late
            assert await client.exists("/top") is None


@pytest.mark.parametrize("deletable", [[], ["/top/a"], ["/top/kept/a"]])
async def test_a_failed_delete_is_definite_only_if_it_deleted_nothing(coord_cluster, deletable):
    """A definite error means that the call had no effect."""
    async with connect(coord_cluster.hosts) as client:
        for path in ["/top/kept/locked/leaf", *deletable]:
            await client.create(path, make_parents=True)
        await client.set_acl("/top/kept/locked", [Acl(READ, "world", "anyone")])
        with pytest.raises(NoAuthError) as raised:
            await client.delete("/top", recursive=True)
        assert not any([await client.exists(path) for path in deletable])
        assert raised.value.definite == (not deletable)


@pytest.mark.slow
async def test_recursive_delete_succeeds_if_the_server_deletes_the_emptied_container(
    coord_cluster, monkeypatch
):
    async with connect(coord_cluster.hosts) as client:
        await client.create("/top", mode=CreateMode.CONTAINER)
        await client.create("/top/a")
        delete = client.delete

        async def delete_slowly(path, **options):
            await delete(path, **options)
            while await client.exists("/top"):
                await asyncio.sleep(0.02)

        monkeypatch.setattr(client, "delete", delete_slowly)
        await delete("/top", recursive=True)

        with pytest.raises(NoNodeError):
            await delete("/top", recursive=True)
