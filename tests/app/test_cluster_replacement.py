"""When a restored server may start to serve."""

from __future__ import annotations

import asyncio
import errno
from types import SimpleNamespace
from unittest.mock import Mock

import pytest

from coord.app.cluster_replacement import ClusterReplacement, conflict
from coord.health.status_views import LinkFault
from coord.model.causes import Cause
from coord.model.errors import StorageError
from coord.store.datadir import former_cluster
from coord.store.datadir.former_cluster import FormerCluster
from coord.store.engine import durability
from tests.support.client.virtual import fast_in_virtual_time

PEERS = {number: f"h{number}:2281" for number in (1, 2, 3)}


@pytest.mark.parametrize(
    ("clusters", "blocks"),
    [
        ({}, False),
        ({3: "old", 5: "old"}, True),
        ({6: "old"}, True),
        ({1: "old", 3: "old", 5: "old"}, True),
        ({1: "other"}, True),
    ],
)
def test_any_peer_that_still_runs_a_cluster_blocks_serving(clusters, blocks):
    """That includes server 6, which has become a voter since the backup."""
    former = FormerCluster("old", {}, (1, 2, 3, 4, 5), 0)
    assert bool(conflict(former, clusters)) is blocks


def test_an_imported_server_does_not_serve_if_a_peer_runs_another_cluster():
    """The message must not advise wiping the peers, which may have accepted writes since their
    import.
    """
    imported = FormerCluster("", {1: "a:2281"}, (), 0)

    assert not conflict(imported, {})
    assert "If no client has used that cluster, stop those peers" in conflict(imported, {1: "abc"})


class Restored:
    """Server 3 on a restored directory. It stands in for its own transport."""

    def __init__(self, directory):
        self.node = SimpleNamespace(dir=directory, advertise_peer=PEERS[3])
        self.cluster = SimpleNamespace(initial=())
        former_cluster.write(directory, FormerCluster("old", PEERS, (1, 2, 3), 10_000))

    def invite(self, peers):
        self.invited = {peer: address for peer, address in peers.items() if peer != 3}

    def start(self, handler):
        for peer in self.empty:
            handler.on_link_up(peer, {})

    def link_faults(self):
        return [LinkFault(3, n, "", "", Cause.OTHER_CLUSTER, it) for n, it in self.running.items()]

    async def serves(self, running, *, empty=(), running_s=60):
        """Whether it serves within a minute of a start, given the cluster of each peer."""
        self.running, self.empty = dict(running), empty
        loop, stop = asyncio.get_running_loop(), asyncio.Event()
        loop.call_later(running_s, self.running.clear)
        loop.call_later(60, stop.set)
        replacement = ClusterReplacement(self, former_cluster.read(self.node.dir), self)
        await replacement.wait(stop, lambda _: None)
        return not stop.is_set()


@pytest.fixture
def restored(tmp_path, monkeypatch):
    async def inline(function, *arguments):
        return function(*arguments)

    monkeypatch.setattr(asyncio, "to_thread", inline)  # Virtual time does not wait for a thread.
    return Restored(tmp_path)


@pytest.mark.slow
@pytest.mark.parametrize("cluster", ["old", "other"])
@fast_in_virtual_time
async def test_peers_once_seen_running_block_serving_until_all_are_wiped(restored, cluster):
    assert not await restored.serves({1: cluster, 2: cluster}, running_s=1)
    assert not await restored.serves({})
    assert not await restored.serves({1: cluster}, empty=[2])
    assert not await restored.serves({}, empty=[1])
    assert await restored.serves({}, empty=[1, 2])
    assert await restored.serves({})


@pytest.mark.slow
@fast_in_virtual_time
async def test_peers_seen_running_at_different_times_all_block_serving(restored):
    """Otherwise, during a rolling restart, the restored server would become a second cluster."""
    assert not await restored.serves({1: "old"}, running_s=1)
    assert not await restored.serves({2: "old"}, running_s=1)
    assert not await restored.serves({}, empty=[2])
    restored.node.advertise_peer = "elsewhere:2281"
    assert not await restored.serves({1: "old", 2: "old"})


@fast_in_virtual_time
async def test_a_single_surviving_peer_blocks_serving_until_it_is_wiped(restored):
    assert not await restored.serves({1: "old"})
    assert await restored.serves({}, empty=[1])


@fast_in_virtual_time
async def test_a_failure_to_record_the_running_peers_raises_storage_error(restored, monkeypatch):
    monkeypatch.setattr(durability, "sync_all", Mock(side_effect=OSError(errno.ENOSPC, "full")))
    with pytest.raises(StorageError, match="full"):
        await restored.serves({1: "old"}, running_s=1)
    assert former_cluster.pending(restored.node.dir)


@pytest.mark.parametrize("running", [{}, {1: "old"}, {1: "old", 2: "old"}])
@fast_in_virtual_time
async def test_a_copy_restored_at_other_addresses_serves_even_if_the_source_runs(restored, running):
    restored.node.advertise_peer = "elsewhere:2281"
    assert await restored.serves(running)


@fast_in_virtual_time
async def test_startup_waits_for_slow_peers_even_if_the_session_wait_is_zero(restored):
    former_cluster.write(restored.node.dir, FormerCluster("old", PEERS, (1, 2, 3), 0))
    asyncio.get_running_loop().call_later(8, lambda: restored.running.update({1: "old", 2: "old"}))
    assert not await restored.serves({})
