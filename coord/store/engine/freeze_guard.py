"""Keeps the process able to answer health probes while its file system is frozen (``fsfreeze``).

Beginning or ending an LMDB read transaction writes to LMDB's memory-mapped lock file. During a
freeze that write blocks while py-lmdb holds the interpreter lock, which stops every thread. To
avoid this, a thread first calls ``FreezeGuard.wait``, which makes an empty write to a file. That
write also blocks during a freeze, but it releases the interpreter lock.
"""

from __future__ import annotations

import os
from contextlib import suppress
from pathlib import Path


class FreezeGuard:
    """Waits out a freeze by writing to an unnamed file. No one else uses that file, so the write
    cannot be delayed by another writer. The guard does nothing if the file cannot be created."""

    def __init__(self, directory: Path | None) -> None:
        self._fd = -1
        if directory is not None and hasattr(os, "O_TMPFILE"):
            with suppress(OSError):
                self._fd = os.open(directory, os.O_TMPFILE | os.O_WRONLY, 0o600)

    def wait(self) -> None:
        if self._fd >= 0:
            with suppress(OSError):
                os.write(self._fd, b"")

    def close(self) -> None:
        fd, self._fd = self._fd, -1
        if fd >= 0:
            os.close(fd)
