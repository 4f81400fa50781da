"""When a copy that was cut off or paused gets its turn alone, and whose locks it gets."""

from __future__ import annotations

import asyncio
from functools import partial
from types import SimpleNamespace

import pytest

from coord.model.limits import TXN_OPERATIONS_MAX
from coord.testing import Cluster
from coord_client import CreateMode, connect
from jepsen_lite.app import faults, sessions, turns
from jepsen_lite.app.faults import SERVERS
from jepsen_lite.checkers import resumption
from jepsen_lite.recorder import now_ns
from tests.support.polling import HANG_AFTER_S


@pytest.mark.parametrize(
    ("fault", "target", "is_due", "is_repeated"),
    [
        ("app-partition", "other", True, False),
        ("app-partition:any", "returned", True, False),
        ("app-pause", None, True, False),
        ("app-term", "returned", True, False),
        ("app-term", "other", False, False),
        ("app-kill:any", "returned", True, False),
        ("app-kill:leader", "other", False, False),
        ("app-kill", None, False, False),
        ("app-standby", None, True, True),
        (SERVERS, None, True, True),
    ],
)
def test_a_turn_comes_before_a_fault_that_could_hide_dropped_work(
    fault, target, is_due, is_repeated
):
    """A fault that restarts a copy would hide that the copy has dropped its shards."""
    assert turns.is_due("returned", fault, target) is is_due
    assert turns.is_repeated_after(fault) is is_repeated
    assert not turns.is_due(None, fault, target)


def record(reports, events):
    for event in events.split(", "):
        reports.mark(*event.split())


RETURNED = "a begin x, a effect x, a disconnect, a end x, a reconnect, a begin x, a failed x"


@pytest.mark.parametrize(
    ("fault", "later", "is_blamed"),
    [
        ("app-term", "a failed x", True),
        ("app-kill:any", "a failed x", True),
        ("app-pause", "a failed x", False),
        ("app-term", "a effect x", False),
        ("app-term", "a end x", False),
    ],
)
async def test_a_returned_leader_must_write_before_it_is_restarted(
    reports, fault, later, is_blamed
):
    """A leader that cannot write in its second term must be blamed, even with only two copies."""
    record(reports, f"{RETURNED}, {later}")
    await faults.wait_writes(fault, reports, 0)
    assert bool(reports.overdue) is is_blamed


@pytest.mark.parametrize(("write", "is_restarted"), [("failed", False), ("effect", True)])
def test_a_standby_that_could_not_write_again_is_not_restarted(reports, write, is_restarted):
    record(reports, f"{RETURNED}, a {write} x, a end x")
    assert bool(faults.standbys([SimpleNamespace(name="a")], reports)) is is_restarted


async def test_a_slow_writer_gets_time_for_its_second_write_before_a_server_fault(reports):
    """It must count as a regular writer, so that the run notices if the fault ends its writes."""
    record(reports, "a begin x, a effect x")
    asyncio.get_running_loop().call_soon(record, reports, "a effect x")
    await faults.wait_writes(SERVERS, reports, HANG_AFTER_S)
    assert resumption.unwritten(reports.monitor, now_ns() + 10**9) == [None]


@pytest.mark.parametrize(
    ("client", "server", "link", "is_released"),
    [
        ("python", "node", "killed", True),
        ("python", "node", "reused", False),
        ("zookeeper", "node", "killed", False),
        ("curl", "http", "killed", False),
    ],
)
def test_a_turn_releases_only_sessions_that_nobody_can_use_again(client, server, link, is_released):
    """A copy that lost its znodes but kept its session would overlap with the next leader."""
    cluster = SimpleNamespace(
        nodes=[SimpleNamespace(direct="node")],
        http=[SimpleNamespace(direct="http")],
        network=SimpleNamespace(origins={("address", server): link}),
    )
    survivor = SimpleNamespace(has_made=lambda it: it == "reused")
    old = [{"session": 7, "client": client, "address": "address"}]
    assert sessions.releasable(cluster, old, [survivor]) == ({7} if is_released else set())


@pytest.mark.integration
async def test_a_turn_releases_more_znodes_than_one_transaction_can_delete():
    with Cluster(1) as served:
        async with connect(served.hosts) as client:
            ephemeral = partial(client.create, mode=CreateMode.EPHEMERAL)
            await client.create("/held")
            await asyncio.gather(*(ephemeral(f"/held/{n}") for n in range(TXN_OPERATIONS_MAX + 1)))
            cluster = SimpleNamespace(nodes=[SimpleNamespace(direct=served.hosts)])
            await sessions.release(cluster, {client.session_id})
            assert await client.children("/held") == []
