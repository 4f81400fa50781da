"""Set up the standard streams of the ``coord`` process."""

from __future__ import annotations

import errno
import io
import os
import sys
from typing import Any


def configure() -> None:
    """Make standard output and standard error escape the characters that their encoding lacks.

    On Windows, a pipe or file gets UTF-8 instead of the system's code page, unless PYTHONIOENCODING
    names an encoding. A stream that was closed at startup is redirected to the null device. Only
    the entry point may call this.
    """
    for name in ("stdout", "stderr"):
        stream = getattr(sys, name)
        if stream is None:
            stream = os.fdopen(
                os.open(os.devnull, os.O_WRONLY), "w", encoding="utf-8", closefd=False
            )
            setattr(sys, name, stream)
        if not isinstance(stream, io.TextIOWrapper):
            continue
        stream.reconfigure(errors="backslashreplace")
        if os.name == "nt" and not stream.isatty():
            setattr(sys, name, _redirected_on_windows(stream))


def require_stdout() -> None:
    """Raise OSError if standard output was closed at startup, as data would be silently lost."""
    if sys.__stdout__ is None:
        raise OSError(errno.EBADF, os.strerror(errno.EBADF))


def _redirected_on_windows(stream: io.TextIOWrapper) -> io.TextIOWrapper:
    is_chosen = os.environ.get("PYTHONIOENCODING", "").partition(":")[0]
    return io.TextIOWrapper(
        io.BufferedWriter(_WindowsOutput(stream.fileno(), "w", closefd=False)),
        stream.encoding if is_chosen else "utf-8",
        stream.errors,
        line_buffering=True,
    )


class _WindowsOutput(io.FileIO):
    """Raises BrokenPipeError when the reader has gone. Windows reports that as EINVAL."""

    def write(self, data: Any, /) -> int:
        try:
            return super().write(data)
        except OSError as error:
            if error.errno != errno.EINVAL:
                raise
            raise BrokenPipeError(errno.EPIPE, os.strerror(errno.EPIPE)) from None
