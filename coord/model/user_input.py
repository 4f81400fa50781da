"""Decode the files and parse the durations that people write."""

from __future__ import annotations

import codecs
import re
from typing import Final

from coord.model.errors import ConfigError

_UNITS_S: Final = {"ms": 0.001, "s": 1, "m": 60, "min": 60, "h": 3_600, "d": 86_400}
_NUMBER: Final = r"(?:\d+(?:\.\d*)?|\.\d+)"
_PART: Final = rf"({_NUMBER})\s*(ms|min|s|m|h|d)\s*"
_DURATION_CHARACTERS_MAX: Final = 40


def decode_text(data: bytes, origin: str) -> str:
    """Decode UTF-8, or UTF-16 with a byte order mark, as Windows editors and PowerShell write.

    Removes the mark and converts CRLF to LF. Raises ConfigError that names ``origin`` and the line.
    """
    is_utf16 = data.startswith((codecs.BOM_UTF16_LE, codecs.BOM_UTF16_BE))
    try:
        text = data.decode("utf-16") if is_utf16 else data.removeprefix(codecs.BOM_UTF8).decode()
    except UnicodeDecodeError as error:
        if is_utf16:
            raise ConfigError(f"{origin} is not valid UTF-16; save it as UTF-8") from None
        line = error.object.count(b"\n", 0, error.start) + 1
        raise ConfigError(f"{origin} is not valid UTF-8 (line {line})") from None
    return text.replace("\r\n", "\n")


def parse_duration_s(raw: object) -> float:
    """Parse a number of seconds, or text such as "500ms", "1.5s" or "1h30m". Raises ValueError."""
    text = str(raw).strip()
    if len(text) <= _DURATION_CHARACTERS_MAX:
        if re.fullmatch(rf"{_NUMBER}(?:e[-+]?\d\d?)?", text):
            return float(text)
        if re.fullmatch(f"(?:{_PART})+", text):
            return sum(float(number) * _UNITS_S[unit] for number, unit in re.findall(_PART, text))
    raise ValueError(
        f"{raw!r} is not a duration: give seconds, or a unit as in 500ms, 1.5s, 10m, 2h or 30d"
    )
