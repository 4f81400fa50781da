"""Parse a TOML file, and find the line of a key for error messages."""

from __future__ import annotations

import re
import tomllib
import unicodedata
from collections.abc import Iterator
from dataclasses import dataclass
from pathlib import Path
from typing import Any, Final

from coord.model.errors import ConfigError
from coord_client._runtime.files import read_text

Key = tuple[str | int, ...]
"""The names and array indexes that lead to a value."""

_PASTED: Final = re.compile("[\u00a0\u2000-\u200b\u2018-\u201e\u202f\u3000]")
"""Spaces and quotes that come from web pages and look like the ones that TOML needs."""


@dataclass(frozen=True, slots=True)
class Document:
    path: Path
    text: str
    values: dict[str, Any]

    @classmethod
    def read(cls, path: Path) -> Document:
        """Parse the file. Raises ConfigError."""
        text = read_text(path)
        try:
            return cls(path, text, tomllib.loads(text, parse_float=_as_written))
        except RecursionError:
            raise ConfigError(f"{path}: values are nested too deeply") from None
        except ValueError as error:
            reason, _, location = str(error).partition(" (at ")
            found = re.match(r"line (\d+)", location)
            # An error at the end of the file, such as an unclosed array, has no line number. Report
            # the line on which the last statement starts.
            line = int(found[1]) if found else [line for line, _ in _statements(text)][-1]
            if pasted := _PASTED.search(text.split("\n")[line - 1]):
                reason += f" (the line contains a {unicodedata.name(pasted[0]).lower()})"
            raise ConfigError(f"{path}, line {line}: invalid TOML: {reason}") from None

    def is_octal(self, key: Key, number: int) -> bool:
        """Whether the value of ``key`` is written like 0o644, which tomllib returns as 420."""
        statement = dict(_statements(self.text)).get(self._line(key) or 0, "")
        return re.search(rf"=\s*0o0*{number:o}\b", statement) is not None

    def error(self, key: Key, message: str) -> ConfigError:
        """Build an error with the line of ``key``, if any. A missing key gets its table's line."""
        line = self._line(key)
        return ConfigError(f"{self.path}{f', line {line}' if line else ''}: {message}")

    def _line(self, key: Key) -> int | None:
        lines = _lines(self.text)
        while key and key not in lines:
            key = key[:-1]
        return lines.get(key)


def _as_written(number: str) -> str | float:
    """Keep a plain decimal as text, so that a version such as 1.10 does not become 1.1."""
    return number if re.fullmatch(r"-?[0-9]+\.[0-9]+", number) else float(number)


def _statements(text: str) -> Iterator[tuple[int, str]]:
    """Yield each statement with its line number, which tomllib does not report.

    A statement is the shortest sequence of lines that parses on its own. An invalid statement is
    yielded as "" and ends the iteration.
    """
    pending: list[str] = []
    lines = text.split("\n")
    for number, line in enumerate(lines, 1):
        pending.append(line)
        if len(pending) == 1 or re.search(r"[\]}]|'''|\"\"\"", line):
            statement = "\n".join(pending)
            try:
                _ = tomllib.loads(statement)
            except ValueError:
                continue
            yield number - len(pending) + 1, statement
            pending = []
    if pending:
        yield len(lines) - len(pending) + 1, ""


def _lines(text: str) -> dict[Key, int]:
    lines: dict[Key, int] = {}
    last_index: dict[Key, int] = {}
    table: Key = ()
    for number, statement in _statements(text):
        value: Any = tomllib.loads(statement)
        is_header = statement.lstrip().startswith("[")
        key: Key = () if is_header else table
        while isinstance(value, dict) and len(value) == 1:
            ((name, value),) = value.items()
            key = (*key, name)
            lines.setdefault(key, number)
            if is_header and isinstance(value, list):
                last_index[key] = last_index.get(key, -1) + 1
            if key in last_index:
                key = (*key, last_index[key])
                lines.setdefault(key, number)
        if is_header:
            table = key
    return lines
