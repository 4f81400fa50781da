"""Slow session handshakes: resent commands, timeouts, and clients that disconnect."""

from __future__ import annotations

from functools import partial
from typing import TYPE_CHECKING, Any

import pytest

from coord.model import requests as rq
from coord.model.errors import LimitError, NotReadyError, SessionExpiredError
from coord.model.limits import LOCAL_SPARE
from coord.model.networks import LOCAL_SOCKET
from coord.node.gateway.sessions import attach
from tests.support.node.single import Peer, Single, create
from tests.support.node.zookeeper import ZooPeer

if TYPE_CHECKING:
    from collections.abc import Iterator


class Walked(dict[Any, Any]):
    """A dict that counts how often it is iterated."""

    walks = 0

    def __iter__(self) -> Iterator[Any]:
        self.walks += 1
        return super().__iter__()

    def items(self) -> Any:
        """Count one iteration."""
        self.walks += 1
        return super().items()

    def values(self) -> Any:
        """Count one iteration."""
        self.walks += 1
        return super().values()


def test_a_resent_open_session_command_leaves_only_one_session() -> None:
    """The stalled disk makes the gateway resend its unapplied commands to the leader."""
    single = Single()
    client = Peer(single)
    single.hands.disk_works = False
    (asked,) = client.send(rq.Connect(0, b"", 10_000, 0, "test"))
    single.pass_ms(1_200)
    single.hands.disk_works = True
    single.pass_ms(100)

    assert client.reply(asked).code == 0
    assert list(single.store.machine.sessions.ids()) == [client.conn.session]


def test_sessions_opened_for_a_disconnected_client_are_closed() -> None:
    """A resent command can open more than one session for the client."""
    single = Single()
    client = Peer(single)
    single.hands.disk_works = False
    client.send(rq.Connect(0, b"", 10_000, 0, "test"))
    single.pass_ms(1_200)
    single.node.gateway.lost(client.conn)
    single.hands.disk_works = True
    single.pass_ms(100)

    assert not len(single.store.machine.sessions)


def test_a_disconnect_removes_its_handshake_without_scanning_the_others() -> None:
    """Without a quorum, thousands of clients wait, time out and reconnect."""
    single = Single()
    attachments = single.node.gateway.attachments
    attachments._pending, attachments._behind = pending, behind = Walked(), Walked()
    ahead = single.store.machine.applied_index + 1_000
    single.hands.disk_works = False
    clients = [Peer(single) for _ in range(200)]
    for number, client in enumerate(clients):
        client.send(rq.Connect(0, b"", 10_000, ahead * (number % 2), "test"))
    assert len(pending) == len(behind) == 100

    pending.walks = behind.walks = 0
    for client in clients:
        single.node.gateway.lost(client.conn)

    assert not pending
    assert not behind
    assert pending.walks == behind.walks == 0


def test_a_client_whose_last_zxid_is_ahead_of_the_cluster_gets_session_expired() -> None:
    """On both protocols, the reply must arrive before the client's handshake times out."""
    single = Single()
    native, zookeeper = Peer(single), ZooPeer(single)
    (asked,) = native.send(rq.Connect(2, b"x" * 16, 10_000, 5_000, "test"))
    zookeeper.shake(2, b"x" * 16, last_zxid=5_000, timeout_ms=10_000)
    single.pass_ms(1_000)

    assert native.reply(asked).code == SessionExpiredError.code
    assert "restored or recreated" in str(native.reply(asked).error())
    assert zookeeper.shaken().session == 0


def test_a_lagging_server_does_not_report_session_expired_to_a_client_ahead_of_it(
    monkeypatch,
) -> None:
    """The server has not reached the leader's commit index, so the client's revision may exist."""
    single = Single()
    monkeypatch.setattr(single.node.rounds, "next_id", 10**6)
    native, zookeeper = Peer(single), ZooPeer(single)
    (asked,) = native.send(rq.Connect(2, b"x" * 16, 10_000, 5_000, "test"))
    zookeeper.shake(2, b"x" * 16, last_zxid=5_000, timeout_ms=10_000)
    monkeypatch.undo()  # The round that both have joined is never confirmed.
    single.pass_ms(2_500)

    assert native.reply(asked).code == NotReadyError.code
    assert zookeeper.is_closed()
    assert zookeeper.shaken() is None


def _lose_commands(forwarder):
    forwarder.commands.clear()


def _crowd(single, count):
    peers = [Peer(single) for _ in range(count)]
    for peer in peers:
        peer.send(rq.Connect(0, b"", 60_000, 0, "test"))
    single.run()
    return peers


def test_many_clients_get_one_session_each_in_order_despite_a_resend():
    """The client that disconnected keeps no session."""
    single = Single()
    single.hands.disk_works = False
    peers = _crowd(single, 300)
    single.node.gateway.lost(peers.pop().conn)
    single.node.forwarder.resend()
    single.run()

    single.hands.disk_works = True
    single.pass_ms(100)

    assert [peer.conn.session for peer in peers] == single.store.machine.sessions.ids()


@pytest.mark.uncompiled
def test_a_session_does_not_expire_while_its_handshake_waits(monkeypatch):
    """The attach command is dropped on its way to the leader for several session timeouts."""
    single = Single()
    first = Peer(single)
    session, secret = first.connect(timeout_ms=1_000).body[:2]
    single.node.gateway.lost(first.conn)
    forwarder = single.node.forwarder
    monkeypatch.setattr(forwarder, "flush", partial(_lose_commands, forwarder))
    second = Peer(single)
    (xid,) = second.send(rq.Connect(session, secret, 60_000, 0, "test"))

    single.pass_ms(8_000)
    assert second.reply(xid) is None
    monkeypatch.undo()
    single.pass_ms(1_000)

    assert (second.reply(xid).code, second.conn.session) == (0, session)


def test_concurrent_handshakes_do_not_exceed_the_session_limit():
    """All handshakes arrive before any session is created."""
    single = Single(sessions_max=200)
    peers = _crowd(single, 600)

    single.pass_ms(400)

    opened = len(single.store.machine.sessions)
    assert opened == 200
    assert [peer.reply(1).code for peer in peers[opened:]] == [LimitError.code] * (600 - opened)
    assert not list(single.node.gateway.attachments.unapplied())


def test_a_connection_is_not_paused_during_a_zookeeper_handshake():
    """Otherwise the server would not notice that the client has disconnected."""
    single = Single()
    peer = ZooPeer(single)
    peer.shake(0, bytes(16))
    assert (peer.conn.session, peer.conn.paused) == (0, False)

    single.pass_ms(40)

    assert peer.conn.session in single.store.machine.sessions.ids()


@pytest.mark.uncompiled
def test_handshakes_time_out_together_without_a_leader(monkeypatch):
    """No handshake fails before its timeout, and none is resent afterwards."""
    single = Single()
    forwarder = single.node.forwarder
    monkeypatch.setattr(forwarder, "flush", partial(_lose_commands, forwarder))
    peers = _crowd(single, 1_000)

    single.pass_ms(attach.HANDSHAKE_MS_MAX - 100)
    assert not any(peer.reply(1) for peer in peers)
    single.pass_ms(1_000)

    assert [peer.reply(1).code for peer in peers] == [NotReadyError.code] * 1_000
    assert not single.node.gateway.attachments.unapplied()


@pytest.mark.parametrize("is_reached", [True, False])
def test_handshakes_that_wait_for_the_server_to_catch_up_are_processed_in_steps(is_reached):
    """Otherwise thousands would be started or rejected in one iteration of the event loop."""
    single = Single()
    client, attachments = single.client(), single.node.gateway.attachments
    peers = [Peer(single) for _ in range(600)]
    for peer in peers:
        peer.send(rq.Connect(0, b"", 60_000, single.store.machine.applied_index + 1, "test"))
    if is_reached:
        client.send(create("/a"))
    steps, review = [], attachments.review_behind

    def counted():
        before = len(attachments._behind)
        review()
        steps.append(before - len(attachments._behind))

    attachments.review_behind = counted
    single.pass_ms(attach.CATCH_UP_MS_MAX + 500)

    assert 0 < max(steps) < len(peers) // 3
    assert {peer.reply(1).code for peer in peers} == {0 if is_reached else NotReadyError.code}


def test_the_local_socket_has_a_few_sessions_beyond_the_limit():
    """A leak of sessions locked out the operator."""
    single = Single(sessions_max=1)
    single.client()
    operators = [single.client(LOCAL_SOCKET) for _ in range(LOCAL_SPARE)]

    assert Peer(single, LOCAL_SOCKET).connect().code == LimitError.code
    operators[0].call(rq.Close())
    assert Peer(single, "127.0.0.1:5000").connect().code == LimitError.code
    assert Peer(single, LOCAL_SOCKET).connect().code == 0
