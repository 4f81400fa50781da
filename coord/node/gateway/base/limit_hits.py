"""Counts and logs the requests and connections that exceed a limit."""

from __future__ import annotations

import logging
import re
from typing import TYPE_CHECKING, Any, Final, Protocol

from coord.model.errors import (
    OK,
    CoordError,
    InvalidAclError,
    LimitError,
    TooLargeError,
    TransactionError,
)
from coord.model.limits import MULTI_OPERATION_BYTES
from coord.model.types import NO_SESSION

if TYPE_CHECKING:
    from coord.model.types import SessionId
    from coord.node.ports import Clock

log = logging.getLogger(__name__)

SILENCE_MS: Final = 10_000
"""The shortest interval between two warnings about the same limit."""
LOGGED_CHARS_MAX: Final = 300
_CODES: Final = frozenset({TooLargeError.code, LimitError.code})
_ACL_TOO_LONG: Final = re.compile("an ACL can have at most|the ACL is longer than")
"""Recognizes the ACL size limit by its message, since a malformed ACL has the same error code."""
REFUSED_EARLIER: Final = "limit exceeded: "
"""Marks the message of a limit error that the gateway has already counted. The write still enters
the Raft log, with a ``Refuse`` in place of the refused operation, and fails when it is applied.
``LimitHits.applied`` must not count that error again."""


class Client(Protocol):
    session: SessionId
    address: str


class Sessionless:
    """Identifies, in a limit report, a client that has no gateway connection."""

    def __init__(self, address: str) -> None:
        self.session = NO_SESSION
        self.address = address


def check_operation_count(count: int, multi_bytes_max: int) -> None:
    most = multi_bytes_max // MULTI_OPERATION_BYTES
    if count > most:
        text = f"a multi can have at most {most} operations (limits.multi_bytes_max)"
        raise TooLargeError(text).at_limit("multi_bytes")


class LimitHits:
    """Counts this server's refusals in ``counts``, by the name of the limit."""

    def __init__(self, clock: Clock) -> None:
        self.counts: dict[str, int] = {}
        self._clock = clock
        self._logged_ms: dict[str, int] = {}

    def refused(self, conn: Client, error: CoordError) -> None:
        """Record the error if it names a limit, or is a TooLargeError or LimitError."""
        if error.limit or error.code in _CODES:
            self._record(conn, error.limit or "other", str(error))

    def applied(self, conn: Client, code: int, body: tuple[Any, ...]) -> None:
        """Record a write that failed when it was applied, if a limit caused the failure."""
        if code == TransactionError.code:
            code = next(each for each in body[1] if each != OK)
        if code == TooLargeError.code and "bytes before and after" in body[0]:
            self._record(conn, "multi_bytes", f"{body[0]} (limits.multi_bytes_max)")
        elif code in _CODES and REFUSED_EARLIER not in body[0]:
            self._record(conn, "write_size" if code == TooLargeError.code else "other", body[0])
        elif code == InvalidAclError.code and _ACL_TOO_LONG.search(body[0]):
            self._record(conn, "acl", body[0])

    def _record(self, conn: Client, limit: str, why: str) -> None:
        self.counts[limit] = self.counts.get(limit, 0) + 1
        now_ms = self._clock.monotonic_ms()
        if now_ms - self._logged_ms.get(limit, now_ms - SILENCE_MS) >= SILENCE_MS:
            self._logged_ms[limit] = now_ms
            fields = {
                "limit": limit,
                "why": why[:LOGGED_CHARS_MAX],
                "session": f"{conn.session:#x}",
                "address": conn.address,
                "count": self.counts[limit],
            }
            log.warning("a request exceeded a limit", extra=fields)
