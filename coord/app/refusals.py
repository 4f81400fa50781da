"""Replies to a new client that completes the TLS handshake with a revoked certificate.

OpenSSL can no longer send an alert by then, so HTTP and four-letter-word clients get a reply in
their protocol. For other clients, the acceptor writes a certificate_revoked alert in plaintext.
"""

from __future__ import annotations

import json
from collections.abc import Callable
from typing import Final

from coord.protocol.sniff import Front, sniff


def _client_reply(request: bytes, text: str) -> bytes:
    return f"{text}\n".encode() if sniff(request) is Front.WORD else b""


def _http_reply(_request: bytes, text: str) -> bytes:
    body = json.dumps({"type": "about:blank", "title": "Forbidden", "status": 403, "detail": text})
    return (
        "HTTP/1.1 403 Forbidden\r\nContent-Type: application/problem+json\r\n"
        f"Content-Length: {len(body) + 1}\r\nConnection: close\r\n\r\n{body}\n"
    ).encode()


REVOKED_REPLIES: Final[dict[str, Callable[[bytes, str], bytes]]] = {
    "client": _client_reply,
    "http": _http_reply,
}
"""Maps a listener's name to a function that builds the reply to a revoked client. The function
takes the client's first bytes and the error message."""
