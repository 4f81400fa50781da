"""Reading and replacement of local files."""

from __future__ import annotations

import contextlib
import errno
import itertools
import logging
import os
import stat
import sys
from pathlib import Path
from typing import Final

from coord.model.errors import ConfigError
from coord.model.user_input import decode_text

TEMPORARY_PREFIX: Final = ".coord-tmp-"
BACKUP_SUFFIX: Final = ".bak"

Owner = tuple[int, int]
"""A user id and a group id. An id of -1 is left unchanged."""

_OF_CONTENTS: Final = frozenset({"security.evm", "security.ima"})
"""Extended attributes that hold integrity hashes of a file."""


def read_text(path: Path, *, bytes_max: int = 16 * 1_024 * 1_024) -> str:
    """Read a UTF-8 or UTF-16 text file, converting CRLF to LF. Raises ConfigError."""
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


def replace_file(
    path: Path,
    data: bytes,
    *,
    mode: int,
    dir_fd: int | None = None,
    owner: Owner | None = None,
    like: Path | None = None,
) -> None:
    """Write a file atomically, so that even a crash leaves either the old or the new contents.

    A new file gets ``mode``, less the umask. Where possible, an existing file keeps its
    permissions, owner and extended attributes. With ``like``, this metadata comes from that file.
    ``owner`` overrides the owner. A symbolic link is replaced, not followed. Raises OSError.
    """
    source, old = like or path, None
    with contextlib.suppress(FileNotFoundError):
        found = os.stat(source, dir_fd=dir_fd, follow_symlinks=False)
        if stat.S_ISREG(found.st_mode) and os.name == "posix":
            old, mode = found, 0o600
    temporary = path.with_name(TEMPORARY_PREFIX + os.urandom(8).hex())
    lost = ["hard links"] if old is not None and old.st_nlink > 1 and like is None else []

    # The group's permissions are meant for the group in ``owner``, so they are set after it.
    is_deferred = old is None and owner is not None and owner[1] != -1

    def opener(name: str, flags: int) -> int:
        return os.open(name, flags, 0o600 if is_deferred else mode, dir_fd=dir_fd)

    try:
        if is_deferred:
            mode = _masked(mode, temporary, dir_fd)
        with open(temporary, "xb", opener=opener) as file:
            file.write(data)
            file.flush()
            _set_owner(file.fileno(), owner)
            if old is not None:
                lost += _copy_metadata(file.fileno(), old, owner, _attributes(source, dir_fd))
            elif is_deferred and sys.platform != "win32":
                os.fchmod(file.fileno(), mode)
            os.fsync(file.fileno())
        os.replace(temporary, path, src_dir_fd=dir_fd, dst_dir_fd=dir_fd)
    except BaseException as error:
        with contextlib.suppress(OSError):
            os.unlink(temporary, dir_fd=dir_fd)
        if isinstance(error, OSError) and error.errno == errno.EBUSY:
            text = "it is a mount point, which can only be written in place (--in-place)"
            raise OSError(errno.EBUSY, text, os.fspath(path)) from None
        raise
    if lost:
        text = "replacing %s did not keep its %s; writing it in place would"
        logging.getLogger("coord_client").warning(text, path, ", ".join(lost))


def _masked(mode: int, unused: Path, dir_fd: int | None) -> int:
    """Return ``mode`` less the umask, by creating an empty file. ``os.umask`` cannot read the umask
    without changing it for all threads."""
    fd = os.open(unused, os.O_WRONLY | os.O_CREAT | os.O_EXCL, mode, dir_fd=dir_fd)
    try:
        return stat.S_IMODE(os.fstat(fd).st_mode)
    finally:
        os.close(fd)
        os.unlink(unused, dir_fd=dir_fd)


def overwrite_file(
    path: Path, data: bytes, *, mode: int, dir_fd: int | None = None, owner: Owner | None = None
) -> None:
    """Write a file in place, which preserves bind mounts and hard links.

    Readers may see a mixture of the old and the new contents. Raises OSError.
    """

    def opener(name: str, flags: int) -> int:
        return os.open(name, flags | getattr(os, "O_NOFOLLOW", 0), dir_fd=dir_fd)

    def fill(contents: bytes) -> None:
        # Truncate last, so that the file is not emptied and the write can reuse its disk space.
        done = file.seek(0)
        while done < len(contents):
            done += os.write(file.fileno(), contents[done:])
        file.truncate(done)
        os.fsync(file.fileno())

    try:
        file = open(path, "r+b", buffering=0, opener=opener)  # noqa: SIM115
    except FileNotFoundError:
        replace_file(path, data, mode=mode, dir_fd=dir_fd, owner=owner)
        return
    with file:
        old = file.readall()
        _set_owner(file.fileno(), owner)
        try:
            fill(data)
        except OSError:
            with contextlib.suppress(OSError):
                fill(old)
            raise


def set_aside(path: Path) -> Path | None:
    """Rename a file to NAME.old, or else to NAME.old.2 and so on, and return its new path.

    An earlier copy is replaced only by the same contents. Returns None if the file does not exist.
    Raises OSError.
    """
    try:
        data = path.read_bytes()
        for number in itertools.count(1):
            copy = path.with_name(f"{path.name}.old" + (f".{number}" if number > 1 else ""))
            try:
                copy.touch(0o600, exist_ok=False)  # Reserve the name against other processes.
            except FileExistsError:
                if _is_file_with(copy, data):
                    return path.replace(copy)
                continue
            try:
                return path.replace(copy)
            except OSError:
                copy.unlink()
                raise
    except FileNotFoundError:
        pass
    return None


def _is_file_with(path: Path, data: bytes) -> bool:
    with contextlib.suppress(OSError):
        return stat.S_ISREG(path.lstat().st_mode) and path.read_bytes() == data
    return False


def _set_owner(fd: int, owner: Owner | None) -> None:
    if sys.platform != "win32" and owner is not None:
        os.fchown(fd, *owner)


def _attributes(path: Path, dir_fd: int | None) -> dict[str, bytes]:
    found: dict[str, bytes] = {}
    if sys.platform == "linux":
        with contextlib.suppress(OSError), contextlib.ExitStack() as stack:
            fd = os.open(path, os.O_RDONLY | os.O_NOFOLLOW | os.O_NONBLOCK, dir_fd=dir_fd)
            stack.callback(os.close, fd)
            for name in set(os.listxattr(fd)) - _OF_CONTENTS:
                found[name] = os.getxattr(fd, name)
    return found


def _copy_metadata(
    fd: int, old: os.stat_result, owner: Owner | None, attributes: dict[str, bytes]
) -> list[str]:
    """Copy the owner, attributes and mode. Return which ids and attributes could not be set. The
    owner comes first, because changing it can clear mode bits and capabilities."""
    lost: list[str] = []
    if sys.platform != "win32":
        user, group = owner or (-1, -1)
        for what, ids, is_given in (
            ("group", (-1, old.st_gid), group != -1),
            ("owner", (old.st_uid, -1), user != -1),
        ):
            try:
                _set_owner(fd, None if is_given else ids)
            except OSError:
                lost.append(what)
        if sys.platform == "linux":
            with contextlib.suppress(OSError):  # Remove the ACL inherited from the directory.
                os.removexattr(fd, "system.posix_acl_access")
            for name, value in attributes.items():
                try:
                    os.setxattr(fd, name, value)
                except OSError:
                    lost.append(f"attribute {name}")
        new = os.fstat(fd)
        has_same_owner = (new.st_uid, new.st_gid) == (old.st_uid, old.st_gid)
        # 0o1777 clears the set-user-ID and set-group-ID bits.
        os.fchmod(fd, old.st_mode & (0o7777 if has_same_owner else 0o1777))
    return lost
