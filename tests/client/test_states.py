"""Closing a client reports each state once."""

from __future__ import annotations

import asyncio

from coord_client import Client, ConnectionState
from coord_client.recipes import Lock
from coord_client.sync import SyncClient
from tests.support.client.helpers import client_of, settle
from tests.support.client.memory_cluster import MemoryCluster
from tests.support.client.virtual import in_virtual_time


@in_virtual_time
async def test_each_state_is_reported_once(cluster: MemoryCluster) -> None:
    """Leaving the block repeats neither CONNECTED nor CLOSED."""
    states: list[ConnectionState] = []
    client = client_of(cluster)
    client.on_state(states.append)
    async with client:
        pass
    await settle()
    assert states == [ConnectionState.CONNECTED, ConnectionState.CLOSED]


def test_blocking_client_reports_closed_once(cluster: MemoryCluster) -> None:
    """A callback that is registered while connected gets only CLOSED."""
    states: list[ConnectionState] = []
    with SyncClient(lambda: Client(cluster.connect_string, dial=cluster.dial)) as client:
        client.on_state(states.append)
    assert states == [ConnectionState.CLOSED]


@in_virtual_time
async def test_close_ends_a_hold_before_the_connection_state_changes(
    cluster: MemoryCluster,
) -> None:
    """A holder is woken when closing begins, without a reply from the server."""
    async with client_of(cluster) as client:
        hold = await Lock(client, "/lock").acquire()
        lost = asyncio.ensure_future(hold.wait_lost())
        await settle()
        cluster.freeze(cluster.host_of(client.session_id))
        closing = asyncio.ensure_future(client.close())
        await settle()
        assert lost.done()
        assert client.state is ConnectionState.CONNECTED
        await closing
