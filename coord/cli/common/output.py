"""Print results as JSON lines, tables or coloured text.

Except for ``raw_value``, the printing functions escape control characters. Use ``click.echo``
only for escaped text.
"""

from __future__ import annotations

import base64
import json
import os
import sys
from collections.abc import Callable, Iterator
from contextlib import contextmanager
from dataclasses import dataclass, field
from datetime import UTC, datetime
from typing import TYPE_CHECKING, Any, Final

import click

from coord.model.text import printable, printable_json

if TYPE_CHECKING:
    from coord.model.znode import Stat

_WARNINGS: Final = "coord.warnings"

GOOD: Final = "green"
BAD: Final = "red"
DOUBTFUL: Final = "yellow"
QUIET: Final = "bright_black"


@dataclass(frozen=True, slots=True)
class Cell:
    """A table cell. Its text must be understandable without the colour."""

    text: str
    colour: str | None = None


@dataclass(slots=True)
class Table:
    """Rows under headers. Columns of integers are right-aligned."""

    headers: tuple[str, ...]
    rows: list[tuple[Cell, ...]] = field(default_factory=list)

    def add(self, *cells: object) -> None:
        assert len(cells) == len(self.headers), "a row has one cell for each header"
        row = (cell if isinstance(cell, Cell) else Cell(str(cell)) for cell in cells)
        self.rows.append(tuple(Cell(printable(cell.text), cell.colour) for cell in row))

    def show(self) -> None:
        """Print every cell in full. A terminal gets colours, and wraps long lines itself."""
        if sys.stdout.isatty():
            self._show_rich()
        else:
            for line in self.lines():
                click.echo(line)

    def lines(self) -> list[str]:
        return ["  ".join(cell.text for cell in row).rstrip() for row in self._aligned(len)]

    def _aligned(self, width_of: Callable[[str], int]) -> list[list[Cell]]:
        rows = [[Cell(header, "bold") for header in self.headers], *map(list, self.rows)]
        for position in range(len(self.headers)):
            width = max(width_of(row[position].text) for row in rows)
            is_number = self._is_number(position)
            for row in rows:
                cell = row[position]
                gap = " " * (width - width_of(cell.text))
                row[position] = Cell(gap + cell.text if is_number else cell.text + gap, cell.colour)
        return rows

    def _is_number(self, position: int) -> bool:
        texts = [row[position].text for row in self.rows]
        return bool(texts) and all(
            text.lstrip("-").isdigit() or text in {"", "-"} for text in texts
        )

    def _show_rich(self) -> None:
        from rich.cells import cell_len
        from rich.console import Console
        from rich.text import Text

        # Align by hand: Rich's tables drop columns to fit the assumed width.
        console = Console(highlight=False, soft_wrap=True)
        for row in self._aligned(cell_len):
            line = Text("  ").join(Text(cell.text, style=cell.colour or "") for cell in row)
            line.rstrip()
            console.print(line)


def json_line(value: object, *, err: bool = False) -> None:
    """Print one value as one line of JSON, and flush: a reader may act on each line."""
    flush_warnings()
    click.echo(json_bytes(value, separators=(",", ":")), err=err)


def json_bytes(value: object, **options: Any) -> bytes:
    """Encode ``value`` as one line of JSON in UTF-8.

    On Windows, or if standard output is not UTF-8, non-ASCII characters are escaped, because the
    reader (PowerShell, for example) may decode the line with another encoding.
    """
    is_utf8 = os.name != "nt" and getattr(sys.stdout, "encoding", None) == "utf-8"
    return (printable_json if is_utf8 else json.dumps)(value, **options).encode()


def data_fields(name: str, data: bytes | None) -> dict[str, Any]:
    if data is None:
        return {name: None}
    try:
        return {name: data.decode("utf-8")}
    except UnicodeDecodeError:
        return {f"{name}_base64": base64.b64encode(data).decode("ascii")}


def stat_fields(stat: Stat) -> dict[str, int]:
    """Return a Stat as JSON fields. Revisions are below 2⁵³, so JSON numbers hold them exactly."""
    return dict(stat._asdict())


def shown(data: bytes | None, limit: int = 60) -> str:
    if data is None:
        return ""
    try:
        text = data.decode("utf-8")
    except UnicodeDecodeError:
        return f"<{len(data)} bytes>"
    text = printable(text[: limit + 1])
    return text if len(text) <= limit else f"{text[: limit - 1]}…"


def moment(wall_ms: int) -> str:
    if not wall_ms:
        return ""
    stamp = datetime.fromtimestamp(wall_ms / 1000, UTC)
    return f"{stamp:%Y-%m-%d %H:%M:%S}.{wall_ms % 1000:03d}Z"


def session_name(session: int) -> str:
    return f"0x{session:x}" if session else ""


def styled(text: str, colour: str | None) -> str:
    text = printable(text)
    return click.style(text, fg=colour) if colour and sys.stdout.isatty() else text


def echo(text: str) -> None:
    click.echo(printable(text))


@contextmanager
def until_pipe_closes() -> Iterator[None]:
    """Treat a closed output pipe, as with ``| head``, as a normal end."""
    try:
        yield
    except BrokenPipeError:
        _discard(sys.stdout.fileno())


def flush_or_discard() -> None:
    """Flush the standard streams, and discard unwritable output so Python does not fail at exit."""
    for stream in filter(None, (sys.stdout, sys.stderr)):
        try:
            stream.flush()
        except OSError:
            _discard(stream.fileno())


def _discard(descriptor: int) -> None:
    os.dup2(os.open(os.devnull, os.O_WRONLY), descriptor)


def raw_value(data: bytes) -> None:
    """Print ``data``: byte for byte into a pipe or file, escaped on a terminal."""
    if sys.stdout.isatty():
        text = data.decode(errors="backslashreplace").replace("\r\n", "\n")
        click.echo(printable(text, keep="\n\t").removesuffix("\n"))
    else:
        sys.stdout.buffer.write(data)
        sys.stdout.buffer.flush()


def note(text: str) -> None:
    click.echo(printable(text), err=True)


def warn(text: str, *, as_json: bool) -> None:
    """Print a warning on standard error. With ``as_json``, defer the warning: if the command fails,
    programs expect standard error to hold a single JSON value."""
    if as_json:
        click.get_current_context().meta.setdefault(_WARNINGS, []).append(text)
    else:
        note(f"warning: {text}")


def flush_warnings() -> None:
    for text in take_warnings():
        click.echo(json_bytes({"warning": text}), err=True)


def take_warnings() -> list[str]:
    context = click.get_current_context(silent=True)
    return list(context.meta.pop(_WARNINGS, ())) if context else []


def size(count: float) -> str:
    for power, unit in ((30, "GiB"), (20, "MiB"), (10, "KiB")):
        if count >= 2**power:
            return f"{count / 2**power:.1f} {unit}"
    return f"{count:.0f} B"


def elapsed(milliseconds: float) -> str:
    if milliseconds < 1_000:
        return f"{milliseconds:.0f} ms"
    if milliseconds < 120_000:
        return f"{milliseconds / 1_000:.1f} s"
    if milliseconds < 7_200_000:
        return f"{milliseconds / 60_000:.0f} min"
    return f"{milliseconds / 3_600_000:.1f} h"
