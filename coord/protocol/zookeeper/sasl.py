"""The server's side of SASL DIGEST-MD5 (RFC 2831), as ZooKeeper's clients use it. No I/O.

    client                                  server
    empty token                       →
                                      ←     challenge: realm, nonce
    response: user, nonces, proof     →
                                      ←     rspauth: the server's proof

Only authentication is offered (``qop=auth``): ZooKeeper's clients implement no security layer.
"""

from __future__ import annotations

import hashlib
import hmac
import re
from typing import Final, NamedTuple

from coord.model.errors import AuthFailedError

REALM: Final = b"zk-sasl-md5"
"""The realm, which equals the server name that ZooKeeper's clients hard-code."""
TOKEN_BYTES_MAX: Final = 4_096
"""The size limit of a response (RFC 2831, section 2.1.2)."""

_FIRST_USE: Final = b"00000001"
_REQUIRED: Final = (b"username", b"nonce", b"cnonce", b"nc", b"digest-uri", b"response")
_GSSAPI_TAG: Final = b"\x60"
"""The first byte of a GSS-API initial context token (RFC 2743, section 3.1)."""
_DIRECTIVE: Final = re.compile(
    rb'[\s,]*+([\w-]++)\s*+=\s*+(?:"((?:[^"\\]|\\.)*+)"|([^\s",]*+))\s*+(?:,[\s,]*+|\Z)', re.DOTALL
)
_ESCAPED: Final = re.compile(rb"\\(.)", re.DOTALL)


class Response(NamedTuple):
    """A client's answer to the challenge."""

    user: str
    nonce: bytes
    cnonce: bytes
    uri: bytes
    authzid: bytes | None
    proof: bytes


def password_hashes(user: str, password: str) -> tuple[bytes, ...]:
    """Return the one or two MD5 hashes that a server stores to verify this password.

    The RFC encodes the name and the password as ISO 8859-1 where possible. Java does so, but the
    pure-sasl library uses UTF-8. Text such as "é" therefore has two hashes.
    """
    forms = [(user.encode(), password.encode()), (_narrowed(user), _narrowed(password))]
    return tuple(_md5(name, REALM, word) for name, word in dict.fromkeys(forms))


def _narrowed(text: str) -> bytes:
    try:
        return text.encode("latin-1")
    except UnicodeEncodeError:
        return text.encode()


def is_gssapi(first_token: bytes) -> bool:
    return first_token.startswith(_GSSAPI_TAG)


def challenge(first_token: bytes, nonce: bytes) -> bytes:
    """Answer a client's first token. Raises AuthFailedError if the token is not DIGEST-MD5.

    ZooKeeper's protocol does not name the mechanism. A DIGEST-MD5 client's first token is either
    empty or an attempt to reuse an earlier nonce. Both get a new challenge (RFC 2831, section
    2.2.2).
    """
    if first_token and not _DIRECTIVE.match(first_token[:TOKEN_BYTES_MAX]):
        raise AuthFailedError("unsupported SASL mechanism; use DIGEST-MD5 or GSSAPI")
    return b'realm="%b",nonce="%b",qop="auth",charset=utf-8,algorithm=md5-sess' % (REALM, nonce)


def parse_response(token: bytes, nonce: bytes) -> Response:
    """Decode the answer to the challenge that carried ``nonce``. Raises AuthFailedError."""
    found = _directives(token)
    for name in _REQUIRED:
        if name not in found:
            raise AuthFailedError(f"the SASL response has no {name.decode()}")
    if found[b"nonce"] != nonce or found[b"nc"] != _FIRST_USE:
        raise AuthFailedError("the SASL response does not answer this connection's challenge")
    if found.get(b"realm") != REALM:
        raise AuthFailedError(f"the SASL realm must be {REALM.decode()}")
    if found.get(b"qop", b"auth") != b"auth":
        raise AuthFailedError("SASL integrity and privacy layers are not supported; use TLS")
    user, authzid = _text(found[b"username"]), found.get(b"authzid")
    if authzid and _text(authzid) != user:
        raise AuthFailedError("the SASL authorization id must equal the user name")
    return Response(
        user, nonce, found[b"cnonce"], found[b"digest-uri"], authzid, found[b"response"]
    )


def is_proven(response: Response, secret: bytes) -> bool:
    """Whether the client knows the password. ``secret`` is MD5(user:realm:password)."""
    return hmac.compare_digest(response.proof, _proof(response, secret, b"AUTHENTICATE"))


def server_proof(response: Response, secret: bytes) -> bytes:
    """The last token, which shows the client that the server knows the secret too."""
    return b"rspauth=" + _proof(response, secret, b"")


def _directives(token: bytes) -> dict[bytes, bytes]:
    if len(token) > TOKEN_BYTES_MAX:
        raise AuthFailedError(f"the SASL response is longer than {TOKEN_BYTES_MAX} bytes")
    found: dict[bytes, bytes] = {}
    at = 0
    while at < len(token):
        match = _DIRECTIVE.match(token, at)
        if match is None or match[1].lower() in found:
            raise AuthFailedError(f"the SASL response is malformed at byte {at}")
        quoted = match[2]
        found[match[1].lower()] = match[3] if quoted is None else _ESCAPED.sub(rb"\1", quoted)
        at = match.end()
    return found


def _text(raw: bytes) -> str:
    """Try UTF-8 before Latin-1, because pure-sasl sends UTF-8 without declaring that charset."""
    try:
        return raw.decode()
    except UnicodeDecodeError:
        return raw.decode("latin-1")


def _proof(response: Response, secret: bytes, method: bytes) -> bytes:
    """Compute the response value of RFC 2831, section 2.1.2.1."""
    _, nonce, cnonce, uri, authzid, _ = response
    a1 = _md5(secret, nonce, cnonce, *(() if authzid is None else (authzid,))).hex().encode()
    a2 = _md5(method, uri).hex().encode()
    return _md5(a1, nonce, _FIRST_USE, cnonce, b"auth", a2).hex().encode()


def _md5(*parts: bytes) -> bytes:
    return hashlib.md5(b":".join(parts), usedforsecurity=False).digest()
