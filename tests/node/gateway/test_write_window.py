"""Which writes wait for the write window, in which order, and which are refused."""

from __future__ import annotations

import pytest

from coord.model import requests as rq
from coord.model.errors import NoSpaceError, OverloadedError
from coord.model.limits import MIB
from tests.support.node import zookeeper as zk
from tests.support.node.single import Peer, Single, create, get, put
from tests.support.node.stepping import MEGABYTE, ONE_STEP, iterate, open_sessions, until

LARGE_ACL = [(31, "digest", f"{n}:{'x' * 900}") for n in range(700)]
MEDIUM = put("/a", bytes(20_000))
SMALL = put("/a", b"x")


@pytest.fixture
def single():
    """A server with the znode /a."""
    made = Single()
    made.client().call(create("/a"))
    return made


def fill_window(single):
    """Propose a write that fills the window until the server runs."""
    peer = single.client()
    peer.send(put("/a", MEGABYTE))
    return peer


def revision_of(peer, xid):
    """The revision of a native write that must have succeeded."""
    assert peer.reply(xid).code == 0
    return peer.reply(xid).revision


@pytest.mark.slow
def test_unacknowledged_results_are_limited_in_bytes() -> None:
    """Every server keeps them in memory. Further transactions get Overloaded until the client
    acknowledges the results, even after it reconnects.
    """
    single = Single()
    client = single.client()
    opened = client.link.received[0]
    parent = "/" + "a" * 450
    client.call(create(parent))
    passing = (create(f"{parent}/{'b' * 450}"), rq.Delete(f"{parent}/{'b' * 450}", -1))
    large = rq.Multi(passing * 500)

    def taken(client: Peer) -> int:
        codes = [client.call(large).code for _ in range(20)]
        count = codes.index(OverloadedError.code)
        client.seq -= len(codes) - count
        return count

    assert 4 <= taken(client) <= 10
    second = Peer(single)
    second.connect(opened.body[0], opened.body[1])
    second.seq = client.seq
    assert taken(second) <= 1
    (again,) = second.send(large, acked=second.seq)
    single.run()
    assert second.reply(again).code == 0


def test_the_window_limits_the_number_of_pipelined_small_writes():
    """Otherwise another client's write would wait about 100 ms behind a thousand of them."""
    single = Single()
    floods, small = [single.client() for _ in range(5)], single.client()
    start = small.call(create("/a")).revision
    for peer in floods:
        peer.send(*[put("/a", b"x")] * 250)

    assert small.call(put("/a", b"y")).revision < start + 5 * 250 // 2
    assert small.call(put("/a", b"z")).revision == start + 5 * 250 + 2


@pytest.mark.parametrize(
    "heavy",
    [zk.create("/" + "x" * 600_000), zk.create("/a", acl=LARGE_ACL)],
    ids=["path", "ACL"],
)
def test_paths_and_acls_count_towards_the_size_of_a_write(heavy):
    single = Single()
    zk.zoo(single).send(*[heavy] * 4)

    assert single.node.gateway.window.writes_in_flight == 1


def test_queued_connections_are_admitted_in_the_order_of_their_arrival(single):
    """The sizes of the writes do not matter."""
    peers = open_sessions(single, 40)[::-1]
    fill_window(single)
    sent = [
        peer.send(put("/a", bytes(300_000 if n % 3 else 20_000))) for n, peer in enumerate(peers)
    ]
    assert single.node.gateway.window.writes_in_flight == 1

    single.run()

    revisions = [revision_of(peer, xid) for peer, (xid,) in zip(peers, sent, strict=True)]
    assert revisions == sorted(revisions)


@pytest.mark.parametrize("count", [1, 4], ids=["one write each", "pipelines"])
def test_sockets_are_read_until_the_queued_requests_exceed_the_limit_on_input(count):
    """A ping adds nothing to the queue. All of the limit is free again once the queue is empty."""
    single = Single(input_bytes_max=(30 * count + 1) * 20_000)
    single.client().call(create("/a"))
    peers = open_sessions(single, 40)

    for _ in range(2):
        fill_window(single)
        sent = [peer.send(*[MEDIUM] * count) for peer in peers]
        peers[0].send(rq.Ping())
        assert [peer.link.is_paused for peer in peers] == [False] * 30 + [True] * 10

        single.run()
        assert all(revision_of(peer, xids[-1]) for peer, xids in zip(peers, sent, strict=True))
        assert not any(peer.link.is_paused for peer in peers)


def test_a_flood_of_large_writes_stops_far_below_the_limit_and_other_clients_are_still_read(single):
    """Connections that have ended no longer count."""
    modest, later, *floods = open_sessions(single, 22)
    fill_window(single)

    for peer in floods:
        peer.send(*[put("/a", MEGABYTE)] * 3)
    modest.send(MEDIUM)

    assert [it.link.is_paused for it in (floods[0], floods[-1], modest)] == [False, True, False]
    for peer in floods:
        single.node.gateway.lost(peer.conn)
    later.send(put("/a", MEGABYTE))
    assert not later.link.is_paused


def test_a_flood_from_many_connections_stops_after_one_large_write_of_each(single):
    """Each write is smaller than the window, and together they are far below the limit on input."""
    modest, *floods = open_sessions(single, 201)
    fill_window(single)

    for peer in floods:
        peer.send(put("/a", bytes(200_000)))
    modest.send(MEDIUM, MEDIUM)

    assert [it.link.is_paused for it in (floods[0], floods[-1], modest)] == [False, True, False]


@pytest.mark.slow
@pytest.mark.parametrize("step_ms", [0, ONE_STEP])
@pytest.mark.parametrize(
    "heavy",
    [put("/a", MEGABYTE), rq.Multi((put("/a", b""),) * 1_000)],
    ids=["large values", "long transactions"],
)
def test_a_small_write_overtakes_the_queued_large_writes_of_other_clients(single, heavy, step_ms):
    """The clients with large writes take turns, and the writes of each succeed in order."""
    small, *floods = open_sessions(single, 4)
    start, window = single.node.reader.revision, single.node.gateway.window
    single.hands.step_ms = step_ms
    sent = [peer.send(*[heavy] * 4) for peer in floods]
    (xid,) = small.send(SMALL)

    while iterate(single):
        assert window.bytes_in_flight < 2 * MIB

    assert revision_of(small, xid) <= start + 4
    pairs = zip(floods, sent, strict=True)
    revisions = [[revision_of(peer, it) for it in xids] for peer, xids in pairs]
    assert all(own == sorted(own) for own in revisions)
    assert max(own[0] for own in revisions) < min(own[-1] for own in revisions)
    assert (window.writes_in_flight, window.bytes_in_flight) == (0, 0)


def test_only_the_first_small_writes_of_a_connection_bypass_a_full_window(single):
    """The others wait, and so does a small write behind a larger one of its session."""
    pipeline, mixed = open_sessions(single, 2)
    fill_window(single)

    sent = {pipeline: pipeline.send(*[SMALL] * 100), mixed: mixed.send(SMALL, MEDIUM, SMALL)}

    assert 1 < len(pipeline.conn.in_flight) < 20
    assert len(mixed.conn.in_flight) == 1
    single.run()
    for peer, xids in sent.items():
        revisions = [revision_of(peer, xid) for xid in xids]
        assert revisions == sorted(revisions)


def test_a_short_transaction_bypasses_a_full_window_and_a_long_one_waits(single):
    """Locks are acquired and released with short transactions."""
    short, long = open_sessions(single, 2)
    fill_window(single)

    short.send(rq.Multi((SMALL,) * 4))
    long.send(rq.Multi((SMALL,) * 100))

    assert (len(short.conn.in_flight), len(long.conn.in_flight)) == (1, 0)


def test_a_small_write_is_proposed_while_a_large_one_of_its_session_is_in_flight(single):
    """The small write could be the release of a lock."""
    peer = fill_window(single)

    peer.send(SMALL)

    assert len(peer.conn.in_flight) == 2


def test_handshakes_closes_and_reads_do_not_wait_for_the_window(single):
    """They are all answered before the write that was queued ahead of them."""
    queued, leaving, reader = open_sessions(single, 3)
    fill_window(single)
    (written,), arriving = queued.send(MEDIUM), Peer(single)

    (opened,) = arriving.send(rq.Connect(0, b"", 10_000, 0, "test"))
    (closed,), (read,) = leaving.send(rq.Close()), reader.send(get("/a"))

    assert reader.reply(read).code == 0
    single.run()
    assert (
        revision_of(arriving, opened) < revision_of(leaving, closed) < revision_of(queued, written)
    )


@pytest.mark.parametrize("step_ms", [0, ONE_STEP])
@pytest.mark.parametrize("other", [SMALL, MEDIUM], ids=["small", "medium"])
def test_a_stream_of_smaller_writes_does_not_starve_a_large_one(single, other, step_ms):
    large, *peers = open_sessions(single, 11)
    single.hands.step_ms = step_ms

    def refill():
        for peer in peers:
            acked = peer.seq - peer.conn.backlog
            peer.send(*[other] * (100 - peer.conn.backlog), acked=acked)

    refill()
    (xid,) = large.send(put("/a", MEGABYTE))
    assert not large.conn.in_flight
    for _ in range(200):
        if large.reply(xid):
            break
        refill()
        iterate(single)

    assert large.reply(xid).code == 0
    assert {it.code for peer in peers for it in peer.link.received} == {0}


@pytest.mark.parametrize("later", [zk.put("/a", b"last"), zk.CLOSE], ids=["write", "close"])
def test_a_later_request_does_not_overtake_the_parts_of_its_sessions_large_write(single, later):
    """Otherwise the later request would reach the log first and would have to be resent."""
    peer = zk.roomy_client(single)
    (first,) = peer.send(zk.put("/a", zk.VALUE))
    until(single, lambda: peer.conn.in_flight)

    (second,) = peer.send(later)
    single.run()

    assert [(it.xid, it.err) for it in peer.replies()] == [(first, 0), (second, 0)]
    assert peer.reply(second).zxid == peer.reply(first).zxid + 1
    assert single.node.forwarder.resends == 0


@pytest.mark.uncompiled
@pytest.mark.parametrize(
    ("limit", "value"), [("NODE_WRITES_IN_FLIGHT_MAX", 5), ("NODE_BYTES_IN_FLIGHT_MAX", 5_000)]
)
def test_at_a_hard_limit_native_writes_are_refused_and_zookeeper_writes_wait(
    single, monkeypatch, limit, value
):
    """Small writes that bypass the window count towards the hard limit. A refused write can be
    retried with the same sequence number.
    """
    monkeypatch.setattr(f"coord.node.gateway.writes.window.{limit}", value)
    (refused, *peers), zoo = open_sessions(single, 6), zk.zoo(single)
    for peer in peers:
        peer.send(put("/a", bytes(1_000)))

    (xid,), (waiting,) = refused.send(SMALL), zoo.send(zk.put("/a", b"x"))

    assert refused.reply(xid).code == OverloadedError.code
    assert (zoo.reply(waiting), single.node.gateway.window.writes_in_flight) == (None, 5)
    single.run()
    assert zoo.reply(waiting).err == 0
    refused.seq -= 1
    assert refused.call(SMALL).code == 0


def test_disk_space_is_checked_again_when_a_queued_write_is_admitted(single):
    """The error is sent in request order, and a later delete still succeeds."""
    peer = zk.zoo(single)
    peer.ok(zk.create("/old"))
    fill_window(single)
    xids = peer.send(zk.put("/a", b"x"), zk.create("/b", bytes(20_000)), zk.delete("/old"))

    single.node.gateway.window.has_space = False
    single.node.gateway.tick()
    single.run()

    codes = [0, NoSpaceError.zookeeper_code, 0]
    assert [(it.xid, it.err) for it in peer.replies()[1:]] == list(zip(xids, codes, strict=True))
    assert [single.node.reader.stat(path) for path in ("/b", "/old")] == [None, None]


@pytest.mark.parametrize("ending", ["lost", "close"])
def test_a_disconnect_drops_the_connections_queued_writes_and_unblocks_the_queue(single, ending):
    gone, next_in_queue = open_sessions(single, 2)
    fill_window(single)
    gone.send(create("/proposed"), create("/queued", bytes(20_000)), create("/behind"))
    (xid,) = next_in_queue.send(MEDIUM)

    getattr(single.node.gateway, ending)(gone.conn)
    single.run()

    found = [bool(single.node.reader.stat(it)) for it in ("/proposed", "/queued", "/behind")]
    assert found == [True, False, False]
    assert next_in_queue.reply(xid).code == 0
    window = single.node.gateway.window
    assert (window.writes_in_flight, window.bytes_in_flight) == (0, 0)


def test_queued_medium_writes_and_a_close_are_applied_after_a_disconnect(single):
    """They are proposed at the disconnect, because they cannot stay queued without their
    connection.
    """
    peer = single.client()
    fill_window(single)
    peer.send(*[put("/a", bytes(15_000))] * 15, put("/a", bytes(14_000)), rq.Close())

    single.node.gateway.lost(peer.conn)
    single.run()

    assert len(single.node.reader.get("/a")[0]) == 14_000
    assert single.store.machine.sessions.get(peer.conn.session) is None


def test_a_write_and_a_close_behind_a_large_write_are_applied_after_a_disconnect(single):
    peer = single.client()
    peer.send(put("/a", MEGABYTE), put("/a", bytes(14_000)), rq.Close())
    assert peer.conn.waiting

    single.node.gateway.lost(peer.conn)
    single.run()

    assert len(single.node.reader.get("/a")[0]) == 14_000
    assert single.store.machine.sessions.get(peer.conn.session) is None


@pytest.mark.uncompiled
def test_a_disconnect_frees_the_window_capacity_of_its_lost_write(single):
    """The write never reached the log, so no result would ever advance the queue."""
    queued = single.client()
    gone = fill_window(single)
    (xid,) = queued.send(MEDIUM)
    single.node.forwarder.commands.clear()

    single.node.gateway.lost(gone.conn)
    single.pass_ms(100)

    assert queued.reply(xid).code == 0
