"""An application's tests, written against ``coord.testing`` of 0.2.0. Do not adapt them."""

from __future__ import annotations

import pytest

from coord.testing import Cluster, Session
from coord_client import Lock, connect, sync

pytestmark = pytest.mark.integration


def test_fixture_injects_faults(coord_cluster):
    """The plugin provides three servers, whose data survives crashes and partitions."""
    assert sorted(coord_cluster.servers) == [1, 2, 3]
    with sync.connect(coord_cluster.hosts, client_name="app", session_timeout_s=60) as client:
        assert coord_cluster.sessions() == [Session(client.session_id, "app")]
        assert coord_cluster.kill_leader() != coord_cluster.leader
        client.put("/config", b"v1", timeout_s=60)
        coord_cluster.kill_all()
        assert coord_cluster.leader is None
        coord_cluster.heal()
        coord_cluster.partition(1)
        assert coord_cluster.leader in (2, 3)
        coord_cluster.heal()
        assert client.get("/config", timeout_s=60).data == b"v1"
        hold = client.lock("/lock").acquire()
        coord_cluster.expire(client)
        assert not hold.is_held


async def test_cluster_expires_an_asyncio_session():
    """A cluster also works without the fixture."""
    with Cluster(servers=1) as cluster:
        async with connect(cluster.hosts) as client:
            hold = await Lock(client, "/lock").acquire()
            await cluster.expire(client)
            assert not hold.is_held
