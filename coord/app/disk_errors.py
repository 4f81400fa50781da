"""Error messages for a full, missing or unwritable data directory. They must not suggest
corruption."""

from __future__ import annotations

import os
from pathlib import Path
from typing import Final

from coord.model.errors import StorageError
from coord.model.limits import MIB
from coord.model.safe_advice import FREE_SPACE
from coord.store.recovery.space import free_bytes_of

_FULL_BELOW_BYTES: Final = MIB


def full_disk(error: BaseException, directory: Path) -> StorageError | None:
    """Return a "disk is full" error if a full disk probably caused ``error``, or else None.

    LMDB reports a short write as EIO, so only the free space tells a full disk from a broken one.
    Subclasses of StorageError have other causes, such as damage, and keep their messages.
    """
    if type(error) is not StorageError and not isinstance(error, OSError):
        return None
    try:
        free = free_bytes_of(directory)()
    except OSError:
        return None
    if free >= _FULL_BELOW_BYTES:
        return None
    return StorageError(
        f"the disk of {directory} is full ({free} bytes free): {FREE_SPACE}, then start the"
        ' server; otherwise see "Reclaim disk space" in the manual'
        f" (caused by: {error})"
    )


def missing_directory(error: BaseException, directory: Path) -> StorageError | None:
    """Return an error that says so if ``error`` arose because ``directory`` is gone, or None."""
    is_not_found = any(isinstance(it, FileNotFoundError) for it in (error, error.__cause__))
    if not is_not_found or os.access(directory, os.F_OK):
        return None
    return StorageError(
        f"the data directory {directory} was deleted, moved or unmounted while the server ran: put"
        ' it back before you start the server, or see "Replace a server" in the manual'
    )


def unwritable(directory: Path) -> str:
    return (
        f"this user (uid {os.geteuid()}) cannot write to the data directory {directory}: make the"
        " server's user the owner of the directory and its files"
    )


def is_writable(directory: Path) -> bool:
    """Whether this user may write to ``directory``, or create it if it is missing."""
    path = directory.absolute()
    nearest = next(each for each in (path, *path.parents) if os.access(each, os.F_OK))
    return os.access(nearest, os.W_OK | os.X_OK)
