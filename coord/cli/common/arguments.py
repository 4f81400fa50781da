"""Argument types and options that several commands share."""

from __future__ import annotations

import contextlib
import math
import os
import sys
from collections.abc import Callable
from pathlib import Path
from typing import Any, Final, TypeVar

import click

from coord.cli.common import output
from coord.model import paths
from coord.model.errors import BadArgumentsError, MisuseError
from coord.model.types import ReadLevel
from coord.model.user_input import parse_duration_s, parse_size_bytes, trim_path
from coord_client._network.hosts import parse_connect_string

F = TypeVar("F", bound=Callable[..., Any])


class PathType(click.ParamType[str]):
    name = "path"

    def __init__(self, *, sequential: bool = False, exact: bool = False) -> None:
        """``exact`` rejects a trailing slash, as left by ``/app/$UNSET``, instead of trimming
        it."""
        self.sequential = sequential
        self.exact = exact

    def convert(self, value: Any, param: click.Parameter | None, ctx: click.Context | None) -> str:
        text = str(value) if self.sequential or self.exact else trim_path(str(value))
        try:
            paths.check_path(text, sequential=self.sequential)
        except BadArgumentsError as error:
            self.fail(str(error), param, ctx)
        return text


class NumberType(click.ParamType[int]):
    """An integer in decimal, or in hexadecimal with 0x like a session id."""

    name = "number"

    def convert(self, value: Any, param: click.Parameter | None, ctx: click.Context | None) -> int:
        try:
            return int(str(value), 0)
        except ValueError:
            self.fail(f"{value!r} is not a number", param, ctx)


class DurationType(click.ParamType[float]):
    """Seconds, given as a number or with a unit."""

    name = "duration"

    def __init__(
        self, *, allow_zero: bool = False, low_s: float = 0, high_s: float | None = None
    ) -> None:
        """``high_s=math.inf`` also accepts "inf", for no limit."""
        self.allow_zero = allow_zero
        self.low_s = low_s
        self.high_s = high_s

    def convert(
        self, value: Any, param: click.Parameter | None, ctx: click.Context | None
    ) -> float:
        if self.high_s == math.inf and str(value).strip().lower() in {"inf", "infinity"}:
            return math.inf
        try:
            seconds = parse_duration_s(value)
        except ValueError as error:
            self.fail(str(error), param, ctx)
        if seconds < self.low_s:
            self.fail(f"must be at least {self.low_s:g}s", param, ctx)
        if self.high_s is not None and seconds > self.high_s:
            self.fail(f"must be at most {self.high_s:g}s", param, ctx)
        if not seconds and not self.allow_zero:
            self.fail("must be greater than zero", param, ctx)
        return seconds


class SizeType(click.ParamType[int]):
    """Bytes, given as a number or with a unit."""

    name = "size"

    def __init__(self, bytes_max: int) -> None:
        self.bytes_max = bytes_max

    def convert(self, value: Any, param: click.Parameter | None, ctx: click.Context | None) -> int:
        try:
            size = parse_size_bytes(value)
        except ValueError as error:
            self.fail(str(error), param, ctx)
        if not 0 <= size <= self.bytes_max:
            self.fail(f"must be between 0 and {self.bytes_max} bytes", param, ctx)
        return size


class HostsType(click.ParamType[str]):
    name = "hosts"

    def convert(self, value: Any, param: click.Parameter | None, ctx: click.Context | None) -> str:
        try:
            _ = parse_connect_string(str(value))
        except (MisuseError, BadArgumentsError) as error:
            self.fail(str(error), param, ctx)
        return str(value)


DURATION: Final = DurationType()
DURATION_OR_ZERO: Final = DurationType(allow_zero=True)
HOSTS: Final = HostsType()
PATH: Final = PathType()
NUMBER: Final = NumberType()

LEVELS: Final = {level.name.lower(): level for level in ReadLevel}


def path_argument(function: F) -> F:
    return click.argument("path", type=PATH)(function)


def level_option(function: F) -> F:
    """Add ``--level``, which the command receives as a ReadLevel."""
    return click.option(
        "--level",
        type=click.Choice(list(LEVELS)),
        default="linearizable",
        show_default=True,
        callback=lambda _ctx, _param, value: LEVELS[value],
        help="Read consistency. linearizable sees every acknowledged write; the other levels read"
        " the server's local state, which may lag.",
    )(function)


def version_option(function: F) -> F:
    return click.option(
        "--version",
        type=int,
        default=-1,
        metavar="N",
        help="Fail unless the znode's version is N.",
    )(function)


def value_of(value: str | None, file: Path | None, *, as_json: bool) -> bytes:
    """Return the bytes to write, from the argument, the file or (for ``-``) standard input."""
    if file is not None:
        if value is not None:
            raise click.UsageError("give VALUE or --file, not both")
        return file.read_bytes()
    if value == "-":
        return read_input()
    # Avoid Path.is_file, which can raise if the value is too long for a file name.
    if value and value.startswith("@") and os.path.isfile(value[1:]):  # noqa: PTH113
        text = f"the value is the text {value}; to store the file, write --file {value[1:]}"
        output.warn(text, as_json=as_json)
    return (value or "").encode(errors="surrogateescape")


def read_input() -> bytes:
    if sys.stdin is None:
        raise click.UsageError("standard input is closed")
    return sys.stdin.buffer.read()


def has_input() -> bool:
    """Whether standard input has unread data and is not a terminal. False on Windows.

    The data is not read, because it may belong to a loop or a script around this command.
    """
    if sys.platform != "win32":
        # The check can fail if standard input is closed or a device.
        with contextlib.suppress(AttributeError, ImportError, OSError, ValueError):
            import fcntl
            import termios

            unread = fcntl.ioctl(sys.stdin.fileno(), termios.FIONREAD, bytes(4))
            return any(unread) and not sys.stdin.isatty()
    return False


file_option: Final = click.option(
    "--file",
    type=click.Path(exists=True, dir_okay=False, path_type=Path),
    help="Read the value from this file.",
)


stopped_directory_option: Final = click.option(
    "--dir",
    "directory",
    required=True,
    type=click.Path(path_type=Path, exists=True, file_okay=False),
    help="Data directory of a stopped server.",
)
