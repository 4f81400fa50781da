"""Decides whether this server accepts a write, from the writes in flight and free disk space.

Under overload a native client gets an error and retries. ZooKeeper's protocol has no such error, so
those connections are paused and queued until there is capacity.
"""

from __future__ import annotations

from typing import TYPE_CHECKING, Any, Final

from coord.model import requests as rq
from coord.model.errors import BadArgumentsError, CoordError, NoSpaceError, OverloadedError
from coord.model.limits import (
    NODE_BYTES_IN_FLIGHT_MAX,
    NODE_WRITES_IN_FLIGHT_MAX,
    RESULT_BYTES_KEPT_MAX,
    WRITES_IN_FLIGHT_MAX,
)
from coord.node.gateway.connection import Pause
from coord.store.apply.quotas import has_counted

if TYPE_CHECKING:
    from collections.abc import Callable, Iterator

    from coord.node.gateway.connection import Connection

_DELETES: Final = frozenset({rq.Delete, rq.Close})
_WRITES_NOTHING: Final = frozenset({rq.Delete, rq.Check, rq.Compare, rq.Guard, rq.Refuse})
"""What a transaction may consist of where space is short: a hold is released by such a one."""
_STAT_BYTES: Final = 100


class Admission:
    """Writes in flight on one node, in number and bytes, and who waits for room.

    Invariant: every connection in line is paused (``Pause.ADMISSION``) and not read.
    """

    def __init__(self) -> None:
        self.writes_in_flight = 0
        self.bytes_in_flight = 0
        self.has_space = True
        """As of the last tick; the reserve is far more than one tick can write."""
        self.cluster_has_space = True
        """As the leader said last: what this node takes on, all members must write."""
        self._line: dict[Connection, None] = {}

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
            if _counts_often(request):
                return BadArgumentsError(
                    "a transaction can create only one zookeeper_stats znode: each scans a subtree"
                )
            conn.settle()
            if conn.owed_bytes >= RESULT_BYTES_KEPT_MAX:
                return OverloadedError("this session has 4 MiB of unacknowledged write results")
        if not (self.has_space and self.cluster_has_space) and not _frees(request):
            return NoSpaceError(
                "disk space or the data quota is nearly exhausted on this server or on too many"
                " others; delete znodes or free disk space, and writes resume automatically"
            )
        return None

    @staticmethod
    def queues(conn: Connection, refusal: CoordError) -> bool:
        """Whether the write waits in line instead of being answered with ``refusal``."""
        return conn.is_zookeeper and isinstance(refusal, OverloadedError)

    def forget(self, conn: Connection) -> None:
        """The connection has ended: nobody waits for its writes."""
        self.writes_in_flight -= len(conn.in_flight)
        self.bytes_in_flight -= sum(len(command) for _, _, command in conn.in_flight)
        conn.in_flight.clear()
        self._line.pop(conn, None)

    # --- the line of ZooKeeper's clients --------------------------------------------------------

    def line_up(self, conn: Connection) -> None:
        """Hold a connection until there is room for its next write."""
        assert conn not in self._line, "a queued connection is paused and starts no write"
        conn.pause(Pause.ADMISSION)
        conn.stop_reading()
        self._line[conn] = None

    def admit(self, release: Callable[[Connection, Pause], None]) -> None:
        """Let connections go on while there is room, first come first served."""
        while self._line and not self.is_full():
            conn = next(iter(self._line))
            del self._line[conn]
            release(conn, Pause.ADMISSION)

    def in_line(self) -> Iterator[Connection]:
        """Who waits. Nobody hears them meanwhile, so their silence is not theirs."""
        return iter(self._line)


def _counts_often(request: rq.Multi) -> bool:
    """Every member would stand still for as long as all of it takes."""
    creates = (it for it in request.operations if type(it) is rq.Create)
    return sum(has_counted(it.path) for it in creates) > 1


def _frees(request: Any) -> bool:
    """A delete, or a transaction that takes no room: it passes however little is left."""
    if type(request) is rq.Multi:
        return all(type(operation) in _WRITES_NOTHING for operation in request.operations)
    return type(request) in _DELETES


def result_bytes(request: rq.Multi) -> int:
    """About what the answer to a transaction takes."""
    created = [len(each.path) for each in request.operations if type(each) is rq.Create]
    return _STAT_BYTES * len(request.operations) + sum(created)
