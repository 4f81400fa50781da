"""Write backup files atomically, and manage a series of them."""

from __future__ import annotations

import errno
import os
import re
import sys
import tempfile
import time
from collections.abc import Iterator
from contextlib import contextmanager, suppress
from dataclasses import dataclass
from pathlib import Path
from typing import Final, Self

from coord.cli.common.streams import require_stdout
from coord.cli.server.backup_source import Backup, LocalError, copy_checked
from coord.file_lookup import exists
from coord.model.errors import CorruptionError
from coord_client._runtime.files import replace_file

_DRAFT_PREFIX: Final = ".coord-backup-"
_DRAFT_SUFFIX: Final = ".partial"
_ABANDONED_S: Final = 86_400
_READ_BYTES: Final = 1 << 20
_CLUSTER_CHARS: Final = 8


@contextmanager
def local_errors(what: object) -> Iterator[None]:
    try:
        yield
    except OSError as error:
        raise LocalError(f"{what}: {error.strerror}") from error


def require_absent(path: Path) -> None:
    if exists(path, follow_symlinks=False):
        raise LocalError(f"{path} already exists; use --force to replace it")


class Draft:
    """A temporary file for a download (mode 0600 on POSIX). ``publish`` gives it its final name.

    Otherwise, the ``with`` block removes it.
    """

    def __init__(self, directory: Path) -> None:
        self._directory = directory
        self._writing = f"cannot write to {directory}"

    def __enter__(self) -> Self:
        _remove_abandoned(self._directory)
        with local_errors(self._writing):
            fd, name = tempfile.mkstemp(_DRAFT_SUFFIX, _DRAFT_PREFIX, self._directory)
        self._path, self._file = Path(name), os.fdopen(fd, "r+b")
        return self

    def __exit__(self, *_raised: object) -> None:
        with suppress(OSError):  # Closing flushes, which can fail on a full disk.
            self._file.close()
        with suppress(OSError):
            self._path.unlink()

    def write(self, data: bytes) -> None:
        with local_errors(self._writing):
            self._file.write(data)

    def rewind(self) -> bool:
        with local_errors(self._writing):
            self._file.seek(0)
            self._file.truncate()
        return True

    def publish(self, backup: Backup, path: Path, *, replace: bool) -> None:
        with local_errors(f"cannot write {path}"):
            self._file.flush()
            _sync(self._file.fileno())
            self._read_back(backup)
            self._file.close()
            if replace:
                self._path.replace(path)
            else:
                self._link(path)
            _sync_directory(self._directory)

    def _read_back(self, backup: Backup) -> None:
        if sys.platform == "linux":  # Read the disk, not the page cache.
            os.posix_fadvise(self._file.fileno(), 0, 0, os.POSIX_FADV_DONTNEED)
        self._file.seek(0)
        try:
            copy_checked(lambda _offset: self._file.read(_READ_BYTES), len, backup)
        except CorruptionError as error:
            raise LocalError(f"the file written to {self._directory} is damaged: {error}") from None

    def _link(self, path: Path) -> None:
        """Publish by hard link, which cannot overwrite a file that appeared during the download."""
        try:
            os.link(self._path, path)
        except OSError:  # The name is taken, or the file system has no hard links.
            require_absent(path)
            self._path.rename(path)


class StandardOutput:
    def __init__(self) -> None:
        self._has_written = False

    def write(self, data: bytes) -> None:
        self._has_written = True
        with local_errors("cannot write to standard output"):
            require_stdout()
            sys.stdout.buffer.write(data)
            sys.stdout.buffer.flush()

    def rewind(self) -> bool:
        return not self._has_written


@dataclass(frozen=True, slots=True)
class Series:
    """Backups named STEM-TIME-CLUSTER-rREVISION.SUFFIX in one directory."""

    directory: Path
    stem: str = "coord"
    suffix: str = ".snapshot"

    def path_of(self, backup: Backup, wall_s: float) -> Path:
        moment = time.strftime("%Y%m%dT%H%M%SZ", time.gmtime(wall_s))
        cluster = backup.cluster[:_CLUSTER_CHARS]
        return self.directory / f"{self.stem}-{moment}-{cluster}-r{backup.revision}{self.suffix}"

    def surplus(self, backup: Backup, path: Path, keep: int) -> list[Path]:
        """Return the files to delete so that ``keep`` remain, including the new one at ``path``.

        Files from another cluster, or with a later revision than ``backup``, are neither counted
        nor deleted. Otherwise, backups of a new, empty cluster could displace those of a lost
        cluster. Files are ordered by revision, because clocks can go back.
        """
        pattern = re.compile(
            rf"{re.escape(self.stem)}-\d{{8}}T\d{{6}}Z-{re.escape(backup.cluster[:_CLUSTER_CHARS])}"
            rf"-r(\d+){re.escape(self.suffix)}"
        )
        older = []
        for file in self.directory.iterdir():
            match = pattern.fullmatch(file.name)
            is_own = match and file != path and file.is_file() and not file.is_symlink()
            if match and is_own and int(match[1]) <= backup.revision:
                older.append((int(match[1]), file))
        return [file for _, file in sorted(older, reverse=True)[keep - 1 :]]


def export_time(file: Path, backup: Backup, wall_s: float) -> None:
    """Replace ``file`` with the backup's time, in the Prometheus text format."""
    name = "coord_backup_last_success_timestamp_seconds"
    text = (
        f"# HELP {name} Unix time of the last verified backup.\n# TYPE {name} gauge\n"
        f'{name}{{cluster="{backup.cluster}"}} {int(wall_s)}\n'
    )
    replace_file(file, text.encode(), mode=0o644)


def export_first_attempt(file: Path, wall_s: float) -> None:
    """Write the time of the first attempt to the metrics file, unless the file exists.

    An alert on the backups' age uses this time until a backup succeeds. Errors are ignored, so that
    the backup runs. If an error persists, ``export_time`` raises it.
    """
    name = "coord_backup_first_attempt_timestamp_seconds"
    text = (
        f"# HELP {name} Unix time of the first attempt, until a backup succeeds.\n"
        f"# TYPE {name} gauge\n{name} {int(wall_s)}\n"
    )
    with suppress(OSError):
        if not exists(file):
            replace_file(file, text.encode(), mode=0o644)


def _remove_abandoned(directory: Path) -> None:
    """Remove temporary files over a day old, which a crash can leave behind."""
    with suppress(OSError):
        for path in directory.glob(f"{_DRAFT_PREFIX}*{_DRAFT_SUFFIX}"):
            if path.stat().st_mtime < time.time() - _ABANDONED_S:
                path.unlink()


def _sync(fd: int) -> None:
    if sys.platform == "win32":
        os.fsync(fd)
    else:
        from coord.store.engine.durability import sync_all

        sync_all(fd)


def _sync_directory(directory: Path) -> None:
    if sys.platform != "win32":
        fd = os.open(directory, os.O_RDONLY)
        try:
            _sync(fd)
        except OSError as error:
            if error.errno != errno.EINVAL:  # Some network file systems cannot sync a directory.
                raise
        finally:
            os.close(fd)
