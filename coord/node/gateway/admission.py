"""Decides whether this server accepts a write, from the writes in flight and free disk space.

The log is first in, first out, so a small write waits for all that were accepted before it. Large
writes and long pipelines therefore take turns at a window that is much smaller than the limits.

At the limits a native client gets an error and retries. ZooKeeper's protocol has no such error, so
those connections wait in the same line.
"""

from __future__ import annotations

from typing import TYPE_CHECKING, Any, Final

from coord.model import requests as rq
from coord.model.errors import CoordError, NoSpaceError, OverloadedError
from coord.model.limits import (
    KIB,
    NODE_BYTES_IN_FLIGHT_MAX,
    NODE_WRITES_IN_FLIGHT_MAX,
    RESULT_BYTES_KEPT_MAX,
    WRITES_IN_FLIGHT_MAX,
)
from coord.node.gateway.connection import Pause

if TYPE_CHECKING:
    from collections.abc import Callable, Iterator

    from coord.node.gateway.connection import Connection

_DELETES: Final = frozenset({rq.Delete, rq.Close})
_WRITES_NOTHING: Final = frozenset({rq.Delete, rq.Check, rq.Compare, rq.Guard, rq.Refuse})
"""What a transaction may consist of where space is short: a hold is released by such a one."""
_STAT_BYTES: Final = 100

WINDOW_BYTES: Final = 512 * KIB
"""With this much in flight, about 20 ms of work, only light writes are accepted at once."""
OPERATION_BYTES: Final = 512
"""What an operation counts in the window besides its size."""
LIGHT_IN_FLIGHT_MAX: Final = 8
LIGHT_BYTES_MAX: Final = 16 * KIB
READ_IN_LINE_MAX: Final = 16
"""Native connections in line whose sockets are still read, so that their heartbeats arrive."""
_WINDOW_FULL: Final = OverloadedError("this server is busy with large writes; retry later")


class Admission:
    """Writes in flight on one node, in number and bytes, and who waits for room.

    Invariant: every connection in line is paused (``Pause.ADMISSION``).
    """

    def __init__(self, *_collaborators: object) -> None:
        self.writes_in_flight = 0
        self.bytes_in_flight = 0
        self.has_space = True
        """As of the last tick; the reserve is far more than one tick can write."""
        self.cluster_has_space = True
        """As the leader said last: what this node takes on, all members must write."""
        self._line: dict[Connection, None] = {}
        self._transactions: list[tuple[Connection, int, int]] = []
        """(connection, seq, operations) of the transactions in flight."""
        self._operations = 0

    def _is_window_full(self) -> bool:
        operations = self.writes_in_flight + self._operations
        return self.bytes_in_flight + OPERATION_BYTES * operations >= WINDOW_BYTES

    def is_full(self) -> bool:
        """No more user writes for now."""
        return (
            self.writes_in_flight >= NODE_WRITES_IN_FLIGHT_MAX
            or self.bytes_in_flight >= NODE_BYTES_IN_FLIGHT_MAX
        )

    def refusal(self, conn: Connection, request: Any, seq: int) -> CoordError | None:
        """Refusals that leave the seq unused: the client may send it again."""
        if type(request) is rq.Close:
            return None
        if self.writes_in_flight >= NODE_WRITES_IN_FLIGHT_MAX:
            return OverloadedError("this server has 20,000 writes in flight; retry later")
        if self.bytes_in_flight >= NODE_BYTES_IN_FLIGHT_MAX:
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
        if self._is_window_full() and not _is_light(conn, request):
            return _WINDOW_FULL
        if type(request) is rq.Multi:
            self._transactions.append((conn, seq, len(request.operations)))
            self._operations += len(request.operations)
        return None

    @staticmethod
    def queues(conn: Connection, refusal: CoordError) -> bool:
        """Whether the write waits in line instead of being answered with ``refusal``."""
        if refusal is _WINDOW_FULL:
            return True
        return conn.is_zookeeper and isinstance(refusal, OverloadedError)

    def forget(self, conn: Connection) -> None:
        """The connection has ended: nobody waits for its writes."""
        self.writes_in_flight -= len(conn.in_flight)
        self.bytes_in_flight -= sum(len(command) for _, _, command in conn.in_flight)
        conn.in_flight.clear()
        self._line.pop(conn, None)

    # --- the line -------------------------------------------------------------------------------

    def line_up(self, conn: Connection) -> None:
        """Hold a connection until there is room for its next write."""
        assert conn not in self._line, "a queued connection is paused and starts no write"
        conn.pause(Pause.ADMISSION)
        if conn.is_zookeeper or len(self._line) >= READ_IN_LINE_MAX:
            conn.stop_reading()
        self._line[conn] = None

    def admit(self, release: Callable[[Connection, Pause], None]) -> None:
        """Let connections go on while there is room, first come first served."""
        if self._transactions:
            self._forget_applied()
        while self._line and not self.is_full() and not self._is_window_full():
            conn = next(iter(self._line))
            del self._line[conn]
            release(conn, Pause.ADMISSION)

    def _forget_applied(self) -> None:
        self._transactions = [
            (conn, seq, operations)
            for conn, seq, operations in self._transactions
            if conn.in_flight and conn.in_flight[0][0] <= seq
        ]
        self._operations = sum(operations for _, _, operations in self._transactions)

    def in_line(self) -> Iterator[Connection]:
        """The waiting connections that are not read. Their silence is not their clients'."""
        return (conn for conn in self._line if conn.paused)


def _is_light(conn: Connection, request: Any) -> bool:
    """Whether a write is small and its session has few others in flight."""
    if len(conn.in_flight) >= LIGHT_IN_FLIGHT_MAX:
        return False
    operations = request.operations if type(request) is rq.Multi else (request,)
    size = sum(OPERATION_BYTES + len(getattr(each, "data", None) or b"") for each in operations)
    return size <= LIGHT_BYTES_MAX


def _frees(request: Any) -> bool:
    """A delete, or a transaction that takes no room: it passes however little is left."""
    if type(request) is rq.Multi:
        return all(type(operation) in _WRITES_NOTHING for operation in request.operations)
    return type(request) in _DELETES


def result_bytes(request: rq.Multi) -> int:
    """About what the answer to a transaction takes."""
    created = [len(each.path) for each in request.operations if type(each) is rq.Create]
    return _STAT_BYTES * len(request.operations) + sum(created)
