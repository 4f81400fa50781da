"""Sets a stopped server's data aside, and puts restored data in its place.

The data moves to ``quarantine/<number>/`` inside the data directory. The directory itself is
never renamed, because it may be a mount point. Files not named like the server's stay in place.

The data consists of several files, so no single rename can move it. A change is therefore prepared
in ``unfinished.new/``, with any restored files in its subdirectory ``waiting/``. Renaming
``unfinished.new/`` to ``unfinished/`` commits the change. The server then refuses to start until
``finish`` has completed these steps, which can be resumed after a crash:

1. The server's files move to ``unfinished/``.
2. ``waiting/`` is renamed to ``arriving/``, which marks step 1 as done. The restored files then
   move to the data directory.
3. ``unfinished/`` moves to quarantine. This comes last, so that the command that completes the
   change can say where the former data is.

If a mount or link keeps step 1 from moving a file, the change is undone, so that the server can
start.
"""

from __future__ import annotations

import errno
import os
import shutil
from collections.abc import Iterable, Iterator
from contextlib import contextmanager, suppress
from itertools import islice
from pathlib import Path
from typing import Final, NoReturn

from coord.file_lookup import exists, matching
from coord.model.errors import ForeignDataError, StorageError
from coord.model.safe_advice import FREE_SPACE
from coord.store.datadir import modes, ownership
from coord.store.datadir.corruption_marker import SUSPECT_FILE
from coord.store.datadir.files import REVOKED_FILE, SNAPSHOTS, TREE_PREFIX, UNFINISHED
from coord.store.datadir.lock import LOCK_FILE, DirectoryLock
from coord.store.datadir.open import LOG
from coord.store.datadir.origin import ORIGIN_FILE
from coord.store.engine.durability import sync_directory
from coord.store.engine.file_system import is_same_mount
from coord.store.engine.lmdb_kv import DATA_FILE
from coord.store.recovery.space import RESERVE_FILE

QUARANTINE: Final = "quarantine"
_DRAFT: Final = f"{UNFINISHED}.new"
_MEASURED_FILES_MAX: Final = 1_000
_WAITING: Final = "waiting"
_ARRIVING: Final = "arriving"
_DATA: Final = (LOG, f"{TREE_PREFIX}[0-9]*", SNAPSHOTS)
_PARTS: Final = (*_DATA, f"{LOG}.new", SUSPECT_FILE, ORIGIN_FILE, "leaders.*", "former-cluster.*")
"""The files that belong to one incarnation of a server, in the order in which they are set aside.
The log comes first, so that it never stays behind without the other files. They may be the only
evidence that the log has lost entries."""
_SERVERS_FILES: Final = (*_PARTS, QUARANTINE, UNFINISHED, LOCK_FILE, RESERVE_FILE, REVOKED_FILE)
IS_EMPTY_WITH: Final = frozenset(
    {LOCK_FILE, RESERVE_FILE, REVOKED_FILE, QUARANTINE, _DRAFT, "lost+found"}
)


def holds_data(directory: Path) -> bool:
    """Raises StorageError if the directory cannot be listed."""
    try:
        return bool(_find(directory, (*_DATA, UNFINISHED)))
    except OSError as error:
        raise StorageError(f"{directory}: {error.strerror}") from error


def _places(directory: Path) -> list[Path]:
    """The numbered directories in quarantine, oldest first. Empty if they cannot be listed."""
    with suppress(OSError):
        return sorted(filter(_number, (directory / QUARANTINE).iterdir()), key=_number)
    return []


def mention(directory: Path) -> str:
    """Return a suffix for an error message that names the newest quarantine directory containing a
    log, or "" if none is found."""
    places = [place for place in _places(directory) if (place / LOG).exists()]
    return f"; the data that was last set aside is in {places[-1]}" if places else ""


def quarantine_bytes(directory: Path) -> int:
    """Estimate the disk space used by the files in quarantine. This may run on the event loop, so
    at most _MEASURED_FILES_MAX files are counted. One server's data has about ten."""
    total = 0
    walk = os.walk(directory / QUARANTINE)
    files = (Path(parent, name) for parent, _, names in walk for name in names)
    for file in islice(files, _MEASURED_FILES_MAX):
        with suppress(OSError):
            total += file.lstat().st_blocks * 512
    return total


def require_no_data_below(directory: Path, pattern: str = "*") -> None:
    """Raise ForeignDataError if a subdirectory that matches ``pattern`` is a data directory,
    because the user may have meant that one."""
    for found in directory.glob(f"{pattern}/{LOG}/{DATA_FILE}"):
        raise ForeignDataError(
            f"{directory}: contains the data directory {found.parents[1]}. Name that one, or move"
            " it elsewhere if you do not mean it"
        )


@contextmanager
def writing(directory: Path) -> Iterator[None]:
    """Lock a data directory for a command that writes to it. If root runs the command, the server's
    files go to the directory's owner at the end, even after a failure, so that the server can open
    them. Raises DirectoryInUseError, StorageError."""
    with DirectoryLock(directory):
        try:
            yield
        finally:
            try:
                if os.geteuid() == 0 and (owner := ownership.owner_of(directory)):
                    ownership.give(_find(directory, _SERVERS_FILES), owner)
            except PermissionError:
                pass  # In a container, root may be unable to change owners.
            except OSError as error:
                raise StorageError(f"{error.filename or directory}: {error.strerror}") from error


@contextmanager
def changing(directory: Path, *, strict: bool = False) -> Iterator[None]:
    """Lock a data directory in order to set aside, repair or restore its data.

    A directory with no lock file or LMDB file is rejected if a name in it matches _PARTS, because
    that file would be mistaken for a server's. With ``strict``, such a directory may hold only the
    names in IS_EMPTY_WITH. Raises ForeignDataError, DirectoryInUseError, StorageError.
    """
    try:
        if not holds_data(directory):
            require_no_data_below(directory)
        files = [directory / LOCK_FILE, *(part / DATA_FILE for part in _find(directory, _DATA))]
        strange = {path.name for path in _find(directory, ("*",) if strict else _PARTS)}
        if strange - IS_EMPTY_WITH and not any(path.is_file() for path in files):
            raise ForeignDataError(f"{directory}: is not a server's data directory")
        with writing(directory):
            yield
    except OSError as error:
        advice = f"; {FREE_SPACE}" if error.errno == errno.ENOSPC else ""
        raise StorageError(f"{error.filename or directory}: {error.strerror}{advice}") from error


def _refuse(path: Path, problem: str) -> NoReturn:
    raise StorageError(
        f"{path}: {problem}, so the data cannot be set aside, and stays in place. While the server"
        " is stopped, put a plain copy of the contents at that path, and run the command again"
    )


def require_movable(directory: Path, paths: Iterable[Path]) -> None:
    """Raise StorageError if ``paths`` clearly cannot be moved to quarantine by renaming. Raises
    OSError."""
    quarantine = directory / QUARANTINE
    if exists(quarantine, follow_symlinks=False) and not quarantine.is_dir():
        _refuse(quarantine, "is not a directory")
    for path in paths:
        is_link = path.is_symlink()
        if is_link and not (path.readlink().is_absolute() and exists(path)):
            _refuse(path, "is a relative or broken symbolic link")
        # Renaming a link does not move its target, so the target can be on any mount.
        for part in (quarantine, path.parent) if is_link else (quarantine, path.parent, path):
            if exists(part) and not is_same_mount(part, directory):
                _refuse(part, "is on another mount than the data directory")
        # btrfs can rename a subvolume, but cannot rename a file into or out of one. Each subvolume
        # has its own device number.
        for part in (quarantine, path.parent):
            if exists(part) and part.stat().st_dev != directory.stat().st_dev:
                _refuse(part, "is on another subvolume than the data directory")


def _require_parts_movable(directory: Path) -> None:
    require_movable(directory, _find(directory, _PARTS))


def set_aside(directory: Path) -> Path | None:
    """Move the data to quarantine and return its new path, or None if there is no data. If this
    completes an interrupted move, return that move's path. The caller must hold the lock. Raises
    OSError, StorageError."""
    earlier = finish(directory)
    if not _find(directory, _PARTS):
        return earlier
    with replacement(directory):
        pass
    place = finish(directory)
    return earlier or place


@contextmanager
def replacement(directory: Path) -> Iterator[Path]:
    """Yield an empty directory for the files that will replace the present data. The caller must
    hold the lock, and call ``finish`` both before and after the ``with`` block. The second call
    swaps the files. Raises OSError, or StorageError if the present data cannot be moved."""
    _require_parts_movable(directory)
    draft = directory / _DRAFT
    # Free the reserved space, since the disk may be full. The server recreates the file.
    (directory / RESERVE_FILE).unlink(missing_ok=True)
    try:
        for path in (draft, draft / _WAITING):
            path.mkdir(modes.SUBDIRECTORY)
        yield draft / _WAITING
        sync_directory(draft / _WAITING)
        sync_directory(draft)
        _move([draft], directory, UNFINISHED)
    finally:
        shutil.rmtree(draft, ignore_errors=True)


def finish(directory: Path) -> Path | None:
    """Complete the unfinished change, or discard one that never took effect. Returns where the
    former data is now, or None if none was moved. The caller must hold the lock. Raises OSError, or
    StorageError if the data cannot be moved."""
    shutil.rmtree(directory / _DRAFT, ignore_errors=True)
    work = directory / UNFINISHED
    if not exists(work):
        return None
    waiting, arriving = work / _WAITING, work / _ARRIVING
    if exists(waiting):
        _move_parts_or_undo(directory)
        _move([waiting], work, _ARRIVING)
    if exists(arriving):
        # Move the log last. A directory that has snapshots but no log is refused, so nothing can
        # use the restored snapshot before all files arrive.
        _move(sorted(arriving.iterdir(), key=lambda path: path.name == LOG), directory)
        arriving.rmdir()
        sync_directory(work)
    if not any(work.iterdir()):
        work.rmdir()
        sync_directory(directory)
        return None
    place = new_place(directory)
    _move([work], place.parent, place.name)
    return place


def _move_parts_or_undo(directory: Path) -> None:
    try:
        # ``replacement`` checks this too, but a change found on disk may not have been checked.
        _require_parts_movable(directory)
    except StorageError:
        _undo(directory)
        raise
    for path in _find(directory, _PARTS):
        try:
            _move([path], directory / UNFINISHED)
        except OSError as error:
            # Undo if a mount prevents the rename. This cannot always be checked in advance:
            # overlayfs may refuse to rename a directory of a lower layer.
            if error.errno not in (errno.EXDEV, errno.EBUSY):
                raise
            _undo(directory)
            _refuse(path, f"cannot be renamed ({error.strerror})")


def _undo(directory: Path) -> None:
    """Move the server's files back from ``unfinished/``, the log last, and discard the change. A
    crash while moving them leaves the change unfinished."""
    work = directory / UNFINISHED
    moved = [path for path in work.iterdir() if path.name != _WAITING]
    for path in moved:
        if exists(directory / path.name, follow_symlinks=False):
            raise StorageError(f"{path}: cannot be moved back, because {directory} has another")
    _move(sorted(moved, key=lambda path: path.name == LOG), directory)
    _move([work], directory, _DRAFT)
    shutil.rmtree(directory / _DRAFT, ignore_errors=True)


def new_place(directory: Path) -> Path:
    """An unused path in quarantine, with a higher number than the others."""
    (directory / QUARANTINE).mkdir(modes.SUBDIRECTORY, exist_ok=True)
    sync_directory(directory)
    numbers = map(_number, (directory / QUARANTINE).iterdir())
    return directory / QUARANTINE / str(1 + max(numbers, default=0))


def _find(directory: Path, patterns: tuple[str, ...]) -> list[Path]:
    return [path for pattern in patterns for path in matching(directory, pattern)]


def _number(place: Path) -> int:
    return int(place.name) if place.name.isdecimal() else 0


def _move(paths: list[Path], destination: Path, name: str = "") -> None:
    for path in paths:
        path.rename(destination / (name or path.name))
        sync_directory(destination)
        sync_directory(path.parent)
