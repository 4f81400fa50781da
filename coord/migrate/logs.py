"""Reads the records of a ZooKeeper transaction log.

After a 16-byte header, each record is its Adler-32 (8 bytes), its length, the transaction and the
byte "B". The file is preallocated, so zeros follow the last record.
"""

from __future__ import annotations

import mmap
import struct
import zlib
from collections.abc import Iterator
from io import BufferedReader
from pathlib import Path
from typing import Final

from coord.migrate.reporting import Reporter
from coord.migrate.snapshots import FIELD_BYTES_MAX
from coord.model.errors import CorruptionError

_START: Final = b"ZKLG\0\0\0\2"
_HEADER_BYTES: Final = 16
_PREFIX: Final = struct.Struct(">Qi")
_END: Final = b"B"
_BOUNDARY: Final = _END + bytes(4)
"""A record's last byte, and the four zero bytes that pad the next record's 32-bit checksum."""


def transactions(path: Path, reporter: Reporter) -> Iterator[bytes]:
    """The encoded transactions. Raises CorruptionError, OSError.

    An incomplete last record is skipped, as ZooKeeper does: unless forceSync was off, this log's
    server never acknowledged it.
    """
    with path.open("rb") as file:
        header = file.read(_HEADER_BYTES)
        if len(header) < _HEADER_BYTES:
            return  # ZooKeeper stopped while it created the file.
        if not header.startswith(_START):
            raise CorruptionError(f"{path}: it is not a ZooKeeper transaction log")
        at = _HEADER_BYTES
        while (record := _read(file, at)) is not None:
            body, is_intact = record
            if not is_intact:
                raise CorruptionError(f"{path}: the record at byte {at} is damaged")
            yield body
            at += _PREFIX.size + len(body) + len(_END)
        if _has_record_after(file, at):
            raise CorruptionError(f"{path}: the record at byte {at} is damaged, and others follow")
        file.seek(at)
        if any(file.read(_PREFIX.size)):
            reporter.note(f"{path}: ignoring the incomplete last record at byte {at}")


def _read(file: BufferedReader, at: int) -> tuple[bytes, bool] | None:
    """Return the transaction at offset ``at`` and whether it is intact. Return None if the record
    is cut short or has an invalid length."""
    file.seek(at)
    prefix = file.read(_PREFIX.size)
    if len(prefix) < _PREFIX.size:
        return None
    checksum, size = _PREFIX.unpack(prefix)
    if not 0 < size <= FIELD_BYTES_MAX:
        return None
    body, end = file.read(size), file.read(1)
    if not any(end + file.peek(_PREFIX.size)[: _PREFIX.size]):
        return None
    return body, end == _END and zlib.adler32(body) == checksum


def _has_record_after(file: BufferedReader, at: int) -> bool:
    """Whether an intact record follows ``at``. If so, the log is damaged, not merely cut short."""
    with mmap.mmap(file.fileno(), 0, access=mmap.ACCESS_READ) as contents:
        while (at := contents.find(_BOUNDARY, at) + 1) > 0:
            record = _read(file, at)
            if record is not None and record[1]:
                return True
    return False
