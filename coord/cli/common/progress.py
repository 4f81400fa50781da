"""Show the progress of long work on standard error."""

from __future__ import annotations

import sys
import threading
import time
from collections.abc import Iterator
from contextlib import contextmanager, suppress
from typing import Final

import click

from coord.cli.common import output
from coord.model.text import printable

_LOGGED_TIME_S: Final = 5.0


class Progress:
    """Shows progress as one updating line on a terminal, and otherwise as separate lines."""

    def __init__(self, *, is_quiet: bool = False) -> None:
        self._is_quiet = is_quiet
        self._lock = threading.RLock()
        self._is_terminal = sys.stderr.isatty()
        self._interval_s = 0.2 if self._is_terminal else 2.0
        self._due_s = time.monotonic() + self._interval_s
        self._is_showing = False
        click.get_current_context().call_on_close(self.clear)

    def progress(self, stage: str, count: int) -> None:
        if time.monotonic() >= self._due_s:
            self._show(f"{count:,} {stage}")

    @contextmanager
    def timing(self, stage: str) -> Iterator[None]:
        """Show the elapsed time of work that has nothing to count."""
        started_s, ended = time.monotonic(), threading.Event()

        def tick() -> None:
            with suppress(OSError):  # Raised if the terminal closes.
                while not ended.wait(1.0 if self._is_terminal else _LOGGED_TIME_S):
                    self._show(f"{stage}: {time.monotonic() - started_s:,.0f} s")

        # Use a thread, because the work may be one long blocking call.
        ticker = threading.Thread(target=tick, name="progress", daemon=True)
        with suppress(RuntimeError):  # Raised if no more threads can be started.
            ticker.start()
        try:
            yield
        finally:
            ended.set()
            if ticker.is_alive():
                ticker.join()
            self.clear()

    def _show(self, text: str) -> None:
        with self._lock:
            self._due_s = time.monotonic() + self._interval_s
            if not self._is_quiet:
                self.clear()
                click.echo(printable(text), err=True, nl=not self._is_terminal)
                self._is_showing = self._is_terminal

    def note(self, text: str) -> None:
        """Print a line that later updates do not overwrite."""
        with self._lock:
            self.clear()
            if not self._is_quiet:
                output.note(text)

    def clear(self) -> None:
        if self._is_showing:
            click.echo("\r\x1b[K", err=True, nl=False)
            self._is_showing = False
