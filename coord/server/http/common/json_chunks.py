"""Encodes JSON in chunks of bounded cost, because one long ``json.dumps`` blocks the event loop.

The chunks add up to the same text as ``json.dumps`` with its default settings.
"""

from __future__ import annotations

import base64
import json
from collections.abc import Iterable, Iterator
from typing import Any, Final

from coord.model.limits import KIB

CHUNK_WEIGHT: Final = 192 * KIB
"""The target weight (encoding cost) of a chunk, about 2 ms of work. It is a multiple of three, so
that pieces of base64 need no padding."""
ITEM_WEIGHT: Final = 64
"""The fixed encoding cost of any value. A string or ``Base64`` value adds its length."""


class Base64:
    """Bytes that become a base64 string when they are encoded."""

    __slots__ = ("data",)

    def __init__(self, data: bytes) -> None:
        self.data = data


class Items:
    """An array that is encoded from an iterable, so that its items need not all be in memory."""

    __slots__ = ("items",)

    def __init__(self, items: Iterable[Any]) -> None:
        self.items = items


def _text_of(value: Base64) -> str:
    return base64.b64encode(value.data).decode()


dumps: Final = json.JSONEncoder(default=_text_of).encode


def room_after(value: Any, room: int) -> int:
    """Return ``room`` minus the value's encoding cost, stopping early once it is negative.
    ``Items`` always gives a negative result."""
    room -= ITEM_WEIGHT
    if isinstance(value, str):
        return room - len(value)
    if isinstance(value, Base64):
        return room - len(value.data)
    if isinstance(value, (dict, list, tuple)):
        for item in value.values() if isinstance(value, dict) else value:
            if room < 0:
                break
            room = room_after(item, room)
    return -1 if isinstance(value, Items) else room


def chunks_of(value: Any) -> Iterator[bytes]:
    """Yield the value's JSON in chunks, each costing less than twice CHUNK_WEIGHT to encode."""
    texts, weight = [], 0
    for text, its_weight in _pieces(value):
        texts.append(text)
        weight += its_weight
        if weight >= CHUNK_WEIGHT:
            yield "".join(texts).encode()
            texts, weight = [], 0
    if texts:
        yield "".join(texts).encode()


def _pieces(value: Any) -> Iterator[tuple[str, int]]:
    """Yield the JSON text in pieces, each with its encoding cost."""
    room = room_after(value, CHUNK_WEIGHT)
    if room >= 0:
        yield dumps(value), CHUNK_WEIGHT - room
    elif isinstance(value, (str, Base64)):
        yield from _long_string(value)
    elif isinstance(value, dict):
        for number, (key, item) in enumerate(value.items()):
            yield (", " if number else "{") + dumps({key: 0})[1:-2], 0
            yield from _pieces(item)
        yield "}", 0
    else:
        yield "[", 0
        for number, item in enumerate(value.items if isinstance(value, Items) else value):
            if number:
                yield ", ", 0
            yield from _pieces(item)
        yield "]", 0


def _long_string(value: str | Base64) -> Iterator[tuple[str, int]]:
    yield '"', 0
    whole = value if isinstance(value, str) else value.data
    for at in range(0, len(whole), CHUNK_WEIGHT):
        part = whole[at : at + CHUNK_WEIGHT]
        yield dumps(part)[1:-1] if isinstance(part, str) else _text_of(Base64(part)), len(part)
    yield '"', 0
