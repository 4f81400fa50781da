"""A server with a full disk accepts writes for as long as a majority has space."""

from __future__ import annotations

import pytest

from coord.model import requests as rq
from coord.model.acl import OPEN
from coord.model.errors import NoSpaceError
from coord.node.core.space_tracker import SpaceTracker
from coord.node.peers.messages import SessionHeartbeats
from tests.support.node.trio import Trio

CREATE = rq.Create("/a", b"", OPEN, 0, 0)


def fill(*servers):
    """Fill the servers' disks, and make them check their free space."""
    for server in servers:
        server.disk.free_bytes = 0
        server.store.space.look()


@pytest.mark.parametrize("role", ["follower", "leader"])
def test_the_clients_of_one_full_server_keep_writing(role):
    """The clients may have no other server's address."""
    trio = Trio()
    server = getattr(trio, role)
    peer = server.client()
    fill(server)

    for number in range(30):  # A full leader hands over meanwhile.
        assert peer.call(CREATE._replace(path=f"/{number}")).code == 0
        trio.pass_ms(100)

    assert server is not trio.leader
    assert not server.node.statistics().writes_allowed, "the operator is still told"


def test_a_full_server_rejects_writes_when_the_majority_is_full_too():
    """The error points to `coord du` for finding data to delete."""
    trio = Trio()
    peer = trio.follower.client()
    fill(*(it for it in trio.servers if it is not trio.leader))
    trio.pass_ms(500)

    reply = peer.call(CREATE)

    assert reply.code == NoSpaceError.code
    assert "this server is short of disk space" in reply.body[0]
    assert "`coord du`" in reply.body[0]


def test_the_storage_quota_is_enforced_on_a_server_with_a_full_disk(monkeypatch):
    """The other servers have disk space, but the data is too large."""
    trio = Trio()
    peer = trio.follower.client()
    fill(trio.follower)
    monkeypatch.setattr(trio.follower.store.space, "is_over_quota", lambda: True)
    trio.pass_ms(500)

    reply = peer.call(CREATE)

    assert reply.code == NoSpaceError.code
    assert "storage.quota_bytes" in reply.body[0]
    assert "`coord du`" in reply.body[0]


def test_a_full_cluster_keeps_rejecting_writes_under_a_new_leader():
    """At first, the new leader has no reports about the other servers' disks."""
    trio = Trio()
    peers = [it.client() for it in trio.servers]
    fill(*trio.servers)
    trio.pass_ms(500)
    successor = trio.follower
    for server in trio.servers:
        server.drops = (SessionHeartbeats,)

    trio.leader.node.driver.transfer(successor.id)

    for _ in range(50):
        trio.pass_ms(10)
        for peer in peers:
            peer.seq = 0  # A refused write does not use its number.
            assert peer.call(CREATE).code == NoSpaceError.code
    assert trio.leader is successor


def test_a_server_that_starts_full_accepts_no_writes_before_the_leaders_first_report():
    """The other servers may be full too."""
    server = Trio().follower
    fill(server)

    spaces = SpaceTracker(server.id, server.node.raft, server.store, server.node.is_linked)

    assert not spaces.accepts_writes()


def test_a_server_that_starts_full_reports_only_a_local_disk_shortage(monkeypatch):
    """It has no reports yet, so it must not claim that a majority lacks space."""
    server = Trio().follower
    fill(server)
    spaces = SpaceTracker(server.id, server.node.raft, server.store, server.node.is_linked)
    monkeypatch.setattr(server.node, "spaces", spaces)

    status = server.node.statistics()

    assert status.shortage.startswith("disk")
    assert not status.writes_refused
