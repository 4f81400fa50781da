"""Reading and atomic replacement of local files."""

from __future__ import annotations

import contextlib
import os
import stat
import sys
from pathlib import Path
from typing import Final

from coord.model.errors import ConfigError
from coord.model.user_input import decode_text

TEMPORARY_PREFIX: Final = ".coord-tmp-"


def read_text(path: Path, *, bytes_max: int = 16 * 1_024 * 1_024) -> str:
    """Read a text file that a person wrote, as ``decode_text`` does. Raises ConfigError."""
    return decode_text(read_bytes(path, bytes_max=bytes_max), os.fspath(path))


def read_bytes(path: Path, *, bytes_max: int) -> bytes:
    """Read a file of at most ``bytes_max`` bytes. Raises ConfigError."""
    try:
        with path.open("rb") as stream:
            data = stream.read(bytes_max + 1)
    except OSError as error:
        raise ConfigError(f"cannot read {path}: {error.strerror}") from error
    if len(data) > bytes_max:
        raise ConfigError(f"{path} has more than {bytes_max} bytes")
    return data


def replace_file(path: Path, data: bytes, *, mode: int, dir_fd: int | None = None) -> None:
    """Write a file so that readers, also after a crash, see all of the old or the new contents.

    A new file gets ``mode``, less the umask. An existing one keeps its permissions and, where
    allowed, its owner. A symbolic link is replaced, not followed. Raises OSError.
    """
    old = None
    with contextlib.suppress(FileNotFoundError):
        found = os.stat(path, dir_fd=dir_fd, follow_symlinks=False)
        if stat.S_ISREG(found.st_mode) and os.name == "posix":
            old, mode = found, 0o600
    temporary = path.with_name(TEMPORARY_PREFIX + os.urandom(8).hex())

    def opener(name: str, flags: int) -> int:
        return os.open(name, flags, mode, dir_fd=dir_fd)

    try:
        with open(temporary, "xb", opener=opener) as file:
            if sys.platform != "win32" and old is not None:
                with contextlib.suppress(OSError):
                    os.fchown(file.fileno(), -1, old.st_gid)
                    os.fchown(file.fileno(), old.st_uid, -1)
                os.fchmod(file.fileno(), old.st_mode & 0o777)
            file.write(data)
            file.flush()
            os.fsync(file.fileno())
        os.replace(temporary, path, src_dir_fd=dir_fd, dst_dir_fd=dir_fd)
    except BaseException:
        with contextlib.suppress(OSError):
            os.unlink(temporary, dir_fd=dir_fd)
        raise
