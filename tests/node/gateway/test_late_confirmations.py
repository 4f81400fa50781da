"""A follower whose heartbeats are confirmed late stops reading from a client with a long queue."""

from __future__ import annotations

from functools import partial

import pytest

from coord.node.gateway.dispatch import CONNECTION_REQUESTS_MAX
from coord.node.peers.messages import SessionHeartbeatsConfirmed
from tests.support.node.trio import Trio
from tests.support.node.zookeeper import PING, ZooPeer, exists

TIMEOUT_MS = 10_000


@pytest.mark.slow
@pytest.mark.parametrize("is_lasting", [False, True], ids=["brief", "lasting"])
def test_a_connection_paused_by_late_confirmations_does_not_keep_its_session_alive(
    monkeypatch, is_lasting
):
    """If the unread socket counted as a heartbeat, a dead client's session would not expire while
    the delay lasts.
    """
    trio = Trio()
    peer, send = ZooPeer(trio.follower), trio.leader.send
    session = peer.connect(timeout_ms=TIMEOUT_MS).session

    def send_late(to, messages):
        late = [it for it in messages if isinstance(it, SessionHeartbeatsConfirmed)]
        trio.hands.call_later(TIMEOUT_MS // 2, partial(send, to, late))
        return send(to, [it for it in messages if it not in late])

    monkeypatch.setattr(trio.leader, "send", send_late)
    for _ in range(30):
        peer.send(PING)
        trio.pass_ms(200)
    *_, xid = peer.send(*[exists("/")] * (CONNECTION_REQUESTS_MAX + 1))
    trio.pass_ms(1_000)
    assert peer.conn.paused

    if is_lasting:
        trio.pass_ms(2 * TIMEOUT_MS)
        assert session not in trio.leader.store.machine.sessions.rows
    else:
        monkeypatch.undo()
        trio.pass_ms(1_000)
        assert peer.reply(xid) is not None
        assert not peer.is_closed()
