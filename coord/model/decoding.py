"""Decodes msgpack that may be malformed, at a cost proportional to its size."""

from __future__ import annotations

from io import BytesIO
from typing import Any, Final

import msgpack

from coord.model.limits import KIB

SHORT_ARRAY_MAX: Final = 32
"""The longest array that is allocated before its items are known to be present. Arrays can nest
1,024 deep, so a few kilobytes of headers could allocate gigabytes and block the event loop. With
this bound, they allocate at most 256 KiB."""


def unpack(data: bytes | memoryview, **options: Any) -> Any:
    """Like ``msgpack.unpackb``, but allocates a long array only if its items are present.

    Raises ValueError.
    """
    try:
        try:
            return msgpack.unpackb(data, **{**options, "max_array_len": SHORT_ARRAY_MAX})
        except ValueError:
            first_value_bytes(data)
            return msgpack.unpackb(data, **options)
    except TypeError as error:
        raise ValueError(f"invalid map key: {error}") from error


def first_value_bytes(data: bytes | memoryview) -> int:
    """The size of the first value, found without building it. Raises ValueError."""
    scanner = msgpack.Unpacker(max_buffer_size=max(len(data), 1))
    scanner.feed(data)
    try:
        scanner.skip()
    except msgpack.OutOfData as error:
        raise ValueError("incomplete input") from error
    size: int = scanner.tell()
    return size


def unpacker_of(data: bytes, start: int = 0, *, use_list: bool = True) -> msgpack.Unpacker:
    """An Unpacker that copies ``data`` in chunks as it is read. Offsets count from ``start``."""
    stream = BytesIO(data)
    stream.seek(start)
    return msgpack.Unpacker(stream, read_size=64 * KIB, use_list=use_list)


def checked_fields(values: Any, *kinds: Any, signed: bool = False) -> list[Any]:
    """Return ``values`` if it is a list whose items have the types ``kinds``, in order.

    Raises ValueError otherwise. Bools are rejected, and so are negative integers unless ``signed``.
    """
    if type(values) is not list or len(values) != len(kinds):
        raise ValueError(f"expected a list of {len(kinds)} fields")
    for number, (value, kind) in enumerate(zip(values, kinds, strict=True), 1):
        if type(value) is bool or not isinstance(value, kind):
            raise ValueError(f"field {number} has the wrong type: {type(value).__name__}")
        if type(value) is int and value < 0 and not signed:
            raise ValueError(f"field {number} is negative")
    return values
