"""The simulated log writer, with group commit, latency and crashes.

Each batch of writes is one atomic transaction. If the process dies during a transaction, the seed
decides whether all or none of it is on disk after the restart. The completion callbacks run shortly
after the transaction, so a process can also die with a durable write that it never learned of.
"""

from __future__ import annotations

import random
from collections.abc import Callable
from contextlib import suppress
from dataclasses import dataclass
from typing import TYPE_CHECKING, Protocol

from coord.model.errors import StorageError
from tests.system.sim.engine.process import Process
from tests.system.sim.engine.streams import spread

if TYPE_CHECKING:
    from coord.store.log.raft_log import LogWrite
    from tests.system.sim.engine.kernel import Event


OnDone = Callable[[BaseException | None], None]


@dataclass(slots=True)
class DiskConditions:
    """The latency of a log transaction, and the further delay until its callbacks run."""

    write_us_min: int = 200
    write_us_max: int = 4_000
    report_us: int = 50


class WritableLog(Protocol):
    """The part of a log store that the writer needs."""

    def write(self, batch: list[LogWrite]) -> None:
        """Make a batch durable in one transaction. Raises StorageError."""
        ...


class SimLogWriter:
    """A node's ``LogWriter``. Each start of the process creates a new one.

    A transaction that begins before ``stalled_until_us`` cannot finish before that time. If
    ``lies`` is set, a transaction is reported as complete before it is durable, as on a disk with a
    volatile cache.
    """

    def __init__(
        self,
        process: Process,
        log: WritableLog,
        stream: random.Random,
        conditions: DiskConditions | None = None,
    ) -> None:
        self.conditions = conditions or DiskConditions()
        self.points: Callable[[str], None] = lambda _name: None
        """Called with "before-durable" and "after-durable" around each transaction. A test may
        raise ``Killed`` from it."""
        self.stalled_until_us = 0
        self.lies = False
        self.has_failed = False
        """Whether a failed transaction has been reported to the node."""
        self._process = process
        self._log = log
        self._stream = stream
        self._queue: list[tuple[LogWrite, OnDone]] = []
        self._writing: list[tuple[LogWrite, OnDone]] = []
        self._due: Event | None = None
        """The end of the transaction in progress, until that time has come."""
        self._hangs = False
        self._is_overdue = False
        """Whether the transaction in progress waits only for ``release``."""

    def hang(self) -> None:
        """Finish no transaction until ``release`` is called."""
        self._hangs = True

    def release(self) -> None:
        if self._is_overdue:
            self._process.kernel.schedule(0, self._durable, self._process)
        self._hangs = self._is_overdue = False

    def hurry(self) -> None:
        """Let the transaction in progress end now, however slow the disk was when it began."""
        if self._due is not None:
            self._due.cancel()
            self._due = self._process.kernel.schedule(0, self._durable, self._process)

    def submit(self, write: LogWrite, on_done: OnDone) -> None:
        """Queue a write. All writes queued during one transaction are committed in the next."""
        self._queue.append((write, on_done))
        if not self._writing:
            self._begin()

    def _begin(self) -> None:
        self._writing, self._queue = self._queue, []
        kernel, conditions = self._process.kernel, self.conditions
        took_us = spread(self._stream, conditions.write_us_min, conditions.write_us_max)
        took_us = max(took_us, self.stalled_until_us - kernel.now_us)
        self._due = kernel.schedule(took_us, self._durable, self._process)
        if self.lies:
            self._report(self._writing, None)

    def _durable(self) -> None:
        """Commit the transaction in progress, schedule its callbacks and begin the next one."""
        self._due = None
        if self._hangs:
            self._is_overdue = True
            return
        self.points("before-durable")
        finished, self._writing = self._writing, []
        error: BaseException | None = None
        try:
            self._log.write([write for write, _ in finished])
        except StorageError as failure:
            error = failure
        self.points("after-durable")

        if not self.lies:
            self._report(finished, error)
        if self._queue:
            self._begin()

    def _report(self, finished: list[tuple[LogWrite, OnDone]], error: BaseException | None) -> None:
        def report() -> None:
            self.has_failed = self.has_failed or error is not None
            for _, on_done in finished:
                on_done(error)

        self._process.kernel.schedule(self.conditions.report_us, report, self._process)

    def close(self) -> None:
        """Do nothing. Queued writes still complete unless the process dies."""

    def process_died(self) -> None:
        """Commit or discard the transaction in progress at random, and discard queued writes."""
        writing, self._writing, self._queue = self._writing, [], []
        if writing and self._stream.randrange(2):
            with suppress(StorageError):
                self._log.write([write for write, _ in writing])
