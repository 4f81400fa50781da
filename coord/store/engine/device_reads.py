"""Reads a whole file from its device, to find bad sectors that the page cache would hide.

A direct read first writes back the dirty pages of its range. It neither adds pages to the cache nor
evicts any, so a server that has mapped the file keeps its pages. open(2) advises against mixing
direct I/O with other access, because the two can see different bytes. That does not matter here:
the bytes of a file that is being written are discarded.
"""

from __future__ import annotations

import errno
import mmap
import os
import time
from collections.abc import Callable, Iterable
from pathlib import Path
from typing import Final

from coord.model.errors import StorageError
from coord.model.limits import KIB, MIB
from coord.store.engine.durability import pause_after

_READ_BYTES: Final = MIB
"""One read is this small, because a read can hold a lock that writes to the file need."""
_BLOCK_BYTES: Final = 4 * KIB

Needed = Callable[[range], Iterable[int]]
"""Selects, from the offsets of a file's blocks, those whose content is needed."""


def read_from_device(
    path: Path,
    on_read: Callable[[int, bytes], None] = lambda _offset, _data: None,
    *,
    pauses: bool,
    needed: Needed | None = None,
) -> None:
    """Read a file and pass each piece to ``on_read``. Raises StorageError if a read fails.

    ``pauses`` leaves the disk free for a server's commits between reads. If the file system refuses
    direct I/O, the file is read from its start through the page cache. With ``needed``, a piece
    that cannot be read is skipped if its needed blocks can be read.
    """
    try:
        try:
            _read_through(path, getattr(os, "O_DIRECT", 0), on_read, pauses, needed)
        except OSError as error:
            if error.errno != errno.EINVAL:
                raise
            _read_through(path, 0, on_read, pauses, needed)
    except OSError as error:
        raise StorageError(f"{path}: cannot be read: {error.strerror}") from error


def _read_through(
    path: Path,
    flags: int,
    on_read: Callable[[int, bytes], None],
    pauses: bool,
    needed: Needed | None,
) -> None:
    # Direct I/O needs an aligned buffer, which an anonymous memory map is.
    with (
        open(path, "rb", buffering=0, opener=lambda it, how: os.open(it, how | flags)) as file,
        mmap.mmap(-1, _READ_BYTES) as buffer,
        mmap.mmap(-1, _BLOCK_BYTES) as block,
    ):
        # Stop at the present size. The file may keep growing, and XFS refuses a direct read at an
        # unaligned end.
        offset, size = 0, os.fstat(file.fileno()).st_size
        while offset < size:
            began_s = time.monotonic()
            try:
                count = file.readinto(buffer)
            except OSError as error:
                if needed is None or error.errno == errno.EINVAL:
                    raise
                for at in needed(range(offset, min(offset + _READ_BYTES, size), _BLOCK_BYTES)):
                    file.seek(at)
                    file.readinto(block)
                offset = file.seek(offset + _READ_BYTES)
                continue
            if not count:
                break
            if pauses:
                pause_after(began_s)
            on_read(offset, buffer[:count])
            offset += count
