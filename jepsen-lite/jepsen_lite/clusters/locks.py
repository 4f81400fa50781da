"""File locks in the temporary directory. They exclude other runs, even those of other users."""

from __future__ import annotations

import contextlib
import fcntl
import os
import tempfile
from pathlib import Path
from typing import TextIO


def take(name: str) -> TextIO | None:
    """Take a lock and return its file, or None if another run holds the lock.

    Closing the file releases the lock. Raises PermissionError if another user's lock file cannot
    even be read.
    """
    lock = _open(Path(tempfile.gettempdir()) / f"jepsen-lite-{name}")
    try:
        fcntl.flock(lock, fcntl.LOCK_EX | fcntl.LOCK_NB)
    except OSError as error:
        lock.close()
        if isinstance(error, BlockingIOError):
            return None
        raise
    return lock


def _open(path: Path) -> TextIO:
    with contextlib.suppress(FileExistsError), path.open("x") as created:
        os.fchmod(created.fileno(), 0o644)  # Let other users read it, whatever the umask.
    try:
        return path.open("a")
    except PermissionError:
        return path.open()  # Another user's run created it. Read access is enough for flock.
