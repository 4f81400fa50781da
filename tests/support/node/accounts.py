"""Helpers for tests of users, roles and tokens on a hand-driven node."""

from __future__ import annotations

from coord.model import requests as rq
from coord.model.errors import AuthFailedError, NoAuthError
from tests.support.node.single import Peer

REQUIRED = {"auth_required": True}
ANN = b"ann:open sesame"
DENIED = NoAuthError.code
FAILED = AuthFailedError.code


def auth(credential):
    """An Auth request for b"user:password" or for a token, which is a str."""
    if isinstance(credential, str):
        return rq.Auth("token", credential.encode())
    return rq.Auth("digest", credential)


def logged_in(single, credential, address="198.51.100.7:4000"):
    """A client that pipelines its login and its handshake, as the library does."""
    peer = Peer(single, address)
    xids = peer.send(auth(credential), rq.Connect(0, b"", 10_000, 0, "test"))
    single.run()
    assert [peer.reply(xid).code for xid in xids] == [0, 0]
    return peer


def request(action, **arguments):
    """An account change."""
    return rq.Admin(rq.ACCOUNT_CHANGE, {"action": action, **arguments})


def change(peer, action, **arguments):
    """Make an account change; return the new token, if any."""
    reply = peer.call(request(action, **arguments))
    assert reply.code == 0, reply
    return reply.body[0]
