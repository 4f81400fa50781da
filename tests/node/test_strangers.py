"""Whatever anybody sends, with or without a session: an answer, and the node goes on."""

from __future__ import annotations

from typing import Any

import pytest
from hypothesis import example, given, settings
from hypothesis import strategies as st

from coord.model import requests as rq
from coord.model.acl import Acl
from coord.model.errors import BadArgumentsError, NoAuthError, ProtocolError, TooLargeError
from coord.model.limits import SESSIONLESS_IDLE_MS_MAX
from coord.node.gateway.auth.identity import digest_of
from coord.protocol.framing import LENGTH
from coord.protocol.native.requests import ADMIN_OPERATIONS
from tests.support.native_strategies import (
    DEEP,
    admin_arguments,
    near_requests,
    packed_deep,
    usual_stack,
)
from tests.support.node.single import Peer, Single, get

HERE = "127.0.0.1:4000"
"""From the node's own machine: there nobody needs to be the super user."""
RECONFIGURE = {
    "action": "reconfigure",
    "joining": [[float("inf"), True]],
    "leaving": [],
    "keep": True,
}


def send(peer: Peer, xid: int, body: list[Any]) -> None:
    """One frame as it comes from the socket; the connection may end of it."""
    frame = packed_deep([xid, *body])
    codec: Any = peer.conn.codec
    try:
        items = codec.feed(LENGTH.pack(len(frame)) + frame)
    except ProtocolError as error:
        peer.single.node.gateway.end(peer.conn, "protocol", str(error))
        return
    peer.single.node.gateway.receive(peer.conn, items)


@pytest.mark.slow
@settings(max_examples=50)
@given(st.lists(near_requests, min_size=1, max_size=8), st.booleans())
def test_any_frames(bodies: list[list[Any]], has_session: bool) -> None:
    """Numbers without end, lists without bottom, wrong types: the next client is served."""
    single = Single()
    peer = single.client() if has_session else Peer(single)
    with usual_stack():
        for xid, body in enumerate(bodies, 2):
            send(peer, xid, body)
            single.run()

    assert single.fatal is None
    assert single.client().call(rq.Sync("/")).code == 0


@pytest.mark.slow
@given(st.sampled_from(ADMIN_OPERATIONS), admin_arguments)
@example(rq.MEMBER_CHANGE, RECONFIGURE)
def test_any_arguments_for_the_leader(op: int, arguments: dict[str, Any]) -> None:
    """As another node passes them on, which has not looked at them."""
    single = Single()
    peer = Peer(single, HERE)

    with usual_stack():
        single.node.admin.call(peer.conn, 5, rq.Admin(op, arguments))
        single.run()

    assert single.fatal is None
    assert single.client().call(rq.Sync("/")).code == 0


@pytest.mark.parametrize(
    "body",
    [
        [rq.MULTI, 1, 0, [[DEEP]]],
        [rq.MEMBER_CHANGE, {"action": DEEP, "id": 1}],
        [rq.MEMBER_CHANGE, {"action": "remove", "id": DEEP}],
        [rq.MEMBER_CHANGE, RECONFIGURE],
    ],
)
def test_values_that_python_cannot_take(body: list[Any]) -> None:
    """Too deep to print, too large to count: refused, by whichever node was asked."""
    peer = Peer(Single())

    send(peer, 1, body)

    assert peer.reply(1).code == BadArgumentsError.code


OPERATORS_REQUESTS = [
    rq.Admin(rq.MEMBER_CHANGE, {"action": "remove", "id": 1}),
    rq.Admin(rq.TRANSFER, {"to": 1}),
    rq.Admin(rq.SNAPSHOT, {}),
    rq.Admin(rq.LOG_TAIL, {"from": 1}),
]


@pytest.mark.parametrize("request_", OPERATORS_REQUESTS)
def test_what_no_acl_governs_is_the_super_user_s(request_: rq.Admin) -> None:
    """Wherever from, if there is one; else whoever sits at the machine may do it."""
    owned, free = Single(super_digest=digest_of("root:secret")), Single()
    root = Peer(owned)
    assert root.call(rq.Auth("digest", b"root:secret")).code == 0

    for stranger in (Peer(owned), Peer(owned, HERE), Peer(free)):
        assert stranger.call(request_).code == NoAuthError.code
    for operator in (root, Peer(free, HERE), Peer(free, "::ffff:127.0.0.1:4000")):
        assert operator.call(request_).code != NoAuthError.code


def test_who_has_no_session_and_asks_nothing_is_sent_away(monkeypatch: pytest.MonkeyPatch) -> None:
    """Not who asks now and then, watches, or waits for an answer, nor who has a session."""
    single = Single()
    idle, asking, watching, waiting = (Peer(single, HERE) for _ in range(4))
    session = single.client()
    watching.call(get("/", level=2, watch=True))
    monkeypatch.setattr(single.node.housekeeping, "take_snapshot", lambda _done: True)
    waiting.send(rq.Admin(rq.SNAPSHOT, {}))
    for _ in range(8):
        single.pass_ms(SESSIONLESS_IDLE_MS_MAX // 6)
        asking.call(rq.Admin(rq.STATUS, {}))
        session.call(rq.Ping())

    assert idle.link.received[-1].reason == "idle"
    assert idle.link.is_closed
    assert not any(peer.link.is_closed for peer in (asking, watching, waiting, session))


MANY_NAMES = [b"%d%s:p" % (number, b"u" * 500) for number in range(16)]
AUTH_16 = tuple(Acl(perms, "auth", "") for perms in range(1, 17))
"""In a few bytes all that MANY_NAMES prove, sixteen times."""


def test_a_small_request_that_stands_for_megabytes() -> None:
    """It is refused before it takes a number, and costs next to nothing."""
    client = Single().client()
    for credential in MANY_NAMES:
        assert client.call(rq.Auth("digest", credential)).code == 0
    creates = [rq.Create(f"/{number}", b"", AUTH_16, 0, 0) for number in range(1_000)]

    assert client.call(rq.Multi(tuple(creates))).code == TooLargeError.code
    client.seq -= 1
    assert client.call(rq.Create("/a", b"", AUTH_16[:1], 0, 0)).code == 0
