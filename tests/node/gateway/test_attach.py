"""Handshakes that take long: what was sent again, and clients that have gone."""

from __future__ import annotations

from typing import TYPE_CHECKING, Any

from coord.model import requests as rq
from coord.model.errors import NotReadyError, SessionExpiredError
from tests.node.single import Peer, Single
from tests.node.zookeeper import ZooPeer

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
