"""Reads the tables of an LMDB 0.9 file that does not change, without the LMDB library.

The library might not be installed. It also maps the whole file, and can abort the process on a
damaged page. This reader holds one page for each level of a B-tree, and raises CorruptionError if
it detects damage. It supports only what coord writes: named tables with unique keys, from a 64-bit
little-endian machine.

A B-tree page consists of a header and nodes (its entries), with these layouts:

    header  page number u64, unused u16, flags u16, offsets' end u16, unused u16, node offsets u16…
    node    size of the value u32, flags u16, size of the key u16, key, value

In a branch page, a node's first six bytes are the number of a child page. A large value is stored
on separate pages, after one page header. The value's node holds the number of the first such page.
"""

from __future__ import annotations

import struct
import sys
from bisect import bisect_right
from collections.abc import Callable, Iterator
from typing import Any, Final

from coord.model.errors import CorruptionError

_PAGE: Final = struct.Struct("<Q2xHH2x")
_NODE: Final = struct.Struct("<IHH")
_META: Final = struct.Struct("<40xI36xQ40xQQQ")
"""The fields read from a meta page: page size, root pages of the free list and of the table that
lists the other tables, last allocated page, and transaction id."""
_TABLE: Final = struct.Struct("<40xQ")
"""The root page number in the record that describes a table."""
_SIGNATURE: Final = struct.pack("<II", 0xBEEFC0DE, 1)
_BRANCH: Final = 1
_LARGE_VALUE: Final = 1
_NO_PAGE: Final = 2**64 - 1
_PAGE_BYTES_MAX: Final = 65_536
_DEPTH_MAX: Final = 32


def is_lmdb(start: bytes) -> bool:
    """Whether a file that begins with ``start`` is in the format that ``Pages`` reads."""
    return start.startswith(_SIGNATURE, _PAGE.size)


def check_end(read: Callable[[int, int], bytes], length: int) -> None:
    """Raise CorruptionError if a value of a file with valid meta pages extends beyond its end.

    A file can be shorter than its allocated pages if the last ones are free, so the values decide.
    They are read only if the file is that short.
    """
    first = read(0, _META.size)
    if not is_lmdb(first):
        return
    page_bytes = _unpack(_META, first, 0)[0]
    last_page = max(_unpack(_META, meta, 0)[3] for meta in (first, read(page_bytes, _META.size)))
    if (last_page + 1) * page_bytes > length:
        # Let short reads mark the end, because a commit may have enlarged the file.
        pages = Pages(read, sys.maxsize)
        for table in pages.tables():
            for _ in pages.scan(table):
                pass


class Pages:
    """Reads the tables of an LMDB file of ``length`` bytes through ``read(offset, size)``."""

    def __init__(self, read: Callable[[int, int], bytes], length: int) -> None:
        self._read, self._length = read, length
        first = self._bytes(0, _META.size)
        self._page_bytes: int = _META.unpack(first)[0]
        if not is_lmdb(first) or self._page_bytes > _PAGE_BYTES_MAX:
            raise CorruptionError("not an LMDB 0.9 file of a 64-bit little-endian machine")
        metas = map(_META.unpack, (first, self._bytes(self._page_bytes, _META.size)))
        _, self._free_root, root, _, _ = max(metas, key=lambda meta: meta[4])
        tables = self._walk(root, b"", None, reverse=False, depth=0)
        self._roots = {name: _unpack(_TABLE, record, 0)[0] for name, record in tables}

    def tables(self) -> list[str]:
        return [name.decode(errors="replace") for name in self._roots]

    def in_use(self, offsets: range) -> list[int]:
        """Return the file offsets that do not lie in a free page."""
        used = {offset // self._page_bytes for offset in offsets}
        for _, value in self._walk(self._free_root, b"", None, reverse=False, depth=0):
            # A value of the free list is a count, that many page numbers, and maybe spare room.
            numbers = memoryview(value).cast("Q")
            used.difference_update(numbers[1 : 1 + numbers[0]])
        return [offset for offset in offsets if offset // self._page_bytes in used]

    def get(self, table: str, key: bytes) -> bytes | None:
        return next((value for _, value in self.scan(table, key, key + b"\0")), None)

    def scan(
        self, table: str, start: bytes = b"", end: bytes | None = None, *, reverse: bool = False
    ) -> Iterator[tuple[bytes, bytes]]:
        """Yield the (key, value) pairs with start <= key < end."""
        if (root := self._roots.get(table.encode())) is None:
            raise CorruptionError(f"the table {table} is missing")
        return self._walk(root, start, end, reverse, 0)

    def _walk(
        self, number: int, start: bytes, end: bytes | None, reverse: bool, depth: int
    ) -> Iterator[tuple[bytes, bytes]]:
        if number == _NO_PAGE:
            return
        page = self._bytes(number * self._page_bytes, self._page_bytes)
        recorded, kind, offsets_end = _unpack(_PAGE, page, 0)
        if recorded != number or depth > _DEPTH_MAX or offsets_end < _PAGE.size:
            raise CorruptionError(f"page {number} is damaged")
        offsets = _unpack(struct.Struct(f"<{(offsets_end - _PAGE.size) // 2}H"), page, _PAGE.size)

        def key_at(at: int) -> bytes:
            return page[at + _NODE.size : at + _NODE.size + _unpack(_NODE, page, at)[2]]

        # The first key of a branch page is not stored, so bisect from index 1.
        low = bisect_right(offsets, start, 1, key=key_at) - 1
        high = len(offsets) if end is None else bisect_right(offsets, end, 1, key=key_at)
        for at in offsets[low:high][:: -1 if reverse else 1]:
            size, flags, key_bytes = _unpack(_NODE, page, at)
            key, value_at = key_at(at), at + _NODE.size + key_bytes
            if kind & _BRANCH:
                yield from self._walk(flags << 32 | size, start, end, reverse, depth + 1)
            elif key < start or (end is not None and key >= end):
                continue
            elif flags & _LARGE_VALUE:
                first = int.from_bytes(page[value_at : value_at + 8], "little")
                yield key, self._bytes(first * self._page_bytes + _PAGE.size, size)
            else:
                yield key, page[value_at : value_at + size]

    def _bytes(self, offset: int, size: int) -> bytes:
        if offset + size > self._length or len(data := self._read(offset, size)) < size:
            raise CorruptionError("a page lies beyond the end of the file")
        return data


def _unpack(layout: struct.Struct, data: bytes, at: int) -> tuple[Any, ...]:
    if at + layout.size > len(data):
        raise CorruptionError("a record lies beyond the end of its page")
    return layout.unpack_from(data, at)
