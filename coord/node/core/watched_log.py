"""Measures for how long the log's disk has made no progress."""

from __future__ import annotations

from collections import deque
from typing import TYPE_CHECKING

from coord.model.limits import TICK_MS

if TYPE_CHECKING:
    from coord.store.log.log_writer import LogWriter, OnDone
    from coord.store.log.raft_log import LogWrite


class WatchedLog:
    """A ``LogWriter`` that times the writes that it passes on to another.

    It counts ticks instead of reading a clock, so that a pause of the process is not blamed on the
    disk.
    """

    def __init__(self, writer: LogWriter) -> None:
        self._writer = writer
        self._dones: deque[OnDone] = deque()
        self.stalled_ms = 0
        """For how long a write has been outstanding while none has finished. The time that a write
        waits behind a finished one does not count, because the disk was working then."""

    def tick(self, count: int) -> None:
        if self._dones:
            self.stalled_ms += count * TICK_MS

    def submit(self, write: LogWrite, on_done: OnDone) -> None:
        self._dones.append(on_done)
        self._writer.submit(write, self._on_done)

    def _on_done(self, error: BaseException | None) -> None:
        self.stalled_ms = 0
        self._dones.popleft()(error)

    def close(self) -> None:
        self._writer.close()
