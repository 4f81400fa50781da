"""Syncs and replaces files, and manages their caching and disk space on Linux and macOS."""

from __future__ import annotations

import ctypes
import errno
import fcntl
import os
import signal
import sys
import time
from collections.abc import Iterator
from contextlib import contextmanager, suppress
from pathlib import Path
from typing import BinaryIO, Final

_UNSUPPORTED: Final = frozenset({errno.EINVAL, errno.ENOTSUP, errno.EOPNOTSUPP, errno.ENOTTY})
_SYNC_FILE_RANGE_WRITE_AND_WAIT: Final = 2 | 4
_WRITEBACK_PIECES_MAX: Final = 512
_PAUSE_FACTOR: Final = 3
_PAUSE_S_MIN: Final = 0.001
_PAUSE_S_MAX: Final = 0.02
_CHUNK_BYTES: Final = 1 << 20
RELEASE_BYTES: Final = 8 << 20


def sync_all(fd: int) -> None:
    """Make a file or directory durable. Raises OSError.

    On macOS, fsync leaves the data in the drive's cache; F_FULLFSYNC flushes it.
    """
    full_sync = getattr(fcntl, "F_FULLFSYNC", None)
    if full_sync is not None:
        try:
            fcntl.fcntl(fd, full_sync)
        except OSError as error:
            # Fall back to fsync only if F_FULLFSYNC is unsupported. After an I/O error, fsync could
            # report success although data was lost.
            if error.errno not in _UNSUPPORTED:
                raise
        else:
            return
    os.fsync(fd)


def sync_directory(directory: Path) -> None:
    """Make a directory's entries durable. Until then, a power loss can undo a rename."""
    fd = os.open(directory, os.O_RDONLY | os.O_DIRECTORY)
    try:
        sync_all(fd)
    finally:
        os.close(fd)


@contextmanager
def replacing(path: Path, *, is_private: bool = False) -> Iterator[BinaryIO]:
    """Yield a file that replaces ``path`` atomically and durably. Raises OSError.

    The draft has the suffix ``.draft``, so that the next write removes one that a crash has left.
    Use ``is_private`` in a directory that others share: the draft then has a random name, and only
    the owner can read the file.
    """
    draft = path.parent / (
        f".coord-tmp-{os.urandom(8).hex()}" if is_private else f"{path.stem}.draft"
    )
    mode = 0o600 if is_private else 0o666
    try:
        draft.unlink(missing_ok=True)
        with open(draft, "xb", opener=lambda name, flags: os.open(name, flags, mode)) as file:
            yield file
            file.flush()
            sync_all(file.fileno())
        draft.replace(path)
    except BaseException:
        with suppress(OSError):
            draft.unlink()
        raise
    sync_directory(path.parent)


def sync_data(fd: int) -> None:
    """Like ``sync_all``, but may skip metadata that reading does not need. Raises OSError."""
    getattr(os, "fdatasync", sync_all)(fd)


def start_writeback(file: Path, offset: int, size: int) -> None:
    """Have Linux write back a range of a file in pieces, with pauses that leave the disk free for
    log commits. This makes nothing durable, so errors are ignored."""
    call = getattr(ctypes.CDLL(None), "sync_file_range", None)
    if call is not None:
        with suppress(OSError), file.open("rb", buffering=0) as opened:
            piece = max(_CHUNK_BYTES, size // _WRITEBACK_PIECES_MAX)
            for at in range(offset, offset + size, piece):
                span = ctypes.c_int64(at), ctypes.c_int64(min(piece, offset + size - at))
                began_s = time.monotonic()
                call(opened.fileno(), *span, _SYNC_FILE_RANGE_WRITE_AND_WAIT)
                pause_after(began_s)


def drop_cache(file: Path) -> None:
    """Remove a file's clean, unmapped pages from the page cache, where the system can."""
    if sys.platform == "linux":
        with suppress(OSError), file.open("rb", buffering=0) as opened:
            os.posix_fadvise(opened.fileno(), 0, 0, os.POSIX_FADV_DONTNEED)


def pause_after(began_s: float) -> None:
    """Sleep after a step of background work, to leave the disk free for log commits. A very quick
    step is assumed not to have used the disk, and gets no pause."""
    pause_s = _PAUSE_FACTOR * (time.monotonic() - began_s)
    if pause_s >= _PAUSE_S_MIN:
        time.sleep(min(pause_s, _PAUSE_S_MAX))


def release_gradually(fd: int) -> None:
    """Close a deleted file. On Linux, first free its space in steps if a write lease proves that
    nothing else has it open.

    Freeing all the space at once can occupy the disk for a third of a second per GiB, above all
    with the mount option ``discard``, and log commits would wait.
    """
    try:
        with suppress(OSError):
            found = os.fstat(fd)
            if not found.st_nlink and _is_only_descriptor(fd):
                for size in reversed(range(0, found.st_size, RELEASE_BYTES)):
                    began_s = time.monotonic()
                    os.ftruncate(fd, size)
                    pause_after(began_s)
    finally:
        os.close(fd)


def _is_only_descriptor(fd: int) -> bool:
    """Whether Linux grants a write lease on ``fd``, which proves that the file is not open
    elsewhere. Always False on other systems."""
    lease = getattr(fcntl, "F_SETLEASE", None)
    if lease is None:
        return False
    try:
        # If another process opens the file during the lease, the kernel sends SIGIO, which would
        # end this process. Ask for SIGURG instead, which is ignored by default.
        fcntl.fcntl(fd, getattr(fcntl, "F_SETSIG"), signal.SIGURG)  # noqa: B009 (Linux only)
        fcntl.fcntl(fd, lease, fcntl.F_WRLCK)
        fcntl.fcntl(fd, lease, fcntl.F_UNLCK)
    except OSError:
        return False
    return True


def allocate(fd: int, size: int) -> None:
    """Give an empty file ``size`` bytes of disk space. Raises OSError."""
    fallocate = getattr(os, "posix_fallocate", None)
    if fallocate is not None:
        fallocate(fd, 0, size)
        return
    at = 0
    while at < size:
        at += os.pwrite(fd, bytes(min(_CHUNK_BYTES, size - at)), at)
