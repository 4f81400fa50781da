"""ZooKeeper sessions: handshake, reconnection, close, expiry, and loss of the quorum."""

from __future__ import annotations

import msgpack
import pytest

from coord.model import commands
from tests.support.node.single import Single
from tests.support.node.zookeeper import (
    CHANGED,
    CLOSE,
    DELETED,
    EPHEMERAL,
    PING,
    Event,
    Handshake,
    Request,
    ZooPeer,
    create,
    exists,
    get,
    put,
    sync,
    zoo,
)

INVALID = Handshake(0, 0, bytes(16))


@pytest.fixture
def single() -> Single:
    """A new single-server cluster."""
    return Single()


def again(single: Single, peer: ZooPeer) -> ZooPeer:
    """A second connection with the first one's session."""
    shaken = peer.shaken()
    assert shaken is not None
    second = ZooPeer(single)
    assert second.connect(shaken.session, shaken.password).session == shaken.session
    return second


# --- the handshake --------------------------------------------------------------------------------


@pytest.mark.parametrize(
    ("asked", "given"), [(5_000, 5_000), (1, 1_000), (-5, 1_000), (10**9, 60_000)]
)
def test_the_session_timeout_is_clamped_to_the_clusters_limits(
    single: Single, asked: int, given: int
) -> None:
    peer = ZooPeer(single)
    shaken = peer.connect(timeout_ms=asked)

    assert shaken.timeout_ms == given
    assert shaken.session > 0
    assert any(shaken.password)
    assert len(shaken.password) == 16


def test_the_password_in_the_handshake_of_a_new_session_is_ignored(single: Single) -> None:
    """One client library sends a password of a single byte."""
    assert ZooPeer(single).connect(0, b"\0").session > 0


def test_requests_sent_during_the_handshake_wait_for_the_session(single: Single) -> None:
    """The socket is still read, so that the server notices a disconnect."""
    peer = ZooPeer(single)
    single.hands.disk_works = False
    peer.shake()
    xids = peer.send(create("/a", b"1"), get("/a"), PING)
    single.run()
    assert peer.shaken() is None
    assert not peer.link.received
    assert not peer.is_paused()

    single.hands.disk_works = True
    single.run()

    assert peer.shaken() is not None
    assert not peer.is_paused()
    assert sorted(it.xid for it in peer.replies()) == sorted(xids)
    assert all(it.err == 0 for it in peer.replies())


def test_a_reattached_session_keeps_its_ephemeral_znodes_and_can_write(single: Single) -> None:
    """Sequence numbers restart at 1 on the new connection."""
    first = zoo(single)
    first.ok(create("/e", flags=EPHEMERAL))
    first.ok(put("/e", b"1"))
    first.send(put("/e", b"2"))
    single.node.gateway.lost(first.conn)
    single.run()

    second = again(single, first)

    assert second.ok(get("/e")).stat()["version"] == 2
    assert second.ok(put("/e", b"3")).stat()["version"] == 3


def test_attaching_closes_the_old_connection_silently(single: Single) -> None:
    first = zoo(single)
    before = len(first.link.received)
    again(single, first)

    assert first.is_closed()
    assert len(first.link.received) == before


@pytest.mark.parametrize("password", [bytes(16), b"", b"\xff" * 16])
def test_a_wrong_password_gets_the_expired_reply_and_does_not_affect_the_session(
    single: Single, password: bytes
) -> None:
    first = zoo(single)
    shaken = first.shaken()
    assert shaken is not None
    thief = ZooPeer(single)

    assert thief.connect(shaken.session, password) == INVALID
    assert thief.is_closed()
    assert first.ok(exists("/")).err == 0


def test_reattaching_a_closed_session_gets_the_expired_reply(single: Single) -> None:
    first = zoo(single)
    shaken = first.shaken()
    assert shaken is not None
    first.call(CLOSE)
    second = ZooPeer(single)

    assert second.connect(shaken.session, shaken.password) == INVALID
    assert second.is_closed()


def test_a_reattach_fails_if_a_concurrent_close_precedes_it_in_the_log(single: Single) -> None:
    first = zoo(single)
    shaken = first.shaken()
    assert shaken is not None
    second = ZooPeer(single)
    first.send(CLOSE)
    second.shake(shaken.session, shaken.password)
    single.run()

    assert second.shaken() == INVALID
    assert second.is_closed()


@pytest.mark.parametrize("session", [-1, 0x1000_0000_0000_0001, 2**63 - 1])
def test_a_session_id_of_another_cluster_gets_the_expired_reply(
    single: Single, session: int
) -> None:
    """Otherwise the client would retry forever."""
    peer = ZooPeer(single)
    peer.shake(session, b"x" * 16, timeout_ms=3_000)
    single.pass_ms(1_500)

    assert peer.shaken() == INVALID
    assert peer.is_closed()


def test_a_handshake_waits_until_the_server_reaches_the_clients_last_zxid(single: Single) -> None:
    writer = zoo(single)
    applied = single.node.reader.revision
    peer = ZooPeer(single)
    peer.shake(last_zxid=applied + 2)
    single.run()
    assert peer.shaken() is None

    writer.ok(create("/a"))
    assert peer.shaken() is None
    writer.ok(create("/b"))

    shaken = peer.shaken()
    assert shaken is not None
    assert shaken.session > 0


@pytest.mark.parametrize(("timeout_ms", "waits_ms"), [(3_000, 1_000), (60_000, 2_000)])
def test_a_handshake_is_closed_without_a_reply_if_its_last_zxid_is_not_reached_in_time(
    single: Single, timeout_ms: int, waits_ms: int
) -> None:
    """The server waits a third of the session timeout, at most two seconds. Another server may have
    reached that zxid.
    """
    peer = ZooPeer(single)
    peer.shake(last_zxid=1_000_000, timeout_ms=timeout_ms)
    single.pass_ms(waits_ms - 300)
    assert not peer.is_closed()

    single.pass_ms(600)

    assert peer.is_closed()
    assert peer.shaken() is None


def test_a_disconnect_during_the_handshake_leaves_no_session(single: Single) -> None:
    peer = ZooPeer(single)
    peer.shake()
    single.node.gateway.lost(peer.conn)
    single.run()

    assert len(single.store.machine.sessions) == 0


# --- close and expiry -----------------------------------------------------------------------------


def test_closing_a_session_is_answered_and_then_the_connection_ends(single: Single) -> None:
    """Earlier requests are answered first, ephemeral znodes are deleted, and later requests are
    dropped.
    """
    peer, other = zoo(single), zoo(single)
    xids = peer.send(create("/e", flags=EPHEMERAL), get("/e"), CLOSE, create("/late"))
    single.run()

    assert [it.xid for it in peer.replies()] == xids[:3]
    assert peer.is_closed()
    assert other.call(exists("/e")).err == -101
    assert other.call(exists("/late")).err == -101


@pytest.mark.parametrize(
    "before", [[], [sync("/")], [put("/e", b"last"), get("/e")], [get("/e"), put("/e", b"last")]]
)
def test_a_close_followed_by_an_immediate_disconnect_deletes_ephemeral_znodes(
    single: Single, before: list[Request]
) -> None:
    """ZooKeeper's C library closes sessions this way. The client's earlier writes are applied
    first.
    """
    client, watcher = zoo(single), zoo(single)
    client.ok(create("/e", flags=EPHEMERAL))
    watcher.ok(get("/e", watch=True))
    client.send(*before, CLOSE)
    single.node.gateway.lost(client.conn)
    single.run()

    assert watcher.events() == [Event(CHANGED if len(before) > 1 else DELETED, "/e")]
    assert watcher.call(exists("/e")).err == -101


def test_a_session_without_pings_expires_and_is_disconnected_without_a_message(
    single: Single,
) -> None:
    peer = ZooPeer(single)
    peer.connect(timeout_ms=2_000)
    single.pass_ms(10_000)

    assert peer.is_closed()
    assert not peer.link.received
    assert len(single.store.machine.sessions) == 0


def test_pings_and_other_requests_keep_a_session_alive(single: Single) -> None:
    peer = ZooPeer(single)
    peer.connect(timeout_ms=2_000)
    for request in [PING, exists("/")] * 5:
        peer.send(request)
        assert peer.link.received, "answered at once, without the log or the leader"
        peer.link.received.clear()
        single.pass_ms(1_500)

    assert not peer.is_closed()


def test_a_ping_overtakes_pending_requests(single: Single) -> None:
    """A slow disk must not make the client consider the server dead."""
    peer = zoo(single)
    single.hands.disk_works = False
    peer.send(create("/a"), get("/a"))
    (xid,) = peer.send(PING)

    reply = peer.reply(xid)
    assert reply is not None
    assert reply.zxid == single.node.reader.revision
    assert reply.body == b""


def test_end_all_sessions_closes_the_connection_without_a_message(single: Single) -> None:
    """This command is applied after a restore."""
    peer = zoo(single)
    packed: bytes = msgpack.packb((commands.END_ALL_SESSIONS, 0, 0, 0, 0, None))
    single.node.driver.propose([packed])
    single.run()

    assert peer.is_closed()
    assert not peer.link.received


# --- loss of contact ------------------------------------------------------------------------------


def test_a_client_that_was_silent_for_its_session_timeout_must_reconnect(single: Single) -> None:
    """The cluster may already be expiring the session, and the reply to a ping would not wait for
    that outcome.
    """
    peer = ZooPeer(single)
    peer.connect(timeout_ms=1_000)
    single.pass_ms(900)
    (in_time,) = peer.send(PING)
    assert peer.reply(in_time) is not None
    peer.link.received.clear()

    single.pass_ms(1_100)
    peer.send(PING, exists("/"))

    assert peer.is_closed()
    assert not peer.link.received
    assert again(single, peer).ok(exists("/"))


@pytest.mark.uncompiled
def test_a_server_without_a_quorum_disconnects_and_rejects_zookeeper_clients(
    single: Single, monkeypatch: pytest.MonkeyPatch
) -> None:
    """The reply to a ping would imply that the session is alive, which the server cannot confirm.
    Native clients stay connected, and their heartbeats get no reply.
    """
    peer, native = zoo(single), single.client()
    monkeypatch.setattr(single.node.driver, "read_index", lambda _id: False)
    single.pass_ms(8_500)

    assert peer.is_closed()
    assert not native.link.is_closed
    late = ZooPeer(single)
    late.shake()
    assert late.is_closed()
    assert late.shaken() is None


def test_a_server_disconnects_its_clients_after_a_long_process_pause(single: Single) -> None:
    """The cluster may have expired their sessions during the pause."""
    peer = zoo(single)
    single.hands.now_ms += 60_000
    single.node.ticker.check()

    assert peer.is_closed()


def test_a_server_accepts_clients_again_after_a_long_process_pause(single: Single) -> None:
    single.hands.now_ms += 60_000
    single.node.ticker.check()
    single.pass_ms(3_000)

    assert zoo(single).shaken() is not None


@pytest.mark.slow
@pytest.mark.uncompiled
@pytest.mark.parametrize("timeout_ms", [1_000, 4_000, 10_000, 30_000])
@pytest.mark.parametrize("pings", [3, 20], ids=["idle", "busy"])
@pytest.mark.parametrize("phase", [0.1, 0.9])
def test_without_a_quorum_a_client_stays_connected_as_long_as_its_timeout_allows(
    single, monkeypatch, caplog, timeout_ms, pings, phase
):
    """The client must still detect the failure before its session expires, even if the server's
    close of the connection never reaches it.
    """
    peer, interval_ms = ZooPeer(single), timeout_ms // pings
    peer.connect(timeout_ms=timeout_ms)
    single.pass_ms(interval_ms)
    peer.send(PING)
    confirmed_ms = pinged_ms = answered_ms = single.hands.now_ms
    single.pass_ms(max(220, int(interval_ms * phase)))
    monkeypatch.setattr(single.node.driver, "read_index", lambda _id: False)
    cut_ms = single.hands.now_ms

    while not peer.is_closed():
        assert single.hands.now_ms <= cut_ms + 10_000, "ZooKeeper would have closed it"
        if single.hands.now_ms >= pinged_ms + interval_ms:
            pinged_ms = single.hands.now_ms
            peer.link.received.clear()
            peer.send(PING)
            answered_ms = pinged_ms if peer.link.received else answered_ms
        single.pass_ms(20)

    expiry_ms = confirmed_ms + timeout_ms + single.node.settings.grace_ms
    assert answered_ms + 2 * timeout_ms // 3 < expiry_ms
    assert single.hands.now_ms + timeout_ms // 3 + 900 <= expiry_ms
    assert single.hands.now_ms - cut_ms >= min(timeout_ms // 3 + 1_000, 9_700)
    assert caplog.text.count("closing ZooKeeper connections") == 1


@pytest.mark.uncompiled
@pytest.mark.parametrize("has_room", [True, False])
def test_output_is_buffered_up_to_a_limit_while_heartbeats_are_unconfirmed(
    single, monkeypatch, has_room
):
    """Any event or reply would restart the timeout by which the client detects an unresponsive
    server.
    """
    peer, writer = ZooPeer(single), ZooPeer(single)
    peer.connect(timeout_ms=6_000)
    peer.ok(create("/a"))
    peer.ok(get("/a", watch=True))
    if not has_room:
        monkeypatch.setattr("coord.node.gateway.sessions.unconfirmed.HELD_BYTES_MAX", 10)
    monkeypatch.setattr(single.node.driver, "read_index", lambda _id: False)
    single.pass_ms(3_600)
    peer.link.received.clear()

    writer.connect(timeout_ms=30_000)
    writer.ok(put("/a", b"new"))
    (xid,) = peer.send(get("/a"))
    single.pass_ms(200)
    assert not peer.link.received
    monkeypatch.undo()
    single.pass_ms(400)

    assert peer.is_closed() != has_room
    assert (peer.reply(xid) is not None) == bool(peer.events()) == has_room


@pytest.mark.slow
@pytest.mark.uncompiled
def test_a_session_with_a_short_timeout_survives_a_long_loss_of_quorum(single, monkeypatch):
    """The limit on extending a session's deadline applies only while the cluster can commit."""
    peer = ZooPeer(single)
    peer.connect(timeout_ms=1_000)
    monkeypatch.setattr(single.node.driver, "read_index", lambda _id: False)
    single.pass_ms(40_000)
    monkeypatch.undo()
    single.pass_ms(1_000)

    assert again(single, peer).ok(exists("/"))
