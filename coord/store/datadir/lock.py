"""Locks a data directory so that only one process uses it.

The kernel releases a ``flock`` when the process exits, so the lock is never stale. The process id
in the file is used only for the error message.
"""

from __future__ import annotations

import fcntl
import os
from pathlib import Path
from typing import Self

from coord.model.errors import DirectoryInUseError, StorageError

LOCK_FILE = "lock"


class DirectoryLock:
    """Held from construction to ``release``, or to the end of a ``with`` block."""

    def __init__(self, directory: Path) -> None:
        """Raises DirectoryInUseError if another process holds it, StorageError if the directory
        cannot be written."""
        path = directory / LOCK_FILE
        try:
            # Python opens files so that children do not inherit them: no child keeps the lock.
            self._fd = os.open(path, os.O_RDWR | os.O_CREAT, 0o644)
        except OSError as error:
            raise StorageError(f"{path}: {error.strerror}") from error
        try:
            fcntl.flock(self._fd, fcntl.LOCK_EX | fcntl.LOCK_NB)
        except OSError as error:
            holder = os.pread(self._fd, 20, 0).decode("ascii", "replace").strip()
            os.close(self._fd)
            who = f"process {holder}" if holder else "another process"
            raise DirectoryInUseError(f"{directory}: in use by {who}") from error
        os.ftruncate(self._fd, 0)
        os.pwrite(self._fd, b"%d\n" % os.getpid(), 0)

    def __enter__(self) -> Self:
        return self

    def __exit__(self, *_raised: object) -> None:
        self.release()

    def release(self) -> None:
        """Let the next process in."""
        os.close(self._fd)
