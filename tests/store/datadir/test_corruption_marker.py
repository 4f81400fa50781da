"""What is held against a directory, and what the next process makes of it."""

from __future__ import annotations

import subprocess
import sys
from pathlib import Path

import pytest

from coord.model.errors import CorruptionError, NewerFormatError, StorageError
from coord.store.datadir.check_process import CheckProcessError, check_in_child, judge
from coord.store.datadir.corruption_marker import SUSPECT_FILE, CorruptionMarker
from coord.store.datadir.open import LOG
from coord.store.engine.lmdb_kv import DATA_FILE
from tests.support.store.store_fixtures import DirectoryMachine, bootstrapped, catch_up, grow

DIES = """
import ctypes, sys
from pathlib import Path
from coord.app.fatal_signals import remembered
with remembered(Path(sys.argv[1])):
    ctypes.string_at(0)
"""


def test_the_first_reason_stays_until_it_is_cleared(tmp_path: Path) -> None:
    """What came after it follows from it."""
    marker = CorruptionMarker(tmp_path)
    assert marker.reason() == ""
    marker.clear()
    marker.note("table log, entry 7:\nchecksum")
    marker.note("another")
    assert CorruptionMarker(tmp_path).reason() == "table log, entry 7: checksum"
    marker.clear()
    assert CorruptionMarker(tmp_path).reason() == ""


def test_a_fatal_signal_leaves_its_name(tmp_path: Path) -> None:
    """The process cannot say anything any more; its handler can."""
    done = subprocess.run([sys.executable, "-c", DIES, str(tmp_path)], check=False)
    assert done.returncode < 0
    said = "the previous process was killed by a fatal signal: Segmentation fault"
    assert CorruptionMarker(tmp_path).reason() == said


@pytest.mark.slow
def test_a_suspect_directory_gets_a_new_tree_once(tmp_path: Path) -> None:
    """The log is examined, the tree built anew, and then nothing is held against it."""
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
def test_a_suspect_log_is_examined_before_it_is_opened(tmp_path: Path) -> None:
    """Damage that only the structure shows: the node does not start, today or tomorrow."""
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
        (-7, "", CorruptionError, "verification crashed with SIGBUS"),
        (-11, "x", CorruptionError, "SIGSEGV"),
        (-9, "", CheckProcessError, "cannot be checked: verification exited with status -9"),
        (74, "no permission", StorageError, "cannot be checked: no permission"),
        (1, "Traceback\nMemoryError", CheckProcessError, "cannot be checked: MemoryError"),
    ],
)
def test_a_check_that_could_not_be_made_is_no_verdict(
    tmp_path: Path, status: int, said: str, error: type[StorageError], message: str
) -> None:
    """Killed for want of memory, or without permission: that is not damage."""
    with pytest.raises(error, match=message) as caught:
        judge(tmp_path, status, said)
    assert type(caught.value) is error
    judge(tmp_path, 0, said)


def test_a_file_that_is_no_environment_is_damage(tmp_path: Path) -> None:
    """Whatever the child meets comes back as one line that names the file."""
    (tmp_path / DATA_FILE).write_bytes(b"not a page" * 2_000)
    with pytest.raises(CorruptionError, match=r"data\.mdb"):
        check_in_child(tmp_path, "coord.store.datadir.verify_files", "log", str(tmp_path))
