"""Malformed, unauthorized or idle clients, with or without a session, do not harm the server."""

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
"""A loopback address, whose clients are operators if no superuser is configured."""
RECONFIGURE = {
    "action": "reconfigure",
    "joining": [[float("inf"), True]],
    "leaving": [],
    "keep": True,
}


def send(peer: Peer, xid: int, body: list[Any]) -> None:
    """Feed one frame to the server as if from the socket. A protocol error ends the connection."""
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
def test_arbitrary_malformed_requests_do_not_crash_the_server(
    bodies: list[list[Any]], has_session: bool
) -> None:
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
def test_arbitrary_admin_arguments_do_not_crash_the_leader(
    op: int, arguments: dict[str, Any]
) -> None:
    """Other servers forward admin calls without validating their arguments."""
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
def test_deeply_nested_or_infinite_values_are_rejected_as_bad_arguments(body: list[Any]) -> None:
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
def test_operator_requests_need_the_superuser_or_loopback_if_none_is_configured(
    request_: rq.Admin,
) -> None:
    owned, free = Single(super_digest=digest_of("root:secret")), Single()
    root = Peer(owned)
    assert root.call(rq.Auth("digest", b"root:secret")).code == 0

    for stranger in (Peer(owned), Peer(owned, HERE), Peer(free)):
        assert stranger.call(request_).code == NoAuthError.code
    for operator in (root, Peer(free, HERE), Peer(free, "::ffff:127.0.0.1:4000")):
        assert operator.call(request_).code != NoAuthError.code


def test_an_idle_connection_without_a_session_is_closed(monkeypatch: pytest.MonkeyPatch) -> None:
    """A connection stays open if it sends requests, has a watch, awaits a reply or has a
    session.
    """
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
"""A short ACL that expands to all the identities of MANY_NAMES, sixteen times."""


def test_a_small_request_whose_auth_acls_expand_to_megabytes_is_rejected() -> None:
    """The rejected request does not consume a sequence number."""
    client = Single().client()
    for credential in MANY_NAMES:
        assert client.call(rq.Auth("digest", credential)).code == 0
    creates = [rq.Create(f"/{number}", b"", AUTH_16, 0, 0) for number in range(1_000)]

    assert client.call(rq.Multi(tuple(creates))).code == TooLargeError.code
    client.seq -= 1
    assert client.call(rq.Create("/a", b"", AUTH_16[:1], 0, 0)).code == 0
