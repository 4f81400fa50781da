"""The checkers reject histories in which accounts, logins or roles behave wrongly."""

from __future__ import annotations

import msgpack
import pytest

from jepsen_lite.replay.codes import NO_AUTH, NO_NODE, NODE_EXISTS
from tests.system.sim.accounts_model import ACCESS, password_key
from tests.system.sim.checkers import accounts, revision_order
from tests.system.sim.checkers.accounts import AUTH_FAILED
from tests.system.sim.handmade import Handmade
from tests.system.sim.history import AccountRequest, Login, SessionLife
from tests.system.sim.naming import names_in

ANN = (("sasl", "ann"), ("proof", "password:2"))


def _user(password, version):
    return (["staff"], [b"salt", password_key(password, b"salt")], version)


def _login(made, password, code=0):
    index = made.model.index
    login = Login("c1", "digest", f"ann:{password}", index, code, index, made.now_us)
    made.history.logins.append(login)
    return login


def _change(made, key, record, **arguments):
    return made.change_accounts(arguments, [(b"accounts/" + key, msgpack.packb(record))])


@pytest.fixture
def made():
    """A valid history in which the user ann has write access to /a and has written to it."""
    made = Handmade()
    made.history.sessions[made.open_session()] = SessionLife(made.session, 10_000)
    made.create("/a")
    made.create("/b")
    grants = [["/a", "write"]]
    _change(
        made, b"role/staff", {"/a": ACCESS["write"]}, action="add_role", role="staff", grants=grants
    )
    ann = {"name": "ann", "password": "one", "add_roles": ["staff"]}
    _change(made, b"user/ann", _user(b"one", 2), action="add_user", **ann)
    made.who = ANN
    made.set("/a", b"x").logins = (_login(made, "one"),)
    assert _found(made) == ()
    return made


def _found(made):
    made.history.replay = None
    return names_in(accounts.check(made.history) + revision_order.check(made.history))


def _new_password(made):
    return _change(
        made, b"user/ann", _user(b"two", 3), action="update_user", name="ann", password="two"
    )


def test_checker_rejects_a_logged_password_that_differs_from_the_request(made):
    made.history.account_requests[-1].arguments["password"] = "other"

    assert _found(made) == ("accounts/unasked", "accounts/lost")


def test_checker_rejects_two_log_entries_for_one_account_request(made):
    """This holds even if the second entry changes nothing."""
    grant = {"action": "grant", "role": "staff", "path": "/a", "access": "write"}
    for _ in range(2):
        request = _change(made, b"role/staff", {"/a": ACCESS["write"]}, **grant)
        request.code = None
    assert _found(made) == ()

    made.history.account_requests.pop()

    assert _found(made) == ("accounts/unasked",)


def test_checker_reports_a_change_acknowledged_before_it_is_applied_as_lost(made):
    request = _new_password(made)
    request.complete_us = request.invoke_us

    assert "accounts/lost" in _found(made)


@pytest.mark.parametrize(
    ("arguments", "right", "wrong"),
    [
        ({"action": "add_user", "name": "ann"}, (NODE_EXISTS, ()), (NO_NODE, ())),
        ({"kind": "users"}, (0, ([{"name": "ann", "roles": ["staff"]}],)), (0, ([],))),
    ],
)
def test_checker_rejects_a_stale_reply_to_an_account_request(made, arguments, right, wrong):
    """The reply to an account request, such as a list of users or the error that a user exists,
    must reflect every change that completed before the request."""
    request = AccountRequest(arguments, made.now_us, made.now_us + 1, *right)
    made.history.account_requests.append(request)
    assert _found(made) == ()

    request.code, request.body = wrong

    assert _found(made) == ("accounts/answer",)


@pytest.mark.parametrize(
    ("password", "code", "is_right"),
    [("two", 0, True), ("one", AUTH_FAILED, True), ("one", 0, False), ("two", AUTH_FAILED, False)],
)
def test_only_the_current_password_logs_in(made, password, code, is_right):
    """After a password change, the old password must be refused and the new one accepted."""
    _new_password(made)
    _login(made, password, code)

    assert _found(made) == (() if is_right else ("accounts/login",))


def test_checker_rejects_a_write_logged_without_the_identity_of_its_client(made):
    """The user's roles would not restrict such a write."""
    made.who = None
    made.set("/b", b"x").logins = (made.history.logins[0],)

    assert _found(made) == ("accounts/identity",)


@pytest.mark.parametrize(("path", "is_revoked"), [("/b", False), ("/a", True)])
def test_roles_restrict_reads_and_writes(made, path, is_revoked):
    """Reads and writes must be refused outside a user's grants. They must be refused on every path
    if the user's password has changed since the client logged in."""
    if is_revoked:
        _new_password(made)
    write, read = made.set(path, b"y"), made.get(path)
    write.logins = read.logins = (made.history.logins[0],)
    assert write.code == NO_AUTH

    write.code = 0

    assert _found(made) == ("revision_order/read", "revision_order/answer")
