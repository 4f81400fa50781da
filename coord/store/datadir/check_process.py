"""Checks a file in a child process and distinguishes corruption from a failure to check.

A separate process is needed because LMDB can crash or hang on a corrupt file, and because a check
would block the server's event loop for seconds.
"""

from __future__ import annotations

import errno
import os
import resource
import signal
import subprocess
import sys
from collections.abc import Callable, Mapping, Sequence
from contextlib import suppress
from pathlib import Path
from typing import Final

from coord.model.errors import CoordError, CorruptionError, NewerFormatError, StorageError
from coord.store.engine.lmdb_kv import EXHAUSTION
from coord.store.engine.lmdb_structure import GrewError

DAMAGED: Final = 65
"""The exit status of a check that found corruption. The reason is on standard error."""
_NEWER: Final = 78
"""The exit status of a check that found a newer format, which only a newer release can verify."""
_UNREADABLE: Final = 74
_INCONCLUSIVE: Final = 71
"""The exit status of a check that lacked a resource or was disturbed by commits."""
_SHORTAGES: Final = frozenset({errno.ENOMEM, errno.EMFILE, errno.ENFILE})
_NICE: Final = 10
"""The niceness added to a check's process, so that it does not delay the server's commits."""
_PATIENCE_S: Final = 60
_PATIENCE_S_PER_MIB: Final = 1
_PATIENCE: Final = "COORD_CHECK_PROCESSOR_S"
"""The environment variable that passes the CPU time limit, in seconds, to the child."""
_DEATHS: Final = frozenset({signal.SIGSEGV, signal.SIGABRT, signal.SIGILL, signal.SIGFPE})


class CheckProcessError(StorageError):
    """The check's process could not start or finish, which says nothing about the file."""


class UnreadableError(StorageError):
    """The check ran but could not read the file. The error may pass, so it is not damage."""


def command_of(file: Path, module: str, *arguments: str) -> tuple[list[str], Mapping[str, str]]:
    environment = {
        **os.environ,
        "PYTHONPATH": os.pathsep.join(filter(None, sys.path)),
        _PATIENCE: str(_patience_s(file)),
    }
    return [sys.executable, "-m", module, *arguments], environment


def _patience_s(file: Path) -> int:
    """The CPU time after which a check is assumed to be looping on a corrupt file. Elapsed time is
    not limited, because a paused or busy machine says nothing about the file."""
    with suppress(OSError):
        return _PATIENCE_S + file.stat().st_blocks * 512 // 2**20 * _PATIENCE_S_PER_MIB
    return _PATIENCE_S


def judge(file: Path, status: int, said: str) -> None:
    """Interpret a check's ``subprocess`` return code and its standard error, ``said``.

    Raises CorruptionError if the check reported corruption, died of a fault such as SIGSEGV or
    exceeded its CPU time. Raises NewerFormatError if the file needs a newer release,
    UnreadableError if it could not be read, and CheckProcessError for other failures.
    """
    if status == 0:
        return
    lines = said.strip().splitlines()
    if status == DAMAGED and lines:
        raise CorruptionError(lines[-1])
    if status == _NEWER and lines:
        raise NewerFormatError(lines[-1])
    if -status == signal.SIGXCPU:
        raise CorruptionError(f"{file}: damaged: verification exceeded its CPU time limit")
    if -status == signal.SIGBUS:
        # The disk failed to read a mapped page. A page beyond the end of the file raises SIGBUS
        # too, but every check rules that out before it reads records through LMDB.
        raise UnreadableError(f"{file}: cannot be checked: a page could not be read (SIGBUS)")
    if -status in _DEATHS:
        name = signal.Signals(-status).name
        raise CorruptionError(f"{file}: damaged: verification crashed with {name}")
    reason = lines[-1] if lines else f"verification exited with status {status}"
    kind = UnreadableError if status == _UNREADABLE else CheckProcessError
    raise kind(f"{file}: cannot be checked: {reason.removeprefix(f'{file}: ')}")


def check_in_child(file: Path, module: str, *arguments: str) -> None:
    """Run a check and wait for it. Raises the same exceptions as ``judge``.

    Corruption counts only if a second check finds it too, because one bad read looks the same.
    """
    try:
        _check_once(file, module, *arguments)
    except CorruptionError:
        _check_once(file, module, *arguments)


def _check_once(file: Path, module: str, *arguments: str) -> None:
    command, environment = command_of(file, module, *arguments)
    try:
        child = subprocess.Popen(
            command, stdout=subprocess.DEVNULL, stderr=subprocess.PIPE, text=True, env=environment
        )
    except OSError as error:
        raise CheckProcessError(
            f"cannot run the check of {file}: cannot start {command[0]}: {error.strerror}"
        ) from error
    with child:
        try:
            lower_priority(child.pid)
            _, said = child.communicate()
        finally:
            child.kill()
    judge(file, child.returncode, said)


def lower_priority(pid: int) -> None:
    """Renice a child. The parent does this so that the child's imports also run at low priority."""
    with suppress(OSError):
        os.setpriority(os.PRIO_PROCESS, pid, os.getpriority(os.PRIO_PROCESS, 0) + _NICE)


def run_as_check(check: Callable[[Sequence[str]], str], arguments: Sequence[str]) -> int:
    """The child's main function. Run ``check``, print its report, and return the exit status."""
    _limit_patience()
    try:
        report = check(arguments)
    except (CoordError, OSError) as error:
        sys.stderr.write(f"{error}\n")
        return _status_of(error)
    sys.stdout.write(report + "\n")
    return 0


def _limit_patience() -> None:
    """Set the CPU time limit that raises SIGXCPU. A check started by hand has no limit."""
    patience_s = os.environ.get(_PATIENCE)
    if patience_s is not None:
        _, most = resource.getrlimit(resource.RLIMIT_CPU)
        resource.setrlimit(resource.RLIMIT_CPU, (int(patience_s), most))


def _status_of(error: CoordError | OSError) -> int:
    if isinstance(error, CorruptionError):
        return DAMAGED
    if isinstance(error, NewerFormatError):
        return _NEWER
    return _INCONCLUSIVE if _is_unrelated_to_file(error) else _UNREADABLE


def _is_unrelated_to_file(error: BaseException) -> bool:
    if isinstance(error, (GrewError, *EXHAUSTION)):
        return True
    if isinstance(error, OSError):
        return error.errno in _SHORTAGES
    return error.__cause__ is not None and _is_unrelated_to_file(error.__cause__)
