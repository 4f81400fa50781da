"""Records the requests and replies of a ``coord_client`` session, so that the ``order`` checker can
compare them with the committed log.
"""

from __future__ import annotations

import time
from collections.abc import Callable
from typing import TYPE_CHECKING, Any, Final

from coord.model import requests as rq
from coord.model.errors import (
    CoordError,
    NoSpaceError,
    RequestError,
    SessionExpiredError,
    SessionMovedError,
)
from coord.model.znode import STAT_BYTES, Stat
from coord.protocol.native.client import Incoming, Reply
from coord_client._session.operations import Kind, Operation, Waiter
from coord_client._session.session import Session
from coord_client._session.settings import SessionSettings
from jepsen_lite.history import UNKNOWN_REVISION, Call, Json, Outcome, to_text

if TYPE_CHECKING:
    from jepsen_lite.history_file import Writer

NO_ENTRY: Final = frozenset({SessionExpiredError.code, SessionMovedError.code, NoSpaceError.code})
"""Error codes that do not depend on the znode tree, so their calls are not recorded as OK."""
KINDS: Final[dict[type, str]] = {
    rq.Create: "create",
    rq.Delete: "delete",
    rq.Set: "set",
    rq.SetAcl: "set_acl",
    rq.Multi: "multi",
    rq.Close: "close",
    rq.Get: "get",
    rq.Exists: "exists",
    rq.Children: "children",
    rq.Sync: "sync",
}
"""The request types that are recorded, and their names in the history."""
PARTS: Final[dict[type, str]] = {
    **KINDS,
    rq.Check: "check",
    rq.Compare: "compare",
    rq.Guard: "guard",
}
"""The names under which a multi's operations are recorded."""
WRITES: Final = frozenset({"create", "delete", "set", "set_acl", "multi", "close"})
_UNREPAIRED: Final = frozenset({"children", "sync"})
"""The kinds of recorded reads whose reply may reflect the session's later writes if the read is
resent. For get and exists, the client tries to correct such a reply."""


def plain(value: Any) -> Json:
    if isinstance(value, bytes | bytearray | memoryview):
        return to_text(bytes(value))
    if isinstance(value, list | tuple):
        return [plain(each) for each in value]
    if isinstance(value, int) and not isinstance(value, bool):
        return int(value)
    return value


def arguments(request: rq.Request) -> tuple[list[Json], int]:
    if isinstance(request, rq.Multi):
        return [[PARTS[type(each)], *plain(each)] for each in request.operations], 0
    if isinstance(request, rq.Close):
        return [], 0
    if isinstance(request, rq.Children) and request.after:
        return [request.path, request.after], int(request.level)
    if isinstance(request, rq.Get | rq.Exists | rq.Children):
        return [request.path], int(request.level)
    return list(plain(request)), 0


_STAT_AT: Final = {"create": 1, "set": 0, "set_acl": 0, "get": 1, "exists": 0, "children": 1}
"""The position of the Stat in each kind of reply."""


def body_of(kind: str, body: tuple[Any, ...], parts: list[Json]) -> list[Json]:
    if kind == "multi":
        return [
            [int(row[0]), *body_of(part[0], tuple(row[1:]), [])]
            for part, row in zip(parts, body, strict=True)
        ]
    at = _STAT_AT.get(kind, -1)
    return [
        list(Stat.unpack(each)) if position == at and _is_stat(each) else plain(each)
        for position, each in enumerate(body)
    ]


def _is_stat(value: Any) -> bool:
    return isinstance(value, bytes | memoryview) and len(value) == STAT_BYTES


class _Waiting:
    """Wraps an operation's waiter to record the outcome before passing it on."""

    def __init__(self, session: RecordedSession, operation: Operation, call: Call) -> None:
        self.call = call
        self.operation = operation
        self.was_refused = False
        self._session = session
        self._behind: Waiter = operation.waiter
        self._is_resolved = False

    def done(self) -> bool:
        """Whether the outcome has been delivered, or the caller has stopped waiting."""
        return self._is_resolved or self._behind.done()

    def set_result(self, reply: Reply, /) -> None:
        self._is_resolved = True
        call = self.call
        parts = call.args if call.kind == "multi" else []
        call.revision, call.body = reply.revision, body_of(call.kind, reply.body, parts)
        if (resent := self.operation.resent) is not None:
            call.sent_again |= resent.lacks_history
            if call.body[-1][-1] == call.revision:
                call.body[-1][-1] = None  # A resent read's pzxid may be only an upper bound.
        # A close of an ended session succeeds, perhaps without effect, so record it as unknown.
        closed_anyway = call.kind == "close" and reply.xid == 0
        self._session.was_closed |= call.kind == "close"
        if call.kind == "delete":
            self._session.last_delete = call
        if call.kind == "children" and (reply.body[2] or call.args[1:]):
            call.revision = UNKNOWN_REVISION  # The checker compares only full listings.
        self._session.ended(self, Outcome.INFO if closed_anyway else Outcome.OK)
        self._behind.set_result(reply)

    def set_exception(self, error: BaseException, /) -> None:
        self._is_resolved = True
        assert isinstance(error, CoordError), error
        outcome = Outcome.INFO
        if error.definite:
            # An error that depends on the tree counts as an answer (OK). A write also needs a
            # sequence number, so that its error can be checked against the log.
            decided = isinstance(error, RequestError) and error.code not in NO_ENTRY
            is_read = self.call.kind not in WRITES
            outcome = Outcome.OK if decided and (self.call.seq or is_read) else Outcome.FAIL
        if error.code == NoSpaceError.code:
            self.call.seq = 0  # The next write reuses this sequence number.
        self.call.code = error.code
        self._session.ended(self, outcome)
        self._behind.set_exception(error)


class RecordedSession(Session):
    """The client's session state machine, extended to record requests and their outcomes."""

    def __init__(
        self,
        writer: Writer,
        on_reply: Callable[[], str],
        settings: SessionSettings,
        spread: Callable[[], float],
        on_push: Callable[[Incoming], None],
    ) -> None:
        """``on_reply`` is called for each call with outcome OK, and returns the server's name."""
        super().__init__(settings, spread, on_push)
        self._writer = writer
        self._on_reply = on_reply
        self._waiting: dict[_Waiting, None] = {}
        self.last_delete: Call | None = None
        """The latest successful delete. The watch checker needs its revision, which the client does
        not return."""
        self.was_closed = False

    # --- overrides of Session ---------------------------------------------------------------------

    def submit(self, operation: Operation, *, first: bool = False, bounded: bool = True) -> None:
        kind = KINDS.get(type(operation.request))
        if kind is None or operation.kind not in (Kind.READ, Kind.WRITE):
            super().submit(operation, first=first, bounded=bounded)
            return
        args, level = arguments(operation.request)
        call = Call(self.session_id, 0, kind, args, time.monotonic_ns(), level=level)
        waiting = _Waiting(self, operation, call)
        super().submit(operation, first=first, bounded=bounded)  # If it raises, record nothing.
        operation.waiter = waiting
        self._waiting[waiting] = None

    def take_output(self, now_ms: int) -> list[bytes]:
        frames = super().take_output(now_ms)
        self._note()
        return frames

    def receive(self, data: bytes, now_ms: int) -> None:
        self._note()
        super().receive(data, now_ms)
        self._note()

    def lost(self, why: str) -> None:
        """Handle a lost connection, and mark the calls that may be resent out of order."""
        self._note()
        for waiting in self._waiting:
            is_unrepaired = waiting.operation.in_flight and waiting.call.kind in _UNREPAIRED
            waiting.call.sent_again |= waiting.was_refused or is_unrepaired
        super().lost(why)
        self._note()

    def _return(self, operation: Operation, code: int, now_ms: int) -> None:
        if isinstance(operation.waiter, _Waiting):
            operation.waiter.was_refused = True
        super()._return(operation, code, now_ms)

    def tick(self, now_ms: int) -> None:
        self._note()
        super().tick(now_ms)
        self._note()

    def close(self) -> None:
        self._note()
        super().close()
        for waiting in tuple(self._waiting):
            self.ended(waiting, Outcome.INFO)

    # --- recording --------------------------------------------------------------------------------

    def ended(self, waiting: _Waiting, outcome: Outcome) -> None:
        if waiting not in self._waiting:
            return
        del self._waiting[waiting]
        call = waiting.call
        call.outcome, call.complete_ns = outcome, time.monotonic_ns()
        if outcome is Outcome.OK:
            call.node = self._on_reply()
        self._writer.call(call)

    def _note(self) -> None:
        """Copy session ids and sequence numbers to the pending calls, before the session resets
        them. The checker needs both to find a write in the log. Also record abandoned calls."""
        session = self.session_id
        for waiting in tuple(self._waiting):
            call, seq = waiting.call, waiting.operation.seq
            if call.kind not in WRITES:
                call.session = session
                if waiting.done():
                    self.ended(waiting, Outcome.INFO)
            elif session and seq and (not call.seq or call.session == session):
                call.session, call.seq = session, seq
            elif waiting.done():
                self._given_up(waiting)

    def _given_up(self, waiting: _Waiting) -> None:
        """Record an abandoned write as unknown if its session has ended. Record it as failed if the
        session has freed its sequence number for another write."""
        call = waiting.call
        if not waiting.operation.seq and call.session == self.session_id:
            call.seq = 0
            self.ended(waiting, Outcome.FAIL)
        elif call.session != self.session_id:
            self.ended(waiting, Outcome.INFO)
