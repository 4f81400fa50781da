"""Decides whether this server accepts a write, from the writes in flight and free disk space.

The log is first in, first out, so a small write waits for all that were accepted before it. Large
writes and long pipelines therefore take turns at a window that is much smaller than the limits.
Large writes also wait here for a flush of the tree. Otherwise apply would have to stop for it, and
with it every write. Writes of large values are also spaced out (``bulk_pacer``).

At the limits a native client gets an error and retries. ZooKeeper's protocol has no such error, so
those connections wait in the same line.
"""

from __future__ import annotations

from itertools import islice
from typing import TYPE_CHECKING, Any, Final

from coord.model import requests as rq
from coord.model.acl import OPEN
from coord.model.errors import CoordError, NoSpaceError, OverloadedError
from coord.model.limits import (
    COMMAND_BYTES_MAX,
    KIB,
    NODE_BYTES_IN_FLIGHT_MAX,
    NODE_WRITES_IN_FLIGHT_MAX,
    RESULT_BYTES_KEPT_MAX,
    WRITES_IN_FLIGHT_MAX,
)
from coord.node.gateway.acl_sizes import OPERATIONS_MEASURED, AclSizes
from coord.node.gateway.bulk_pacer import BULK_BYTES, BulkPacer, long_path_bytes
from coord.node.gateway.connection import Pause
from coord.raft.types import Index

if TYPE_CHECKING:
    from collections.abc import Callable, Iterator

    from coord.node.gateway.connection import Connection
    from coord.node.gateway.part_sender import PartSender
    from coord.node.ports import Clock, Scheduler
    from coord.store.store import MemberStore

_DELETES: Final = frozenset({rq.Delete, rq.Close})
_WRITES_NOTHING: Final = frozenset({rq.Delete, rq.Check, rq.Compare, rq.Guard, rq.Refuse})
"""What a transaction may consist of where space is short: a hold is released by such a one."""
_NOBODY: Final[set[Connection]] = set()
_STAT_BYTES: Final = 100
_ACL_ENTRY_BYTES: Final = 32

WINDOW_BYTES: Final = 512 * KIB
"""With this much in flight, about 20 ms of work, only light writes are accepted at once."""
WINDOW_WRITES: Final = 384
"""So many writes also fill it. Each costs more than an operation of a transaction."""
BYTE_WEIGHT: Final = 2
"""What a byte of a command counts in the window. Every server stores it three times."""
OPERATION_BYTES: Final = 512
"""What an operation counts in the window besides its size."""
EPHEMERAL_OPERATIONS: Final = 2
"""The work of deleting an ephemeral znode at the end of its session."""
CLOSE_OPERATIONS: Final = 15
"""What a close counts besides. It fills the window with 64, about 20 ms of work."""
LIGHT_IN_FLIGHT_MAX: Final = 8
LIGHT_BYTES_MAX: Final = 16 * KIB
_LIGHT_DATA_BYTES_MAX: Final = LIGHT_BYTES_MAX - OPERATION_BYTES
SMALL_DATA_BYTES_MAX: Final = 2 * KIB
"""A light write with more data is a medium write."""
MEDIUM_PASSING_MAX: Final = 6
"""Medium writes in flight that have passed a full window. So few cannot fill it by themselves, and
therefore cannot starve the line."""
FEW_WRITES_MAX: Final = 64
"""So few small writes cannot fill the window, so letting them pass cannot starve the line."""
READ_IN_LINE_MAX: Final = 16
"""Native connections in line whose sockets are still read, so that their heartbeats arrive."""
_WINDOW_FULL: Final = OverloadedError("this server is busy with large writes; retry later")


class Admission:
    """Writes in flight on one node, in number and bytes, and who waits for room.

    Invariant: every connection in line is paused (``Pause.ADMISSION``).
    """

    def __init__(
        self,
        store: MemberStore,
        scheduler: Scheduler,
        clock: Clock,
        parts: PartSender,
        release: Callable[[Connection, Pause], None],
    ) -> None:
        self._store = store
        self._scheduler = scheduler
        self.pacer = BulkPacer(scheduler, clock, self._unapplied_bytes, self._request_turn)
        self.acls = AclSizes()
        self._parts = parts
        parts.is_contended = self.pacer.is_contended
        self._release = release
        self._flushes = -1
        """The tree's flushes when the last large write was accepted."""
        self._is_turn_due = False
        self._ended: Connection | None = None
        """The connection that ended last. The gateway may still submit its queued writes."""
        self.writes_in_flight = 0
        self.bytes_in_flight = 0
        self.has_space = True
        """As of the last tick; the reserve is far more than one tick can write."""
        self.cluster_has_space = True
        """As the leader said last: what this node takes on, all members must write."""
        self._line: dict[Connection, bool] = {}
        """With whether the connection's next write is large."""
        self._bulk: set[Connection] = set()
        """Those in line whose next write is a bulk write."""
        self._medium: dict[Connection, None] = {}
        """Those in line whose next write is a medium one, in their order."""
        self._passing: list[tuple[Connection, int]] = []
        """(connection, seq) of the medium writes in flight that have passed a full window."""
        self._transactions: list[tuple[Connection, int, int]] = []
        """(connection, seq, operations) of the writes in flight that count as several."""
        self._operations = 0
        self._closing: set[Connection] = set()
        """The connections whose close is in flight."""

    def _unapplied_bytes(self) -> int:
        return self._store.log.bytes_after(Index(self._store.machine.applied_index))

    def _is_window_full(self) -> bool:
        if self.writes_in_flight >= WINDOW_WRITES:
            return True
        operations = self.writes_in_flight + self._operations
        operations += CLOSE_OPERATIONS * len(self._closing)
        return BYTE_WEIGHT * self.bytes_in_flight + OPERATION_BYTES * operations >= WINDOW_BYTES

    def _awaits_flush(self) -> bool:
        """At least one large write passes per flush: small writes can keep flushes going."""
        machine = self._store.machine
        return machine.folds == self._flushes and machine.has_fold_work()

    def is_full(self) -> bool:
        """No more user writes for now."""
        return self.writes_in_flight >= NODE_WRITES_IN_FLIGHT_MAX or self._has_too_many_bytes()

    def _has_too_many_bytes(self) -> bool:
        # A write in parts can reach the limit alone, but only two parts of it are ever queued.
        excess = self.bytes_in_flight - NODE_BYTES_IN_FLIGHT_MAX
        return excess >= 0 and excess >= self._parts.bytes_in_flight()

    def refusal(self, conn: Connection, request: Any, seq: int) -> CoordError | None:
        """Refusals that leave the seq unused: the client may send it again."""
        if self.bytes_in_flight > COMMAND_BYTES_MAX and self._parts.is_sending(conn):
            return _WINDOW_FULL
        if type(request) is rq.Close:
            return self._close_refusal(conn, seq)
        if self.writes_in_flight >= NODE_WRITES_IN_FLIGHT_MAX:
            return OverloadedError("this server has 20,000 writes in flight; retry later")
        if self.bytes_in_flight >= NODE_BYTES_IN_FLIGHT_MAX and self._has_too_many_bytes():
            return OverloadedError("this server has 16 MiB of writes in flight; retry later")
        if seq - conn.acked > WRITES_IN_FLIGHT_MAX:
            return OverloadedError(
                f"this session has {WRITES_IN_FLIGHT_MAX} unacknowledged write results"
            )
        if type(request) is rq.Multi:
            conn.settle()
            if conn.owed_bytes >= RESULT_BYTES_KEPT_MAX:
                return OverloadedError("this session has 4 MiB of unacknowledged write results")
        if not (self.has_space and self.cluster_has_space) and not _frees(request):
            return NoSpaceError(
                "disk space or the data quota is nearly exhausted on this server or on too many"
                " others; delete znodes or free disk space, and writes resume automatically"
            )
        return None if self._has_room(conn, request, seq) else _WINDOW_FULL

    def _has_room(self, conn: Connection, request: Any, seq: int) -> bool:
        """Whether the window takes the write, which then counts in it."""
        acls = self.acls
        acl_bytes = acls.stored_by(request) if acls.known and conn is not self._ended else 0
        if acl_bytes or _is_large(request):
            if not self._accepts_large(conn, _data_bytes(request) + acl_bytes):
                return False
            if acl_bytes:
                self._count(conn, seq, BYTE_WEIGHT * acl_bytes // OPERATION_BYTES)
        elif (
            self.writes_in_flight
            and self._is_window_full()
            and not self._passes(conn, seq, _data_bytes(request))
        ):
            return False
        if type(request) is rq.Multi:
            self._count(conn, seq, len(request.operations))
        return True

    def _passes(self, conn: Connection, seq: int, data_bytes: int) -> bool:
        """Whether a light write is accepted although the window is full."""
        if conn is self._ended:  # It cannot wait: it would be dropped, with a close behind it.
            return len(conn.in_flight) < 2 * LIGHT_IN_FLIGHT_MAX
        if data_bytes <= SMALL_DATA_BYTES_MAX:
            return len(conn.in_flight) < LIGHT_IN_FLIGHT_MAX
        if conn.in_flight or len(self._passing) >= MEDIUM_PASSING_MAX:
            return False
        self._passing.append((conn, seq))
        return True

    def _close_refusal(self, conn: Connection, seq: int) -> CoordError | None:
        """Closing a session deletes its ephemeral znodes, so it can be a large write. Many small
        closes count as a pipeline. A close does not wait if its connection has ended, because it
        would then be dropped."""
        if conn is self._ended:
            return None
        row = self._store.machine.sessions.get(conn.session)
        operations = EPHEMERAL_OPERATIONS * row.ephemerals if row else 0
        if OPERATION_BYTES * operations > LIGHT_BYTES_MAX:
            if not self._accepts_large(conn, 0):
                return _WINDOW_FULL
            self._count(conn, seq, operations)
        elif len(self._closing) >= LIGHT_IN_FLIGHT_MAX and self._is_window_full():
            return _WINDOW_FULL
        self._closing.add(conn)
        return None

    def _accepts_large(self, conn: Connection, data_bytes: int) -> bool:
        # The write of an ended connection cannot wait: it would be dropped, with a close behind it.
        can_wait = conn is not self._ended
        if self._is_window_full() or (can_wait and self._awaits_flush()):
            return False
        if data_bytes >= BULK_BYTES:
            if can_wait and self.pacer.is_paused:
                return False
            self.pacer.on_accepted(conn.session, data_bytes)
        self._flushes = self._store.machine.folds
        return True

    def _count(self, conn: Connection, seq: int, operations: int) -> None:
        self._transactions.append((conn, seq, operations))
        self._operations += operations

    @staticmethod
    def queues(conn: Connection, refusal: CoordError) -> bool:
        """Whether the write waits in line instead of being answered with ``refusal``."""
        if refusal is _WINDOW_FULL:
            return True
        return conn.is_zookeeper and isinstance(refusal, OverloadedError)

    def forget(self, conn: Connection) -> None:
        """The connection has ended: nobody waits for its writes."""
        self._ended = conn
        self._parts.finish(conn)
        self.writes_in_flight -= len(conn.in_flight)
        self.bytes_in_flight -= sum(len(command) for _, _, command in conn.in_flight)
        conn.in_flight.clear()
        self._leave_line(conn)
        self._closing.discard(conn)

    # --- the line -------------------------------------------------------------------------------

    def line_up(self, conn: Connection) -> None:
        """Hold a connection until there is room for its next write."""
        assert conn not in self._line, "a queued connection is paused and starts no write"
        conn.pause(Pause.ADMISSION)
        if conn.is_zookeeper or len(self._line) >= READ_IN_LINE_MAX:
            conn.stop_reading()
        request = conn.waiting[0].request
        acl_bytes = self.acls.stored_by(request) if self.acls.known else 0
        self._line[conn] = type(request) is rq.Close or acl_bytes > 0 or _is_large(request)
        data_bytes = _data_bytes(request) + acl_bytes
        if data_bytes >= BULK_BYTES:
            self._bulk.add(conn)
        elif data_bytes > SMALL_DATA_BYTES_MAX and not self._line[conn]:
            self._medium[conn] = None
        self._store.machine.on_flushed = self._request_turn

    def _leave_line(self, conn: Connection) -> None:
        self._line.pop(conn, None)
        self._bulk.discard(conn)
        self._medium.pop(conn, None)

    @property
    def has_few_writes(self) -> bool:
        """Whether the line, if there is one, waits for large writes and not for pipelines."""
        return self.writes_in_flight + LIGHT_IN_FLIGHT_MAX <= FEW_WRITES_MAX

    def let_pass(self, conn: Connection) -> bool:
        """Take a connection out of the line if it would not have had to join it now. The window
        stays full for as long as a large write is being sent or applied."""
        if self._line.get(conn, True) or conn in self._medium or conn.in_flight or self.is_full():
            return False
        self._leave_line(conn)
        return True

    def admit(self, release: Callable[[Connection, Pause], None]) -> None:
        """Let connections go on while there is room, first come first served."""
        if self._transactions:
            self._forget_applied()
        if self._passing:
            self._passing = [it for it in self._passing if _is_in_flight(*it)]
        if self._closing:  # A close that fails leaves its connection open.
            self._closing = {conn for conn in self._closing if conn.in_flight}
        if self._line:
            self._admit(release, is_own_turn=False)
        if self._medium and not self._is_turn_due:  # They would take the large write's room.
            self._admit_medium(release)

    def _admit_medium(self, release: Callable[[Connection, Pause], None]) -> None:
        """They must not wait for room: a long command or small writes can keep the window full."""
        idle = filter(lambda conn: not conn.in_flight, self._medium)  # Lazy also when compiled.
        for conn in list(islice(idle, MEDIUM_PASSING_MAX - len(self._passing))):
            if conn in self._medium and not self.is_full():
                self._leave_line(conn)
                release(conn, Pause.ADMISSION)

    def _admit(self, release: Callable[[Connection, Pause], None], *, is_own_turn: bool) -> None:
        while self._line and not self.is_full() and not self._is_window_full():
            paused = self._bulk if self.pacer.is_paused else _NOBODY
            if len(paused) == len(self._line):
                return
            conn, is_large = next(it for it in self._line.items() if it[0] not in paused)
            if is_large and self._awaits_flush():
                return
            if is_large and not is_own_turn:
                # Encoding it must not add to the iteration that has published a large batch.
                self._request_turn()
                return
            self._leave_line(conn)
            release(conn, Pause.ADMISSION)

    def _request_turn(self) -> None:
        if self._line and not self._is_turn_due:
            self._is_turn_due = True
            self._scheduler.call_soon(self._turn)

    def _turn(self) -> None:
        self._is_turn_due = False
        self._admit(self._release, is_own_turn=True)
        self._admit_medium(self._release)

    def _forget_applied(self) -> None:
        self._transactions = [
            (conn, seq, operations)
            for conn, seq, operations in self._transactions
            if _is_in_flight(conn, seq)
        ]
        self._operations = sum(operations for _, _, operations in self._transactions)

    def in_line(self) -> Iterator[Connection]:
        """The waiting connections that are not read. Their silence is not their clients'."""
        return (conn for conn in self._line if conn.paused)


def _is_in_flight(conn: Connection, seq: int) -> bool:
    return bool(conn.in_flight) and conn.in_flight[0][0] <= seq


def _is_large(request: Any) -> bool:
    kind = type(request)
    if kind is rq.Set:
        return len(request.path) + len(request.data) > _LIGHT_DATA_BYTES_MAX
    if kind is not rq.Multi:
        return _size_of(request) > _LIGHT_DATA_BYTES_MAX
    size = OPERATION_BYTES * len(request.operations)
    if size <= LIGHT_BYTES_MAX:
        size += sum([_size_of(operation) for operation in request.operations])
    return size > LIGHT_BYTES_MAX


def _data_bytes(request: Any) -> int:
    operations = request.operations if type(request) is rq.Multi else (request,)
    size = sum([len(it.data) for it in operations if type(it) is rq.Set or type(it) is rq.Create])
    some = operations[:OPERATIONS_MEASURED]
    return size + sum([long_path_bytes(getattr(it, "path", "")) for it in some])


def _size_of(operation: Any) -> int:
    """About the bytes of an operation's path, data and ACL."""
    kind = type(operation)
    if kind is rq.Set:
        return len(operation.path) + len(operation.data)
    size = len(getattr(operation, "path", ""))
    if kind is rq.Create:
        size += len(operation.data)
    if (kind is rq.Create or kind is rq.SetAcl) and operation.acl is not OPEN:
        acl = operation.acl or ()
        size += _ACL_ENTRY_BYTES * len(acl)
        if size <= LIGHT_BYTES_MAX:
            size += sum([len(getattr(entry, "id", "") or "") for entry in acl])
    return size


def _frees(request: Any) -> bool:
    """A delete, or a transaction that takes no room: it passes however little is left."""
    if type(request) is rq.Multi:
        return all(type(operation) in _WRITES_NOTHING for operation in request.operations)
    return type(request) in _DELETES


def result_bytes(request: rq.Multi) -> int:
    """About what the answer to a transaction takes."""
    created = [len(each.path) for each in request.operations if type(each) is rq.Create]
    return _STAT_BYTES * len(request.operations) + sum(created)
