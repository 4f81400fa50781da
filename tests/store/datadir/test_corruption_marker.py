"""The corruption marker (the file ``suspect``), and its effect on the next start."""

from __future__ import annotations

import errno
import subprocess
import sys
from pathlib import Path

import lmdb
import pytest

from coord.model.errors import CorruptionError, NewerFormatError, StorageError
from coord.store.datadir.check_process import (
    CheckProcessError,
    UnreadableError,
    check_in_child,
    judge,
    run_as_check,
)
from coord.store.datadir.corruption_marker import SUSPECT_FILE, CorruptionMarker
from coord.store.datadir.open import LOG
from coord.store.engine.lmdb_kv import DATA_FILE
from coord.store.engine.lmdb_structure import GrewError
from tests.support.store.store_fixtures import DirectoryMachine, bootstrapped, catch_up, grow

DIES = """
import ctypes, sys
from pathlib import Path
from coord.app.fatal_signals import remembered
with remembered(Path(sys.argv[1])):
    ctypes.string_at(0)
"""


def test_the_marker_keeps_the_first_reason_until_it_is_cleared(tmp_path: Path) -> None:
    """Later errors are consequences of the first."""
    marker = CorruptionMarker(tmp_path)
    assert marker.reason() == ""
    marker.clear()
    marker.note("table log, entry 7:\nchecksum")
    marker.note("another")
    assert CorruptionMarker(tmp_path).reason() == "table log, entry 7: checksum"
    marker.clear()
    assert CorruptionMarker(tmp_path).reason() == ""


def test_a_fatal_signal_is_recorded_in_the_marker(tmp_path: Path) -> None:
    done = subprocess.run([sys.executable, "-c", DIES, str(tmp_path)], check=False)
    assert done.returncode < 0
    said = "the previous process was killed by a fatal signal: Segmentation fault"
    assert CorruptionMarker(tmp_path).reason() == said


@pytest.mark.slow
def test_a_marker_causes_one_rebuild_of_the_tree_and_is_then_cleared(tmp_path: Path) -> None:
    machine = DirectoryMachine(tmp_path / "data")
    store = bootstrapped(machine)
    grow(store, 30)
    state = store.machine.digest
    machine.kill(store)
    CorruptionMarker(machine.directory).note("a page was not what it was")
    store = machine.open()
    assert store.rebuilt_because == "a page was not what it was"
    assert (machine.directory / SUSPECT_FILE).read_bytes() == b""
    catch_up(store)
    assert store.machine.digest == state
    machine.kill(store)
    store = machine.open()
    assert store.rebuilt_because == ""
    store.close(clean=True)


@pytest.mark.slow
def test_with_a_marker_every_open_verifies_the_log_and_rejects_a_truncated_one(
    tmp_path: Path,
) -> None:
    machine = DirectoryMachine(tmp_path / "data")
    store = bootstrapped(machine)
    grow(store, 30)
    machine.kill(store)
    CorruptionMarker(machine.directory).note("it ended")
    file = machine.directory / LOG / DATA_FILE
    data = file.read_bytes()
    file.write_bytes(data[: len(data) // 2])
    for _ in range(2):
        with pytest.raises(CorruptionError, match=r"log/data\.mdb"):
            machine.open()
    assert CorruptionMarker(machine.directory).reason() == "it ended"
    file.write_bytes(data)


@pytest.mark.parametrize(
    ("status", "said", "error", "message"),
    [
        (65, "noise\nfile: page 3\n", CorruptionError, "^file: page 3$"),
        (78, "log: format 9\n", NewerFormatError, "^log: format 9$"),
        (-7, "", UnreadableError, "cannot be checked: .*SIGBUS"),
        (-11, "x", CorruptionError, "SIGSEGV"),
        (-9, "", CheckProcessError, "cannot be checked: verification exited with status -9"),
        (74, "no permission", UnreadableError, "cannot be checked: no permission"),
        (1, "Traceback\nMemoryError", CheckProcessError, "cannot be checked: MemoryError"),
    ],
)
def test_the_exit_status_of_a_check_distinguishes_corruption_from_other_failures(
    tmp_path: Path, status: int, said: str, error: type[StorageError], message: str
) -> None:
    """A check that runs out of memory or lacks permission has found no corruption."""
    with pytest.raises(error, match=message) as caught:
        judge(tmp_path, status, said)
    assert type(caught.value) is error
    judge(tmp_path, 0, said)


def _caused_by(cause):
    error = StorageError("cannot open")
    error.__cause__ = cause
    return error


@pytest.mark.parametrize(
    ("failure", "verdict"),
    [
        (OSError(errno.EIO, "Input/output error"), UnreadableError),
        (_caused_by(OSError(errno.EACCES, "Permission denied")), UnreadableError),
        (_caused_by(OSError(errno.EMFILE, "Too many open files")), CheckProcessError),
        (_caused_by(lmdb.MemoryError("no address space")), CheckProcessError),
        (GrewError("the file grew"), CheckProcessError),
    ],
)
def test_a_busy_or_exhausted_machine_does_not_make_a_file_unreadable(tmp_path, failure, verdict):
    """The scrub would otherwise restart the server to rebuild an intact tree."""

    def check(_arguments):
        raise failure

    with pytest.raises(verdict):
        judge(tmp_path, run_as_check(check, []), "failed")


def test_checking_a_non_lmdb_file_raises_corruption_error_with_its_name(tmp_path: Path) -> None:
    (tmp_path / DATA_FILE).write_bytes(b"not a page" * 2_000)
    with pytest.raises(CorruptionError, match=r"data\.mdb"):
        check_in_child(tmp_path, "coord.store.datadir.verify_files", "log", str(tmp_path))
