"""Handshakes that take long: what was sent again, and clients that have gone."""

from __future__ import annotations

from functools import partial
from typing import TYPE_CHECKING, Any

import pytest

from coord.model import requests as rq
from coord.model.errors import LimitError, NotReadyError, SessionExpiredError
from coord.node.gateway.sessions import attach
from tests.support.node.single import Peer, Single, create
from tests.support.node.zookeeper import ZooPeer

if TYPE_CHECKING:
    from collections.abc import Iterator


class Walked(dict[Any, Any]):
    """Counts how often somebody goes through all of it."""

    walks = 0

    def __iter__(self) -> Iterator[Any]:
        self.walks += 1
        return super().__iter__()

    def items(self) -> Any:
        """One walk."""
        self.walks += 1
        return super().items()

    def values(self) -> Any:
        """One walk."""
        self.walks += 1
        return super().values()


def test_an_open_that_was_sent_again_leaves_one_session() -> None:
    """The disk stalls, nothing is applied, so everything goes to the leader once more."""
    single = Single()
    client = Peer(single)
    single.hands.disk_works = False
    (asked,) = client.send(rq.Connect(0, b"", 10_000, 0, "test"))
    single.pass_ms(1_200)
    single.hands.disk_works = True
    single.pass_ms(100)

    assert client.reply(asked).code == 0
    assert list(single.store.machine.sessions.ids()) == [client.conn.session]


def test_a_session_opened_for_a_client_that_has_gone_is_closed_again() -> None:
    """Each one, if its open was sent more than once."""
    single = Single()
    client = Peer(single)
    single.hands.disk_works = False
    client.send(rq.Connect(0, b"", 10_000, 0, "test"))
    single.pass_ms(1_200)
    single.node.gateway.lost(client.conn)
    single.hands.disk_works = True
    single.pass_ms(100)

    assert not len(single.store.machine.sessions)


def test_clients_that_give_up_cost_no_search_for_their_handshakes() -> None:
    """Without a quorum thousands wait, give up and come again."""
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


def test_a_session_ahead_of_the_whole_cluster_has_expired() -> None:
    """Both protocols are told before a client gives up on the handshake."""
    single = Single()
    native, zookeeper = Peer(single), ZooPeer(single)
    (asked,) = native.send(rq.Connect(2, b"x" * 16, 10_000, 5_000, "test"))
    zookeeper.shake(2, b"x" * 16, last_zxid=5_000, timeout_ms=10_000)
    single.pass_ms(1_000)

    assert native.reply(asked).code == SessionExpiredError.code
    assert "restored or recreated" in str(native.reply(asked).error())
    assert zookeeper.shaken().session == 0


def test_a_lagging_server_expires_no_session(monkeypatch) -> None:
    """It has not reached the leader's commit index, so the revision may well exist."""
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


def test_a_crowd_opens_its_sessions_in_order():
    """Each gets one, although all are sent twice, and a client that has gone keeps none."""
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
    """The command that attaches it is lost on its way to the leader for several timeouts."""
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


def test_waiting_handshakes_do_not_exceed_the_limit_on_sessions():
    """None of them is applied yet when the others arrive."""
    single = Single(sessions_max=200)
    peers = _crowd(single, 600)

    single.pass_ms(400)

    opened = len(single.store.machine.sessions)
    assert opened == 200
    assert [peer.reply(1).code for peer in peers[opened:]] == [LimitError.code] * (600 - opened)
    assert not list(single.node.gateway.attachments.unapplied())


def test_the_socket_of_a_waiting_zookeeper_handshake_is_read():
    """Otherwise the server would not notice that its client has given up."""
    single = Single()
    peer = ZooPeer(single)
    peer.shake(0, bytes(16))
    assert (peer.conn.session, peer.conn.paused) == (0, False)

    single.pass_ms(40)

    assert peer.conn.session in single.store.machine.sessions.ids()


@pytest.mark.uncompiled
def test_handshakes_time_out_together_without_a_leader(monkeypatch):
    """Each gets its whole time, and none is sent again afterwards."""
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
def test_handshakes_ahead_of_the_server_are_reviewed_in_steps(is_reached):
    """Thousands were started, or refused, in one iteration of the event loop."""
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
