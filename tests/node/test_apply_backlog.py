"""An apply backlog delays writes, but does not end any client's session or connection."""

from __future__ import annotations

import pytest

from coord.model import requests as rq
from coord.model.limits import CONNECTION_REQUESTS_MAX
from coord.node.peers.messages import Forward
from tests.support.node import zookeeper as zk
from tests.support.node.single import Peer, create, put
from tests.support.node.trio import Trio

TIMEOUT_MS = 2_000
BACKLOG_MS = 15_000


@pytest.fixture
def trio():
    """A cluster with the znode /a."""
    made = Trio()
    assert made.leader.client().call(create("/a")).code == 0
    return made


def is_open(trio, session):
    """Whether the session exists on every server."""
    return all(it.store.machine.sessions.get(session) for it in trio.servers)


def keep_reconnecting(trio, server, request):
    """Send a handshake on a new connection every second, as a client does that gets no reply."""
    for _ in range(BACKLOG_MS // 1_000):
        peer = Peer(server)
        peer.send(request)
        trio.pass_ms(1_000)
        server.node.gateway.lost(peer.conn)
    server.resume_applying()
    trio.pass_ms(100)


@pytest.mark.slow
@pytest.mark.parametrize("seen", ["nothing new", "a later revision", "its own open"])
def test_a_client_that_keeps_reconnecting_keeps_its_session(trio, seen):
    """Its handshake waits for a revision or a session that the lagging server has not
    applied yet.
    """
    lagging = trio.follower
    if seen == "its own open":
        lagging.stop_applying()
    client = trio.leader.client(TIMEOUT_MS)
    trio.pass_ms(100)
    lagging.stop_applying()
    revision = client.call(put("/a", b"1")).revision if seen == "a later revision" else 0
    session, secret = client.handshake.body[:2]
    lagging.drops = Forward  # An attach that the leader applied would restart the timeout.
    trio.leader.node.gateway.lost(client.conn)

    keep_reconnecting(trio, lagging, rq.Connect(session, secret, TIMEOUT_MS, revision, "test"))

    assert is_open(trio, session)


def test_a_waiting_handshake_with_a_wrong_secret_does_not_keep_the_session_alive(trio):
    session = trio.leader.client(TIMEOUT_MS).conn.session
    trio.pass_ms(100)
    lagging = trio.follower
    lagging.stop_applying()
    revision = trio.leader.client().call(put("/a", b"1")).revision

    keep_reconnecting(trio, lagging, rq.Connect(session, bytes(16), TIMEOUT_MS, revision, "test"))

    assert trio.leader.store.machine.sessions.get(session) is None


def test_a_client_whose_socket_is_not_read_keeps_its_session(trio):
    """The server has stopped reading a long pipeline, and so cannot see its heartbeats."""
    lagging = trio.follower
    client = lagging.client(TIMEOUT_MS)
    lagging.stop_applying()
    client.send(put("/a", b"1"), *[rq.Get("/a", False, 1)] * CONNECTION_REQUESTS_MAX)
    assert client.link.is_paused

    trio.pass_ms(BACKLOG_MS)
    lagging.resume_applying()

    assert is_open(trio, client.conn.session)
    assert not client.link.is_paused


def test_a_committed_write_that_waits_for_apply_is_not_resent_repeatedly(trio):
    lagging = trio.follower
    client = lagging.client(60_000)
    lagging.stop_applying()
    before = trio.leader.node.raft.last_index
    (xid,) = client.send(put("/a", b"1"))

    trio.pass_ms(5_000)
    lagging.resume_applying()

    assert client.reply(xid).code == 0
    assert trio.leader.node.raft.last_index - before <= 2


def transfer_to_lagging(trio, lagging):
    """Make a server the leader while it has a backlog."""
    trio.leader.node.driver.transfer(lagging.id)
    trio.pass_ms(200)
    assert trio.leader is lagging
    assert not lagging.node.driver.accepts_proposals


def is_answered(trio, client):
    """Whether a native heartbeat gets its reply."""
    (xid,) = client.send(rq.Ping())
    trio.pass_ms(600)
    return client.reply(xid) is not None


def test_a_new_leader_accepts_heartbeats_before_it_has_applied_its_backlog(trio):
    """Native heartbeats are answered, and ZooKeeper clients are not disconnected."""
    lagging = trio.follower
    natives = [server.client() for server in trio.servers]
    zookeepers = [zk.zoo(server) for server in trio.servers]
    trio.pass_ms(100)
    lagging.stop_applying()
    natives.append(trio.leader.client())  # The next leader does not know this session yet.
    transfer_to_lagging(trio, lagging)

    assert all(is_answered(trio, client) for client in natives)
    assert not any(it.is_closed() for it in zookeepers)


def test_a_new_leader_refuses_the_heartbeats_of_a_session_that_its_backlog_expires(trio):
    """A reply would let the client keep a lock that others have already seen released."""
    lagging = trio.follower
    silent, live = lagging.client(TIMEOUT_MS), lagging.client(60_000)
    lagging.stop_applying()
    trio.pass_ms(3 * TIMEOUT_MS)
    assert trio.leader.store.machine.sessions.get(silent.conn.session) is None
    transfer_to_lagging(trio, lagging)

    assert is_answered(trio, live)
    assert not is_answered(trio, silent)
