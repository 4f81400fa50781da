"""A failing, stuck or slow disk on one of three servers loses no acknowledged write."""

from __future__ import annotations

import itertools
import logging
import signal
import time

import pytest

from coord.app.application import STOP_WITHIN_S
from coord.store.tables.write_behind import EARLY_FLUSH_BYTES
from coord_client import connect
from tests.support.cluster.busy import PATIENCE_S
from tests.support.sampling import sampled
from tests.system.disk_errors.cluster import FaultyCluster
from tests.system.disk_errors.faults import LOG, TREE

pytestmark = [
    pytest.mark.integration,
    pytest.mark.needs("gcc"),
    pytest.mark.timeout(900),
]

STORAGE = 74

log = logging.getLogger(__name__)

WRITERS = {True: "direct", False: "thread"}


@pytest.mark.parametrize(
    ("mode", "is_direct"),
    sampled(
        itertools.product(["eio-sync", "enospc", "short"], WRITERS),
        [("eio-sync", True), ("enospc", True), ("short", True), ("eio-sync", False)],
    ),
    ids=WRITERS.get,
)
async def test_server_exits_when_a_log_commit_fails_and_rejoins_after_a_restart(
    cluster: FaultyCluster, mode: str
) -> None:
    """The fault is injected on the leader and then on a follower."""
    first = await cluster.leader()
    await _fail(cluster, first, mode)
    leader = await cluster.leader()
    await _fail(cluster, next(n for n in cluster.nodes.nodes if n not in (first, leader)), mode)
    await cluster.audit()


async def _fail(cluster: FaultyCluster, struck: int, mode: str) -> None:
    cluster.switches[struck].on(mode, LOG)
    assert await cluster.exit_of(struck) == STORAGE
    assert "log/redo: commit failed" in cluster.nodes[struck].log()
    await cluster.wait_for_writes(20)
    await cluster.back(struck)
    await cluster.wait_for_writes(20)


@pytest.mark.parametrize("is_direct", list(WRITERS), ids=WRITERS.get)
async def test_leader_with_a_stuck_disk_is_replaced_and_catches_up_later(
    cluster: FaultyCluster,
) -> None:
    """This test sets no deadline, because machine load would affect it.
    ``tests/system/sim/test_stuck_leader.py`` checks one in virtual time. ``--log-cli-level info``
    shows how long the replacement took here.
    """
    leader = await cluster.leader()
    cluster.switches[leader].on("stuck", LOG)
    stuck_at = time.monotonic()
    took_s = await cluster.wait_for_writes(5) - stuck_at
    log.info("succeeded after %.2f s", took_s)
    assert await cluster.leader(other_than=leader) != leader
    cluster.switches[leader].off()
    await cluster.wait_for_writes(20)
    await cluster.audit()


async def test_follower_with_a_stuck_disk_does_not_block_writes(cluster: FaultyCluster) -> None:
    struck = await cluster.leader() % 3 + 1
    cluster.switches[struck].on("stuck", LOG)
    await cluster.wait_for_writes(100)
    cluster.switches[struck].off()
    await cluster.audit()


async def test_sigterm_stops_a_server_whose_disk_is_stuck(cluster: FaultyCluster) -> None:
    """The shutdown cannot finish, so the timer behind the documented 5 s limit ends the process."""
    assert STOP_WITHIN_S < 5
    struck = await cluster.leader() % 3 + 1
    cluster.switches[struck].on("stuck", TREE)
    cluster.nodes[struck].signal(signal.SIGTERM)
    assert await cluster.exit_of(struck) == 0
    assert "final sync" in cluster.nodes[struck].log()
    cluster.switches[struck].off()
    await cluster.back(struck)
    await cluster.audit()


@pytest.mark.parametrize("is_direct", sampled(WRITERS, [True]), ids=WRITERS.get)
async def test_slow_disk_changes_the_leader_only_if_it_is_on_the_leader(
    cluster: FaultyCluster,
) -> None:
    """Writes continue in both cases."""
    leader = await cluster.leader()
    follower = leader % 3 + 1
    cluster.switches[follower].on("slow", LOG, 100)
    await cluster.wait_for_writes(10)
    assert await cluster.leader() == leader
    cluster.switches[follower].off()

    cluster.switches[leader].on("slow", LOG, 100)
    while await cluster.leader() == leader:
        await cluster.wait_for_writes(10)
    await cluster.wait_for_writes(10)
    cluster.switches[leader].off()
    await cluster.audit()


@pytest.mark.parametrize("large_writes", sampled([12, 0], [12]))
async def test_a_leader_that_cannot_write_its_tree_hands_over(cluster, large_writes):
    """A local write error must not become a command's result. The server gives up leadership,
    retries, and catches up when the disk works again.
    """
    leader = await cluster.leader()
    cluster.switches[leader].on("eio-write", TREE)
    # Small writes alone stay in memory for a minute before the tree is written.
    follower = cluster.nodes[leader % 3 + 1]
    async with connect(follower.client, request_timeout_s=PATIENCE_S) as client:
        for number in range(large_writes):
            await client.create(f"/large-{number}", bytes(EARLY_FLUSH_BYTES // 4))
    await cluster.leader(other_than=leader)
    await cluster.wait_for_writes(20)
    cluster.switches[leader].off()
    await cluster.wait_for_writes(20)
    await cluster.audit()
