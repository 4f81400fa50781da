"""Creates the Unix socket through which an operator on the server's host connects."""

from __future__ import annotations

import errno
import logging
import os
import socket
import stat
from contextlib import suppress
from pathlib import Path
from typing import Final

from coord.app.failures import PortTakenError
from coord.model.causes import Cause
from coord.model.errors import ConfigError

MODE: Final = 0o600
DEFAULT_NAME: Final = "coord.sock"

log = logging.getLogger(__name__)


def default_path(directory: Path) -> Path:
    return directory.absolute() / DEFAULT_NAME


def listen_in(directory: Path) -> socket.socket | None:
    """Create the default socket in a data directory, whose lock the caller holds.

    Return None after a warning if that fails, because a path that is too long for a socket, or a
    volume without sockets, can still hold the data.
    """
    remove_from(directory)
    path = default_path(directory)
    try:
        _require_nameable(path)
        return listen(path)
    except ConfigError as error:
        remove_from(directory)
        log.warning("serving without a local socket for operators: %s", error)
        return None


def _require_nameable(path: Path) -> None:
    if "," in str(path) or not str(path).isprintable():
        raise ConfigError(
            f"local.socket {str(path)!r}: a connect string cannot name this path: choose one"
            " without commas and unprintable characters"
        )


def remove_from(directory: Path) -> None:
    """Delete the default socket from a data directory, whose lock the caller holds. Many tools
    cannot copy a socket, and a restore or import needs an empty directory."""
    path = default_path(directory)
    with suppress(OSError):
        if stat.S_ISSOCK(path.lstat().st_mode):
            path.unlink()


def listen(path: Path, stop_notice: Path | None = None) -> socket.socket:
    """Create a socket that only this user and root can connect to. Raises ConfigError.

    An existing socket file is replaced if connecting to it is refused. The new socket therefore
    listens at once, so that a second server does not replace it.

    This also deletes any ``stop_notice`` file left by the previous stop, because the server reports
    that it is not ready while that file exists.
    """
    made = socket.socket(socket.AF_UNIX)
    try:
        _remove_abandoned(path)
        if stop_notice:
            stop_notice.unlink(missing_ok=True)
        made.bind(str(path))
        path.chmod(MODE)  # There is no race: nobody can connect before ``listen``.
        made.listen()
    except OSError as error:
        made.close()
        raise ConfigError(
            f"local.socket {path}: {error.strerror or error}: choose a short path in a local"
            " directory that exists and that the server can write to"
        ) from error
    except ConfigError:
        made.close()
        raise
    return made


def _remove_abandoned(path: Path) -> None:
    try:
        mode = path.lstat().st_mode
    except FileNotFoundError:
        return
    if not stat.S_ISSOCK(mode):
        text = f"local.socket {path} exists and is not a socket: choose another path"
        raise ConfigError(text).because(Cause.UNSUITABLE)
    with socket.socket(socket.AF_UNIX) as probe:
        probe.setblocking(False)
        outcome = probe.connect_ex(str(path))
    if outcome in (0, errno.EAGAIN):  # EAGAIN means that the listener's backlog is full.
        raise PortTakenError(
            f"local.socket {path} is in use by another process: each server needs its own"
        )
    if outcome != errno.ECONNREFUSED:
        raise OSError(outcome, os.strerror(outcome))
    path.unlink()
