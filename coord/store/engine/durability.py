"""The calls that make files durable, which differ between Linux and macOS."""

from __future__ import annotations

import ctypes
import errno
import fcntl
import os
from contextlib import suppress
from pathlib import Path
from typing import Final

_UNSUPPORTED: Final = frozenset({errno.EINVAL, errno.ENOTSUP, errno.EOPNOTSUPP, errno.ENOTTY})
_SYNC_FILE_RANGE_WRITE: Final = 2
_CHUNK_BYTES: Final = 1 << 20


def sync_all(fd: int) -> None:
    """Make a file or directory durable. Raises OSError.

    On macOS, fsync leaves the data in the drive's cache; F_FULLFSYNC flushes it.
    """
    full_sync = getattr(fcntl, "F_FULLFSYNC", None)
    if full_sync is not None:
        try:
            fcntl.fcntl(fd, full_sync)
        except OSError as error:
            # After an I/O error, a second attempt could report success for lost data.
            if error.errno not in _UNSUPPORTED:
                raise
        else:
            return
    os.fsync(fd)


def sync_data(fd: int) -> None:
    """Like ``sync_all``, but may skip metadata that reading does not need. Raises OSError."""
    getattr(os, "fdatasync", sync_all)(fd)


def start_writeback(file: Path, offset: int, size: int) -> None:
    """Have Linux start writing a part of a file. This makes nothing durable, so it ignores errors.
    It may block while the disk's queue is full."""
    call = getattr(ctypes.CDLL(None), "sync_file_range", None)
    if call is not None:
        with suppress(OSError), file.open("rb", buffering=0) as opened:
            span = ctypes.c_int64(offset), ctypes.c_int64(size)
            call(opened.fileno(), *span, _SYNC_FILE_RANGE_WRITE)


def allocate(fd: int, size: int) -> None:
    """Give an empty file ``size`` bytes of disk space. Raises OSError."""
    fallocate = getattr(os, "posix_fallocate", None)
    if fallocate is not None:
        fallocate(fd, 0, size)
        return
    at = 0
    while at < size:
        at += os.pwrite(fd, bytes(min(_CHUNK_BYTES, size - at)), at)
