"""Only new guesses count toward the login rate limit; credentials that were once valid do not."""

from __future__ import annotations

import pytest
from puresasl.client import SASLClient

from coord.model import requests as rq
from coord.model.errors import AuthFailedError, OverloadedError
from coord.model.kerberos import Step, UnverifiedTokenError, ticket_id
from coord.node.gateway.auth import throttle
from tests.support.node import zookeeper as zk
from tests.support.node.accounts import FAILED, change
from tests.support.node.single import Peer, Single
from tests.support.zookeeper import jute

MANY = throttle.PER_SOURCE.burst + 10
BUSY = OverloadedError.code


def der(tag, body):
    return bytes([tag, 0x82]) + len(body).to_bytes(2) + body


def token(ticket, authenticator=0):
    """A GSS-API token with the layout of a real one."""
    fields = [b"5", b"14", b"0", ticket.encode(), b"%d" % authenticator]
    request = der(0x30, b"".join(der(0xA0 + at, field) for at, field in enumerate(fields)))
    return der(0x60, bytes.fromhex("06092a864886f7120102020100") + der(0x6E, request))


class Acceptor:
    def accept(self, data):
        if b"expired" in data:
            raise AuthFailedError("expired ticket")
        for name in ("orders", "retired", "ann"):
            if name.encode() in data:
                return Step(name=name)
        raise UnverifiedTokenError("the token cannot be verified")


@pytest.fixture
def single(hashes):
    """The user orders logs in with Kerberos, and ann with a password."""
    made = Single(kerberos=Acceptor(), kerberos_require_account=True)
    operate(made, "add_user", name="orders")
    operate(made, "add_user", name="ann", password="old", sasl=True)
    return made


def operate(single, action, **arguments):
    change(Peer(single, "127.0.0.1:1"), action, **arguments)


def kerberos(single, data):
    return Peer(single).call(rq.Auth("kerberos", data)).code


def sasl(single, password):
    """The reply's code, or None if the connection was closed because of the rate limit."""
    peer = zk.zoo(single)
    client = SASLClient("zk-sasl-md5", "zookeeper", "DIGEST-MD5", username="ann", password=password)
    challenge = peer.ok(zk.Request(102, jute.buffer(b""))).reader().buffer()
    (xid,) = peer.send(zk.Request(102, jute.buffer(client.process(challenge))))
    reply = peer.reply(xid)
    return reply and reply.err


@pytest.mark.parametrize("ticket", ["retired", "ann", "expired"])
def test_rejected_genuine_tickets_do_not_count_towards_the_rate_limit(single, ticket):
    """Otherwise the workers of a deleted user would lock out the other services on their host."""
    assert {kerberos(single, token(f"{ticket} {n}")) for n in range(MANY)} == {FAILED}
    assert kerberos(single, token("orders")) == 0


def test_a_ticket_for_an_old_key_counts_once(single):
    """Clients resend the ticket until it expires, each time with a new authenticator."""
    assert {kerberos(single, token("old key", n)) for n in range(MANY)} == {FAILED}
    assert kerberos(single, token("orders")) == 0


def test_forged_tickets_are_limited_without_blocking_passwords(single):
    """Above the limit, a right guess must look like a wrong one."""
    codes = [kerberos(single, token(f"forged {n}")) for n in range(MANY)]

    assert codes.count(FAILED) == throttle.PER_SOURCE.burst
    assert kerberos(single, token("orders")) == BUSY
    assert Peer(single).call(rq.Auth("digest", b"ann:old")).code == 0


def test_wrong_passwords_do_not_block_tickets(single):
    """A Kerberos login has no user name that could exempt it from the limit of its address."""
    for n in range(MANY):
        operate(single, "add_user", name=f"user{n}")
    codes = [Peer(single).call(rq.Auth("digest", b"user%d:x" % n)).code for n in range(MANY)]

    assert (codes[-1], kerberos(single, token("orders"))) == (BUSY, 0)


def test_any_change_outside_the_authenticator_changes_the_ticket_id():
    """An attacker who could vary the ticket under one id would avoid the rate limit."""
    data = token("ticket")
    start, end = data.index(b"\xa0"), data.index(b"\xa4")
    changed = [
        data[:at] + bytes([value]) + data[at + 1 :]
        for at in range(start, end)
        for value in range(256)
        if value != data[at]
    ]
    changed += [data[:size] for size in range(end)]

    assert ticket_id(data) not in set(map(ticket_id, changed))


@pytest.mark.parametrize("is_deleted", [False, True])
def test_a_former_sasl_password_does_not_count_towards_the_rate_limit(single, is_deleted):
    """Otherwise, during a password change, old workers would lock out the new ones on
    their host.
    """
    if is_deleted:
        operate(single, "delete_user", name="ann")
        operate(single, "add_user", name="ann", password="new", sasl=True)
    else:
        operate(single, "update_user", name="ann", password="new")

    assert {sasl(single, "old") for _ in range(MANY)} == {FAILED}
    assert sasl(single, "new") == 0
    guesses = [sasl(single, f"guess {n}") for n in range(throttle.PER_USER.burst + 1)]
    assert guesses == [FAILED] * throttle.PER_USER.burst + [None]
