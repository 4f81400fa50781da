"""Java properties files, the syntax of zoo.cfg.

The files hold passwords, so errors never quote a value.
"""

from __future__ import annotations

import re
from collections.abc import Iterator
from typing import Final, NamedTuple

from coord.model.errors import ConfigError
from coord.model.user_input import decode_text

_BLANK: Final = " \t\f"
_ENTRY: Final = re.compile(r"((?:\\.|[^\\=: \t\f])*)[ \t\f]*([=:]?)(.*)", re.DOTALL)
_ESCAPE: Final = re.compile(r"\\(u[0-9a-fA-F]{4}|.)", re.DOTALL)
_CONTROLS: Final = {"t": "\t", "n": "\n", "r": "\r", "f": "\f"}
_AS_LATIN_1: Final = {0xDC00 + byte: byte for byte in range(0x80, 0x100)}
"""Turns the escapes of bytes that are not UTF-8 into Latin-1, the encoding that Java assumes."""


class Entry(NamedTuple):
    """One property. ``is_assignment`` is true for KEY=VALUE or KEY:VALUE, unless VALUE is empty or
    all "=" signs."""

    key: str
    value: str
    where: str
    is_assignment: bool
    lost_backslash: bool = False
    """Whether a backslash was dropped from the value, as in Java, because it starts no escape."""

    def error(self, problem: str) -> ConfigError:
        return ConfigError(f"{self.where}: {self.key} {problem}")


class Properties:
    """The entries of one or more files. Methods that read a value add its key to ``used``."""

    def __init__(self) -> None:
        self.entries: dict[str, Entry] = {}
        self.used: set[str] = set()

    def load(self, data: bytes, origin: str) -> None:
        """Add a file's entries. As in Java, a key's last entry wins. Raises ConfigError."""
        text = decode_text(data, origin, errors="surrogateescape")
        if "\0" in text:
            raise ConfigError(f"{origin} is not a text file")
        for number, escaped in _logical_lines(text):
            line = escaped.translate(_AS_LATIN_1)
            if line != escaped and not escaped.encode(errors="ignore").isascii():
                raise ConfigError(f"{origin}, line {number} mixes encodings; save it as UTF-8")
            match = _ENTRY.fullmatch(line)
            assert match is not None
            key, value = _unescaped(match[1]), _unescaped(match[3])
            is_assignment = bool(match[2] and value.strip("="))
            lost = any(len(it) == 1 and it not in "\\tnrf:=#! " for it in _ESCAPE.findall(match[3]))
            self.entries[key] = Entry(key, value, f"{origin}, line {number}", is_assignment, lost)

    def text(self, key: str, default: str = "") -> str:
        entry = self.entries.get(key)
        if entry is None:
            return default
        self.used.add(key)
        if re.search(r"password\s*[=:]", entry.value, re.IGNORECASE):
            raise entry.error("runs into a password; check for a backslash at the end of the line")
        if "\0" in entry.value:
            raise entry.error("contains a null character")
        return entry.value or default

    def number(self, key: str, default: int = 0) -> int:
        value = self.text(key, str(default))
        if not re.fullmatch(r"[-+]?[0-9]{1,19}|0[xX][0-9a-fA-F]{1,16}", value):
            raise self.entries[key].error("must be a whole number, with nothing after it")
        return int(value, 16 if "x" in value.lower() else 10)

    def port(self, key: str, default: int = 0) -> int:
        """Read a TCP port, or 0 for none."""
        value = self.number(key, default)
        if not 0 <= value < 65_536:
            raise self.entries[key].error("must be a port from 1 to 65535")
        return value

    def choice(self, key: str, *words: str) -> str:
        """Read one of ``words``, ignoring case. The first is the default."""
        value = self.text(key, words[0]).lower()
        if value not in words:
            raise self.entries[key].error(f"must be one of {', '.join(words)}")
        return value

    def switch(self, key: str, *, default: bool = False) -> bool:
        words = ("true", "false") if default else ("false", "true")
        return self.choice(key, *words) == "true"


def _logical_lines(text: str) -> Iterator[tuple[int, str]]:
    """Yield (first line number, text) for each line, joining continuation lines and skipping
    comments."""
    first, joined = 0, ""
    for number, raw in enumerate([*re.split(r"\r\n|\r|\n", text), ""], 1):
        line = raw.lstrip(_BLANK)
        if not joined:
            if not line.strip() or line[0] in "#!":
                continue
            first = number
        joined += line
        if (len(line) - len(line.rstrip("\\"))) % 2:
            joined = joined[:-1]
        else:
            yield first, joined
            joined = ""


def _unescaped(text: str) -> str:
    def character(match: re.Match[str]) -> str:
        code = match[1]
        return chr(int(code[1:], 16)) if len(code) > 1 else _CONTROLS.get(code, code)

    # Join surrogate pairs: Java writes a character above U+FFFF as two escapes.
    units = _ESCAPE.sub(character, text).encode("utf-16", "surrogatepass")
    return units.decode("utf-16", "replace").strip()
