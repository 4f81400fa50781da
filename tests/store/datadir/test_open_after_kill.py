"""A server's store after repeated kill -9 at arbitrary points, on one directory."""

from __future__ import annotations

import os
import subprocess
import sys
from pathlib import Path

import pytest

from coord.raft.types import EntryKind, Index, LogSlice, Term
from coord.store.apply.state_machine import StateMachine
from coord.store.engine.lmdb_kv import DATA_FILE
from coord.store.engine.lmdb_structure import structural_problems
from coord.store.engine.memory_kv import MemoryEnvironment
from coord.store.tables.write_behind import WriteBehind
from tests.support.store.log_fixtures import MEMBERS, read_all
from tests.support.store.store_fixtures import CLUSTER, DirectoryMachine, catch_up, entry

pytestmark = pytest.mark.slow

ROOT = Path(__file__).parents[3]


def run_and_kill(directory: Path, lines: int) -> int:
    """Kill the server after ``lines`` writes, and return the last index that it acknowledged."""
    child = subprocess.Popen(
        [sys.executable, "-m", "tests.store.member_child", str(directory)],
        stdout=subprocess.PIPE,
        text=True,
        cwd=ROOT,
        env={**os.environ, "PYTHONPATH": str(ROOT)},
    )
    assert child.stdout is not None
    said = [child.stdout.readline() for _ in range(lines)]
    child.kill()
    said += child.stdout.readlines()
    child.stdout.close()
    child.wait()
    return int([line for line in said if line.endswith("\n")][-1])


def digest_after(last: int) -> int:
    """Digest of a tree that applied the same entries one after the other, in memory."""
    machine = StateMachine(WriteBehind(MemoryEnvironment()))
    machine.adopt_cluster(CLUSTER, 1)
    first = LogSlice(Index(1), Term(1), EntryKind.CONFIG, [MEMBERS.encode()])
    payloads = [entry(index - 2) for index in range(2, last + 1)]
    machine.apply([first, LogSlice(Index(2), Term(1), EntryKind.NORMAL, payloads)])
    return machine.digest


def test_repeated_kills_lose_no_acknowledged_entry_and_leave_the_tree_valid(tmp_path: Path) -> None:
    """The child process writes, applies, takes snapshots and compacts the log until it is
    killed.
    """
    directory = tmp_path / "data"
    machine = DirectoryMachine(directory)
    for lines in (1, 4, 11, 23, 40):
        acknowledged = run_and_kill(directory, lines)
        assert structural_problems(directory / "log" / DATA_FILE) == []
        assert structural_problems(directory / "tree-1" / DATA_FILE) == []
        # The child ran under the machine's real boot id, so use the same one here.
        store = machine.open_under_real_boot()
        assert store.rebuilt_because == ""
        assert store.log.last_index() >= acknowledged
        kept = [(index, data) for index, _, data in read_all(store.log) if index > 1]
        assert kept == [(index, entry(index - 2)) for index, _ in kept]
        catch_up(store)
        assert store.machine.digest == digest_after(store.log.last_index())
        store.close(clean=False)
    store = machine.open_under_real_boot()
    newest = store.snapshots.newest()
    assert newest is not None
    assert store.log.first_index() > 1
    # And once more as if the power had failed: from the snapshot and the log.
    machine.lose_power(store)
    store = machine.open()
    assert store.rebuilt_because != ""
    assert store.machine.applied_index == newest.index
    catch_up(store)
    assert store.machine.digest == digest_after(store.log.last_index())
    store.close(clean=True)
