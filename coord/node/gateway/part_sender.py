"""Sends a write that is too large for one log entry, a few parts at a time.

The log is first in, first out. If all parts entered it together, every other write would wait until
they were replicated and stored.
"""

from __future__ import annotations

from dataclasses import dataclass
from functools import partial
from typing import TYPE_CHECKING, Final

from coord.model import commands
from coord.model.limits import COMMAND_BYTES_MAX

if TYPE_CHECKING:
    from collections.abc import Callable, Iterator

    from coord.node.core.forwarding import Forwarder
    from coord.node.gateway.connection import Connection
    from coord.node.ports import Clock, Scheduler

PARTS_AHEAD: Final = 2
"""Entries of one write that are sent and not yet applied. Two keep the network, the disks and the
processors busy at once, so only one is sent ahead while other sessions write."""
PAUSE_MS_MAX: Final = 50
"""While other sessions write, a part is followed by a pause as long as it took, as a whole write is
in ``bulk_pacer``. The limit is for latency that comes from distance and not from load."""


@dataclass(slots=True)
class _Write:
    seq: int
    command: bytes
    sent: int = 0
    sent_ms: int = 0


class PartSender:
    """The writes of one gateway that have entries left to send.

    Invariant: such a write is the last that its connection has in flight.
    """

    def __init__(self, forwarder: Forwarder, scheduler: Scheduler, clock: Clock) -> None:
        self.is_contended: Callable[[int], bool] = lambda _session: False
        """Whether sessions other than this one have made small writes recently."""
        self._forwarder = forwarder
        self._scheduler = scheduler
        self._clock = clock
        self._writes: dict[Connection, _Write] = {}
        self._latest: Connection | None = None
        """The connection of the newest such write. Admission accepts one at a time."""

    def send(self, conn: Connection, seq: int, command: bytes) -> None:
        """Queue an encoded write, or its first parts. The caller wakes the forwarder."""
        if len(command) <= COMMAND_BYTES_MAX:
            self._forwarder.commands.append(command)
        else:
            self._latest = conn
            self._writes[conn] = _Write(seq, command)
            self._send(conn, self._ahead(conn))

    def bytes_in_flight(self) -> int:
        """The size of the write in parts that is in flight, or 0."""
        sizes = [len(it[2]) for it in self._latest.in_flight] if self._latest else []
        return sum(size for size in sizes if size > COMMAND_BYTES_MAX)

    def is_sending(self, conn: Connection) -> bool:
        """Whether the connection's next write must wait, because it would overtake parts."""
        return conn in self._writes

    def _ahead(self, conn: Connection) -> int:
        return 1 if self.is_contended(conn.session) else PARTS_AHEAD

    def on_applied(self, parts: list[tuple[int, int, int, int]]) -> None:
        """Send one more entry for each part that has been applied."""
        for session, generation, seq, number in parts:
            for conn, write in list(self._writes.items()):
                if (conn.session, conn.generation, write.seq) == (session, generation, seq):
                    self._forwarder.progress += 1
                    resume = partial(self._resume, conn, write, number + 1 + self._ahead(conn))
                    took_ms = self._clock.monotonic_ms() - write.sent_ms
                    if took_ms and self.is_contended(session):
                        self._scheduler.call_later(min(took_ms, PAUSE_MS_MAX), resume)
                    else:
                        resume()

    def _resume(self, conn: Connection, write: _Write, stop: int) -> None:
        if self._writes.get(conn) is write:
            self._send(conn, stop)

    def finish(self, conn: Connection) -> None:
        """Send the rest at once: the connection has ended, and a close may follow the write."""
        if conn in self._writes:
            self._send(conn, commands.entry_count(self._writes[conn].command))

    def sent(self, conn: Connection, seq: int, command: bytes) -> Iterator[bytes]:
        """The entries of a write in flight that have been sent, to send them again."""
        write = self._writes.get(conn)
        count = write.sent if write and write.seq == seq else commands.entry_count(command)
        for number in range(count):
            yield commands.entry_of(command, conn.session, conn.generation, seq, number)

    def _send(self, conn: Connection, stop: int) -> None:
        write = self._writes[conn]
        count = commands.entry_count(write.command)
        while write.sent < min(stop, count):
            self._forwarder.forward(
                commands.entry_of(
                    write.command, conn.session, conn.generation, write.seq, write.sent
                )
            )
            write.sent += 1
            write.sent_ms = self._clock.monotonic_ms()
        if write.sent == count:
            del self._writes[conn]
