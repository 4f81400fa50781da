"""Builds and splits frames: a big-endian u32 length followed by that many bytes.

Clients use this splitter. The server's codecs have their own loops.
"""

from __future__ import annotations

import struct
from typing import Final

from coord.model.errors import ProtocolError
from coord.model.limits import FRAME_BYTES_MAX, KIB, MIB, VALUE_BYTES_MAX

LENGTH: Final = struct.Struct(">I")
LENGTH_BYTES: Final = LENGTH.size

REPLY_FRAME_BYTES_MAX: Final = 40 * MIB
"""The largest native frame that a server sends. It fits a change with its old and new value."""
LISTING_FRAME_BYTES_MAX: Final = 8 * MIB
"""The size limit for most native replies."""

assert 2 * VALUE_BYTES_MAX + 256 * KIB <= REPLY_FRAME_BYTES_MAX
assert FRAME_BYTES_MAX <= REPLY_FRAME_BYTES_MAX


def frame(payload: bytes) -> bytes:
    return LENGTH.pack(len(payload)) + payload


class FrameSplitter:
    """Splits a byte stream into payloads, and buffers an incomplete frame.

    ``_rest`` is not parsed again until it holds ``_needed`` bytes. This avoids copying a partial
    frame each time that more of it arrives.
    """

    def __init__(self, frame_bytes_max: int = REPLY_FRAME_BYTES_MAX) -> None:
        self._max = frame_bytes_max
        self._rest = bytearray()
        self._needed = LENGTH_BYTES

    def feed(self, data: bytes) -> list[bytes]:
        """Return the payloads that ``data`` completes. Raises ProtocolError if one is too long."""
        if self._rest:
            self._rest += data
            if len(self._rest) < self._needed:
                return []
            data = bytes(self._rest)
            self._rest.clear()
        payloads: list[bytes] = []
        at, end = 0, len(data)
        self._needed = LENGTH_BYTES
        while end - at >= LENGTH_BYTES:
            length: int = LENGTH.unpack_from(data, at)[0]
            if length > self._max:
                if data.startswith(b"HTTP/", at):
                    raise ProtocolError("this is an HTTP port: use the client port (default 2181)")
                raise ProtocolError(f"frame of {length} bytes exceeds the limit of {self._max}")
            stop = at + LENGTH_BYTES + length
            if stop > end:
                self._needed = stop - at
                break
            payloads.append(data[at + LENGTH_BYTES : stop])
            at = stop
        if at < end:
            self._rest += data[at:] if at else data
        assert len(self._rest) < self._needed
        return payloads
