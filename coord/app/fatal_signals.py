"""Records a fatal signal in the data directory, so that the next start knows of the crash.

LMDB can fault or abort on a damaged file, and reading a mapped file faults if the disk fails.
systemd's watchdog also sends a fatal signal, SIGABRT. ``faulthandler`` writes the signal and the
Python stacks to the corruption marker. It cannot write to the log as well, so the next start copies
the stacks to the log.
"""

from __future__ import annotations

import faulthandler
import logging
from collections.abc import Iterator
from contextlib import contextmanager
from pathlib import Path

from coord.app.disk_errors import unwritable
from coord.model.errors import StorageError
from coord.store.datadir import modes
from coord.store.datadir.corruption_marker import CorruptionMarker

log = logging.getLogger(__name__)


@contextmanager
def remembered(directory: Path) -> Iterator[CorruptionMarker]:
    """During the block, record faults and aborts in ``directory``, which is created if missing.

    Raises StorageError if the corruption marker cannot be opened.
    """
    corruption_marker = CorruptionMarker(directory)
    try:
        directory.mkdir(modes.DATA_DIRECTORY, parents=True, exist_ok=True)
        file = corruption_marker.path.open("ab")
    except OSError as error:
        if isinstance(error, PermissionError):
            raise StorageError(unwritable(directory)) from error
        raise StorageError(
            f"cannot write to the data directory {directory}: {error.strerror}"
        ) from error
    if stacks := corruption_marker.stacks():
        log.error("the previous process was killed by a fatal signal", extra={"exception": stacks})
    was_enabled = faulthandler.is_enabled()
    with file:
        faulthandler.enable(file)
        try:
            yield corruption_marker
        finally:
            faulthandler.disable()
            if was_enabled:
                faulthandler.enable()
