"""An unapplied change of the accounts holds up the clients that it concerns, and no others."""

from __future__ import annotations

import pytest

from coord.model.passwords import token_id
from coord.node.gateway.identity import digest_of
from tests.node.accounts import change, logged_in, request
from tests.node.gateway.test_early_replies import LINEARIZABLE, Stalled
from tests.node.single import Peer, create, get, put

pytestmark = pytest.mark.usefixtures("hashes")

ANN = {"password", "token", "certificate"}


def with_certificate(single, subject):
    """A client that has presented a certificate."""
    peer = Peer(single)
    single.node.logins.certificate(peer.conn, subject)
    assert peer.connect().code == 0
    return peer


def cluster():
    """A server, its clients by name, and the token of the user ann."""
    single = Stalled(super_digest=digest_of("root:toor"))
    single.other = logged_in(single, b"root:toor")
    for name in ("ann", "bob"):
        change(single.other, "add_role", role=f"{name}s", grants=[["/app", "write"]])
        user = {"name": name, "password": "secret", "certificate": f"CN={name}"}
        change(single.other, "add_user", add_roles=[f"{name}s"], **user)
    token = change(single.other, "create_token", name="ann")
    peers = {
        "password": logged_in(single, b"ann:secret"),
        "token": logged_in(single, token),
        "certificate": with_certificate(single, "CN=ann"),
        "digest": logged_in(single, b"cy:secret"),
        "stranger": with_certificate(single, "CN=cy"),
        "bob": logged_in(single, b"bob:secret"),
        "anonymous": single.client(),
    }
    for name in peers:
        single.other.call(create(f"/app/{name}"))
    return single, peers, token


@pytest.mark.parametrize("is_write", [True, False])
@pytest.mark.parametrize(
    ("action", "arguments", "held"),
    [
        ("delete_user", {"name": "ann"}, ANN),
        ("update_user", {"name": "ann", "remove_roles": ["anns"]}, ANN),
        ("revoke", {"role": "anns", "path": "/app"}, ANN),
        ("revoke_token", {}, {"token"}),
        ("create_token", {"name": "ann"}, set()),
        ("add_user", {"name": "cy"}, {"digest"}),
        ("add_user", {"name": "dee", "certificate": "CN=cy"}, {"stranger"}),
    ],
)
def test_only_affected_clients_wait(action, arguments, held, is_write):
    """A request that follows a revocation never succeeds."""
    single, peers, token = cluster()
    single.stall(request(action, **arguments or {"id": token_id(token.encode())}))
    asked = {}
    for name, peer in peers.items():
        path = f"/app/{name}"
        asked[name] = single.ask(peer, put(path, b"new") if is_write else get(path, LINEARIZABLE))

    assert {name for name, (reply, _) in asked.items() if reply is None} == held
    assert all(reply.code == 0 for reply, _ in asked.values() if reply is not None)
    single.resume()
    for name in held & ANN:
        reply = peers[name].reply(asked[name][1])
        assert reply is None or reply.code != 0
        assert single.other.call(get(f"/app/{name}")).body[0] != b"new"


def test_a_revoked_write_is_not_shown_to_another_client():
    """The reader waits for the write's real result."""
    single, peers, _ = cluster()
    single.stall(request("delete_user", name="ann"))
    single.ask(peers["token"], put("/app/key", b"new"))
    reply, xid = single.ask(peers["bob"], get("/app/key", LINEARIZABLE))
    assert reply is None
    single.resume()
    assert peers["bob"].reply(xid).body[0] != b"new"


@pytest.mark.parametrize("writes_first", [False, True])
def test_a_waiting_read_of_a_revoked_client_is_not_served(writes_first):
    """The batch with the revocation also contains a later write."""
    single, peers, _ = cluster()
    single.stall(request("add_user", name="cy"))
    assert single.ask(peers["bob"], put("/app/key", b"new"))[0].code == 0
    if writes_first:
        single.ask(peers["digest"], put("/app/digest", b""))
    _, xid = single.ask(peers["digest"], get("/app/key"))
    single.resume()
    assert peers["digest"].reply(xid) is None
