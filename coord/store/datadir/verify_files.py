"""Checks the LMDB file of a log or a tree for corruption. Runs as a separate process.

    python -m coord.store.datadir.verify_files log DIR

The page structure is checked without using LMDB. Then the records are read through LMDB. A log must
have no gaps or lost commits, and a tree must match its state digest. Pass ``--live`` if a server is
using the file. A read transaction then keeps the server from reusing the pages being checked.
The file is also read from its device, because the page cache hides bad sectors.

Exit codes: 0 valid, 65 corrupt, 71 inconclusive, 74 unreadable, 78 newer format. Reasons go to
standard error.
"""

from __future__ import annotations

import sys
from collections.abc import Sequence
from pathlib import Path

from coord.model.errors import CorruptionError, MisuseError
from coord.store.datadir.check_process import check_in_child, run_as_check
from coord.store.engine.device_reads import read_from_device
from coord.store.engine.lmdb_kv import DATA_FILE, damage_of, open_reader
from coord.store.engine.lmdb_structure import (
    live_structural_problems,
    offsets_in_use,
    structural_problems,
)
from coord.store.log.raft_log import RaftLog
from coord.store.log.redo_environment import open_log_reader
from coord.store.log.redo_file import REDO_FILE
from coord.store.tables.tree_metadata import check_records

_CHECKS = ("log", "tree")


def verify_environment(kind: str, directory: Path, *, live: bool = False) -> None:
    """Raise CorruptionError if the log or tree in ``directory`` is found damaged. ``kind`` is "log"
    or "tree"."""
    file = directory / DATA_FILE
    if not live:
        _refuse(file, structural_problems(file))
    env = (open_log_reader if kind == "log" else open_reader)(directory, live=live)

    def in_use(offsets: range) -> list[int]:
        with env.read():
            return offsets_in_use(file, offsets)

    try:
        with env.read():
            if live:
                _refuse(file, live_structural_problems(file))
            if kind == "log":
                RaftLog(env).check_vote()
            else:
                check_records(env)
        if live:
            # This follows the read transaction, during which the server's writes enlarge the file.
            read_from_device(file, pauses=True, needed=in_use)
    except Exception as error:
        damage = damage_of(error)
        if damage is None or damage is error:
            raise
        raise CorruptionError(f"{file}: {error}") from error
    finally:
        env.close()
    if live and kind == "log":  # A live reader skips the redo file, but a start needs it.
        read_from_device(directory / REDO_FILE, pauses=True)


def _refuse(file: Path, problems: list[str]) -> None:
    if problems:
        raise CorruptionError(f"{file}: {problems[0]} ({len(problems)} problems)")


def verify_environment_in_child(kind: str, directory: Path, *, live: bool = False) -> None:
    """Run ``verify_environment`` in a child process. Raises CorruptionError, NewerFormatError, or
    StorageError for other failures."""
    flags = ["--live"] if live else []
    check_in_child(directory / DATA_FILE, __name__, kind, str(directory), *flags)


def verify_log_in_child(directory: Path) -> None:
    verify_environment_in_child("log", directory)


def _check(arguments: Sequence[str]) -> str:
    kind, directory, *flags = [*arguments, "", ""][: max(2, len(arguments))]
    if kind not in _CHECKS or flags not in ([], ["--live"]):
        raise MisuseError("usage: python -m coord.store.datadir.verify_files log|tree DIR [--live]")
    verify_environment(kind, Path(directory), live=bool(flags))
    return f"{directory}: sound"


if __name__ == "__main__":
    sys.exit(run_as_check(_check, sys.argv[1:]))
