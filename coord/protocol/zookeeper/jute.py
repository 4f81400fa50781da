"""Reads and writes Jute, ZooKeeper's serialization format.

Integers are big-endian. Strings, buffers and vectors have an int32 length prefix, −1 for null.
Decoding checks bounds, but encoding trusts its input.
"""

from __future__ import annotations

import struct
from collections.abc import Callable, Iterable
from typing import Any, Final, TypeVar

from coord.model.acl import ALL, OPEN, Acl
from coord.model.errors import ProtocolError
from coord.model.null_data import NULL_DATA
from coord.model.requests import SET

NULL: Final = -1
"""Length of a null string, buffer or vector."""
HEADER_BYTES: Final = 8
"""The size of a RequestHeader: xid and type."""

_MULTI_HEADER_BYTES: Final = 9

INT: Final = struct.Struct(">i")
_LONG: Final = struct.Struct(">q")
_int_at: Final = INT.unpack_from
_long_at: Final = _LONG.unpack_from
_SET_NOT_DONE: Final = INT.pack(SET) + b"\0"
_SET_HEAD_BYTES: Final = _MULTI_HEADER_BYTES + 4
_set_head_at: Final = struct.Struct(">5s4xI").unpack_from
_LENGTHS: Final = tuple(INT.pack(length) for length in range(1_024))

ITEMS_AT_ONCE: Final = 2_000

_Item = TypeVar("_Item")


class Body:
    """Reads the fields of a record in order. Trailing bytes are ignored.

    A read past ``end`` raises ProtocolError, except in ``plain_set``.
    """

    __slots__ = ("_at", "_data", "_end")

    def __init__(self, data: bytes, at: int, end: int) -> None:
        self._data = data
        self._at = at
        self._end = end

    @property
    def is_exhausted(self) -> bool:
        return self._at >= self._end

    @property
    def is_at_null(self) -> bool:
        """Whether the next field, a string, buffer or vector, is null."""
        return self._data.startswith(b"\xff\xff\xff\xff", self._at, self._end)

    def _take(self, size: int) -> int:
        at = self._at
        if size > self._end - at:
            raise ProtocolError("the record is truncated")
        self._at = at + size
        return at

    def integer(self) -> int:
        at = self._at  # _take, inlined: most fields are an int or start with one.
        if at + 4 > self._end:
            raise ProtocolError("the record is truncated")
        self._at = at + 4
        value: int = _int_at(self._data, at)[0]
        return value

    def long(self) -> int:
        value: int = _long_at(self._data, self._take(8))[0]
        return value

    def boolean(self) -> bool:
        return self._data[self._take(1)] != 0

    def buffer(self) -> bytes | None:
        size = self.integer()
        if size < 0:
            if size == NULL:
                return None
            raise ProtocolError(f"invalid field length {size}")
        at = self._at
        end = at + size
        if end > self._end:
            raise ProtocolError("the record is truncated")
        self._at = end
        return self._data[at:end]

    def multi_header(self) -> int | None:
        """Read a MultiHeader, and return its opcode, or None if it ends the multi."""
        at = self._at
        if at + _MULTI_HEADER_BYTES > self._end:
            raise ProtocolError("the record is truncated")
        self._at = at + _MULTI_HEADER_BYTES
        operation: int = _int_at(self._data, at)[0]
        return None if self._data[at + 4] else operation

    def plain_set(self) -> tuple[str, bytes, int] | None:
        """Read a MultiHeader and a SetDataRequest without null fields, as (path, data, version).
        For anything else, consume nothing and return None."""
        data, path_at, end = self._data, self._at + _SET_HEAD_BYTES, self._end - 8
        if path_at > end:
            return None
        head, path_size = _set_head_at(data, self._at)
        size_at: int = path_at + path_size
        if head != _SET_NOT_DONE or size_at > end:
            return None
        size: int = _int_at(data, size_at)[0]
        if not 0 <= size <= end - size_at:
            return None
        value_at = size_at + 4
        version_at = value_at + size
        self._at = version_at + 4
        path = data[path_at:size_at].decode("utf-8", "replace")
        return path, data[value_at:version_at], _int_at(data, version_at)[0]

    def value(self) -> bytes:
        """Read a znode's data. Null becomes ``NULL_DATA``."""
        data = self.buffer()
        return NULL_DATA if data is None else data

    def string_or_none(self) -> str | None:
        """Read a string. Null becomes None, and invalid UTF-8 becomes U+FFFD, as in Java."""
        raw = self.buffer()
        return None if raw is None else raw.decode("utf-8", "replace")

    def string(self) -> str:
        value = self.string_or_none()
        if value is None:
            raise ProtocolError("expected a string, got null")
        return value

    def vector(self, read: Callable[[], _Item]) -> list[_Item] | None:
        """Read a vector's items with ``read``. Null becomes None."""
        count = self.integer()
        # A huge count is harmless, because ``read`` raises at the end of the frame.
        return None if count == NULL else [read() for _ in range(count)]

    def strings(self) -> tuple[str, ...]:
        found = self.vector(self.string)
        if found is None:
            raise ProtocolError("expected a vector, got null")
        return tuple(found)

    def acl(self) -> tuple[Acl, ...]:
        """Read a vector of ACL entries. Null becomes ()."""
        if self._data.startswith(OPEN_ON_WIRE, self._at, self._end):
            self._at += len(OPEN_ON_WIRE)
            return OPEN
        found = tuple(self.vector(self._acl_entry) or ())
        return OPEN if found == OPEN else found

    def _acl_entry(self) -> Acl:
        perms, scheme, name = self.integer(), self.string_or_none() or "", self.string_or_none()
        if name is None and scheme in ("world", "digest", "ip"):  # As in ZooKeeper.
            raise ProtocolError("expected an ACL id, got null")
        return Acl(perms, scheme, name or "")


class UnfinishedError(Exception):
    """A ``SlicedBody`` has reached its limit for one pass. Rewind it and read the record again."""


class SlicedBody(Body):
    """Reads a record with long vectors in several passes of at most ITEMS_AT_ONCE new items."""

    __slots__ = ("_room", "_start", "_vectors")

    def __init__(self, data: bytes, at: int, end: int) -> None:
        super().__init__(data, at, end)
        self._start = at
        self._room = ITEMS_AT_ONCE
        self._vectors: dict[int, tuple[list[Any], int]] = {}
        """Maps the offset of a vector's first item to (items read so far, offset of the next
        item)."""

    def rewind(self) -> None:
        self._at, self._room = self._start, ITEMS_AT_ONCE

    def vector(self, read: Callable[[], _Item]) -> list[_Item] | None:
        """Continue reading a vector. Raises UnfinishedError if it needs another pass."""
        count, first = self.integer(), self._at
        if count <= 0:
            return None if count == NULL else []
        items, self._at = self._vectors.get(first) or ([], first)
        more = min(count - len(items), self._room)
        items += [read() for _ in range(more)]
        self._vectors[first], self._room = (items, self._at), self._room - more
        if len(items) < count:
            raise UnfinishedError
        return items


# --- writing --------------------------------------------------------------------------------------


def packed_buffer(raw: bytes) -> bytes:
    """Encode a buffer, or a string given as UTF-8."""
    size = len(raw)
    return (_LENGTHS[size] if size < len(_LENGTHS) else INT.pack(size)) + raw


def packed_string(text: str) -> bytes:
    return packed_buffer(text.encode())


def packed_strings(texts: Iterable[str] | bytes) -> bytes:
    """Encode a vector of strings. ``bytes`` are taken as already encoded."""
    if isinstance(texts, bytes):
        return texts
    pack = INT.pack
    items = [pack(len(raw)) + raw for raw in map(str.encode, texts)]
    return pack(len(items)) + b"".join(items)


def packed_pairs(pairs: Iterable[tuple[str, str]]) -> bytes:
    items = [packed_string(first) + packed_string(second) for first, second in pairs]
    return INT.pack(len(items)) + b"".join(items)


def packed_acl(acl: Iterable[Acl]) -> bytes:
    items = [
        INT.pack(perms) + packed_string(scheme) + packed_string(who) for perms, scheme, who in acl
    ]
    return INT.pack(len(items)) + b"".join(items)


OPEN_ON_WIRE: Final = packed_acl((Acl(ALL, "world", "anyone"),))
