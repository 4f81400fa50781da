"""Read-only mode: a server without a quorum serves reads to clients that request this mode."""

from __future__ import annotations

import pytest

from coord.model import commands
from coord.model.types import SessionId
from tests.support.node.single import Single
from tests.support.node.zookeeper import (
    CLOSE,
    EPHEMERAL,
    PING,
    Handshake,
    ZooPeer,
    children,
    count,
    create,
    delete,
    exists,
    get,
    multi,
    put,
    reconfig,
    set_watches,
    sync,
    zoo,
)

pytestmark = pytest.mark.uncompiled  # its fakes stand in for compiled classes


class Lonely:
    """A server with two znodes and one session, which has lost its quorum."""

    def __init__(self, monkeypatch: pytest.MonkeyPatch, *, read_only: bool = True) -> None:
        self.single = Single(read_only=read_only)
        self.before = zoo(self.single)
        self.before.ok(create("/a", b"1"))
        self.before.ok(create("/e", flags=EPHEMERAL))
        self._patch = monkeypatch
        self.read_index = self.single.node.driver.read_index
        self._patch.setattr(self.single.node.driver, "read_index", lambda _id: False)
        self.single.pass_ms(8_500)
        assert self.before.is_closed()

    def heal(self) -> None:
        """Restore the quorum."""
        self._patch.setattr(self.single.node.driver, "read_index", self.read_index)
        self.single.pass_ms(3_000)

    def client(self, session: int = 0, password: bytes = b"", *, content: bool = True) -> ZooPeer:
        """Connect a client, which accepts read-only mode if ``content`` is true."""
        peer = ZooPeer(self.single)
        peer.shake(session, password, read_only=content)
        return peer


@pytest.fixture
def lonely(monkeypatch: pytest.MonkeyPatch) -> Lonely:
    """Read-only mode allowed."""
    return Lonely(monkeypatch)


def test_only_clients_that_accept_read_only_mode_can_connect(lonely: Lonely) -> None:
    assert lonely.single.node.gateway.is_read_only
    assert lonely.client(content=False).is_closed()
    assert not lonely.client().is_closed()


def test_a_read_only_client_is_rejected_if_the_mode_is_disabled(
    monkeypatch: pytest.MonkeyPatch,
) -> None:
    lonely = Lonely(monkeypatch, read_only=False)

    assert not lonely.single.node.gateway.is_read_only
    assert lonely.client().is_closed()


def test_reads_are_served_and_writes_refused_in_order(lonely: Lonely) -> None:
    applied = lonely.single.node.reader.revision
    peer = lonely.client()
    xids = peer.send(
        get("/a"),
        put("/a", b"2"),
        children("/"),
        create("/b"),
        count("/"),
        sync("/"),
        multi(delete("/a")),
        set_watches(0, data=["/a"]),
        reconfig("server.9=h:1:2;3"),
        exists("/b", watch=True),
        get("/a"),
    )
    lonely.single.pass_ms(100)

    assert [it.xid for it in peer.replies()] == xids
    assert [it.err for it in peer.replies()] == [
        0, -119, 0, -119, 0, -119, -119, 0, -119, -101, 0,
    ]  # fmt: skip
    assert all(it.zxid == applied for it in peer.replies())
    assert lonely.single.node.raft.last_index == applied


def test_pings_are_answered(lonely: Lonely) -> None:
    """The client stays connected as long as it sends pings. There is no leader that could expire
    its session.
    """
    peer = lonely.client()
    for _ in range(5):
        lonely.single.pass_ms(5_000)
        peer.send(PING)
    assert len(peer.replies()) == 5


def test_an_existing_session_can_be_resumed_only_with_its_password(lonely: Lonely) -> None:
    known = lonely.before.shaken()
    assert known is not None
    peer = lonely.client(known.session, known.password)

    assert peer.shaken() == known
    thief = lonely.client(known.session, b"x" * 16)
    assert thief.shaken() == Handshake(0, 0, bytes(16))
    assert thief.is_closed()


def test_a_new_read_only_session_is_local_to_the_server(lonely: Lonely) -> None:
    """Its client opens a replicated session once there is a quorum."""
    shaken = lonely.client().shaken()
    assert shaken is not None
    assert shaken.session > 2**62
    assert len(lonely.single.store.machine.sessions) == 1


def test_close_session_is_answered_and_closes_the_connection(lonely: Lonely) -> None:
    peer = lonely.client()
    (xid,) = peer.send(CLOSE)

    assert [it.xid for it in peer.replies()] == [xid]
    assert peer.is_closed()


def test_a_client_with_a_newer_last_zxid_is_disconnected(lonely: Lonely) -> None:
    """The client must not read a state older than one that it has already seen."""
    peer = ZooPeer(lonely.single)
    peer.shake(read_only=True, last_zxid=lonely.single.node.reader.revision + 1)

    assert peer.is_closed()
    assert peer.shaken() is None


def test_a_read_only_connection_is_closed_when_its_session_ends(lonely: Lonely) -> None:
    """A server can apply committed entries before it detects that it has a quorum again."""
    known = lonely.before.shaken()
    assert known is not None
    peer, stranger = lonely.client(known.session, known.password), lonely.client()
    row = lonely.single.store.machine.sessions.get(SessionId(known.session))
    assert row is not None
    close = commands.close_session(known.session, row.generation, row.last_seq + 1, row.last_seq)
    assert lonely.single.node.driver.propose([close])
    lonely.single.pass_ms(100)

    assert not len(lonely.single.store.machine.sessions)
    assert lonely.single.node.gateway.is_read_only
    assert peer.is_closed()
    assert not stranger.is_closed()


def test_read_only_clients_are_disconnected_when_the_quorum_returns(lonely: Lonely) -> None:
    """They can then reconnect with the same session and write."""
    known = lonely.before.shaken()
    assert known is not None
    peer = lonely.client(known.session, known.password)
    peer.send(get("/a", watch=True))
    lonely.heal()
    assert peer.is_closed()
    assert lonely.single.node.registry.counts() == (0, 0, 0)

    again = ZooPeer(lonely.single)
    assert again.connect(known.session, known.password).session == known.session
    assert again.ok(put("/a", b"2"))
    assert again.ok(exists("/e"))
