"""Thousands of logins, or a change of their accounts, are handled in bounded steps."""

from __future__ import annotations

import pytest

from coord.model import account_changes, commands, passwords
from coord.model import requests as rq
from coord.model.accounts import Accounts, Token, User, edit
from coord.model.acl import READ
from coord.model.authorization import role_allows
from coord.model.errors import BadArgumentsError
from tests.support.node.accounts import ANN, DENIED, FAILED, auth, change, logged_in, request
from tests.support.node.single import Peer, get, put
from tests.support.node.stepping import ONE_STEP, growth, iterate

CROWD = 200
WATCH = rq.Watch("/t/app", 2, True, None)


def _crowd(single, credential):
    peers = [Peer(single) for _ in range(CROWD)]
    for peer in peers:
        peer.send(auth(credential), rq.Connect(0, b"", 60_000, 0, "test"))
    single.run()
    assert [peer.call(WATCH).code for peer in peers] == [0] * CROWD
    single.hands.step_ms = ONE_STEP
    return peers


@pytest.fixture
def reviewed(world, monkeypatch):
    """The connections that have been checked for a revocation."""
    logins, seen = world.single.node.gateway.logins, []
    revoked = logins.revoked
    monkeypatch.setattr(logins, "revoked", lambda it: seen.extend(dict(it)) or revoked(it))
    return seen


@pytest.mark.slow
@pytest.mark.parametrize(("password", "code"), [(ANN, 0), (b"ann:outdated", FAILED)])
def test_logins_that_wait_for_the_same_password_hash_are_answered_in_slices(world, password, code):
    """Otherwise a restarted server would answer all of them in one step when the hash is ready."""
    single = world.single
    peers = [Peer(single) for _ in range(1_000)]
    for peer in peers:
        peer.send(auth(password))

    single.hands.step_ms = ONE_STEP
    largest = max(growth(single, single.node.gateway.logins.outcomes.total))

    assert 0 < largest < 100
    assert [peer.reply(1).code for peer in peers] == [code] * 1_000


@pytest.mark.uncompiled
def test_an_account_change_rechecks_only_the_affected_connections(world, reviewed):
    single, other = world.single, change(world.root, "create_token", name="ann")
    _crowd(single, world.token)
    peer = logged_in(single, other)

    change(world.root, "create_token", name="ann")
    change(world.root, "add_role", role="unused", grants=[["/other", "read"]])
    change(world.root, "add_user", name="bob")
    change(world.root, "revoke_token", id=passwords.token_id(other.encode()))

    assert reviewed == [peer.conn]
    assert peer.link.is_closed


@pytest.mark.uncompiled
def test_a_new_grant_reaches_many_connections_in_steps_and_no_read_uses_old_grants(world, reviewed):
    """The last connection reads as soon as the change is acknowledged, before the step that updates
    it.
    """
    single, peers = world.single, _crowd(world.single, world.token)
    assert peers[-1].call(get("/other")).code == DENIED
    (xid,) = world.root.send(request("grant", role="app", access="read", path="/other"))
    while world.root.reply(xid) is None:
        assert iterate(single)
    assert peers[-1].conn not in reviewed
    (read,) = peers[-1].send(get("/other"))

    assert 0 < max(growth(single, reviewed.__len__)) < CROWD // 4
    assert peers[-1].reply(read).code == 0
    assert world.root.call(put("/t/app/k", b"later")).code == 0
    assert all("later" in repr(peer.link.received) for peer in peers)


@pytest.mark.parametrize(
    ("action", "arguments"),
    [("delete_user", {"name": "ann"}), ("revoke", {"role": "app", "path": "/t/app"})],
)
def test_many_revoked_connections_are_closed_in_steps_and_get_no_later_event(
    world, action, arguments
):
    """This includes a write that is applied in the same batch as the revocation."""
    single, peers = world.single, _crowd(world.single, world.token)
    world.root.send(request(action, **arguments))
    while not single.node.account_admin.unapplied():
        single.hands.soon.popleft()()
    (xid,) = world.root.send(put("/t/app/k", b"later"))

    assert max(growth(single, lambda: sum(it.link.is_closed for it in peers))) < CROWD
    assert world.root.reply(xid).code == 0
    assert list(single.node.gateway.connections) == [world.root.conn]
    for peer in peers:
        assert peer.link.is_closed
        assert peer.link.received[-1].reason == "revoked"
        assert "later" not in repr(peer.link.received)


@pytest.mark.parametrize("step_ms", [0, ONE_STEP])
def test_a_revoked_administrator_has_no_rights_while_its_connection_awaits_the_recheck(
    world, step_ms
):
    """Its next account change waits for the recheck, which closes the connection. HTTP handlers,
    which can read ``identities_here`` at any time, do not see the old grants either.
    """
    single = world.single
    change(world.root, "update_user", name="ann", add_roles=["admin"])
    peers = _crowd(single, world.token)
    single.hands.step_ms = step_ms
    world.root.send(request("update_user", name="ann", remove_roles=["admin"]))
    (xid,) = peers[-1].send(request("add_user", name="eve", add_roles=["admin"]))
    while "admin" in single.store.machine.accounts.users["ann"].roles:
        if single.hands.soon:
            single.hands.soon.popleft()()
        else:
            assert iterate(single)

    assert peers[-2].conn.is_served
    assert not role_allows("/other", READ, peers[-2].conn.identities_here)
    single.run()
    assert "eve" not in single.store.machine.accounts.users
    assert peers[-1].link.received[-1].reason == "revoked"
    assert peers[-1].reply(xid) is None


def test_the_queued_change_of_a_revoked_administrator_is_denied(world):
    """With few connections, the recheck happens in the step that applies the revocation."""
    change(world.root, "update_user", name="ann", add_roles=["admin"])
    ann = logged_in(world.single, world.token)
    world.root.send(request("update_user", name="ann", remove_roles=["admin"]))

    assert ann.call(request("add_user", name="eve", add_roles=["admin"])).code == DENIED
    assert "eve" not in world.single.store.machine.accounts.users


def test_a_revoked_connection_gets_the_reply_to_an_earlier_write_before_it_is_closed(world):
    """The write is applied in the same batch as the revocation."""
    single, peers = world.single, _crowd(world.single, world.token)
    world.root.send(request("delete_user", name="ann"))
    (xid,) = peers[-1].send(put("/t/app/k", b"earlier"))
    single.run()

    assert peers[-1].reply(xid).code == 0
    assert peers[-1].link.is_closed


def test_many_connections_with_an_expired_token_are_closed_in_steps(world):
    """Connections that are waiting to be closed get no replies."""
    single = world.single
    peers = _crowd(single, change(world.root, "create_token", name="ann", ttl_ms=5_000))
    single.hands.now_ms += 5_000
    single.node.gateway.logins.expire()
    (xid,) = peers[-1].send(get("/t/app/k"))

    assert sum(peer.link.is_closed for peer in peers) < CROWD // 4
    single.run()
    assert all(peer.link.is_closed for peer in peers)
    assert peers[-1].reply(xid) is None


def test_a_credential_from_a_snapshot_can_be_revoked_by_the_next_entry(world):
    """The accounts before the snapshot and after the revocation are equal, so comparing them would
    miss the revocation.
    """
    single, machine = world.single, world.single.store.machine
    token = passwords.new_token(bytes(passwords.TOKEN_RANDOM_BYTES))
    key, (known,) = passwords.token_id(token.encode()), machine.accounts.tokens.values()
    record = known._replace(hash=passwords.token_hash(token.encode()))
    machine.accounts = machine.accounts.edited([edit("token", key, record)])
    peer = Peer(single)
    assert peer.call(auth(token)).code == 0

    change(world.root, "revoke_token", id=key)

    assert peer.link.is_closed


def test_tokens_are_listed_in_pages_by_user(world):
    change(world.root, "add_user", name="bob")
    for name in ("ann", "bob") * 60:
        change(world.root, "create_token", name=name)

    def listed():
        found, more = [], True
        while more:
            arguments = {"kind": "tokens", "name": "bob", "after": found[-1] if found else ""}
            page, more = world.root.call(rq.Admin(rq.ACCOUNTS, arguments)).body
            found += [it["id"] for it in page]
        return found

    assert len(listed()) == 60
    change(world.root, "create_token", name="bob")
    tokens = world.single.store.machine.accounts.tokens
    assert listed() == sorted(key for key in tokens if tokens[key].user == "bob")


def _tokens(user, count):
    return [edit("token", f"{user}{at}", Token(user, b"", 0, 0, "")) for at in range(count)]


@pytest.fixture
def made(world, monkeypatch):
    """Give the user ann 5,000 more tokens, and return a list of the edits made from now on."""
    machine, seen = world.single.store.machine, []
    machine.accounts = machine.accounts.edited(_tokens("ann", 5_000))
    world.single.hands.step_ms = ONE_STEP
    monkeypatch.setattr(account_changes, "edit", lambda *it: seen.append(it) or edit(*it))
    return seen


def test_a_user_with_many_tokens_is_deleted_in_steps(world, made):
    """A change that arrives meanwhile waits until the deletion is complete."""
    single = world.single
    xids = world.root.send(request("delete_user", name="ann"), request("add_user", name="ann"))

    assert max(growth(single, made.__len__)) < 2_500
    assert len(made) == 5_002  # The deletions of the user and its tokens.
    assert [world.root.reply(xid).code for xid in xids] == [0, 0]
    assert not single.store.machine.accounts.tokens
    assert single.store.machine.accounts.users["ann"] == User()


def test_a_change_is_authorized_again_if_the_accounts_change_between_its_steps(world, made):
    """The requesting user loses the admin role through another server."""
    single, machine = world.single, world.single.store.machine
    change(world.root, "add_user", name="bob", add_roles=["admin"])
    bob = logged_in(single, change(world.root, "create_token", name="bob"))
    made.clear()
    bob.send(request("delete_user", name="ann"))
    while not made:
        assert iterate(single)
    assert not single.node.account_admin.unapplied()

    edits = [edit("user", "bob", User())]
    single.node.forwarder.forward(commands.edit_accounts(b"", machine.accounts.version, edits))
    single.run()

    assert bob.link.is_closed
    assert "ann" in machine.accounts.users


def test_the_check_that_an_administrator_remains_runs_in_steps():
    """Only the final edit removes the administrator's last token."""
    accounts = Accounts().edited([edit("user", "ann", User(("admin",))), *_tokens("ann", 2_500)])
    edits = [edit("token", key, None) for key in accounts.tokens]
    asked = account_changes.Change({})

    assert len(list(account_changes.require_administrator(accounts, edits[:-1], asked))) > 2
    with pytest.raises(BadArgumentsError):
        list(account_changes.require_administrator(accounts, edits, asked))


def test_changes_since_lists_a_deleted_user_but_not_its_tokens():
    """The revoked token of an unchanged user is still listed."""
    users = [edit("user", name, User()) for name in ("ann", "bob")]
    old = Accounts().edited([*users, *_tokens("ann", 3), *_tokens("bob", 2)])
    gone = [edit("token", key, None) for key in ("ann0", "ann1", "ann2", "bob1")]

    new = old.edited([edit("user", "ann", None), *gone])

    assert new.changes_since(old) == {"ann", "token:bob1"}


def test_only_the_grants_of_edited_roles_are_compared():
    """A role that is rewritten with the same grants has not changed."""
    compared = []

    class Grants(dict):
        def __ne__(self, other):
            compared.append(dict(self))
            return super().__ne__(other)

    old = Accounts().edited([edit("user", name, User(roles=(name,))) for name in "abc"])
    old.roles |= {name: Grants({f"/{name}": 1}) for name in "abc"}
    new = old.edited([])
    new.roles |= {"a": Grants({"/a": 1}), "b": Grants({"/b": 3})}

    assert new.changes_since(old) == {"b"}
    assert compared == [{"/a": 1}, {"/b": 3}]
