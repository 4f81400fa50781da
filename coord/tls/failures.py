"""Names the cause of a failed TLS handshake, for either end of the connection."""

from __future__ import annotations

import ssl
from typing import Final

HANDSHAKE_RECORD: Final = b"\x16"
"""The first byte of a TLS client hello, unless the hello has the obsolete SSLv2 format. None of
coord's plaintext protocols starts with it."""
TLS_REQUIRED: Final = b"\x15\x03\x03\x00\x02\x02\x46"
"""A fatal protocol_version alert. If the client port or peer port requires TLS, this is its reply
to an unencrypted binary protocol."""
CERTIFICATE_REVOKED: Final = b"\x15\x03\x03\x00\x02\x02\x2c"
"""A certificate_revoked alert. OpenSSL cannot send one after the handshake, so the server sends it
in plaintext after close_notify. Clients that do not look for it there ignore it (RFC 8446, section
6.1)."""
TLS_NOT_ENABLED: Final = b"TLS is not enabled on this port\n"
"""The reply to TLS on a plaintext client or peer port."""

_UNKNOWN_CA: Final = ("unknown_ca", "the {other}'s certificate is signed by an unknown CA")
_WRONG_NAME: Final = ("wrong_name", "the {other}'s certificate has the wrong name: {detail}")
_VERIFY_CODES: Final = {
    2: _UNKNOWN_CA,
    7: _UNKNOWN_CA,
    9: ("expired", "the {other}'s certificate is not valid yet; check both clocks"),
    10: ("expired", "the {other}'s certificate or its CA has expired"),
    18: _UNKNOWN_CA,
    19: _UNKNOWN_CA,
    20: _UNKNOWN_CA,
    21: _UNKNOWN_CA,
    26: ("wrong_usage", "the {other}'s certificate has the wrong extended key usage"),
    62: _WRONG_NAME,
    64: _WRONG_NAME,
}
"""(cause, message) by OpenSSL's X509_V_ERR number."""

_PLAINTEXT: Final = ("plaintext", "the {other} does not use TLS on this port")
_NO_CERTIFICATE: Final = ("no_certificate", "the {other} requires a client certificate")
_VERSION: Final = ("protocol", "no TLS version in common; coord needs TLS 1.2 or later")
_REJECTED: Final = "the {other} rejected our certificate"
_REASONS: Final = {
    "WRONG_VERSION_NUMBER": _PLAINTEXT,
    "PEER_DID_NOT_RETURN_A_CERTIFICATE": ("no_certificate", "the {other} sent no certificate"),
    "ALERT_CERTIFICATE_REQUIRED": _NO_CERTIFICATE,
    "ALERT_UNKNOWN_CA": ("unknown_ca", _REJECTED + ": unknown CA"),
    "ALERT_CERTIFICATE_EXPIRED": ("expired", _REJECTED + ": expired"),
    "ALERT_UNSUPPORTED_CERTIFICATE": ("wrong_usage", _REJECTED + ": wrong extended key usage"),
    "ALERT_BAD_CERTIFICATE": ("wrong_name", _REJECTED + ": wrong name, or not valid yet"),
    "ALERT_CERTIFICATE_UNKNOWN": ("rejected", _REJECTED + "; check its CA and the host name"),
    "ALERT_PROTOCOL_VERSION": _VERSION,
    "UNSUPPORTED_PROTOCOL": _VERSION,
}
"""(cause, message) by the suffix of OpenSSL's reason. The prefix varies between versions."""


class HandshakeError(ConnectionError):
    """TLS failed. ``cause`` is a short label, as used in metrics."""

    def __init__(self, cause: str, text: str) -> None:
        super().__init__(f"TLS handshake failed: {text}")
        self.cause = cause
        self.text = text


def is_hang_up(error: BaseException) -> bool:
    """Whether the other end closed the connection, with or without TLS, and gave no reason."""
    if isinstance(error, HandshakeError):
        return error.cause == "closed"
    return isinstance(error, ConnectionResetError | ConnectionAbortedError | BrokenPipeError)


def revoked_by_server() -> HandshakeError:
    return HandshakeError("revoked", _REJECTED.format(other="server") + ": it has been revoked")


def explain(error: ssl.SSLError, other: str) -> HandshakeError:
    """Translate OpenSSL's error. ``other`` names the remote end: "server", "client" or "peer"."""
    if isinstance(error, ssl.SSLCertVerificationError):
        detail = error.verify_message.rstrip(".")
        fallback = ("rejected", "the {other}'s certificate is invalid: {detail}")
        cause, text = _VERIFY_CODES.get(error.verify_code, fallback)
    else:
        reason = getattr(error, "reason", None) or ""
        detail = reason.lower().replace("_", " ") or str(error)
        known = (found for end, found in _REASONS.items() if reason.endswith(end))
        cause, text = next(known, ("protocol", "{detail}"))
    return HandshakeError(cause, text.format(other=other, detail=detail))
