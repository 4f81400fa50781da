"""Copies large values in steps: generators that yield where other work may run.

The allocator maps new pages for a large object, and the kernel fills each on its first use. One
copy of 16 MiB can therefore take 15 to 50 ms.
"""

from __future__ import annotations

import ctypes
from collections.abc import Generator, Sequence
from io import BytesIO
from typing import Final, TypeVar

import msgpack

from coord.model.limits import KIB, MIB

COPIED_AT_ONCE: Final = 2 * MIB

_Result = TypeVar("_Result")
_new_bytes: Final = ctypes.PYFUNCTYPE(ctypes.py_object, ctypes.c_char_p, ctypes.c_ssize_t)(
    ("PyBytes_FromStringAndSize", ctypes.pythonapi)
)


def to_end(steps: Generator[None, None, _Result]) -> _Result:
    """Take all steps at once."""
    while True:
        try:
            next(steps)
        except StopIteration as end:
            result: _Result = end.value
            return result


def joined_in_steps(
    pieces: Sequence[bytes | memoryview], step_bytes: int = COPIED_AT_ONCE
) -> Generator[None, None, bytes]:
    """``b"".join(pieces)``, with a pause after every ``step_bytes``."""
    # BytesIO writes into an unshared bytes object in place, and returns that same object. It starts
    # uninitialized, because ``bytes(size)`` would clear reused memory in one step.
    size = sum(map(len, pieces))
    joined, room = BytesIO(_new_bytes(None, size)), step_bytes
    for piece in pieces:
        rest = memoryview(piece)
        while len(rest) > room:
            joined.write(rest[:room])
            rest, room = rest[room:], step_bytes
            yield
        room -= joined.write(rest)
    assert joined.tell() == size, "every byte has been overwritten"
    return joined.getvalue()


def unpacker_of(data: bytes, start: int = 0, *, use_list: bool = True) -> msgpack.Unpacker:
    """An Unpacker that copies ``data`` only as far as it is read. Offsets count from ``start``."""
    stream = BytesIO(data)
    stream.seek(start)
    return msgpack.Unpacker(stream, read_size=64 * KIB, use_list=use_list)
