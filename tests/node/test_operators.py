"""Which addresses make a client an operator."""

from __future__ import annotations

import pytest

from coord.model import requests as rq
from coord.model.authorization import FIRST_USER, LOGIN_REQUIRED
from coord.model.causes import Cause
from coord.model.networks import LOCAL_SOCKET
from coord.model.operations import ADMIN, Caller
from tests.support.node.accounts import ANN, DENIED, REQUIRED, change, logged_in, request
from tests.support.node.single import Peer, Single

LOOPBACK = ("127.0.0.1:4000", "127.0.0.6:4000", "::1:4000", "::ffff:127.0.0.1:4000")
FOR_OPERATORS = [op for op, it in ADMIN.items() if it.caller in (Caller.OPERATOR, Caller.BACKUP)]
USERS = rq.Admin(rq.ACCOUNTS, {"kind": "users"})


@pytest.mark.parametrize("address", LOOPBACK)
def test_a_loopback_client_is_not_an_operator_if_trust_loopback_is_off(address):
    """Behind a sidecar proxy, every client would otherwise be able to take a backup and create
    users.
    """
    single = Single(trust_loopback=False)
    asked = [USERS, request("add_user", name="ann"), *(rq.Admin(op, {}) for op in FOR_OPERATORS)]

    assert {Peer(single, address).call(each).code for each in asked} == {DENIED}
    assert Peer(single, address).call(rq.Admin(rq.DIAGNOSTICS, {})).body[0]["security"] is None
    assert Peer(Single(), address).call(USERS).code == 0


@pytest.mark.slow
@pytest.mark.parametrize(
    "settings", [{}, {"trust_loopback": False}, {"auth_required": True}, {"super_digest": "a:b"}]
)
def test_a_client_on_the_local_socket_is_an_operator_unless_it_logs_in(settings):
    """No setting locks out the host's operator. After a login, the client has only that user's
    rights.
    """
    single = Single(**settings)
    operator = Peer(single, LOCAL_SOCKET)
    change(operator, "add_user", name="ann", password=ANN.decode().partition(":")[2])

    assert operator.call(rq.Connect(0, b"", 10_000, 0, "test")).code == 0
    assert logged_in(single, ANN, LOCAL_SOCKET).call(USERS).code == DENIED


def test_a_client_on_the_local_socket_has_no_login_deadline():
    """A backup can take longer than an anonymous client may stay connected."""
    single = Single(**REQUIRED)
    operator, anonymous = Peer(single, LOCAL_SOCKET), Peer(single)
    for _ in range(60):
        single.pass_ms(1_000)
        assert operator.call(USERS).code == 0
    assert not anonymous.conn.is_served


def test_the_login_required_error_explains_when_no_user_exists_yet():
    """In a new cluster with auth.required, advice to log in would be impossible to follow."""
    single = Single(**REQUIRED)

    def refusals():
        asked = USERS, rq.Connect(0, b"", 10_000, 0, "test")
        (status,) = Peer(single).call(rq.Admin(rq.STATUS, {})).body
        errors = [Peer(single).call(each).error() for each in asked]
        told = status["refusal"], status["refusal_cause"]
        return [told, *((str(it), it.cause) for it in errors)]

    assert all(FIRST_USER in text and cause == Cause.NO_USERS for text, cause in refusals())
    change(Peer(single, LOCAL_SOCKET), "add_user", name="ann")
    assert set(refusals()) == {(LOGIN_REQUIRED, Cause.LOGIN_REQUIRED)}
