"""Limits the writes *in flight*: those that one server has proposed and not yet applied.

The log is first in, first out, so every write waits for all that were accepted before it. The
*write window*, a budget of WINDOW_BYTES, keeps that wait short. A write's *cost* is its size plus
OPERATION_BYTES per operation. While the window is full, connections wait in one queue. Small writes
are exempt from the window if their connection has few writes in flight. Handshakes and
session closes are exempt too, because the connection limit already bounds their number.

The server keeps reading the sockets of queued connections, so that it answers their pings even if
the disks pause. It stops reading a connection that adds to the queue while the queued requests
exceed ``limits.input_bytes_max``, or FLOOD_BYTES_MAX if that connection's part of them is large.

There are also *hard limits* on the number and bytes of writes in flight, far above the window. When
one is reached, a native client gets an error and retries. ZooKeeper's protocol has no such error,
so ZooKeeper connections wait in the window's queue instead.
"""

from __future__ import annotations

from typing import TYPE_CHECKING, Final

from coord.model.errors import CoordError, NoSpaceError, OverloadedError
from coord.model.limits import (
    COMMAND_BYTES_MAX,
    KIB,
    MIB,
    NODE_BYTES_IN_FLIGHT_MAX,
    NODE_WRITES_IN_FLIGHT_MAX,
    RESULT_BYTES_KEPT_MAX,
    WRITES_IN_FLIGHT_MAX,
)
from coord.node.gateway.base.connection import Pause

if TYPE_CHECKING:
    from coord.node.core.space_tracker import SpaceTracker
    from coord.node.gateway.base.connection import Connection
    from coord.node.gateway.writes.encoding import Command

WINDOW_BYTES: Final = 256 * KIB
OPERATION_BYTES: Final = 512
SMALL_BYTES_MAX: Final = 8 * KIB
"""The highest cost at which an open connection's write may be exempt from the window. It is large
enough for typical transactions of the lock recipe."""
EXEMPT_IN_FLIGHT_MAX: Final = 8
LOST_BYTES_MAX: Final = 16 * KIB
LOST_IN_FLIGHT_MAX: Final = 16
"""LOST_BYTES_MAX and LOST_IN_FLIGHT_MAX limit the exempt writes of a closed connection. Such a
connection cannot wait for the window, so its limits are higher than usual. This helps the server to
propose the client's last writes and then its session close, which releases the session's locks."""
MODEST_BYTES_MAX: Final = 64 * KIB
FLOOD_BYTES_MAX: Final = 32 * MIB
"""The limit on the queue's bytes that applies to a connection with more than MODEST_BYTES_MAX
queued. A flood of large writes would otherwise take all the memory that is allowed for input, and
the server would stop reading the other clients."""
_DELETE: Final = "delete znodes (`coord du` shows the largest)"


class Window:
    """Counts the writes in flight, and queues the connections that wait for room.

    Invariant: every queued connection has ``Pause.WINDOW``. Unless the connection is closed, its
    first request is a write.
    """

    def __init__(self, spaces: SpaceTracker, input_bytes_max: int) -> None:
        self.writes_in_flight = 0
        self.bytes_in_flight = 0
        self.has_space = True
        """The result of ``SpaceTracker.accepts_writes`` at the last tick. That is recent
        enough, because the disk space held in reserve far exceeds one tick's writes."""
        self._spaces = spaces
        self._used = 0
        self._input_bytes_max = input_bytes_max
        self._queue: dict[Connection, int] = {}
        """The queued connections, oldest first, each with the bytes of its queued requests."""
        self._queued_bytes = 0
        """Invariant: this is the sum of the values of ``_queue``."""

    def check_space(self) -> None:
        self.has_space = self._spaces.accepts_writes()

    def refusal(self, conn: Connection, command: Command) -> CoordError | None:
        """Return the error for a write that is refused because of overload, disk space or the
        storage quota, or None. A refused write does not consume its sequence number."""
        if not conn.is_zookeeper and (overload := self._overload()):
            return OverloadedError(f"this server has {overload} in flight; retry later")
        if command.seq - conn.acked > WRITES_IN_FLIGHT_MAX:
            return OverloadedError(
                f"this session has {WRITES_IN_FLIGHT_MAX} unacknowledged write results"
            )
        if command.result_bytes:
            conn.settle()
            if conn.owed_bytes >= RESULT_BYTES_KEPT_MAX:
                return OverloadedError("this session has 4 MiB of unacknowledged write results")
        if not (self.has_space and self._spaces.cluster_has_space) and not command.frees_space:
            return NoSpaceError(f"{self._shortage()}, and writes resume automatically")
        return None

    def _shortage(self) -> str:
        spaces = self._spaces
        if spaces.is_over_quota or (spaces.has_space and spaces.cluster_has_space):
            return (
                f"the data has reached storage.quota_bytes; {_DELETE} or restart each server with"
                " a higher value"
            )
        who = "too many servers are" if spaces.has_space else "this server is"
        return f"{who} short of disk space; free some or {_DELETE}"

    def _overload(self) -> str:
        if self.writes_in_flight >= NODE_WRITES_IN_FLIGHT_MAX:
            return "20,000 writes"
        # Leave out the writes that take room in the window, because one of them can be large enough
        # to reach the byte limit by itself.
        if self.bytes_in_flight - self._used >= NODE_BYTES_IN_FLIGHT_MAX:
            return "16 MiB of writes"
        return ""

    def cost_of(self, conn: Connection, command: Command, is_its_turn: bool) -> int | None:
        """Return the room that a write takes in the window if proposed now, or None if it must
        wait.

        An exempt write takes no room. ``is_its_turn`` means that the connection has just left the
        queue.
        """
        if conn.is_zookeeper and self._overload():
            return None
        cost = len(command.payload) + command.inherited_bytes + OPERATION_BYTES * command.operations
        in_flight = conn.in_flight
        if conn.is_lost:
            is_small = cost <= LOST_BYTES_MAX and len(in_flight) < LOST_IN_FLIGHT_MAX
        else:
            is_small = cost <= SMALL_BYTES_MAX and len(in_flight) < EXEMPT_IN_FLIGHT_MAX
        # A write must not overtake the unsent parts of its connection's previous write. So if
        # ``in_flight`` ends with a split write, this write is never exempt. It waits, because the
        # split write fills the window.
        follows_parts = bool(in_flight) and len(in_flight[-1][2]) > COMMAND_BYTES_MAX
        if is_small and not is_its_turn and not follows_parts:
            return 0
        return cost if self._used < WINDOW_BYTES else None

    def enter(self, size: int, cost: int) -> None:
        self.writes_in_flight += 1
        self.bytes_in_flight += size
        self._used += cost

    def leave(self, size: int, cost: int) -> None:
        self.writes_in_flight -= 1
        self.bytes_in_flight -= size
        self._used -= cost

    def wait(self, conn: Connection) -> None:
        assert conn not in self._queue, "a queued connection is paused and starts no write"
        conn.pause(Pause.WINDOW)
        self._queue[conn] = 0
        self.recount(conn)

    def recount(self, conn: Connection) -> None:
        """Count the requests that a connection has added to the queue, and stop reading its socket
        if the queue is then too large. Input that adds nothing, such as a ping, never stops it."""
        size = conn.window_bytes
        counted = self._queue.get(conn, size)
        if size > counted:
            self._queue[conn] = size
            self._queued_bytes += size - counted
            is_flood = size > MODEST_BYTES_MAX and self._queued_bytes > FLOOD_BYTES_MAX
            if is_flood or self._queued_bytes > self._input_bytes_max:
                conn.stop_reading()

    def withdraw(self, conn: Connection) -> bool:
        """Take a connection out of the queue, and return whether it was there."""
        if conn not in self._queue:
            return False
        self._queued_bytes -= self._queue.pop(conn)
        conn.unpause(Pause.WINDOW)
        return True

    @property
    def has_room(self) -> bool:
        """Whether the window and the hard limits leave room for a write, whatever its size."""
        return self._used < WINDOW_BYTES and not self._overload()

    def may_exempt(self, conn: Connection) -> bool:
        """Whether a small write of an open connection could bypass a full window now."""
        return len(conn.in_flight) < EXEMPT_IN_FLIGHT_MAX and not self._overload()

    def next_in_queue(self) -> Connection | None:
        if not self._queue or not self.has_room:
            return None
        conn = next(iter(self._queue))
        self.withdraw(conn)
        return conn

    def forget(self, conn: Connection) -> None:
        """Stop counting the writes of a connection that has ended."""
        for _, _, command, cost in conn.in_flight:
            self.leave(len(command), cost)
        conn.abandon_writes()
        self._queued_bytes -= self._queue.pop(conn, 0)
