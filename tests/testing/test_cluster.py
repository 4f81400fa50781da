"""The faults of the in-process cluster, as its clients see them."""

from __future__ import annotations

import queue
import socket

import pytest

from coord.model.errors import MisuseError, OperationTimeoutError
from coord.testing import Cluster
from coord_client import CreateMode, Lock, ReadLevel, connect, sync


async def test_expire_ends_only_the_session_of_the_given_asyncio_client(coord_cluster):
    """The client has seen the expiry when the await returns."""
    async with connect(coord_cluster.hosts) as client, connect(coord_cluster.hosts) as other:
        hold, kept = await Lock(client, "/a").acquire(), await Lock(other, "/b").acquire()
        await coord_cluster.expire(client)
        assert not hold.is_held
        assert kept.is_held
        assert (await Lock(client, "/a").acquire()).token > hold.token


@pytest.mark.parametrize("servers", [1, 2, 5])
def test_expire_blocking_client(servers):
    """The client has seen the expiry when the call returns, at any cluster size."""
    with Cluster(servers) as cluster, sync.connect(cluster.hosts) as client:
        hold = client.lock("/a").acquire()
        cluster.expire(client)
        assert not hold.is_held
        assert client.lock("/a").holder() is None


def test_expire_without_the_client_object(coord_cluster):
    """A client name or expire_all() works for clients that an application does not expose."""
    hosts = coord_cluster.hosts
    with sync.connect(hosts, client_name="web") as web, sync.connect(hosts) as other:
        first, second = web.lock("/a").acquire(), other.lock("/b").acquire()
        assert coord_cluster.sessions()[0] == (web.session_id, "web")
        coord_cluster.expire("web")
        assert first.wait_lost(timeout_s=10)
        assert second.is_held
        coord_cluster.expire_all()
        assert second.wait_lost(timeout_s=10)


def test_data_and_sessions_survive_a_failover_a_lost_quorum_and_a_full_outage(coord_cluster):
    with sync.connect(coord_cluster.hosts) as client:
        client.create("/a", mode=CreateMode.EPHEMERAL)
        killed = coord_cluster.kill_leader()
        assert coord_cluster.leader not in (killed, None)
        client.set("/a", b"kept")
        coord_cluster.kill_leader()
        assert coord_cluster.leader is None
        for fault in (coord_cluster.kill_leader, coord_cluster.expire_all):
            with pytest.raises(MisuseError, match="quorum"):
                fault()
        coord_cluster.kill_all()
        with pytest.raises(OperationTimeoutError):
            client.get("/a", timeout_s=0.1)
        coord_cluster.heal()
        assert client.get("/a").data == b"kept"


def test_a_partitioned_leader_is_replaced_and_catches_up_on_heal(coord_cluster):
    old = coord_cluster.leader
    coord_cluster.partition(old)
    with sync.connect(coord_cluster.servers[coord_cluster.leader]) as client:
        client.create("/a")
    with sync.connect(coord_cluster.servers[old], session=False) as reader:
        assert reader.exists("/a", level=ReadLevel.STALE) is None
        coord_cluster.heal()
        assert reader.exists("/a", level=ReadLevel.STALE) is not None


@pytest.mark.parametrize("by_name", [False, True])
def test_partitioned_client_keeps_its_session(coord_cluster, by_name):
    """It reaches no server until heal(), while other clients do."""
    hosts = coord_cluster.hosts
    with sync.connect(hosts, client_name="web") as web, sync.connect(hosts) as other:
        web.create("/a", mode=CreateMode.EPHEMERAL)
        coord_cluster.partition("web" if by_name else web)
        with pytest.raises(OperationTimeoutError):
            web.get("/a", timeout_s=0.2)
        other.set("/a", b"new")
        coord_cluster.heal()
        assert web.get("/a").data == b"new"


@pytest.mark.needs("kazoo")
def test_a_zookeeper_client_can_be_partitioned_and_expired_by_its_session(coord_cluster):
    from kazoo.client import KazooClient

    client, states = KazooClient(coord_cluster.hosts), queue.Queue()
    client.start()
    try:
        client.add_listener(states.put)
        (session,) = coord_cluster.sessions()
        coord_cluster.partition(session)
        assert states.get(timeout=10) == "SUSPENDED"
        with pytest.raises(queue.Empty):
            states.get(timeout=0.4)
        coord_cluster.expire(session)
        coord_cluster.heal()
        assert states.get(timeout=10) == "LOST"
    finally:
        client.stop()
        client.close()


def test_misuse_raises_misuse_error_with_an_explanation(coord_cluster):
    """A fault that would have no effect must fail the user's test."""
    for call, message in (
        (lambda: coord_cluster.expire("typo"), "'typo' has no open session"),
        (lambda: coord_cluster.expire(connect(coord_cluster.hosts)), "no open session"),
        (lambda: coord_cluster.partition([1, 2]), "expected a coord client"),
        (lambda: coord_cluster.kill(0), "ids are 1 to 3"),
        (coord_cluster.partition, "at least one"),
        (coord_cluster.start, "already"),
        (lambda: Cluster(0), "at least one"),
        (lambda: Cluster().hosts, "not running"),
        (Cluster().heal, "not running"),
    ):
        with pytest.raises(MisuseError, match=message):
            call()


def test_close_disconnects_clients():
    """A connection that a test left open does not outlive the cluster."""
    with Cluster() as cluster:
        host, port = cluster.servers[1].split(":")
        leftover = socket.create_connection((host, int(port)), timeout=10)
        assert cluster.leader
    with leftover:
        assert leftover.recv(1) == b""
