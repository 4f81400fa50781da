"""An idle cluster sleeps and sends little, and still meets its deadlines."""

from __future__ import annotations

import pytest

from coord.model import requests as rq
from coord.model.limits import HEARTBEAT_MS, TICK_MS
from coord.node.peers.messages import SessionHeartbeats, SessionHeartbeatsConfirmed
from coord.raft.messages import Heartbeat, HeartbeatResponse
from coord.session.heartbeats import BATCH_INTERVAL_MS
from tests.support.node.trio import Trio


def record_sent(server):
    """The list to which the server's messages are added from now on."""
    sent, send = [], server.send
    server.send = lambda to, messages: sent.extend(messages) or send(to, messages)
    return sent


def test_an_idle_leader_wakes_once_for_each_heartbeat():
    """Session heartbeats add no rounds, and the lag metric still counts every tick."""
    trio = Trio()
    trio.follower.client()
    trio.pass_ms(500)
    node, woken, sent = trio.leader.node, [], record_sent(trio.leader)
    trio.leader.after_timer = lambda: woken.append(trio.hands.now_ms)
    ticks = sum(node.scheduler.lag_s.counts)

    trio.pass_ms(10 * HEARTBEAT_MS)

    assert len(woken) == 10
    assert sum(isinstance(it, Heartbeat) for it in sent) == 2 * 10
    assert sum(node.scheduler.lag_s.counts) - ticks == 10 * HEARTBEAT_MS // TICK_MS


@pytest.mark.parametrize("phase_ms", range(10, HEARTBEAT_MS, TICK_MS))
def test_a_sleeping_follower_campaigns_within_a_tick_of_losing_its_leader(phase_ms):
    """The first-ranked follower wins, at whatever point of its sleep the link closes."""
    trio = Trio()
    trio.pass_ms(phase_ms)
    dead = trio.leader
    dead.node.stop()
    others = [it for it in trio.servers if it is not dead]
    for server in others:
        server.handler.on_link_lost(dead.id)

    trio.pass_ms(TICK_MS)

    assert others[0].node.raft.is_leader


def test_a_ping_through_a_follower_is_confirmed_without_a_read_round():
    """The follower and the leader are a majority."""
    trio = Trio()
    client = trio.follower.client()
    for server in trio.servers:
        server.drops = (HeartbeatResponse,)

    (xid,) = client.send(rq.Ping())
    trio.pass_ms(BATCH_INTERVAL_MS)

    assert client.reply(xid).code == 0


@pytest.mark.parametrize("sender", ["older release", "later term", "other incarnation"])
def test_session_heartbeats_without_the_current_term_and_incarnation_need_a_read_round(sender):
    """Such a batch does not prove that a majority is in the leader's term."""
    trio = Trio()
    leader, follower = trio.leader, trio.follower
    term, incarnation = leader.node.raft.term, follower.store.incarnation
    term = {"older release": 0, "later term": term + 1}.get(sender, term)
    incarnation += sender == "other incarnation"
    sent, answer = (
        record_sent(leader),
        SessionHeartbeatsConfirmed(999, [], True, leader.node.raft.last_index),
    )
    for server in trio.servers:
        server.drops = (HeartbeatResponse,)

    leader.handler.on_messages(follower.id, incarnation, [SessionHeartbeats(999, [], True, term)])
    trio.pass_ms(HEARTBEAT_MS)
    assert answer not in sent

    follower.drops = ()
    trio.pass_ms(HEARTBEAT_MS)
    assert answer in sent


@pytest.mark.parametrize("role", ["leader", "follower"])
def test_raft_does_nothing_on_ticks_before_its_reported_deadline(role):
    """Raft gets no replies here, so the loop covers heartbeats, stepping down and campaigns."""
    raft = getattr(Trio(), role).node.raft
    for _ in range(50):
        before = raft.role
        for _ in range(raft.ticks_to_deadline() - 1):
            raft.tick()
        assert (raft.role, raft.has_ready()) == (before, False)
        raft.tick()
        raft.ready()
    assert not raft.leader
