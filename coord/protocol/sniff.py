"""Detects the protocol of a new client connection from its first bytes.

Like PNG's signature, the native hello starts with a byte that is neither ASCII nor a plausible
length, and contains CR LF to reveal newline translation. A ZooKeeper handshake is a short frame, so
its first byte is 0x00. A four-letter word is ASCII, and TLS starts with 0x16. Any other connection
is closed.
"""

from __future__ import annotations

from enum import Enum
from typing import Final

HELLO: Final = b"\x89CORD\r\n"
"""89 43 4F 52 44 0D 0A; one version byte follows."""
VERSION: Final = 1
"""The protocol version this build speaks."""
HELLO_BYTES: Final = len(HELLO) + 1

PROBE_WORDS: Final = frozenset({"ruok", "isro"})
"""The four-letter words of health probes. They need no login and never wait for a turn."""
WORD_BYTES: Final = 4
FOUR_LETTER_WORDS: Final = frozenset({
    b"conf", b"cons", b"crst", b"dirs", b"dump", b"envi", b"isro", b"mntr", b"ruok", b"srst",
    b"srvr", b"stat", b"wchc", b"wchp", b"wchs",
})  # fmt: skip
"""Words that get a text answer before any handshake; whether one is enabled is the caller's."""

SNIFF_TIMEOUT_MS: Final = 5_000
"""A connection that has not shown its protocol by then is closed."""


class Front(Enum):
    """The protocol that a connection speaks."""

    UNDECIDED = "undecided"
    """Too few bytes yet: keep them, and ask again with more."""
    NATIVE = "native"
    ZOOKEEPER = "zookeeper"
    WORD = "word"
    TLS = "tls"
    """Only on a listener without TLS: on the others, these bytes are already decrypted."""
    UNKNOWN = "unknown"
    """Close without an answer."""


def sniff(head: bytes) -> Front:
    """Judge a connection by all bytes received so far. The verdict never changes once decided."""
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
