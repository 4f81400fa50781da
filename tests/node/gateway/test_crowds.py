"""Thousands of sessions or connections that end together do so in bounded steps."""

from __future__ import annotations

import pytest

from coord.model import requests as rq
from coord.model.limits import TICK_MS
from coord.node.gateway.sessions.attach import CROWDED, HANDSHAKE_BURST, HANDSHAKES_PER_TICK
from coord.node.gateway.gateway import READERS_AT_ONCE
from coord.node.gateway.sessions.liveness import PINGS_AT_ONCE
from coord.node.gateway.mass_close import CLOSED_AT_ONCE, FORGET_WORK
from coord.node.gateway.watches.streams import DROP_WORK
from coord.node.scheduler import FIRST_SLICE_WORK, JOB_WORK, TURN_WORK
from coord.session.expiry import EXPIRIES_AT_ONCE
from tests.node import zookeeper as zk
from tests.node.gateway.test_time_slices import growth
from tests.node.single import Peer, Single, create, get, put


def _sessions(single, count, timeout_ms=60_000):
    peers = [Peer(single) for _ in range(count)]
    for peer in peers:
        peer.send(rq.Connect(0, b"", timeout_ms, 0, "test"))
    while not peers[-1].conn.session:
        single.pass_ms(TICK_MS)
    return peers


def _overdue_together(single, count):
    """Returns when the first of them have expired."""
    for peer in _sessions(single, count, 2_000):
        peer.send(get("/"))
    while len(single.store.machine.sessions) == count:
        single.pass_ms(TICK_MS)


def test_sessions_expire_in_one_batch_per_tick():
    """Another client's write waited behind 2,000 expiries."""
    single = Single()
    _overdue_together(single, 300)

    left = [len(single.store.machine.sessions)]
    while left[-1]:
        single.pass_ms(TICK_MS)
        left.append(len(single.store.machine.sessions))

    assert left == [*range(300 - EXPIRIES_AT_ONCE, 0, -EXPIRIES_AT_ONCE), 0]


def test_expiries_do_not_pile_up_in_the_log():
    """The next batch waits until the last one is applied."""
    single = Single()
    _overdue_together(single, 300)
    single.hands.disk_works = False
    single.pass_ms(200)
    single.hands.disk_works = True
    single.run()

    assert len(single.store.machine.sessions) == 300 - 2 * EXPIRIES_AT_ONCE
    single.pass_ms(100)
    assert not len(single.store.machine.sessions)


def test_a_small_write_passes_a_crowd_of_closing_sessions():
    """It waited for all of them: 1.4 s behind 10,000."""
    single = Single()
    small = single.client()
    crowd = _sessions(single, 400)
    start = small.call(create("/a")).revision
    closes = [peer.send(rq.Close())[0] for peer in crowd]

    assert small.call(put("/a", b"x")).revision <= start + 64 + 1
    assert [peer.reply(xid).code for peer, xid in zip(crowd, closes, strict=True)] == [0] * 400
    assert single.store.machine.sessions.ids() == [small.conn.session]


@pytest.mark.parametrize("ending", ["lost", "close"])
def test_a_close_that_waits_is_proposed_when_either_side_hangs_up(ending):
    """Otherwise its locks would stay until the session expires."""
    single = Single()
    crowd = _sessions(single, 100)
    for peer in crowd:
        peer.send(rq.Close())
    assert crowd[-1].conn.waiting
    getattr(single.node.gateway, ending)(crowd[-1].conn)
    single.run()

    assert not len(single.store.machine.sessions)


def test_a_single_close_passes_a_full_window():
    """Only a crowd of closes waits behind large writes."""
    single = Single()
    large, leaving = single.client(), single.client()
    large.call(create("/a"))
    large.send(*[put("/a", bytes(600_000))] * 3)
    leaving.send(rq.Close())

    assert large.conn.waiting
    assert leaving.conn.in_flight


def test_connections_are_ended_in_slices_and_served_no_more():
    """Each gets one notice, although the reason for ending them is reported repeatedly."""
    single = Single()
    gateway, peers = single.node.gateway, _sessions(single, 1_000)
    applied = single.store.machine.applied_index
    gateway.end_all("draining", "stopping")
    gateway.end_all("draining", "stopping")
    peers[-1].send(get("/"), create("/a"), rq.Ping())

    left = [len(gateway.connections)]
    assert left == [1_000 - CLOSED_AT_ONCE]
    while single.hands.soon:
        single.hands.soon.popleft()()
        left.append(len(gateway.connections))
        assert left[-2] - left[-1] <= TURN_WORK // FORGET_WORK

    assert (left[-1], single.store.machine.applied_index) == (0, applied)
    for peer in peers:
        assert [type(it).__name__ for it in peer.link.received] == ["Reply", "NoticePush"]


def test_no_zookeeper_ping_is_answered_after_the_quorum_is_lost():
    """A reply would tell the client that its session lives, even if the quorum is back by then."""
    single = Single()
    peers = [zk.ZooPeer(single) for _ in range(2 * CLOSED_AT_ONCE)]
    for peer in peers:
        peer.shake(timeout_ms=60_000)
    single.pass_ms(200)
    single.node.gateway.set_cut_off(True)
    single.node.gateway.set_cut_off(False)
    assert peers[-1].conn.session
    assert not peers[-1].is_closed()

    peers[-1].send(zk.Request(11, b"", -2), zk.get("/"))
    single.run()

    assert all(peer.is_closed() and not peer.replies() for peer in peers)


def test_reading_a_crowds_requests_shortens_the_next_turn():
    """Each iteration read hundreds of sockets and then took a whole turn, 25 ms in all."""
    single, served = Single(), []
    slices = single.node.gateway.slices
    for _ in range(1_000):
        slices.defer(lambda: served.append(1) or True, dict, is_crowd=True)

    steps = growth(single, served.__len__)

    assert steps[:2] == [FIRST_SLICE_WORK // JOB_WORK, TURN_WORK // JOB_WORK]
    assert sum(steps) == 1_000


@pytest.mark.parametrize(
    ("waiting", "rate"), [(CROWDED, HANDSHAKES_PER_TICK), (CROWDED + 1, HANDSHAKES_PER_TICK // 4)]
)
def test_handshakes_slow_down_while_a_crowd_waits(waiting, rate):
    """More clients were let in while the requests of thousands were still unserved."""
    single = Single()
    gateway, peers = single.node.gateway, [Peer(single) for _ in range(2 * HANDSHAKE_BURST)]
    for peer in peers:
        peer.send(rq.Connect(0, b"", 60_000, 0, "test"))
    single.run()
    for _ in range(waiting):
        gateway.slices.defer(lambda: True, dict, is_crowd=True)
    single.hands.now_ms += TICK_MS

    gateway.attachments.tick()

    assert len(gateway.attachments.unapplied()) == rate


def test_handshakes_slow_down_while_earlier_ones_are_unapplied():
    """Slow followers got a full batch per tick, and other clients' writes queued behind those."""
    single = Single()
    attachments = single.node.gateway.attachments
    for _ in range(2 * HANDSHAKE_BURST):
        Peer(single).send(rq.Connect(0, b"", 60_000, 0, "test"))
    single.hands.now_ms += TICK_MS

    attachments.tick()

    assert len(attachments.unapplied()) == HANDSHAKE_BURST + 3 * HANDSHAKES_PER_TICK // 8


def test_the_ticks_of_a_late_loop_admit_one_batch_of_handshakes():
    """Four batches were applied in one step, which made the loop later still."""
    single = Single()
    attachments = single.node.gateway.attachments
    for _ in range(3 * HANDSHAKE_BURST):
        Peer(single).send(rq.Connect(0, b"", 60_000, 0, "test"))
    single.run()
    single.hands.now_ms += 5 * TICK_MS

    for _ in range(5):
        attachments.tick()

    assert len(attachments.unapplied()) == HANDSHAKES_PER_TICK


def test_batches_of_expiries_follow_the_speed_of_apply():
    """Full batches saturated a slow machine, and a follower fell behind."""
    single = Single()
    _overdue_together(single, 300)
    ended = []
    for took_ms, entries in (4_000, 1), (50_000, 400_000), (0, 100_000):
        before = len(single.store.machine.sessions)
        single.node.driver.applier.cost.add(took_ms, entries)
        single.pass_ms(TICK_MS)
        ended.append(before - len(single.store.machine.sessions))

    assert ended == [24, 39, EXPIRIES_AT_ONCE]


def test_fewer_handshakes_are_proposed_while_apply_is_slow():
    """The burst shrinks with the rate."""
    single = Single()
    single.node.driver.applier.cost.add(4_000, 1)
    single.pass_ms(TICK_MS)
    single.hands.disk_works = False
    for _ in range(HANDSHAKE_BURST):
        Peer(single).send(rq.Connect(0, b"", 60_000, 0, "test"))
    burst = len(single.node.gateway.attachments.unapplied())
    single.pass_ms(TICK_MS)

    assert (burst, len(single.node.gateway.attachments.unapplied())) == (48, 60)


@pytest.mark.uncompiled
def test_a_new_leader_loads_some_sessions_on_every_tick(monkeypatch):
    """None is forgotten: all expire."""
    monkeypatch.setattr("coord.session.expiry.LOADED_AT_ONCE", 2)
    single = Single()
    _sessions(single, 20, 4_000)
    expiry = single.node.liveness.expiry
    expiry.deactivate()
    expiry.on_applied()
    tracker = expiry._policy._tracker
    assert len(tracker) == 2
    while (before := len(tracker)) < 20:
        single.pass_ms(TICK_MS)
        assert len(tracker) - before in (2, 4)  # The periodic check can fall on the same tick.

    single.pass_ms(7_000)
    assert not len(single.store.machine.sessions)


def _kinds(peer):
    return [type(it).__name__ for it in peer.link.received]


def test_a_snapshot_closes_connections_and_drops_watches_in_slices():
    """Each step stays within the budget, and each connection gets one notice."""
    single = Single()
    registry, peers = single.node.registry, _sessions(single, 300)
    for peer in peers:
        for i in range(50):
            registry.add_once(peer.conn, f"/{i}", "data")
    single.node.on_installed()

    steps = growth(single, lambda: 15_000 - registry.total())

    assert sum(steps) == 15_000
    assert 0 < max(steps) <= TURN_WORK // DROP_WORK
    assert not single.node.gateway.connections
    assert all(peer.link.is_closed and _kinds(peer) == ["Reply", "NoticePush"] for peer in peers)


def test_only_the_notice_follows_a_snapshot():
    """Events, results, reads, pings and handshakes complete while the connections wait to close."""
    single = Single()
    peers, late = _sessions(single, 300), Peer(single)
    revision = single.node.reader.revision
    single.node.registry.add_once(peers[-1].conn, "/", "data")
    peers[-2].send(put("/", b"new"))
    peers[-3].send(get("/", 0), rq.Ping())
    late.send(rq.Connect(0, b"", 60_000, 0, "test"))
    single.node.gateway.slices._rest(500)
    single.node.gateway.end_all("draining", "stopping")
    single.node.on_installed()
    single.pass_ms(400)
    assert single.node.reader.revision > revision
    assert not late.link.is_closed
    single.pass_ms(200)

    assert _kinds(late) == ["NoticePush"]
    for peer in peers:
        assert _kinds(peer) == ["Reply", "NoticePush"]
        assert peer.link.received[-1].revision == revision


def test_a_close_that_waits_is_proposed_after_a_snapshot():
    """Also if the client hangs up before its connection's turn."""
    single = Single()
    peers = _sessions(single, 300)
    for peer in peers:
        peer.send(rq.Close())
    assert peers[-1].conn.waiting
    single.node.on_installed()
    single.node.gateway.lost(peers[-1].conn)
    single.pass_ms(100)

    assert not len(single.store.machine.sessions)


def test_watches_that_wait_to_be_dropped_send_no_later_events():
    """A spent budget defers the drop. The closing connection gets only what was already queued."""
    single = Single()
    gateway, watcher, writer = single.node.gateway, single.client(), single.client()
    watcher.call(rq.Watch("/", 2, False, None))
    watcher.link.received.clear()
    gateway.slices._rest(100)
    gateway.congested(watcher.conn)
    revision = writer.call(create("/a")).revision
    gateway.slices.charge(gateway.slices.left)
    gateway.close(watcher.conn)
    assert writer.call(create("/b")).code == 0
    assert single.node.registry.total() == 1
    single.pass_ms(200)

    assert [it.revision for it in watcher.link.received] == [revision]
    assert (watcher.link.is_closed, single.node.registry.total()) == (True, 0)


def test_acknowledged_pings_are_answered_in_steps():
    """They do not wait for the long jobs, which rest here."""
    single = Single()
    peers = _sessions(single, 2 * PINGS_AT_ONCE + 5)
    xids = [peer.send(rq.Ping())[0] for peer in peers]
    single.node.gateway.slices._rest(1_000)
    single.hands.call_soon(single.node.liveness.send_batch)

    steps = growth(single, lambda: sum(len(peer.link.received) - 1 for peer in peers))

    assert [it for it in steps if it] == [PINGS_AT_ONCE, PINGS_AT_ONCE, 5]
    assert all(peer.reply(xid).code == 0 for peer, xid in zip(peers, xids, strict=True))


@pytest.mark.parametrize("count", [3, 2 * READERS_AT_ONCE + 5])
def test_confirmed_reads_are_served_in_steps(count):
    """The first are served by the confirmation itself, so a few readers wait no longer."""
    single = Single()
    gateway, peers = single.node.gateway, _sessions(single, count)
    xids = [peer.send(get("/", 0))[0] for peer in peers]
    for _ in range(2):
        gateway.on_reads_confirmed(single.node.rounds.next_id)
    left = len(gateway.waiting_reads)
    assert left == max(0, count - READERS_AT_ONCE)

    steps = growth(single, lambda: left - len(gateway.waiting_reads))

    assert max(steps, default=0) <= READERS_AT_ONCE
    assert all(peer.reply(xid).code == 0 for peer, xid in zip(peers, xids, strict=True))


def test_the_check_for_lost_writes_visits_no_connection_of_an_idle_server():
    """It runs twice a second, and a pass over 10,000 connections takes milliseconds."""
    passes = []

    class Counted(dict):
        def values(self):
            passes.append(len(self))
            return super().values()

    single = Single()
    single.client()
    single.node.gateway.attached = Counted(single.node.gateway.attached)
    for _ in range(3):
        single.node.forwarder.check_progress()

    assert passes == []
