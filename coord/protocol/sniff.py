"""Detects the protocol of a new client connection from its first bytes.

A ZooKeeper handshake starts with 0x00, the high byte of its length. A four-letter word is ASCII,
and TLS starts with 0x16, except in the obsolete SSLv2 format. The native hello starts with 0x89 to
differ from all three. Like PNG's signature, it contains CR LF to reveal newline translation. Any
other connection is closed.
"""

from __future__ import annotations

from enum import Enum
from typing import Final

HELLO: Final = b"\x89CORD\r\n"
"""The start of a native connection. One version byte follows."""
VERSION: Final = 1
HELLO_BYTES: Final = len(HELLO) + 1

PROBE_WORDS: Final = frozenset({"ruok", "isro"})
"""The four-letter words of health probes. They need no login and are answered at once."""
WORD_BYTES: Final = 4
FOUR_LETTER_WORDS: Final = frozenset({
    b"conf", b"cons", b"crst", b"dirs", b"dump", b"envi", b"isro", b"mntr", b"ruok", b"srst",
    b"srvr", b"stat", b"wchc", b"wchp", b"wchs",
})  # fmt: skip
"""The known four-letter words. The caller decides which are enabled."""

SNIFF_TIMEOUT_MS: Final = 5_000
"""A connection is closed if its protocol is still unknown after this long."""


class Front(Enum):
    """The protocol that a connection speaks."""

    UNDECIDED = "undecided"
    """More bytes are needed."""
    NATIVE = "native"
    ZOOKEEPER = "zookeeper"
    WORD = "word"
    TLS = "tls"
    """A TLS handshake sent to a plaintext listener. A TLS listener decrypts before it sniffs."""
    UNKNOWN = "unknown"
    """The connection must be closed without a reply."""


def sniff(head: bytes) -> Front:
    """Detect the protocol from all bytes received so far. More bytes never change a decision."""
    if not head:
        return Front.UNDECIDED
    if head[0] == HELLO[0]:
        known = min(len(head), len(HELLO))
        if head[:known] != HELLO[:known]:
            return Front.UNKNOWN
        return Front.NATIVE if known == len(HELLO) else Front.UNDECIDED
    if head[0] == 0:
        return Front.ZOOKEEPER
    if head[0] == 0x16:
        return Front.TLS
    word = bytes(head[:WORD_BYTES])
    if word in FOUR_LETTER_WORDS:
        return Front.WORD
    if any(candidate.startswith(word) for candidate in FOUR_LETTER_WORDS):
        return Front.UNDECIDED
    return Front.UNKNOWN
