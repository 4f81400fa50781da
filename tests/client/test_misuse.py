"""Common mistakes with caches and recipes raise instead of silently doing nothing."""

from __future__ import annotations

import pytest

import coord_client
from coord.testing import Cluster
from coord_client import LeaderElection, Partitioner, sync
from coord_client.errors import BadArgumentsError, MisuseError


@pytest.fixture(scope="module")
def client():
    """A blocking client."""
    with Cluster() as cluster, sync.connect(cluster.hosts) as client:
        yield client


async def _async_work(_):
    pass


def _generator(_):
    yield


async def _async_generator(_):
    yield


class _AsyncCallable:
    async def __call__(self, _):
        pass


@pytest.mark.parametrize(
    ("name", "arguments"),
    [
        *((name, ["/a"]) for name in ("Lock", "ReadWriteLock", "Group", "WorkQueue", "Counter")),
        *((name, ["/a"]) for name in ("Barrier", "TreeCache", "LiveConfig")),
        ("LeaderElection", ["/a", "me"]),
        ("Semaphore", ["/a", 2]),
        ("DoubleBarrier", ["/a", 2]),
        ("MultiLock", [["/a"]]),
    ],
)
def test_asyncio_classes_reject_a_blocking_client(client, name, arguments):
    """Their methods would return coroutines that never run."""
    with pytest.raises(MisuseError, match="needs the asyncio client"):
        getattr(coord_client, name)(client, *arguments)


@pytest.mark.parametrize(
    ("function", "message"),
    [
        (_async_work, "cannot be async"),
        (_AsyncCallable(), "cannot be async"),
        (_generator, "remove its yield"),
        (_async_generator, "remove its yield"),
        (lambda: None, "one argument"),
        (1, "must be a function"),
    ],
)
def test_unusable_callbacks_and_work_functions_are_rejected(client, function, message):
    """Otherwise a leader would be elected and do no work."""
    election = client.election("/e", "me")
    calls = [
        election.run,
        election.run_forever,
        client.partitioner("/p", ["a"], identity="me").run,
        client.tree_cache("/t").on_change,
        client.catalog().on_change,
        client.live_config("/c").on_error,
        client.on_state,
        lambda f: client.update("/c", f),
        client.read(lambda c: coord_client.TreeCache(c, "/t")).on_change,
        lambda f: client.live_config("/c", convert=f),
    ]
    if callable(function):
        calls.append(lambda f: client.live_config("/c", f))
    if message != "cannot be async":
        calls += [
            lambda f: client.call(lambda c: LeaderElection(c, "/e", "me").run_forever(f)),
            lambda f: client.call(lambda c: Partitioner(c, "/p", ["a"], identity="me").run(f)),
        ]
    for call in calls:
        with pytest.raises(MisuseError, match=message):
            call(function)


def test_cache_reads_raise_before_start_and_for_invalid_arguments(client):
    """Otherwise an existing znode would be reported as missing."""
    stat = client.put("/t/a", b"1", make_parents=True)
    tree, children = client.tree_cache("/t"), client.children_cache("/t")
    for read in (
        tree.snapshot,
        lambda: tree.get("/t/a"),
        lambda: children.get("a"),
        lambda: client.node_cache("/t/a").node,
    ):
        with pytest.raises(MisuseError, match="has not been started"):
            read()
    with tree, children:
        for call, argument in (
            (tree.get, "a"),
            (tree.children, "a"),
            (children.get, "/t/a"),
            (tree.wait_for, stat),
        ):
            with pytest.raises(BadArgumentsError):
                call(argument)
    assert tree.get("/t/a").data == children.get("a").data == b"1"
