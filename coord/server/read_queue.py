"""Limits how many client sockets are read in one iteration of the event loop.

The loop reads every ready socket before it runs anything else. With thousands of connections, that
can delay Raft and each step of a commit by 100 ms. A server with many connections therefore takes
their sockets out of the loop and watches them with epoll, which returns ready sockets in
round-robin order. Without epoll, the loop keeps all sockets.
"""

from __future__ import annotations

import asyncio
import os
import select
from contextlib import suppress
from typing import Any, Final, cast

from coord.model.limits import KIB, MIB

DIRECT_MAX: Final = 512
"""The most sockets that a queue lets the event loop read directly. With more, the queue
takes over all its sockets, until their number falls to half this limit."""
READS_MAX: Final = 128
"""The normal limit on the sockets that one queue reads in an iteration of the event loop."""
ROUND_ITERATIONS_MAX: Final = 80
"""The most iterations of the event loop that one pass over a queue's sockets should take. The queue
exceeds READS_MAX to meet this limit, because a heartbeat may have to wait for a whole pass."""
READ_BYTES: Final = 256 * KIB
ITERATION_BYTES: Final = 1 * MIB
SHORT_READ_BYTES: Final = 16 * KIB
"""The read size after a queue has read ITERATION_BYTES in one iteration of the event loop. The
queue still reads as many sockets as usual, so that uploads do not delay heartbeats."""
POLLED_AT_ONCE: Final = 16
_epoll: Final[Any] = getattr(select, "epoll", None)
_EPOLLIN: Final[int] = getattr(select, "EPOLLIN", 0)


class ReadQueue:
    """Reads a set of client sockets in place of the event loop, while the set is large.

    The loop sees the epoll instance as a single descriptor.
    """

    def __init__(self) -> None:
        self.is_queueing = False
        # Opened now, because the process may be out of descriptors when the queue is needed.
        self._epoll: Any = _epoll() if _epoll else None
        self._sockets: set[QueuedTransport] = set()
        self._by_fd: dict[int, QueuedTransport] = {}
        self._buffer = memoryview(bytearray(READ_BYTES))

    def add(self, raw: asyncio.Transport) -> QueuedTransport:
        """Return the transport to use instead of ``raw``. Call ``remove`` when the connection
        ends."""
        transport = QueuedTransport(raw, self)
        self._sockets.add(transport)
        # Deferred, because uvloop starts reading after ``connection_made`` even if paused there.
        asyncio.get_running_loop().call_soon(self._start, transport)
        return transport

    def _start(self, transport: QueuedTransport) -> None:
        if self._epoll is not None and len(self._sockets) > DIRECT_MAX:
            self._set_queueing(True)
        transport.start()

    def remove(self, transport: QueuedTransport) -> None:
        transport.pause_reading()
        self._release(transport)

    def pass_on(self, transport: QueuedTransport, other: ReadQueue) -> None:
        transport.change_queue(other)
        self._release(transport)
        other._sockets.add(transport)
        other._start(transport)

    def _release(self, transport: QueuedTransport) -> None:
        self._sockets.remove(transport)
        if len(self._sockets) <= DIRECT_MAX // 2:
            self._set_queueing(False)

    def _set_queueing(self, is_queueing: bool) -> None:
        if is_queueing != self.is_queueing:
            self.is_queueing = is_queueing
            loop = asyncio.get_running_loop()
            if is_queueing:
                loop.add_reader(self._epoll.fileno(), self._read_some)
            else:
                loop.remove_reader(self._epoll.fileno())
            for transport in self._sockets:
                transport.update_registration()

    def watch(self, transport: QueuedTransport) -> None:
        """Begin to read a socket. Raises OSError."""
        self._epoll.register(transport.fd, _EPOLLIN)
        self._by_fd[transport.fd] = transport

    def unwatch(self, transport: QueuedTransport) -> None:
        # The descriptor number may belong to a new socket by now, because after a failed write the
        # loop closes the descriptor before this call.
        if self._by_fd.get(transport.fd) is transport:
            del self._by_fd[transport.fd]
            with suppress(OSError):
                self._epoll.unregister(transport.fd)

    def _read_some(self) -> None:
        reads = max(READS_MAX, len(self._by_fd) // ROUND_ITERATIONS_MAX)
        size, short = 0, self._buffer[:SHORT_READ_BYTES]
        for _ in range(0, reads, POLLED_AT_ONCE):
            # epoll moves the sockets that it returns to the end of its ready list. Read them all,
            # because a skipped socket would lose its turn.
            ready = self._epoll.poll(0, POLLED_AT_ONCE)
            for fd, _events in ready:
                if (transport := self._by_fd.get(fd)) is not None:
                    size += transport.read(self._buffer if size < ITERATION_BYTES else short)
            if len(ready) < POLLED_AT_ONCE:
                return


class QueuedTransport:
    """A socket transport that is read either by the loop or from the queue, and never by both."""

    __slots__ = (
        "_is_direct",
        "_is_queued",
        "_is_reading",
        "_is_started",
        "_queue",
        "_raw",
        "fd",
        "get_write_buffer_size",
        "is_closing",
        "write",
    )

    def __init__(self, raw: asyncio.Transport, queue: ReadQueue) -> None:
        self.fd = -1
        self.write = raw.write  # These three are bound directly for speed.
        self.is_closing = raw.is_closing
        self.get_write_buffer_size = raw.get_write_buffer_size
        self._raw = raw
        self._queue = queue
        self._is_reading = self._is_direct = True
        self._is_started = self._is_queued = False

    def start(self) -> None:
        """Allow the queue to read the socket. Call this after the loop has set the socket up."""
        self._is_started = True
        self.update_registration()

    def change_queue(self, queue: ReadQueue) -> None:
        """Move the socket to ``queue``. The caller must then call ``start``."""
        self._set_queued(False)
        self._queue = queue

    def update_registration(self) -> None:
        """Have the queue or the loop read the socket, or neither if it is paused or closing."""
        is_open = not self.is_closing()
        is_reading = is_open and self._is_reading
        self._set_queued(is_reading and self._is_started and self._queue.is_queueing)
        is_direct = is_reading and not self._is_queued
        if is_open and is_direct != self._is_direct:
            self._is_direct = is_direct
            (self._raw.resume_reading if is_direct else self._raw.pause_reading)()

    def _set_queued(self, is_queued: bool) -> None:
        if self._is_queued and not is_queued:
            self._queue.unwatch(self)
            self._is_queued = False
        elif is_queued and not self._is_queued:
            with suppress(OSError):  # If epoll refuses the socket, the loop reads it.
                if self.fd < 0:
                    self.fd = self._raw.get_extra_info("socket").fileno()
                self._queue.watch(self)
                self._is_queued = True

    def read(self, buffer: memoryview) -> int:
        """Read once and call the protocol, as the loop would. Returns the byte count."""
        if self.is_closing():
            self.update_registration()
            return 0
        try:
            size = os.readv(self.fd, (buffer,))
        except BlockingIOError:
            return 0
        except ConnectionResetError:
            size = 0  # Report EOF. An abort would hide the client's close from the protocol.
        except OSError:
            self.abort()
            return 0
        protocol = cast("asyncio.Protocol", self._raw.get_protocol())
        try:
            if size:
                protocol.data_received(bytes(buffer[:size]))
            elif protocol.eof_received():
                self.pause_reading()
            else:
                self.close()
        except Exception:
            self.abort()
            raise
        return size

    def pause_reading(self) -> None:
        if self._is_reading:
            self._is_reading = False
            self.update_registration()

    def resume_reading(self) -> None:
        if not self._is_reading:
            self._is_reading = True
            self.update_registration()

    def close(self) -> None:
        self._set_queued(False)
        self._raw.close()

    def abort(self) -> None:
        self._set_queued(False)
        self._raw.abort()

    def get_extra_info(self, name: str, default: Any = None) -> Any:
        return self._raw.get_extra_info(name, default)

    def set_write_buffer_limits(self, high: int | None = None, low: int | None = None) -> None:
        self._raw.set_write_buffer_limits(high, low)
