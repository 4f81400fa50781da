"""Work on thousands of sessions or connections, such as ending them, is done in bounded steps."""

from __future__ import annotations

import pytest

from coord.model import requests as rq
from coord.model.limits import TICK_MS
from coord.session.expiry import EXPIRIES_AT_ONCE
from tests.support.node import zookeeper as zk
from tests.support.node.single import Peer, Single, create, get, put
from tests.support.node.stepping import (
    ONE_STEP,
    growth,
    iterate,
    open_sessions,
    until,
    use_up_slice,
)


def _overdue_together(single, count):
    """Open sessions with the same deadline, and wait until the first ones have expired."""
    for peer in open_sessions(single, count, 2_000):
        peer.send(get("/"))
    while len(single.store.machine.sessions) == count:
        single.pass_ms(TICK_MS)


def test_sessions_expire_in_one_batch_per_tick():
    """Otherwise another client's write could wait behind thousands of expiries."""
    single = Single()
    _overdue_together(single, 300)

    left = [len(single.store.machine.sessions)]
    while left[-1]:
        single.pass_ms(TICK_MS)
        left.append(len(single.store.machine.sessions))

    assert left == [*range(300 - EXPIRIES_AT_ONCE, 0, -EXPIRIES_AT_ONCE), 0]


def test_the_next_batch_of_expiries_waits_until_the_previous_one_is_applied():
    single = Single()
    _overdue_together(single, 300)
    single.hands.disk_works = False
    single.pass_ms(200)
    single.hands.disk_works = True
    single.run()

    assert len(single.store.machine.sessions) == 300 - 2 * EXPIRIES_AT_ONCE
    single.pass_ms(100)
    assert not len(single.store.machine.sessions)


def test_hundreds_of_simultaneous_session_closes_all_succeed():
    single = Single(step_ms=ONE_STEP)
    staying, *crowd = open_sessions(single, 401)
    closes = [peer.send(rq.Close())[0] for peer in crowd]

    assert staying.call(create("/a")).code == 0
    assert [peer.reply(xid).code for peer, xid in zip(crowd, closes, strict=True)] == [0] * 400
    assert single.store.machine.sessions.ids() == [staying.conn.session]


def _with_waiting_close(single):
    """A client whose close waits because its socket is full."""
    peer = single.client()
    single.node.gateway.congested(peer.conn)
    peer.send(rq.Close())
    assert (len(peer.conn.waiting), len(peer.conn.in_flight)) == (1, 0)
    return peer


@pytest.mark.parametrize("ending", ["lost", "close"])
def test_a_queued_close_request_ends_the_session_when_either_side_disconnects(ending):
    """Otherwise the session's locks would be held until it expires."""
    single = Single()
    getattr(single.node.gateway, ending)(_with_waiting_close(single).conn)
    single.run()

    assert not len(single.store.machine.sessions)


def test_end_all_closes_connections_in_slices_and_ignores_their_requests():
    """Each connection gets one notice, even if end_all is called twice."""
    single = Single(step_ms=ONE_STEP)
    gateway, peers = single.node.gateway, open_sessions(single, 1_000)
    applied = single.store.machine.applied_index
    gateway.end_all("draining", "stopping")
    gateway.end_all("draining", "stopping")
    peers[-1].send(get("/"), create("/a"), rq.Ping())

    assert len(gateway.connections) > 900
    assert max(growth(single, lambda: -len(gateway.connections))) < 100

    assert (len(gateway.connections), single.store.machine.applied_index) == (0, applied)
    for peer in peers:
        assert [type(it).__name__ for it in peer.link.received] == ["Reply", "NoticePush"]


def test_no_zookeeper_ping_is_answered_after_the_quorum_is_lost():
    """The client would take a reply as proof that its session is alive. This applies even if the
    quorum has been restored by then.
    """
    single = Single()
    peers = [zk.ZooPeer(single) for _ in range(20)]
    for peer in peers:
        peer.shake(timeout_ms=60_000)
    single.pass_ms(200)
    single.hands.now_ms += 20_000
    use_up_slice(single)
    single.node.liveness.slept()
    assert peers[-1].conn.session
    assert not peers[-1].is_closed()

    peers[-1].send(zk.Request(11, b"", -2), zk.get("/"))
    single.run()

    assert all(peer.is_closed() and not peer.replies() for peer in peers)


@pytest.mark.uncompiled
def test_a_new_leader_loads_a_few_sessions_per_tick_and_expires_them_all(monkeypatch):
    monkeypatch.setattr("coord.session.expiry.LOADED_AT_ONCE", 2)
    single = Single()
    open_sessions(single, 20, 4_000)
    expiry = single.node.liveness.expiry
    expiry.deactivate()
    expiry.activate()
    tracker = expiry._policy._tracker
    assert len(tracker) == 2
    while (before := len(tracker)) < 20:
        single.pass_ms(TICK_MS)
        assert len(tracker) - before in (2, 4)  # The periodic check can fall on the same tick.

    single.pass_ms(7_000)
    assert not len(single.store.machine.sessions)


def _kinds(peer):
    return [type(it).__name__ for it in peer.link.received]


def test_installing_a_snapshot_closes_connections_and_drops_watches_in_slices():
    single = Single(step_ms=ONE_STEP)
    registry, peers = single.node.registry, open_sessions(single, 300)
    for peer in peers:
        for i in range(50):
            registry.add_once(peer.conn, f"/{i}", "data")
    single.node.on_installed()

    steps = growth(single, lambda: 15_000 - registry.total())

    assert sum(steps) == 15_000
    assert 0 < max(steps) < 1_500
    assert not single.node.gateway.connections
    assert all(peer.link.is_closed and _kinds(peer) == ["Reply", "NoticePush"] for peer in peers)


def test_connections_receive_only_the_close_notice_after_a_snapshot_is_installed():
    """Events, results, reads, pings and handshakes complete while the connections wait to close."""
    single = Single()
    peers, late = open_sessions(single, 300), Peer(single)
    revision = single.node.reader.revision
    single.node.registry.add_once(peers[-1].conn, "/", "data")
    peers[-2].send(put("/", b"new"))
    peers[-3].send(get("/", 0), rq.Ping())
    late.send(rq.Connect(0, b"", 60_000, 0, "test"))
    single.hands.step_ms = ONE_STEP
    use_up_slice(single)
    single.node.gateway.end_all("draining", "stopping")
    single.node.on_installed()
    for _ in range(20):
        iterate(single)
    single.node.liveness.send_batch()
    for _ in range(20):
        iterate(single)
    assert single.node.reader.revision > revision
    assert not any(peer.link.is_closed for peer in (late, *peers[-3:]))
    single.pass_ms(200)

    assert _kinds(late) == ["NoticePush"]
    for peer in peers:
        assert _kinds(peer) == ["Reply", "NoticePush"]
        assert peer.link.received[-1].revision == revision


@pytest.mark.parametrize("hangs_up", [False, True])
def test_a_queued_close_request_ends_the_session_after_a_snapshot_is_installed(hangs_up):
    single = Single()
    peer = _with_waiting_close(single)
    use_up_slice(single)
    single.node.on_installed()
    assert not peer.link.is_closed
    if hangs_up:
        single.node.gateway.lost(peer.conn)
    single.pass_ms(100)

    assert not len(single.store.machine.sessions)


def test_a_closing_connection_gets_only_the_events_that_were_already_queued():
    """Its watches are still registered when the later write is applied."""
    single = Single()
    gateway, watcher, writer = single.node.gateway, single.client(), single.client()
    watcher.call(rq.Watch("/", 2, False, None))
    watcher.link.received.clear()
    gateway.congested(watcher.conn)
    revision = writer.call(create("/a")).revision
    single.hands.step_ms = ONE_STEP
    for _ in range(100):  # The drop waits behind these jobs.
        single.node.scheduler.add(iter([None]), dict)
    (xid,) = writer.send(create("/b"))
    use_up_slice(single)
    gateway.close(watcher.conn)
    until(single, lambda: writer.reply(xid))
    assert single.node.registry.total() == 1
    single.pass_ms(200)

    assert [it.revision for it in watcher.link.received] == [revision]
    assert (watcher.link.is_closed, single.node.registry.total()) == (True, 0)


def test_acknowledged_pings_are_answered_in_steps():
    """They do not wait for long jobs."""
    single = Single(step_ms=ONE_STEP)
    peers = open_sessions(single, 200)
    xids = [peer.send(rq.Ping())[0] for peer in peers]
    for _ in range(1_000):
        single.node.scheduler.add(iter([None]), dict)
    single.hands.call_soon(single.node.liveness.send_batch)

    steps = growth(single, lambda: sum(len(peer.link.received) - 1 for peer in peers))

    assert max(steps) < 20
    assert sum(steps[:300]) == 200
    assert all(peer.reply(xid).code == 0 for peer, xid in zip(peers, xids, strict=True))


def test_confirmed_reads_are_served_in_steps():
    """One round confirms the reads of all connections."""
    single = Single(step_ms=ONE_STEP)
    peers = open_sessions(single, 200)
    xids = [peer.send(get("/", 0))[0] for peer in peers]

    steps = growth(single, lambda: sum(len(peer.link.received) for peer in peers))

    assert 0 < max(steps) < 20
    assert all(peer.reply(xid).code == 0 for peer, xid in zip(peers, xids, strict=True))
    assert not single.node.rounds.readers


@pytest.mark.uncompiled
def test_the_check_for_lost_writes_visits_no_connection_of_an_idle_server():
    """It runs twice a second, and a pass over 10,000 connections takes milliseconds."""
    passes = []

    class Counted(dict):
        def values(self):
            passes.append(len(self))
            return super().values()

    single = Single()
    single.client()
    single.node.gateway.writer._attached = Counted(single.node.gateway.attached)
    for _ in range(3):
        single.node.forwarder.check_progress()

    assert passes == []
