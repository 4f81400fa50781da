"""The history marks a resent read only if the session order guarantee does not cover it."""

from __future__ import annotations

import asyncio
from functools import partial
from types import SimpleNamespace

import pytest

from coord_client import Client
from jepsen_lite.clients.calls import RecordedSession
from tests.support.client.memory_cluster import MemoryCluster
from tests.support.client.virtual import in_virtual_time, now_ms


@pytest.mark.parametrize("has_history", [True, False])
@in_virtual_time
async def test_a_resent_read_is_marked_unless_the_client_keeps_it_in_order(has_history):
    cluster, calls = MemoryCluster(), []
    machine = partial(RecordedSession, SimpleNamespace(call=calls.append), lambda: "n1")
    async with Client("n1", dial=cluster.dial, clock_ms=now_ms, machine=machine) as client:
        cluster.connection_of(client.session_id).is_mute = True
        results = asyncio.gather(client.get("/"), client.children("/"), client.create("/a"))
        await asyncio.sleep(0.01)
        if not has_history:
            cluster.compact()
        cluster.cut()
        await results

    by_kind = {call.kind: call for call in calls}
    assert by_kind["children"].sent_again
    assert not by_kind["create"].sent_again
    assert by_kind["get"].sent_again != has_history
    pzxid = by_kind["get"].body[-1][-1]
    assert pzxid == (None if has_history else by_kind["create"].revision)
