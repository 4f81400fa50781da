"""Limits how many client sockets are read in one iteration of the event loop.

The loop reads every ready socket before it runs anything else. With thousands of connections, that
can delay Raft and each step of a commit by 100 ms. A server with many connections therefore takes
their sockets out of the loop and watches them with epoll, which returns ready sockets in
round-robin order. Without epoll, the loop keeps all sockets.

Busy and quiet sockets have separate queues. Steady traffic then does not wait for thousands of
clients that wake up together, and heartbeats do not wait for steady traffic.
"""

from __future__ import annotations

import asyncio
import os
import select
from collections.abc import Callable
from contextlib import suppress
from typing import Any, Final, cast

from coord.model.limits import KIB, MIB

DIRECT_MAX: Final = 512
"""With more sockets, all are queued. They return to the loop when half as many are left."""
READS_MAX: Final = 128
"""For each queue, in one iteration."""
ROUND_ITERATIONS_MAX: Final = 80
"""More are read if a pass over a queue would take longer, because heartbeats wait for it."""
READ_BYTES: Final = 256 * KIB
ITERATION_BYTES: Final = 1 * MIB
SHORT_READ_BYTES: Final = 16 * KIB
"""After ITERATION_BYTES, reads get shorter and not fewer, so uploads do not delay heartbeats."""
POLLED_AT_ONCE: Final = 16
BUSY_READS: Final = 5
BUSY_WITHIN_S: Final = 1.0
_epoll: Final[Any] = getattr(select, "epoll", None)
_EPOLLIN: Final[int] = getattr(select, "EPOLLIN", 0)


class ReadQueues:
    """Decides who reads the sockets of one listener."""

    def __init__(self) -> None:
        self.is_queueing = False
        self.in_backlog = False
        """Set while quiet sockets are read that the last iteration had to leave."""
        self.backlog_requests = 0
        """For the protocols to count in. It is reset in each iteration."""
        # Opened now, because descriptors may be short when the queues are needed.
        self._queues = [_Queue(), _Queue()] if _epoll else []
        self._sockets: set[QueuedTransport] = set()

    def queue_for(self, is_busy: bool) -> _Queue | None:
        """Where a socket waits; None if the loop reads it."""
        return self._queues[is_busy] if self.is_queueing else None

    def add(self, raw: asyncio.Transport) -> QueuedTransport:
        """Returns the transport to use instead of ``raw``. ``remove`` it when it is lost."""
        transport = QueuedTransport(raw, self)
        self._sockets.add(transport)
        # Not at once: uvloop starts reading after ``connection_made``, even if it was paused there.
        asyncio.get_running_loop().call_soon(self._start, transport)
        return transport

    def _start(self, transport: QueuedTransport) -> None:
        if self._queues and len(self._sockets) > DIRECT_MAX:
            self._set_queueing(True)
        transport.start()

    def remove(self, transport: QueuedTransport) -> None:
        """Forget a lost connection."""
        transport.pause_reading()
        self._sockets.remove(transport)
        if len(self._sockets) <= DIRECT_MAX // 2:
            self._set_queueing(False)

    def _set_queueing(self, is_queueing: bool) -> None:
        if is_queueing != self.is_queueing:
            self.is_queueing = is_queueing
            quiet, busy = self._queues
            quiet.watch(self._read_quiet if is_queueing else None)
            busy.watch(busy.read_some if is_queueing else None)
            for transport in self._sockets:
                transport.place()

    def _read_quiet(self) -> None:
        quiet = self._queues[0]
        self.in_backlog, self.backlog_requests = quiet.has_more, 0
        try:
            quiet.read_some()
        finally:
            self.in_backlog = False


class _Queue:
    """An epoll instance, which the loop sees as a single descriptor."""

    def __init__(self) -> None:
        self.has_more = False
        self._epoll = _epoll()
        self._peek = select.poll()
        """Tells whether any socket is ready, and leaves their order as it is."""
        self._peek.register(self._epoll, select.POLLIN)
        self._by_fd: dict[int, QueuedTransport] = {}
        self._buffer = memoryview(bytearray(READ_BYTES))

    def watch(self, on_ready: Callable[[], None] | None) -> None:
        self.has_more = False
        if on_ready is not None:
            asyncio.get_running_loop().add_reader(self._epoll.fileno(), on_ready)
        else:
            asyncio.get_running_loop().remove_reader(self._epoll.fileno())

    def add(self, transport: QueuedTransport) -> None:
        self._epoll.register(transport.fd, _EPOLLIN)
        self._by_fd[transport.fd] = transport

    def remove(self, transport: QueuedTransport) -> None:
        # After a failed write, the loop closes the descriptor first, and its number can be reused.
        if self._by_fd.get(transport.fd) is transport:
            del self._by_fd[transport.fd]
            with suppress(OSError):
                self._epoll.unregister(transport.fd)

    def read_some(self) -> None:
        reads = max(READS_MAX, len(self._by_fd) // ROUND_ITERATIONS_MAX)
        size, now_s = 0, asyncio.get_running_loop().time()
        short, self.has_more = self._buffer[:SHORT_READ_BYTES], False
        for _ in range(0, reads, POLLED_AT_ONCE):
            # A socket that epoll returns goes to the end of its list, so none may be skipped.
            ready = self._epoll.poll(0, POLLED_AT_ONCE)
            for fd, _events in ready:
                if (transport := self._by_fd.get(fd)) is not None:
                    size += transport.read(self._buffer if size < ITERATION_BYTES else short, now_s)
            if len(ready) < POLLED_AT_ONCE:
                return
        self.has_more = bool(self._peek.poll(0))


class QueuedTransport:
    """A TCP transport that is read either by the loop or from a queue, and never by both."""

    __slots__ = (
        "_is_busy",
        "_is_direct",
        "_is_reading",
        "_is_started",
        "_queue",
        "_queues",
        "_raw",
        "_reads",
        "_until_s",
        "fd",
        "get_write_buffer_size",
        "is_closing",
        "write",
    )

    def __init__(self, raw: asyncio.Transport, queues: ReadQueues) -> None:
        self.fd = -1
        self.write = raw.write  # These three are called for every reply.
        self.is_closing = raw.is_closing
        self.get_write_buffer_size = raw.get_write_buffer_size
        self._raw = raw
        self._queues = queues
        self._queue: _Queue | None = None
        self._is_reading = self._is_direct = True
        self._is_started = self._is_busy = False
        self._reads, self._until_s = 0, 0.0

    def start(self) -> None:
        """Allow queueing, once the loop has set the socket up."""
        self._is_started = True
        self.place()

    def place(self) -> None:
        """Register the socket with its reader."""
        is_open = not self.is_closing()
        is_reading = is_open and self._is_reading
        queue = self._queues.queue_for(self._is_busy) if is_reading and self._is_started else None
        if queue is not self._queue:
            self._move(queue)
        is_direct = is_reading and self._queue is None
        if is_open and is_direct != self._is_direct:
            self._is_direct = is_direct
            (self._raw.resume_reading if is_direct else self._raw.pause_reading)()

    def _move(self, queue: _Queue | None) -> None:
        if self._queue is not None:
            self._queue.remove(self)
            self._queue = None
        if queue is not None:
            with suppress(OSError):  # The loop reads a socket that epoll refuses.
                if self.fd < 0:
                    self.fd = self._raw.get_extra_info("socket").fileno()
                queue.add(self)
                self._queue = queue

    def read(self, buffer: memoryview, now_s: float) -> int:
        """Read once and call the protocol, as the loop would. Returns the bytes read."""
        if self.is_closing():
            self.place()
            return 0
        try:
            size = os.readv(self.fd, (buffer,))
        except BlockingIOError:
            return 0
        except OSError:
            self.abort()
            return 0
        protocol = cast("asyncio.Protocol", self._raw.get_protocol())
        try:
            if size:
                self._count_read(now_s)
                protocol.data_received(bytes(buffer[:size]))
            elif protocol.eof_received():
                self.pause_reading()
            else:
                self.close()
        except Exception:
            self.abort()
            raise
        return size

    def _count_read(self, now_s: float) -> None:
        is_busy = self._is_busy
        if now_s >= self._until_s:
            is_busy = self._reads >= BUSY_READS and now_s < self._until_s + BUSY_WITHIN_S
            self._reads, self._until_s = 0, now_s + BUSY_WITHIN_S
        self._reads += 1
        if (is_busy or self._reads >= BUSY_READS) != self._is_busy:
            self._is_busy = not self._is_busy
            self.place()

    def pause_reading(self) -> None:
        """Stop reading."""
        if self._is_reading:
            self._is_reading = False
            self.place()

    def resume_reading(self) -> None:
        """Read again."""
        if not self._is_reading:
            self._is_reading = True
            self.place()

    def close(self) -> None:
        """Flush, then close."""
        self._move(None)
        self._raw.close()

    def abort(self) -> None:
        """Close at once."""
        self._move(None)
        self._raw.abort()

    def get_extra_info(self, name: str, default: Any = None) -> Any:
        """As the TCP transport's."""
        return self._raw.get_extra_info(name, default)

    def set_write_buffer_limits(self, high: int | None = None, low: int | None = None) -> None:
        """As the TCP transport's."""
        self._raw.set_write_buffer_limits(high, low)
