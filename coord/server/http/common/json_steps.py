"""Decodes JSON in steps, because one long ``json.loads`` blocks the event loop.

An array or object that fits into WINDOW_CHARS is left to the standard decoder. A longer one is
taken apart here, item by item.
"""

from __future__ import annotations

import json
import re
from typing import Any, Final

from coord.model.limits import KIB
from coord.model.steps import Steps

WINDOW_CHARS: Final = 16 * KIB
ITEMS_MAX: Final = 100_000
"""The limit on the total number of items in arrays and objects longer than WINDOW_CHARS."""
DEPTH_MAX: Final = 8
"""How deeply ``loads_in_steps`` lets arrays and objects longer than WINDOW_CHARS nest. Each level
wastes one decoding attempt."""

_SPACE: Final = re.compile(r"[ \t\n\r]*")


class TooComplexError(ValueError):
    """The text exceeds ITEMS_MAX or DEPTH_MAX."""


class RepeatedKeyError(ValueError):
    """An object has two different values for the key that is this error's argument."""


def _put(found: dict[str, Any], name: str, item: Any) -> None:
    first = found.setdefault(name, item)
    if first is not item and first != item:
        raise RepeatedKeyError(name)


def _object(pairs: list[tuple[str, Any]]) -> dict[str, Any]:
    found = dict(pairs)
    if len(found) < len(pairs):
        for name, item in pairs:
            _put(found, name, item)
    return found


_DECODER: Final = json.JSONDecoder(object_pairs_hook=_object)
_decode: Final = _DECODER.raw_decode


def loads(raw: bytes) -> Any:
    """Like ``json.loads``, but raises RepeatedKeyError if a repeated key has unequal values."""
    return _DECODER.decode(raw.decode(json.detect_encoding(raw), "surrogatepass"))


def loads_in_steps(raw: bytes) -> Steps[Any]:
    """Decode JSON in steps. Raises ValueError or RecursionError."""
    decoder = _Decoder(raw.decode(json.detect_encoding(raw), "surrogatepass"))
    value, end = yield from decoder.value(decoder.skip(0), 0)
    if end < len(decoder.text):
        raise json.JSONDecodeError("Extra data", decoder.text, end)
    return value


class _Decoder:
    def __init__(self, text: str) -> None:
        self.text = text
        self._items = 0

    def skip(self, at: int) -> int:
        space = _SPACE.match(self.text, at)
        assert space is not None
        return space.end()

    def value(self, at: int, depth: int) -> Steps[tuple[Any, int]]:
        """Decode the value at ``at``. Return it with the position of the next token."""
        text = self.text
        if not text.startswith(("[", "{"), at) or len(text) - at <= WINDOW_CHARS:
            value, end = _decode(text, at)
        elif (short := _decoded_or_none(text[at : at + WINDOW_CHARS])) is not None:
            value, end = short[0], at + short[1]
        else:
            value, end = yield from self._long(at, depth + 1)
        yield
        return value, self.skip(end)

    def _long(self, at: int, depth: int) -> Steps[tuple[Any, int]]:
        if depth > DEPTH_MAX:
            raise TooComplexError(f"it is nested more than {DEPTH_MAX} levels deep")
        text, is_array = self.text, self.text[at] == "["
        found: Any = [] if is_array else {}
        closing, at = "]" if is_array else "}", self.skip(at + 1)
        while not text.startswith(closing, at):
            self._items += 1
            if self._items > ITEMS_MAX:
                raise TooComplexError(f"it has more than {ITEMS_MAX} items")
            if found:
                at = self._after(",", at)
            if is_array:
                item, at = yield from self.value(at, depth)
                found.append(item)
            elif text.startswith('"', at):
                name, at = yield from self.value(at, depth)
                item, at = yield from self.value(self._after(":", at), depth)
                _put(found, name, item)
            else:
                raise json.JSONDecodeError(
                    "Expecting property name enclosed in double quotes", text, at
                )
        return found, at + 1

    def _after(self, delimiter: str, at: int) -> int:
        if not self.text.startswith(delimiter, at):
            raise json.JSONDecodeError(f"Expecting '{delimiter}' delimiter", self.text, at)
        return self.skip(at + 1)


def _decoded_or_none(window: str) -> tuple[Any, int] | None:
    try:
        return _decode(window)
    except ValueError:
        return None
