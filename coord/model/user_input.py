"""Decode the files and parse the durations, sizes and paths that people write."""

from __future__ import annotations

import contextlib
import json
import math
import re
from typing import Final

from coord.model.errors import ConfigError

_UNITS_S: Final = {
    name: seconds
    for names, seconds in (
        ("ms msec millisecond milliseconds", 0.001),
        ("s S sec secs second seconds", 1),
        ("m min mins minute minutes", 60),
        ("h H hr hour hours", 3_600),
        ("d D day days", 86_400),
    )
    for name in names.split()
}
_UNITS_BYTES: Final = {"": 1, "b": 1} | {
    prefix + suffix: base**power
    for power, prefix in enumerate("kmgt", 1)
    for suffix, base in (("b", 1_000), ("ib", 1_024), ("i", 1_024))
}
_PART: Final = r"(\d+(?:\.\d*)?|\.\d+)\s*([A-Za-z]+)\s*"
_CHARACTERS_MAX: Final = 40


def decode_text(data: bytes, origin: str, *, errors: str = "strict") -> str:
    """Decode UTF-8, or the UTF-16 that Windows editors and PowerShell write.

    Removes a byte order mark and converts CRLF to LF. ``errors`` is as for ``bytes.decode``. Raises
    ConfigError that names ``origin``.
    """
    try:
        return data.decode(json.detect_encoding(data), errors).replace("\r\n", "\n")
    except UnicodeDecodeError as error:
        line = error.object[: error.start].decode(error.encoding, "replace").count("\n") + 1
        problem = f"{origin} is not valid {error.encoding.upper()} (line {line})"
        raise ConfigError(f"{problem}; save it as UTF-8") from None


def parse_duration_s(raw: object) -> float:
    """Parse a number of seconds, or text such as "500ms", "1.5s" or "1h30m". Raises ValueError."""
    text = str(raw).strip()
    with contextlib.suppress(ValueError):
        if 0 <= float(text) < math.inf:
            return float(text)
    if len(text) <= _CHARACTERS_MAX and re.fullmatch(f"(?:{_PART})+", text):
        with contextlib.suppress(KeyError):
            return sum(float(number) * _UNITS_S[unit] for number, unit in re.findall(_PART, text))
    raise ValueError(
        f"{raw!r} is not a duration: give seconds, or a unit as in 500ms, 1.5s, 10m, 2h or 30d"
    )


def parse_size_bytes(raw: object) -> int:
    """Parse a number of bytes, or text such as "64MiB" or "1.5GB". Raises ValueError.

    kB, MB, GB and TB are powers of 1000; KiB, MiB, GiB and TiB (or Ki, Mi, …) are powers of 1024.
    """
    text = str(raw).strip()
    with contextlib.suppress(ValueError):
        return int(text)
    match = re.fullmatch(_PART, text) if len(text) <= _CHARACTERS_MAX else None
    if match is not None:
        number, unit = match.groups()
        if unit.lower() in _UNITS_BYTES:
            whole, _, fraction = number.partition(".")
            scale: int = 10 ** len(fraction)
            return int(whole + fraction) * int(_UNITS_BYTES[unit.lower()]) // scale
        if f"{unit.lower()}b" in _UNITS_BYTES:
            prefix = number + unit.upper()
            raise ValueError(f"{raw!r} is ambiguous: write {prefix}iB (binary) or {prefix}B")
    raise ValueError(f"{raw!r} is not a size: give bytes, or a unit as in 512KiB, 64MiB or 1GB")


def trim_path(text: str) -> str:
    """Remove the slash that people type after a directory: "/config/" is "/config"."""
    return text if text == "/" or text.endswith("//") else text.removesuffix("/")
