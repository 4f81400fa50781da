"""Tracks pending requests and their waiters in the session state machine. No I/O."""

from __future__ import annotations

from collections.abc import Iterable
from enum import IntEnum
from typing import Any, Final, Protocol

from coord.model.acl_advice import explained
from coord.model.errors import (
    OK,
    ConnectionLostError,
    CoordError,
    OperationTimeoutError,
    SessionExpiredError,
)
from coord.model.requests import RESULT_OF, Admin, Exists, Get, Request
from coord.protocol.native.client import Reply
from coord_client._session.resent_reads import LaterWrite, ResentRead

NEVER_MS: Final = 1 << 62
"""A deadline or timeout that never expires."""


class NotLoadedError(CoordError):
    """A watched configuration has no value from the cluster or a file. Check ``is_loaded``."""

    definite = True


class OperationCancelledError(CoordError):
    """A blocking call was ended by ``cancel()``, a shutdown or the client's ``close()``.

    The client releases whatever the call had acquired.
    """

    definite = True


class Waiter(Protocol):
    """Receives an operation's outcome, as an asyncio future does."""

    def done(self) -> bool:
        """Whether the waiter no longer needs an outcome."""
        ...

    def set_result(self, result: Any, /) -> None:
        """Receive the reply."""
        ...

    def set_exception(self, error: BaseException, /) -> None:
        """Receive the operation's CoordError."""
        ...


class Kind(IntEnum):
    """How an operation is handled if the connection is lost before its reply."""

    READ = 0
    """The request is safe to repeat, so it is resent."""
    WRITE = 1
    """The request is resent. Its sequence number prevents applying it twice."""
    ONCE = 2
    """A sent request fails with ConnectionLostError, and may have taken effect."""
    STREAM = 3
    """The request opens a watch, and is resent."""
    IDEMPOTENT = 4
    """The request is resent like a read, but may have taken effect once it has been sent."""


class Operation:
    """One request. Invariant: a write that may have been applied has a nonzero ``seq``."""

    __slots__ = (
        "deadline_ms",
        "in_flight",
        "kind",
        "later",
        "request",
        "resent",
        "seq",
        "waiter",
        "was_sent",
    )

    def __init__(self, request: Request, waiter: Waiter, kind: Kind, deadline_ms: int) -> None:
        self.request = request
        self.waiter = waiter
        self.kind = kind
        self.deadline_ms = deadline_ms
        self.seq = 0
        self.in_flight = self.was_sent = False
        self.resent: ResentRead | None = None
        """Corrects the result of a resent Get or Exists that later writes may have overtaken."""
        self.later: LaterWrite | None = None
        """Passes this write's result to the resent reads that it may have overtaken."""

    @property
    def may_have_happened(self) -> bool:
        """Whether the request may have taken effect."""
        if self.kind is Kind.WRITE:
            return self.seq != 0
        if self.kind is Kind.IDEMPOTENT:
            return self.was_sent
        return self.kind is Kind.ONCE and self.in_flight

    @property
    def is_abandoned(self) -> bool:
        """Whether neither the caller nor a resent read needs the reply.

        A resent read needs the revision of a later write even if that write's caller has given up.
        Resending that write is harmless. If it was applied, the server returns its stored result.
        Otherwise the next handshake resets its ``seq`` to 0, so it is abandoned instead of resent.
        """
        return self.waiter.done() and not (self.seq and self.later)

    def applied(self, reply: Reply) -> None:
        """Record this write's result for the resent reads that precede it."""
        if self.later is not None:
            self.later.reply, self.later = reply, None

    def resolve(self, reply: Reply) -> None:
        """Pass a reply, or its error, to the caller if it is still waiting."""
        if reply.code != OK:
            self.fail(reply.error())
        elif not self.waiter.done():
            self.waiter.set_result(reply)

    def fail(self, error: CoordError) -> None:
        """Pass ``error`` to the caller, if it is still waiting."""
        if not self.waiter.done():
            self.waiter.set_exception(explained(self.request, error))

    def time_out(self, why: str) -> None:
        """Fail with OperationTimeoutError."""
        name = type(self.request).__name__.lower()
        definite = not self.may_have_happened
        hope = "the operation was not applied" if definite else "the operation may still be applied"
        text = f"{name} timed out: {why}; {hope}"
        self.fail(OperationTimeoutError(text, definite=definite))

    def lose(self, why: str) -> None:
        """Fail with ConnectionLostError instead of retrying."""
        definite = not self.may_have_happened
        self.fail(ConnectionLostError(why, definite=definite))


def note_later_writes(operations: Iterable[Operation]) -> None:
    """Link each unanswered Get or Exists to the writes that were sent after it."""
    reads: list[Operation] = []
    for operation in operations:
        if isinstance(operation.request, Get | Exists) and not operation.waiter.done():
            reads.append(operation)
        elif operation.seq and reads:
            operation.later = operation.later or LaterWrite(operation.request)
            for read in reads:
                assert isinstance(read.request, Get | Exists)
                read.resent = read.resent or ResentRead(read.request)
                read.resent.later_writes.add(operation.later)


class Fate:
    """The Waiter of a RESULT_OF request, which resolves a write whose outcome was unknown when its
    session ended. Servers keep such results for a limited time."""

    def __init__(self, session_id: int, secret: bytes, write: Operation) -> None:
        assert write.seq > 0
        self.write = write
        self._session_id = session_id
        self._secret = secret

    def question(self) -> Operation:
        """Build the RESULT_OF request, which has no timeout."""
        arguments: dict[str, object] = {
            "session": self._session_id,
            "secret": self._secret,
            "seq": self.write.seq,
        }
        return Operation(Admin(RESULT_OF, arguments), self, Kind.READ, NEVER_MS)

    def done(self) -> bool:
        """Whether the write's result is no longer needed."""
        return self.write.is_abandoned

    def set_result(self, reply: Reply, /) -> None:
        """Resolve the write from the RESULT_OF reply."""
        outcome, code, revision, body = reply.body
        if outcome != "applied":
            self._expired(definite=outcome == "not applied")
            return
        result = Reply(0, code, revision, tuple(body))
        self.write.applied(result)
        self.write.resolve(result)

    def set_exception(self, error: BaseException, /) -> None:
        """Fail the write with an unknown outcome, because RESULT_OF failed."""
        del error
        self._expired(definite=False)

    def _expired(self, *, definite: bool) -> None:
        fate = "was not applied" if definite else "may have been applied: its result is not known"
        error = SessionExpiredError(f"session {self._session_id:#x} has ended; this write {fate}")
        error.definite = definite
        self.write.later = None
        self.write.fail(error)
