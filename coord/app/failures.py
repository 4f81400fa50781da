"""Server exit codes, based on sysexits.h. Scripts and supervisors may rely on them.

docs/reference/cli.md describes each code.
"""

from __future__ import annotations

from typing import Final

from coord.model.causes import Cause
from coord.model.errors import (
    ConfigError,
    DirectoryInUseError,
    ForeignDataError,
    NewerFormatError,
    StorageError,
)
from coord.raft.violation import ForgottenEntryError

OK: Final = 0
DATA: Final = 65
UNAVAILABLE: Final = 69
SOFTWARE: Final = 70
STORAGE: Final = 74
IN_USE: Final = 75
CONFIG: Final = 78


class UnavailableError(ConfigError):
    """The server cannot start now, but a later attempt with the same settings may succeed. If
    systemd sets NOTIFY_SOCKET, any ConfigError from ``application.run`` becomes this error."""

    exit_code = UNAVAILABLE


class PortTakenError(UnavailableError):
    """A port or the Unix socket is already in use."""


_CODES: Final[tuple[tuple[type[BaseException], int], ...]] = (
    (UnavailableError, UNAVAILABLE),
    (ConfigError, CONFIG),
    (DirectoryInUseError, IN_USE),
    (ForeignDataError, DATA),
    (ForgottenEntryError, DATA),
    (NewerFormatError, DATA),
    (StorageError, STORAGE),
    (OSError, STORAGE),
)


def exit_code_of(error: BaseException) -> int:
    for kind, code in _CODES:
        if isinstance(error, kind):
            return code
    return SOFTWARE


def may_pass(error: ConfigError, *, has_run: bool) -> bool:
    """Whether a startup failure with valid settings may be temporary.

    At the first start, a missing file or address, or mismatched TLS files, probably mean a typo. If
    the server ``has_run`` in this directory, the right file or address may just be slow to appear
    after a reboot.
    """
    if error.cause == Cause.UNSUITABLE:
        return False
    return error.cause == Cause.AWAITS_RENEWAL or has_run
