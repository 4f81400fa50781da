"""The redo file: two zero-filled halves that commits fill alternately.

All blocks are written in advance, so a commit needs one sync and no file system metadata update. A
half is reused after it has been checkpointed.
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
    """An open redo file. One thread writes at a time.

    Invariant: what was written last lies before ``position`` in the half that begins at ``_begin``.
    """

    def __init__(self, path: Path, half_bytes: int) -> None:
        """Make it if it is missing or has another size. Raises StorageError."""
        assert half_bytes == blocks_bytes(half_bytes), "halves consist of whole blocks"
        self.path = path
        self.half_bytes = half_bytes
        self._begin = self.position = 0
        """Where the next record goes."""
        self.room = half_bytes
        """Bytes that the next record may have."""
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
        """Make a record durable. Raises StorageError: whether it is there is then unknown."""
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
        """``record`` lies at ``position``, durably."""
        size = blocks_bytes(len(record))
        self.position += size
        self.room -= size

    def turn(self) -> None:
        """Go on at the beginning of the other half, whose records are not needed any more."""
        self._begin = self.position = self.half_bytes - self._begin
        self.room = self.half_bytes

    def close(self) -> None:
        """Close it."""
        os.close(self._fd)
