"""Writes to a terminal, and escapes untrusted text, as from a history file or a server."""

from __future__ import annotations

import os
import shlex
import sys
from collections.abc import Iterable
from pathlib import Path
from typing import TextIO


def escaped(text: str) -> str:
    """``text`` with control characters, line breaks and bidi overrides as escape sequences."""
    return "".join(char if char.isprintable() else ascii(char)[1:-1] for char in text)


def command_line(words: Iterable[str]) -> str:
    """Quote ``words`` for a shell. The result is printable, so :func:`escaped` leaves it intact."""
    return " ".join(shlex.quote(word) if word.isprintable() else _quoted(word) for word in words)


def _quoted(word: str) -> str:
    """Quote with printf, because dash does not know $'…'. The shell drops trailing newlines."""
    chars = (
        char
        if char.isprintable() and char not in "\\'!"
        else "".join(f"\\0{byte:03o}" for byte in os.fsencode(char))
        for char in word
    )
    return f"\"$(printf %b '{''.join(chars)}')\""


def write(stream: TextIO, text: str) -> None:
    """Write a message or progress line. If that fails, as on a closed terminal, discard the
    stream's output from now on. Otherwise Python's last flush would change the exit status."""
    try:
        stream.write(text)
        stream.flush()
    except OSError:
        with Path(os.devnull).open("wb") as null:
            os.dup2(null.fileno(), stream.fileno())


def clear_line(stream: TextIO) -> None:
    """Erase a progress line, if ``stream`` is a terminal."""
    if stream.isatty():
        write(stream, "\r\033[K")


def warn(text: str) -> None:
    write(sys.stderr, f"jepsen-lite: {escaped(text)}\n")
