"""Show the progress of long work on standard error."""

from __future__ import annotations

import sys
import time

import click

from coord.cli.common import output
from coord.model.text import printable


class Progress:
    """One changing line on a terminal, otherwise a log."""

    def __init__(self) -> None:
        self._is_terminal = sys.stderr.isatty()
        self._interval_s = 0.2 if self._is_terminal else 2.0
        self._due_s = time.monotonic() + self._interval_s
        self._is_showing = False
        click.get_current_context().call_on_close(self.clear)

    def progress(self, stage: str, count: int) -> None:
        """Show the count, unless one was shown a moment ago."""
        if time.monotonic() >= self._due_s:
            self._due_s = time.monotonic() + self._interval_s
            self.clear()
            click.echo(printable(f"{count:,} {stage}"), err=True, nl=not self._is_terminal)
            self._is_showing = self._is_terminal

    def note(self, text: str) -> None:
        """Print a line that stays."""
        self.clear()
        output.note(text)

    def clear(self) -> None:
        """Remove the progress line."""
        if self._is_showing:
            click.echo("\r\x1b[K", err=True, nl=False)
            self._is_showing = False
