"""Server exit codes, based on sysexits.h. Scripts and supervisors may rely on them.

docs/reference/cli.md describes each code.
"""

from __future__ import annotations

from typing import Final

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


class PortTakenError(ConfigError):
    """An address cannot be listened on; the message names who holds it, if that is known."""

    exit_code = UNAVAILABLE


_CODES: Final[tuple[tuple[type[BaseException], int], ...]] = (
    (PortTakenError, UNAVAILABLE),
    (ConfigError, CONFIG),
    (DirectoryInUseError, IN_USE),
    (ForeignDataError, DATA),
    (ForgottenEntryError, DATA),
    (NewerFormatError, DATA),
    (StorageError, STORAGE),
    (OSError, STORAGE),
)


def exit_code_of(error: BaseException) -> int:
    """What a supervisor should make of ``error``; anything unforeseen is our own fault."""
    for kind, code in _CODES:
        if isinstance(error, kind):
            return code
    return SOFTWARE
