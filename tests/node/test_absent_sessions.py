"""The leader expires a session that servers report as absent, but only if that is safe."""

from __future__ import annotations

import pytest

from coord.model import requests as rq
from coord.node.peers.messages import SessionHeartbeats
from coord.raft import Membership
from coord.raft.messages import AppendAccepted, AppendRejected
from tests.support.node.single import Peer
from tests.support.node.trio import Trio

pytestmark = pytest.mark.slow


@pytest.mark.parametrize("is_stale", [False, True])
def test_an_absence_report_from_an_earlier_term_does_not_expire_the_session(is_stale):
    """Another leader may have acknowledged a heartbeat since then."""
    trio = Trio()
    trio.pass_ms(15_000)
    leader, follower = trio.leader, trio.follower
    conn = follower.client().conn
    follower.drops = (SessionHeartbeats,)
    term, absent = leader.node.raft.term - is_stale, [[conn.session, conn.generation]]

    report = SessionHeartbeats(999, [], term=term, absent=absent)
    leader.handler.on_messages(follower.id, follower.store.incarnation, [report])
    trio.pass_ms(2_000)

    assert (conn.session in leader.store.machine.sessions.rows) == is_stale


@pytest.mark.parametrize("is_outgoing", [False, True])
def test_a_heartbeat_on_a_superseded_connection_still_counts_after_a_leader_change(is_outgoing):
    """An HTTP client can return to a server that has not yet applied the session's move to another
    server.
    """
    trio = Trio()
    lagging, other = (it for it in trio.servers if it is not trio.leader)
    client = lagging.client(timeout_ms=10_000)
    session, secret = client.handshake.body[:2]
    lagging.stop_applying()
    assert Peer(other).connect(session, secret).code == 0
    if is_outgoing:  # The configuration stays joint until the change of leader.
        other.drops, raft = (AppendAccepted, AppendRejected), trio.leader.node.raft
        staying = tuple(it for it in raft.membership.members if it.id != lagging.id)
        raft.propose_membership(Membership(staying))
    for _ in range(8):
        trio.pass_ms(3_000)
        (xid,) = client.send(rq.Ping())
        trio.pass_ms(400)
        assert client.reply(xid).code == 0

    assert trio.leader.node.raft.membership.is_joint == is_outgoing
    other.drops = ()
    lagging.resume_applying()
    trio.pass_ms(600)
    assert trio.leader.node.hand_over()

    trio.pass_ms(10_000)
    assert session in other.store.machine.sessions.rows
    trio.pass_ms(4_000)
    assert session not in other.store.machine.sessions.rows


def test_a_client_that_dies_in_its_handshake_expires_despite_changes_of_leader():
    trio = Trio()
    session, secret = trio.leader.client(timeout_ms=10_000).handshake.body[:2]
    server = trio.follower
    server.stop_applying()
    (peer := Peer(server)).send(rq.Connect(session, secret, 10_000, 0, "test"))
    trio.run()
    server.node.gateway.lost(peer.conn)
    server.resume_applying()

    for _ in range(4):
        assert trio.leader.node.hand_over()
        trio.pass_ms(6_500)

    assert session not in server.store.machine.sessions.rows
