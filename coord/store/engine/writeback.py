"""On Linux, sends the changed pages of an unsynced file to the disk in the background.

Without this writeback, dirty pages accumulate until Linux writes them all at once, for example
after 30 s. Log commits on the same disk then wait for hundreds of milliseconds.
"""

from __future__ import annotations

import time
from contextlib import suppress
from pathlib import Path
from threading import Lock, Thread
from typing import Final

from coord.model.limits import MIB
from coord.store.engine.durability import start_writeback

WRITEBACK_BYTES: Final = 2 * MIB
WRITEBACK_WAIT_S: Final = 1.5
LONG_COMMIT_BYTES: Final = 12 * MIB
"""If a commit's expected size is at least this, writeback can start before the commit ends, because
such a commit can take a third of a second."""
_POLL_S: Final = 0.005


class Writeback:
    """Counts the bytes that commits write to one file, and writes them back on a thread. Writeback
    is only an optimisation, so no method raises."""

    def __init__(self, file: Path) -> None:
        self.expected_bytes = 0
        """The approximate size of the next commit, which the caller may set beforehand. Without
        this hint, a commit is measured by the file's growth, which misses writes to reused
        pages."""
        self._file = file
        self._lock = Lock()
        self._thread: Thread | None = None
        self._due_s = 0.0
        self._is_following = False
        self._committed_size = self._sent_size = self._size()
        self._reused_bytes = 0
        """An estimate of the bytes that commits have written over existing pages and that await
        writeback. Their offsets are unknown, so writeback must cover the whole file to reach
        them."""

    def before_commit(self) -> None:
        """If the commit will be long, write back the file's new pages while it runs."""
        if self.expected_bytes >= LONG_COMMIT_BYTES:
            with self._lock:
                self._is_following = True
                self._start()

    def after_commit(self) -> None:
        """Start writeback if enough bytes have accumulated. Call this after a failed commit too."""
        size = self._size()
        with self._lock:
            self._reused_bytes += max(0, self.expected_bytes - (size - self._committed_size))
            self._committed_size, self.expected_bytes = size, 0
            self._is_following = False
            if max(size - self._sent_size, self._reused_bytes) >= WRITEBACK_BYTES:
                self._start()

    def is_busy(self) -> bool:
        """Whether earlier commits are still being written back. Writeback counts as finished at
        most WRITEBACK_WAIT_S after it was last requested, so that callers do not wait long for a
        large file."""
        return self._thread is not None and time.monotonic() < self._due_s

    def _size(self) -> int:
        try:
            return self._file.stat().st_size
        except OSError:
            return 0

    def _start(self) -> None:
        self._due_s = time.monotonic() + WRITEBACK_WAIT_S
        if self._thread is None:
            thread = Thread(target=self._run, name="writeback", daemon=True)
            with suppress(RuntimeError):  # The process has reached its thread limit.
                thread.start()
                self._thread = thread

    def _run(self) -> None:
        while (span := self._next_span()) is not None:
            if span:
                start_writeback(self._file, span.start, len(span))
            else:
                time.sleep(_POLL_S)  # Poll, because a commit is one C call and signals no progress.

    def _next_span(self) -> range | None:
        size = self._size()
        with self._lock:
            start, end = self._sent_size, max(size, self._committed_size)
            if self._reused_bytes >= WRITEBACK_BYTES:
                start = self._reused_bytes = 0
            if end - start >= WRITEBACK_BYTES:
                self._sent_size = end
                return range(start, end)
            if self._is_following:
                return range(0)
            self._thread = None
            return None
