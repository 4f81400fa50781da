"""Writes the server's log to stderr, as text or JSON.

The code logs through the standard library and passes fields as ``extra``. A third-party logging
library would add 100 ms to every start.
"""

from __future__ import annotations

import logging
import os
import threading
import time
import traceback
from dataclasses import dataclass
from datetime import UTC, datetime
from typing import Any, Final, TextIO, cast

from coord.app import journal
from coord.model.text import printable, printable_json
from coord.server import output

_STANDARD: Final = frozenset(vars(logging.makeLogRecord({}))) | {"message", "asctime", "taskName"}
_COLOURS: Final = {"DEBUG": "2", "INFO": "32", "WARNING": "33", "ERROR": "31", "CRITICAL": "1;31"}
_EVENT_WIDTH: Final = 34
FLOOD_LINES: Final = 10
FLOOD_WINDOW_S: Final = 10.0


def fields_of(record: logging.LogRecord) -> dict[str, Any]:
    fields = {key: value for key, value in vars(record).items() if key not in _STANDARD}
    if record.exc_info:
        fields["exception"] = "".join(traceback.format_exception(*record.exc_info))
    return fields


def _time_of(record: logging.LogRecord) -> str:
    moment = datetime.fromtimestamp(record.created, UTC)
    return moment.isoformat(timespec="milliseconds").replace("+00:00", "Z")


class JsonFormatter(logging.Formatter):
    """Formats a record as one line of JSON. ``extra`` must not reuse a key such as "time"."""

    def __init__(self, node: int) -> None:
        super().__init__()
        self._node = node

    def format(self, record: logging.LogRecord) -> str:
        line: dict[str, Any] = {
            "time": _time_of(record),
            "level": record.levelname.lower(),
            "node": self._node,
            "logger": record.name,
            "event": record.getMessage(),
            **fields_of(record),
        }
        return printable_json(line, default=str)


class ConsoleFormatter(logging.Formatter):
    def __init__(self, node: int, *, colour: bool) -> None:
        super().__init__()
        self._node = node
        self._colour = colour

    def format(self, record: logging.LogRecord) -> str:
        level = f"{record.levelname.lower():<8}"
        given = fields_of(record)
        trace = given.pop("exception", "").rstrip()
        fields = " ".join(f"{key}={_shown(value)}" for key, value in given.items())
        event = record.getMessage()
        if self._colour:
            level = f"\x1b[{_COLOURS[record.levelname]}m{level}\x1b[0m"
        if fields:
            event = f"{event:<{_EVENT_WIDTH}} {fields}"
        line = f"{_time_of(record)} {level} node-{self._node} {printable(event)}"
        if trace:
            # Indented, so that a line break in an exception's message cannot forge an event.
            line += "".join(f"\n  {printable(part)}" for part in trace.split("\n"))
        return line


def _shown(value: Any) -> str:
    shown = str(value)
    return repr(shown) if " " in shown or not shown else shown


@dataclass(slots=True)
class _Window:
    """Counts the records with the same format string until ``until_s``."""

    until_s: float
    count: int = 0
    omitted: logging.LogRecord | None = None
    """The newest suppressed record."""


class LogHandler(logging.Handler):
    """Writes log lines without blocking, and summarises floods.

    Within FLOOD_WINDOW_S, the first FLOOD_LINES records with the same format string are written. Of
    the rest, only the last is written, with a count of those omitted. Debug records are exempt.
    """

    def __init__(self, out: output.BackgroundOutput) -> None:
        super().__init__()
        self._out = out
        self._windows: dict[str, _Window] = {}
        self._dropped = 0
        self._timer: threading.Timer | None = None

    def emit(self, record: logging.LogRecord) -> None:
        self._end_windows(time.monotonic())
        fresh = _Window(time.monotonic() + FLOOD_WINDOW_S)
        window = self._windows.setdefault(str(record.msg), fresh)
        window.count += 1
        if window.count <= FLOOD_LINES or record.levelno <= logging.DEBUG:
            self._write(record)
        else:
            window.omitted = record
        self._schedule_summary()

    def flush(self) -> None:
        """Write the pending summaries, and wait briefly for the output."""
        self._summarise(float("inf"))
        self._out.drain()

    def _schedule_summary(self) -> None:
        is_due = self._dropped or any(it.omitted for it in self._windows.values())
        if is_due and self._timer is None:
            self._timer = threading.Timer(1, self._on_timer)
            self._timer.daemon = True
            self._timer.start()

    def _on_timer(self) -> None:
        self._summarise(time.monotonic())
        with self._locked():
            self._timer = None
            self._schedule_summary()

    def _summarise(self, now_s: float) -> None:
        with self._locked():
            self._end_windows(now_s)
            self._report_dropped()

    def _locked(self) -> threading.RLock:
        return cast("threading.RLock", self.lock)

    def _end_windows(self, now_s: float) -> None:
        for message in [key for key, it in self._windows.items() if it.until_s <= now_s]:
            window = self._windows.pop(message)
            if window.omitted is not None:
                if others := window.count - FLOOD_LINES - 1:
                    window.omitted.similar_omitted = others
                self._write(window.omitted)

    def _report_dropped(self) -> None:
        if self._dropped:
            fields = {"name": __name__, "levelname": "WARNING", "count": self._dropped}
            message = "log lines were dropped because standard error was blocked"
            line = self.format(logging.makeLogRecord({**fields, "msg": message}))
            if self._out.write(journal.marked(line, "warning")):
                self._dropped = 0

    def _write(self, record: logging.LogRecord) -> None:
        self._report_dropped()
        try:
            line = self.format(record)
        except (TypeError, ValueError) as error:
            line = printable(f"cannot format the log message {record.msg!r}: {error}")
        # No line may get ahead of the report of those that were dropped before it.
        if self._dropped or not self._out.write(journal.marked(line, record.levelname.lower())):
            self._dropped += 1


def flush() -> None:
    for handler in logging.getLogger().handlers:
        handler.flush()


def set_up(node: int, form: str, level: str, stream: TextIO | None = None) -> None:
    """Log ``level`` and above to ``stream``, by default stderr."""
    handler: logging.Handler
    if stream is None:
        handler, colour = LogHandler(output.standard(output.STDERR)), os.isatty(output.STDERR)
        logging.captureWarnings(capture=True)  # Otherwise ``warnings`` writes to stderr directly.
    else:
        handler, colour = logging.StreamHandler(stream), stream.isatty()
    handler.setFormatter(
        JsonFormatter(node) if form == "json" else ConsoleFormatter(node, colour=colour)
    )
    root = logging.getLogger()
    root.handlers[:] = [handler]
    root.setLevel(level.upper())
    logging.getLogger("asyncio").setLevel(max(logging.WARNING, root.level))
