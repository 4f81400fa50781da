"""Converts session ids for clients whose integers are signed.

A session id is an unsigned 64-bit integer. ZooKeeper puts its server's id into the top byte, so an
imported session can have an id of 2**63 or more. OpenAPI's widest integer is int64, and a client
that uses int64 cannot decode a response that contains such an id. The client can therefore ask for
the signed integer with the same bits, which is also the form that ZooKeeper's clients use.
"""

from __future__ import annotations

import re
from typing import Final

from aiohttp import web

from coord.model.errors import BadArgumentsError

SESSION_IDS: Final = "Coord-Session-Ids"
SIGNED_MIN: Final = -(2**63)
_LONG_ID: Final = re.compile(rb'": (?:(?<=session": )|(?<=next": ))(\d{19,20})')
"""Matches an id of 19 or 20 digits under a key that ends in "session" or "next". It cannot match
inside a JSON string, where quotes are escaped."""


def check_id_form(request: web.Request) -> None:
    if request.headers.get(SESSION_IDS, "signed") not in {"signed", "unsigned"}:
        raise BadArgumentsError(f"{SESSION_IDS} must be signed or unsigned")


def with_requested_ids(request: web.Request, encoded: bytes) -> bytes:
    """Convert the session ids in encoded JSON, or a chunk of it, to the requested form.

    The conversion follows encoding, because watch streams share cached, encoded events.
    """
    if request.headers.get(SESSION_IDS) != "signed":
        return encoded
    return _LONG_ID.sub(lambda found: b'": %d' % _signed(int(found[1])), encoded)


def unsigned(session: int) -> int:
    return session % 2**64


def _signed(session: int) -> int:
    return session - 2**64 if session >= 2**63 else session
