"""Writes the log on a thread with group commit, so that appends do not block the event loop.

Writes that arrive during a sync form the next transaction. The loop then runs their callbacks
together, in submission order.
"""

from __future__ import annotations

from collections.abc import Callable
from queue import Empty, SimpleQueue
from threading import Thread
from time import perf_counter_ns
from typing import Final, Protocol

from coord.model.histogram import Histogram
from coord.store.log.raft_log import LogWrite, RaftLog

DURATION_BOUNDS_S: Final = (
    0.0002, 0.0005, 0.001, 0.002, 0.005, 0.01, 0.02, 0.05, 0.1, 0.2, 0.5, 1.0, 5.0,
)  # fmt: skip

OnDone = Callable[[BaseException | None], None]
Post = Callable[[Callable[[], None]], object]
"""Schedules a call on the event loop. Any thread may use it."""


class LogWriter(Protocol):
    """Makes writes durable, in order."""

    def submit(self, write: LogWrite, on_done: OnDone) -> None:
        """Queue a write. Callbacks run on the event loop in submission order.

        ``on_done`` gets None once the write is durable, or the error if it failed. After an error
        the disk's contents are unknown, so the server must acknowledge nothing more.
        """
        ...

    def close(self) -> None:
        """Finish the queued writes and stop. Callbacks may run afterwards. Test doubles may drop
        the writes."""
        ...


class MeasuredLogWriter:
    """A base class for a ``LogWriter`` that keeps metrics about its own transactions."""

    def __init__(self) -> None:
        self.durations = Histogram(DURATION_BOUNDS_S)
        """The seconds that each transaction took to become durable."""
        self.commits = 0
        """The number of transactions made durable."""
        self.writes = 0
        """The number of writes in durable transactions. writes / commits is the mean group size."""

    def submit(self, write: LogWrite, on_done: OnDone) -> None:
        raise NotImplementedError

    def close(self) -> None:
        raise NotImplementedError

    def _count(self, began_ns: int, writes: int) -> None:
        self.durations.observe((perf_counter_ns() - began_ns) / 1e9)
        self.commits += 1
        self.writes += writes


class ThreadLogWriter(MeasuredLogWriter):
    """Writes the log on a dedicated thread."""

    def __init__(self, log: RaftLog, post: Post) -> None:
        super().__init__()
        self._log = log
        self._post = post
        self._queue: SimpleQueue[tuple[LogWrite, OnDone] | None] = SimpleQueue()
        self._closed = False
        self._thread = Thread(target=self._run, name="log-writer", daemon=True)
        self._thread.start()

    def submit(self, write: LogWrite, on_done: OnDone) -> None:
        assert not self._closed, "the log writer is closed"
        self._queue.put((write, on_done))

    def close(self) -> None:
        if not self._closed:
            self._closed = True
            self._queue.put(None)
        self._thread.join()

    def _run(self) -> None:
        closing = False
        while not closing:
            writes, dones, closing = self._gather()
            if writes or self._log.has_backlog:
                error = self._write(writes)
                if dones:
                    self._post(_Completion(dones, error))

    def _gather(self) -> tuple[list[LogWrite], list[OnDone], bool]:
        """Return all queued writes, their callbacks, and whether ``close`` was called. If the queue
        is empty, wait for a write, unless the log still has compacted records to delete."""
        writes: list[LogWrite] = []
        dones: list[OnDone] = []
        queue = self._queue
        try:
            item = queue.get_nowait() if self._log.has_backlog else queue.get()
            while item is not None:
                writes.append(item[0])
                dones.append(item[1])
                item = queue.get_nowait()
        except Empty:
            return writes, dones, False
        return writes, dones, True

    def _write(self, writes: list[LogWrite]) -> BaseException | None:
        began_ns = perf_counter_ns()
        try:
            self._log.write(writes)
        except BaseException as error:  # noqa: BLE001 - passed to the server, which exits
            return error
        self._count(began_ns, len(writes))
        return None


class _Completion:
    __slots__ = ("_dones", "_error")

    def __init__(self, dones: list[OnDone], error: BaseException | None) -> None:
        self._dones = dones
        self._error = error

    def __call__(self) -> None:
        for done in self._dones:
            done(self._error)
