"""The redo file, which makes a write to the Raft log (a *commit*) durable with a single sync.

The file is filled with zeros when it is created, so a commit does not have to sync a new file size.
Commits are appended to one half of the file until that half is full, and then to the
other. A half is reused only after a checkpoint has copied its commits into the log's LMDB file.
"""

from __future__ import annotations

import errno
import os
from pathlib import Path
from typing import Final

from coord.model.errors import StorageError
from coord.store.engine.durability import sync_all, sync_data
from coord.store.log.redo_records import blocks_bytes

REDO_FILE: Final = "redo"


class RedoFile:
    """An open redo file. One thread writes at a time."""

    def __init__(self, path: Path, half_bytes: int) -> None:
        """Open or create the file. If its size is not twice ``half_bytes``, resize it and fill it
        with zeros. Raises StorageError."""
        assert half_bytes == blocks_bytes(half_bytes), "halves consist of whole blocks"
        self.path = path
        self.half_bytes = half_bytes
        self._begin = self.position = 0
        """``_begin`` is the offset of the current half, and ``position`` is that of the next
        record."""
        self.room = half_bytes
        """The bytes left in the current half."""
        try:
            self._fd = os.open(path, os.O_RDWR | os.O_CREAT, 0o644)
            if os.fstat(self._fd).st_size != 2 * half_bytes:
                self._fill()
        except OSError as error:
            raise StorageError(f"{path}: cannot be created: {error.strerror}") from error

    def _fill(self) -> None:
        os.ftruncate(self._fd, 0)
        size = 2 * self.half_bytes
        if os.pwrite(self._fd, bytes(size), 0) != size:
            raise OSError(errno.ENOSPC, os.strerror(errno.ENOSPC))
        sync_all(self._fd)

    def write(self, record: bytes) -> None:
        """Write and sync a record. After a StorageError it is unknown whether the record is
        durable."""
        assert len(record) <= self.room, "the other half comes first"
        try:
            written = os.pwrite(self._fd, record, self.position)
            if written == len(record):
                sync_data(self._fd)
        except OSError as error:
            raise StorageError(f"{self.path}: commit failed: {error.strerror}") from error
        if written != len(record):
            raise StorageError(f"{self.path}: commit failed: {written} of {len(record)} bytes")
        self.advance(record)

    def advance(self, record: bytes) -> None:
        """Move past ``record``, which has been written durably at ``position``."""
        size = blocks_bytes(len(record))
        self.position += size
        self.room -= size

    def turn(self) -> None:
        """Continue at the start of the other half, whose records must have been checkpointed."""
        self._begin = self.position = self.half_bytes - self._begin
        self.room = self.half_bytes

    def close(self) -> None:
        os.close(self._fd)
