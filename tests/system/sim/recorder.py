"""Records a client library ``Session``'s operations and sessions in the history, for the checkers.

The checkers need each operation's revision, but the library's exceptions carry none. A refused
write is recorded with ``UNKNOWN_REVISION``, and the checkers look it up in the Raft log. For a
refused read, the revision is taken from the reply before the library turns it into an exception.
"""

from __future__ import annotations

from collections.abc import Callable
from typing import Any, Final

from coord.model import requests as rq
from coord.model.errors import (
    CoordError,
    NoAuthError,
    NoNodeError,
    NoSpaceError,
    RequestError,
    SessionExpiredError,
    SessionMovedError,
)
from coord.protocol.native.client import Reply
from coord_client._session.operations import Kind, Operation, Waiter
from coord_client._session.session import ConnectionState, Session
from tests.system.sim import programs
from tests.system.sim.engine.kernel import US_PER_MS
from tests.system.sim.engine.process import Process
from tests.system.sim.history import (
    UNKNOWN_REVISION,
    WRITE_KINDS,
    History,
    Op,
    Outcome,
    SessionLife,
)

NO_ENTRY: Final = frozenset({SessionExpiredError.code, SessionMovedError.code, NoSpaceError.code})
"""Errors that are recorded as FAIL, because the write was not executed."""
READ_RESULTS: Final = frozenset({NoNodeError.code, NoAuthError.code})
"""The read errors that depend only on the tree's contents. The checkers can verify them like any
other result of a read."""
NAMES: Final[dict[type, str]] = {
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
"""The requests that are recorded, and the kind of each in the history."""
UNREPAIRED: Final = frozenset({"children", "sync"})
"""The kinds of recorded reads whose reply the client does not correct after resending them."""


class Waiting:
    """A ``Waiter`` that records an operation's outcome and passes it on to the caller's waiter."""

    def __init__(self, recorder: SessionRecorder, op: Op, behind: Waiter | None) -> None:
        self.op = op
        self.operation: Operation
        self.xid = 0
        """The xid with which the operation was last sent, or 0 if it has not been sent."""
        self.refused_at = UNKNOWN_REVISION
        """The revision at which a read was refused with one of ``READ_RESULTS``."""
        self._recorder = recorder
        self._behind = behind
        self._told = False

    def done(self) -> bool:
        """Whether the outcome was delivered or the caller has stopped waiting."""
        return self._told or (self._behind is not None and self._behind.done())

    def set_result(self, reply: Reply) -> None:
        self._told = True
        op = self.op
        op.code, op.revision, op.body = 0, reply.revision, reply.body
        op.is_repaired = self.operation.resent is not None
        # The library reports a close as successful if the session had already expired. The close
        # request did not end that session, so it is not recorded as OK.
        closed_anyway = op.kind == "close" and reply.xid == 0
        if op.kind == "children" and op.body[2]:
            # The listing is incomplete, so the checkers cannot compare it with their model tree.
            op.revision = UNKNOWN_REVISION
        self._recorder.ended(self, Outcome.INFO if closed_anyway else Outcome.OK)
        if self._behind is not None:
            self._behind.set_result(reply)

    def set_exception(self, error: BaseException) -> None:
        self._told = True
        assert isinstance(error, CoordError), error
        outcome = Outcome.INFO
        if error.definite:
            # An error is recorded as OK, meaning that the operation executed, if it came from the
            # replicated state and can be located in the log: by a write's sequence number or a
            # read's revision. Other definite errors are recorded as FAIL.
            decided = isinstance(error, RequestError) and error.code not in NO_ENTRY
            is_placed = self.op.seq != 0 or self.refused_at != UNKNOWN_REVISION
            outcome = Outcome.OK if decided and is_placed else Outcome.FAIL
        if outcome is Outcome.FAIL and not self.operation.seq:
            self.op.seq = 0  # The next write reuses this failed write's sequence number.
        self.op.code, self.op.revision = error.code, self.refused_at
        self._recorder.ended(self, outcome)
        if self._behind is not None:
            self._behind.set_exception(error)


class SessionRecorder:
    """Records one ``Session``. Call ``note`` before and after each call into that session."""

    def __init__(
        self,
        machine: Session,
        process: Process,
        history: History,
        on_ended: Callable[[Op], None] = lambda _op: None,
    ) -> None:
        self.waiting: dict[Waiting, None] = {}
        self.writes_done = self.reads_done = 0
        self._machine = machine
        self._process = process
        self._history = history
        self._on_ended = on_ended
        self._life: SessionLife | None = None
        self._read_refused = machine._read_refused
        machine._read_refused = self._note_refusal  # type: ignore[method-assign]

    @property
    def under_way(self) -> int:
        """The number of operations that a caller is still waiting for."""
        return sum(not waiting.done() for waiting in self.waiting)

    @property
    def is_idle(self) -> bool:
        return not self.under_way

    def begin(self, kind: str, args: tuple[Any, ...], level: int, behind: Waiter | None) -> Waiting:
        """Record a new operation. The caller must submit it with the returned waiter."""
        op = Op(self._process.name, 0, 0, kind, args, level, self._process.kernel.now_us)
        waiting = Waiting(self, op, behind)
        self.waiting[waiting] = None
        self._history.ops.append(op)
        return waiting

    def observe(self, operation: Operation) -> None:
        """Record an operation that the library is submitting, by wrapping its waiter."""
        kind = NAMES.get(type(operation.request))
        if kind is not None and operation.kind in (Kind.READ, Kind.WRITE):
            args, level = arguments_of(operation.request)
            waiting = self.begin(kind, args, level, operation.waiter)
            waiting.operation = operation
            operation.waiter = waiting

    def ended(self, waiting: Waiting, outcome: Outcome) -> None:
        """Record an operation's outcome. A write whose outcome is unknown stays in
        ``self.waiting``, so that the ``note`` method can still correct its sequence number."""
        op = waiting.op
        if outcome is not Outcome.INFO or op.kind not in WRITE_KINDS:
            del self.waiting[waiting]
        resent = waiting.operation.resent
        op.may_be_late = op.may_be_late or (resent is not None and resent.lacks_history)
        op.outcome = outcome
        op.complete_us = self._process.kernel.now_us
        if outcome is Outcome.OK:
            if op.kind in WRITE_KINDS:
                self.writes_done += 1
            elif op.code == 0:
                self.reads_done += 1
        self._on_ended(op)

    def breach(self, rule: str, what: object) -> None:
        self._history.breach(rule, f"{self._process.name}: {what}")

    def lost(self) -> None:
        """Record that the connection was lost. Sending its unanswered requests on the next
        connection does not count as a retry, because most of them must keep their order."""
        self._note_sent()
        for operation in self._machine._pending.values():
            if isinstance(operation.waiter, Waiting):
                operation.waiter.xid = 0
                operation.waiter.op.may_be_late |= operation.waiter.op.kind in UNREPAIRED

    def note(self) -> None:
        """Copy session state and sequence numbers to the history before the ``Session`` drops them.

        If a write already had a sequence number when its session ended, the history keeps the old
        session id and that number, because the library uses them to query the write's result.
        """
        session = self._machine.session_id
        self._note_sent()
        for waiting in tuple(self.waiting):
            op, seq = waiting.op, waiting.operation.seq
            if op.kind not in WRITE_KINDS:
                op.session = session
                if waiting.done():
                    del self.waiting[waiting]
            elif waiting.done():
                self._given_up(waiting)
            elif session and seq and (not op.seq or op.session == session):
                op.session, op.seq = session, seq
        self._note_session()

    def _note_refusal(self, operation: Operation, reply: Reply, now_ms: int) -> None:
        """Keep the revision of a refused read before the ``Session`` turns the reply into an
        error."""
        if isinstance(operation.waiter, Waiting) and reply.code in READ_RESULTS:
            operation.waiter.refused_at = reply.revision
        self._read_refused(operation, reply, now_ms)

    def _note_sent(self) -> None:
        """Mark the operations that were resent after a temporary refusal.

        Such an operation can take effect after reads that were submitted later. It may be resent at
        once with the same sequence number, so only its new xid reveals the retry.
        """
        for xid, operation in self._machine._pending.items():
            waiting = operation.waiter
            if isinstance(waiting, Waiting):
                is_retry = waiting.xid not in (0, xid)
                # A repair sends requests for the history under the same operation.
                is_repair = operation.resent and operation.resent.request is not operation.request
                waiting.op.sent_again |= is_retry and not is_repair
                waiting.op.may_be_late |= is_retry and waiting.op.kind in UNREPAIRED
                waiting.xid = xid

    def _given_up(self, waiting: Waiting) -> None:
        """Correct the recorded sequence number of a write that no caller waits for any more.

        If the write turns out to have had no effect, another write reuses its sequence number, so
        the history must not keep the number for this one.
        """
        op, session = waiting.op, self._machine.session_id
        if op.session != session:
            del self.waiting[waiting]
        elif not waiting.operation.seq or self._is_of_another(waiting):
            op.seq = 0
            del self.waiting[waiting]

    def _is_of_another(self, waiting: Waiting) -> bool:
        seq = waiting.op.seq
        return any(
            other.operation.seq == seq and not other.done() and other.op.kind in WRITE_KINDS
            for other in self.waiting
        )

    def _note_session(self) -> None:
        machine, life = self._machine, self._life
        if life is not None and machine.session_id != life.session:
            if machine.state in (ConnectionState.EXPIRED, ConnectionState.SUSPENDED):
                life.told_expired_us = self._process.kernel.now_us
            self._life = life = None
        if life is None and machine.session_id:
            life = SessionLife(machine.session_id, machine.timeout_ms, machine._secret)
            self._life = self._history.sessions[machine.session_id] = life
        if life is not None:
            life.hold_until_us = max(life.hold_until_us, machine.hold_until_ms * US_PER_MS)


def arguments_of(request: rq.Request) -> tuple[tuple[Any, ...], int]:
    """Return the request's (args, level) in the history's format."""
    if isinstance(request, rq.Multi):
        return programs.multi(*request.operations).args, 0  # type: ignore[arg-type]
    if isinstance(request, rq.Close):
        return (), 0
    if isinstance(request, rq.Get | rq.Exists | rq.Children):
        return (request.path,), int(request.level)
    if isinstance(request, rq.Sync):
        return (request.path,), 0
    return tuple(request), 0
