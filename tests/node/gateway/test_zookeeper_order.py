"""ZooKeeper clients get one reply per request, in order, even when a limit is reached."""

from __future__ import annotations

import weakref
from typing import Any

import pytest

from coord.model import requests as rq
from coord.model.errors import TooLargeError
from coord.model.limits import CONNECTION_REQUESTS_MAX
from coord.node.gateway.reads.listings import LISTING_BYTES_KEPT, LISTINGS_KEPT, Listings
from coord.store.query.reader import TreeReader
from tests.support.node.single import Single
from tests.support.node.single import put as native_put
from tests.support.node.stepping import ONE_STEP, iterate
from tests.support.node.zookeeper import (
    CHANGED,
    CHILDREN,
    PING,
    UNKNOWN,
    WHO_AM_I,
    Event,
    Reply,
    Request,
    ZooPeer,
    auth,
    children,
    count,
    create,
    delete,
    ephemerals,
    exists,
    get,
    multi,
    multi_read,
    put,
    set_acl,
    set_watches,
    sync,
    zoo,
)
from tests.support.zookeeper import jute


@pytest.fixture
def single() -> Single:
    """A new single-server cluster."""
    return Single()


def test_replies_come_in_the_order_of_requests(single: Single) -> None:
    peer = zoo(single)
    xids = peer.send(
        create("/a", b"0"),
        get("/a"),
        put("/a", b"1"),
        sync("/"),
        get("/missing"),
        auth("digest", b"u:p"),
        put("/a", b"2", 77),
        Request(4, b"\0"),
        multi(create("/b"), delete("/b")),
        multi_read(get("/a"), get("/b")),
        count("/"),
        ephemerals("/"),
        set_watches(0, data=["/a"]),
        WHO_AM_I,
        get("/a"),
    )
    single.run()

    assert [it.xid for it in peer.replies()] == xids
    assert [it.err for it in peer.replies()] == [0, 0, 0, 0, -101, 0, -103, -5, *[0] * 7]


def test_a_read_sees_exactly_the_writes_before_it(single: Single) -> None:
    peer = zoo(single)
    peer.ok(create("/a"))
    xids = peer.send(put("/a", b"1"), get("/a"), put("/a", b"2"), get("/a"), put("/a", b"3"))
    single.run()

    seen = [peer.reply(xid) for xid in xids]
    assert seen[1] is not None
    assert seen[3] is not None
    assert (seen[1].reader().buffer(), seen[3].reader().buffer()) == (b"1", b"2")


def test_the_zxid_of_a_reply_is_that_of_its_write_or_of_the_state_read(single: Single) -> None:
    """Clients store it as their last seen zxid."""
    peer = zoo(single)
    made = peer.ok(create("/a"))
    changed = peer.ok(put("/a", b"1"))

    assert changed.zxid == changed.stat()["mzxid"] == made.zxid + 1
    assert peer.ok(get("/a")).zxid == changed.zxid
    assert peer.call(exists("/no")).zxid == changed.zxid
    assert peer.ok(sync("/")).zxid >= changed.zxid


def test_a_failed_write_does_not_block_later_writes(single: Single) -> None:
    """A failed write still consumes its sequence number."""
    peer = zoo(single)
    assert peer.call(put("/no", b"")).err == -101
    assert peer.ok(create("/a")).err == 0
    assert peer.call(create("/a")).err == -110
    assert peer.ok(put("/a", b"")).err == 0


def test_a_thousand_pipelined_writes_succeed_and_their_results_are_not_retained(
    single: Single,
) -> None:
    """This exceeds the in-flight limit of a native session. A ZooKeeper client cannot request a
    result again, so a sent reply counts as acknowledged.
    """
    peer = zoo(single)
    peer.ok(create("/a"))
    xids = peer.send(*(put("/a", b"") for _ in range(1_000)))
    single.run()

    assert [it.err for it in peer.replies()[1:]] == [0] * len(xids)
    row = single.store.machine.sessions.get(peer.conn.session)
    assert row is not None
    assert len(row.results) <= 1


@pytest.mark.uncompiled
def test_a_sync_and_the_requests_after_it_wait_for_a_quorum(single: Single) -> None:
    peer = zoo(single)
    peer.ok(create("/a"))
    answered = len(peer.replies())
    with pytest.MonkeyPatch.context() as patch:
        patch.setattr(single.node.driver, "read_index", lambda _id: False)
        xids = peer.send(sync("/"), get("/a"))
        single.run()
        assert len(peer.replies()) == answered
    single.pass_ms(100)

    assert [it.xid for it in peer.replies()[answered:]] == xids


# --- invalid input --------------------------------------------------------------------------------


def test_an_unknown_operation_is_answered_in_order_and_ends_the_connection(single: Single) -> None:
    """Earlier requests are answered, and later ones are dropped."""
    peer = zoo(single)
    xids = peer.send(create("/a"), get("/a"), UNKNOWN, create("/b"), exists("/c", watch=True))
    single.run()

    assert [(it.xid, it.err) for it in peer.replies()] == [
        (xids[0], 0),
        (xids[1], 0),
        (xids[2], -6),
    ]
    assert peer.is_closed()
    assert zoo(single).call(exists("/b")).err == -101
    assert single.node.registry.counts().watches == 0


def test_requests_after_an_unknown_operation_are_dropped_and_set_no_watch(
    single: Single,
) -> None:
    """They could be answered immediately, but their watches would never be removed."""
    peer = zoo(single)
    peer.send(UNKNOWN, exists("/a", watch=True), create("/a"), PING, sync("/"), WHO_AM_I)
    single.run()

    assert [it.err for it in peer.replies()] == [-6]
    assert single.node.registry.counts().watches == 0
    assert single.node.gateway.window.writes_in_flight == 0


def test_an_invalid_frame_length_closes_the_connection_without_a_reply(single: Single) -> None:
    """The following bytes cannot be parsed."""
    peer = zoo(single)
    peer.feed(b"\xff\xff\xff\xff" + bytes(100))

    assert peer.is_closed()
    assert not peer.link.received


@pytest.mark.parametrize("head", [b"\0\0\0\x01\0", jute.frame(bytes(9)), b"\0\0\0\0"])
def test_a_malformed_handshake_closes_the_connection(single: Single, head: bytes) -> None:
    peer = ZooPeer(single)
    peer.feed(head)

    assert peer.is_closed()
    assert not single.node.gateway.connections


# --- limits ---------------------------------------------------------------------------------------


@pytest.mark.uncompiled
def test_zookeeper_writes_wait_at_the_servers_limit_on_writes_in_flight(
    single: Single, monkeypatch: pytest.MonkeyPatch
) -> None:
    """ZooKeeper's protocol has no error that means "retry later". Native clients get Overloaded
    instead.
    """
    monkeypatch.setattr("coord.node.gateway.writes.window.NODE_WRITES_IN_FLIGHT_MAX", 3)
    peers = [zoo(single) for _ in range(3)]
    native = single.client()
    peers[0].ok(create("/a"))
    single.hands.disk_works = False
    sent = [peer.send(*(put("/a", b"") for _ in range(5)), get("/a")) for peer in peers]
    (refused,) = native.send(native_put("/a", b""))
    single.run()

    assert single.node.gateway.window.writes_in_flight == 3
    assert [len(peer.replies()) for peer in peers] == [1, 0, 0]
    assert native.reply(refused).code == -205

    single.hands.disk_works = True
    single.run()

    for peer, xids in zip(peers, sent, strict=True):
        mine = [it for it in peer.replies() if it.xid in xids]
        assert [it.xid for it in mine] == xids
        assert all(it.err == 0 for it in mine)
        assert not peer.is_paused()
    versions = [peer.reply(xids[-1]) for peer, xids in zip(peers, sent, strict=True)]
    assert max(it.stat()["version"] for it in versions if it is not None) == 15


@pytest.mark.uncompiled
def test_sessions_do_not_expire_while_their_writes_wait_for_the_window(
    monkeypatch: pytest.MonkeyPatch,
) -> None:
    """The first connections in the queue get replies to their pings. The others exceed the limit on
    input, so their sockets are paused.
    """
    single = Single(input_bytes_max=1_000)
    monkeypatch.setattr("coord.node.gateway.writes.window.NODE_WRITES_IN_FLIGHT_MAX", 0)
    peers = [zoo(single) for _ in range(50)]
    xids = [peer.send(create(f"/{number}"))[0] for number, peer in enumerate(peers)]
    assert (peers[0].is_paused(), peers[-1].is_paused()) == (False, True)
    for _ in range(15):
        single.pass_ms(2_000)
        for peer in peers:
            if not peer.is_paused():
                peer.ok(PING)
    assert not any(peer.reply(xid) for peer, xid in zip(peers, xids, strict=True))

    monkeypatch.undo()
    single.pass_ms(100)

    for peer, xid in zip(peers, xids, strict=True):
        assert peer.reply(xid).err == 0
        assert not peer.is_paused()
        peer.ok(PING)
        assert not peer.is_closed()


@pytest.mark.uncompiled
def test_the_session_of_a_client_that_reads_many_replies_slowly_does_not_expire(
    single: Single, monkeypatch: pytest.MonkeyPatch
) -> None:
    """With so many pending requests, the socket is paused and its pings are not read."""
    monkeypatch.setattr("coord.node.gateway.dispatch.REPLY_BURST_BYTES", 0)
    peer, gateway = zoo(single), single.node.gateway
    write = peer.link.write

    def fill(data: bytes) -> None:
        write(data)
        gateway.congested(peer.conn)

    monkeypatch.setattr(peer.link, "write", fill)
    xids = peer.send(*[exists("/")] * (CONNECTION_REQUESTS_MAX + 2))
    for _ in range(10):
        assert peer.is_paused()
        single.pass_ms(5_000)
        gateway.drained(peer.conn)
        single.run()

    assert not peer.is_closed()
    assert [it.xid for it in peer.replies()] == xids[:11]


@pytest.mark.uncompiled
def test_a_queued_write_is_dropped_when_its_client_disconnects(
    single: Single, monkeypatch: pytest.MonkeyPatch
) -> None:
    monkeypatch.setattr("coord.node.gateway.writes.window.NODE_WRITES_IN_FLIGHT_MAX", 0)
    peer = zoo(single)
    peer.send(create("/a"))
    single.node.gateway.lost(peer.conn)
    monkeypatch.setattr("coord.node.gateway.writes.window.NODE_WRITES_IN_FLIGHT_MAX", 10)
    single.pass_ms(100)

    assert zoo(single).call(exists("/a")).err == -101


def test_without_space_a_write_is_refused_with_the_quota_error(single: Single) -> None:
    """Deletes still succeed, and replies keep their order."""
    peer = zoo(single)
    peer.ok(create("/a"))
    single.node.gateway.window.has_space = False
    xids = peer.send(get("/a"), put("/a", b"1"), delete("/a"), exists("/a"))
    single.run()

    assert [it.xid for it in peer.replies()[1:]] == xids
    assert [it.err for it in peer.replies()[1:]] == [0, -125, 0, -101]


def test_without_space_a_transaction_succeeds_if_it_only_deletes(single: Single) -> None:
    """A lock is released by a transaction that checks and deletes, so it could otherwise never be
    released.
    """
    peer = zoo(single)
    peer.ok(create("/a"))
    peer.ok(create("/b"))
    single.node.gateway.window.has_space = False

    assert peer.call(multi(delete("/a"))).err == 0
    assert peer.call(multi(delete("/b"), create("/c"))).err == -125
    assert [peer.call(exists(path)).err for path in ("/a", "/b")] == [-101, 0]


def test_a_connection_is_paused_while_it_has_too_many_pending_requests(single: Single) -> None:
    peer = zoo(single)
    single.hands.disk_works = False
    peer.send(*(create(f"/{n}") for n in range(CONNECTION_REQUESTS_MAX + 1)))
    assert peer.is_paused()

    single.hands.disk_works = True
    single.run()

    assert not peer.is_paused()
    assert len(peer.replies()) == CONNECTION_REQUESTS_MAX + 1


@pytest.mark.slow
@pytest.mark.parametrize(
    "request_", [count("/"), set_watches(0), WHO_AM_I, multi_read(get("/")), exists("/")]
)
def test_a_long_pipeline_of_reads_is_answered_in_order(single: Single, request_: Request) -> None:
    """Serving the queued requests must not use recursion."""
    peer = zoo(single)
    single.hands.disk_works = False
    xids = peer.send(create("/a"), *[request_] * 1_500)
    single.hands.disk_works = True
    single.run()

    assert [it.xid for it in peer.replies()] == xids


def test_a_connection_is_paused_when_its_queued_requests_exceed_the_byte_limit(
    single: Single,
) -> None:
    """A limit on their number alone would allow a gigabyte."""
    peer = zoo(single)
    peer.ok(create("/a"))
    single.hands.disk_works = False
    sent = peer.send(put("/a", b""), get("/a"))
    while not peer.is_paused():
        sent += peer.send(put("/a", bytes(900_000)))
        assert len(sent) < 20

    single.hands.disk_works = True
    single.run()

    assert not peer.is_paused()
    assert [it.xid for it in peer.replies()[1:]] == sent


def test_a_client_whose_writes_wait_for_the_window_still_gets_its_watch_event(
    single: Single, monkeypatch: pytest.MonkeyPatch
) -> None:
    peer, other = zoo(single), zoo(single)
    peer.ok(create("/a"))
    peer.ok(get("/a", watch=True))
    monkeypatch.setattr("coord.node.gateway.writes.window.NODE_WRITES_IN_FLIGHT_MAX", 1)
    single.hands.disk_works = False
    other.send(put("/a", b"1"))
    peer.send(put("/a", b"2"), put("/a", b"3"))
    single.hands.disk_works = True
    single.run()

    assert peer.events() == [Event(CHANGED, "/a")]


# --- large directories ----------------------------------------------------------------------------


def fill(peer: ZooPeer, count: int) -> list[str]:
    """Create /d with ``count`` children, and return their names."""
    names = [f"{n:05}" for n in range(count)]
    peer.ok(create("/d"))
    for start in range(0, count, 1_000):
        peer.ok(multi(*(create(f"/d/{name}") for name in names[start : start + 1_000])))
    return names


def listed(reply: Reply) -> list[str]:
    """The names in the answer to a listing."""
    reader = reply.reader()
    return reader.vector(reader.text)


def test_a_large_directory_is_listed_in_steps_and_sets_each_clients_watch(single: Single) -> None:
    peers = [zoo(single) for _ in range(5)]
    names = fill(peers[0], 3_000)
    sent = [peer.send(children("/d", watch=True), exists("/d")) for peer in peers]
    assert not any(peer.reply(xids[0]) for peer, xids in zip(peers, sent, strict=True))
    single.run()

    for peer, xids in zip(peers, sent, strict=True):
        listing, found = peer.replies()[-2:]
        assert [listing.xid, found.xid] == xids
        assert listed(listing) == names
    peers[0].ok(create("/d/new"))
    assert [peer.events() for peer in peers] == [[Event(CHILDREN, "/d")]] * 5


@pytest.mark.uncompiled
def test_concurrent_listings_of_a_large_directory_share_one_read(
    single: Single, monkeypatch: pytest.MonkeyPatch
) -> None:
    """The cached listing is still denied to a client without READ permission."""
    peers = [zoo(single) for _ in range(5)]
    fill(peers[0], 3_000)
    read: list[str] = []
    scan = TreeReader.children

    def counted(reader: TreeReader, path: str, after: str, *limits: int) -> Any:
        read.append(after)
        return scan(reader, path, after, *limits)

    monkeypatch.setattr(TreeReader, "children", counted)
    for peer in peers:
        peer.send(children("/d"))
    single.run()
    assert read == ["", "01999"]

    peers[0].ok(set_acl("/d", [(1, "ip", "192.0.2.1")]))
    assert peers[0].call(children("/d")).err == -102


def test_the_listing_cache_evicts_by_count_size_and_age() -> None:
    listings, stat, reader = Listings(), bytes(68), object()

    def ask(path: str) -> Any:
        return weakref.ref(listings.current(reader, rq.Children(path, False, 1, "", 0, 0), stat))

    old = [ask(f"/{n}") for n in range(LISTINGS_KEPT + 1)]
    assert ask("/1")() is old[1]()
    assert old[0]() is None

    old[1]().wire_bytes = LISTING_BYTES_KEPT
    assert ask("/1")() is old[1]()
    ask("/0")
    assert old[1]() is None

    newest = ask("/0")
    listings.expire()
    listings.expire()
    assert newest() is None


@pytest.mark.uncompiled
def test_a_listing_of_a_constantly_changing_directory_completes_and_is_consistent(
    single: Single, monkeypatch: pytest.MonkeyPatch
) -> None:
    monkeypatch.setattr("coord.node.gateway.reads.listings.LISTED_AT_ONCE", 20)
    peer, other = zoo(single), zoo(single)
    fill(peer, 1_000)
    single.hands.step_ms = ONE_STEP
    (xid,) = peer.send(children("/d"))
    for made in range(200):
        other.send(create(f"/d/new-{made}"))
        iterate(single)
    reply = peer.reply(xid)
    assert reply is not None
    names = listed(reply)
    new = len(names) - 1_000
    assert new > 0
    assert set(names[1_000:]) == {f"new-{n}" for n in range(new)}


@pytest.mark.uncompiled
def test_a_native_listing_that_exceeds_the_frame_size_fails_with_too_large(
    single: Single, monkeypatch: pytest.MonkeyPatch
) -> None:
    """A native client can request pages instead."""
    monkeypatch.setattr("coord.node.gateway.reads.long_reads.LISTING_FRAME_BYTES_MAX", 100)
    monkeypatch.setattr("coord.node.gateway.reads.listings.LISTED_AT_ONCE", 10)
    peer = single.client()
    fill(zoo(single), 300)
    assert peer.call(rq.Children("/d", False, 1, "", 0, 0)).code == TooLargeError.code
