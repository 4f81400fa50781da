"""SASL DIGEST-MD5 against pure-sasl, and responses that must be refused."""

from __future__ import annotations

import pytest
from puresasl.client import SASLClient

from coord.model.errors import AuthFailedError
from coord.protocol.zookeeper import sasl
from coord.protocol.zookeeper.server import ZooKeeperCodec
from tests.support.zookeeper import jute

NONCE = b"0123abcd"


def _exchange(user, password):
    client = SASLClient("zk-sasl-md5", "zookeeper", "DIGEST-MD5", username=user, password=password)
    return client, client.process(sasl.challenge(b"", NONCE))


@pytest.mark.parametrize(("user", "password"), [("bob", "secret"), ('b"o,b\\', "é"), ("ü", "密")])
def test_both_sides_prove_the_password(user, password):
    """The client accepts the server's proof; another password does not pass."""
    client, token = _exchange(user, password)
    response = sasl.parse_response(token, NONCE)
    (secret,) = [x for x in sasl.password_hashes(user, password) if sasl.is_proven(response, x)]
    client.process(sasl.server_proof(response, secret))
    assert (response.user, client.complete) == (user, True)
    assert not any(sasl.is_proven(response, x) for x in sasl.password_hashes(user, "other"))


@pytest.mark.parametrize(
    ("old", "new", "reason"),
    [
        (NONCE, b"replayed", "does not answer this connection's challenge"),
        (b"nc=00000001", b"nc=00000002", "does not answer this connection's challenge"),
        (b"qop=auth", b"qop=auth-conf", "use TLS"),
        (b'realm="zk', b'realm="other', "realm must be zk-sasl-md5"),
        (b"qop=auth", b'authzid="admin"', "must equal the user name"),
        (b"qop=auth", b'username="admin"', "malformed"),
        (b"qop=auth", b'qop="auth', "malformed"),
        (b"cnonce", b"other", "has no cnonce"),
        (b"qop=auth", b"x=" + b"y" * 4_096, "longer than 4096 bytes"),
    ],
)
def test_an_invalid_response_is_rejected_with_a_specific_reason(old, new, reason):
    with pytest.raises(AuthFailedError, match=reason):
        sasl.parse_response(_exchange("bob", "secret")[1].replace(old, new), NONCE)


def test_gssapi_is_recognized_and_plain_is_rejected_by_the_first_token():
    assert sasl.is_gssapi(b"\x60\x82\x02")
    assert not sasl.is_gssapi(b"")
    with pytest.raises(AuthFailedError, match="unsupported SASL"):
        sasl.challenge(b"\0bob\0secret", NONCE)


@pytest.mark.parametrize("record", [jute.buffer(b""), b"\0"])
def test_a_sasl_error_reply_includes_a_null_token(record):
    """Without the field, the Java client would loop on ConnectionLoss instead of failing."""
    codec = ZooKeeperCodec()
    token = codec.feed(jute.handshake() + jute.request(5, 102, record))[1][0]
    expected = jute.frame(jute.i32(5) + jute.i64(0) + jute.i32(-115) + b"\xff\xff\xff\xff")
    assert codec.error(token, 9, AuthFailedError("no")) == expected
