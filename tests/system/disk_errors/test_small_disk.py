"""Startup and snapshots of one store on a small file system that is full."""

from __future__ import annotations

import os
import subprocess
from collections.abc import Iterator
from dataclasses import replace
from pathlib import Path

import pytest

from coord.model import commands
from coord.model.acl import OPEN
from coord.model.requests import Create, Set
from coord.raft.types import EntryKind, Index, LogSlice, SnapshotMeta, Term
from coord.store.datadir.open import MemberStore
from coord.store.log.raft_log import LogWrite
from coord.store.recovery.space import RESERVE_FILE, free_bytes_of
from tests.support.store.store_fixtures import (
    OPTIONS,
    DirectoryMachine,
    bootstrapped,
    catch_up,
    grow,
    settle,
    state_of,
    take,
)

pytestmark = [
    pytest.mark.integration,
    pytest.mark.skipif(os.geteuid() != 0, reason="needs root: mounts a file system"),
]

MIB = 1 << 20
DISK_BYTES = 48 * MIB
OPTIONS_HERE = replace(OPTIONS, reserve_bytes=4 * MIB, redo_half_bytes=MIB)


@pytest.fixture
def machine(tmp_path: Path) -> Iterator[DirectoryMachine]:
    """A machine whose data directory is on a small tmpfs, and which measures its real
    free space.
    """
    disk = tmp_path / "disk"
    disk.mkdir()
    subprocess.run(["mount", "-t", "tmpfs", "-o", f"size={DISK_BYTES}", "tmpfs", disk], check=True)
    try:
        made = DirectoryMachine(disk / "data", OPTIONS_HERE)
        made.free_bytes = free_bytes_of(disk)
        yield made
    finally:
        subprocess.run(["umount", "--lazy", disk], check=True)


def fill(machine: DirectoryMachine, left: int = 0) -> Path:
    """Fill the file system with an unrelated file, except for ``left`` bytes."""
    balloon = machine.directory.parent / "balloon"
    with balloon.open("wb") as file:
        os.posix_fallocate(file.fileno(), 0, free_bytes_of(machine.directory)() - left)
    return balloon


def test_reserve_file_lets_the_store_restart_on_a_full_disk(machine: DirectoryMachine) -> None:
    """Startup writes the log's last commits to LMDB before it checks the free space."""
    store = bootstrapped(machine)
    grow(store, 2_000)
    before = state_of(store)
    balloon = fill(machine)
    machine.kill(store)
    assert (machine.directory / RESERVE_FILE).exists()

    store = machine.open()
    catch_up(store)
    assert state_of(store) == before
    assert not store.writes_allowed()
    balloon.unlink()
    assert store.writes_allowed()
    assert (machine.directory / RESERVE_FILE).exists()
    store.close(clean=True)


def test_old_tree_is_deleted_to_free_space_for_the_rebuilt_one(machine: DirectoryMachine) -> None:
    store = bootstrapped(machine)
    write_large(store)
    take(machine, store)
    before = state_of(store)
    fill(machine, 3 * MIB)
    machine.lose_power(store)

    store = machine.open()
    catch_up(store)
    assert state_of(store) == before
    assert [path.name for path in machine.directory.glob("tree-*")] == ["tree-2"]
    store.close(clean=True)


def write_large(store: MemberStore) -> None:
    """Create forty nodes of 100 kB, and fail to set each: the log outgrows the tree."""
    for number in range(80):
        path, data = f"/large{number % 40}", os.urandom(100_000)
        request = Create(path, data, OPEN, 0, 0) if number < 40 else Set(path, data, 99)
        command = commands.encode_write(request, 0, 0, 0, 0, None)
        payload = commands.STAMP.pack(1_000, 1_000) + command
        first = Index(store.log.last_index() + 1)
        store.log.write([LogWrite([LogSlice(first, Term(1), EntryKind.NORMAL, [payload])])])
    catch_up(store)
    store.machine.flush_tree()


def test_snapshot_is_not_started_without_enough_space_and_stays_due(
    machine: DirectoryMachine,
) -> None:
    """The snapshot would use up the space that the log needs."""
    store = bootstrapped(machine)
    write_large(store)
    balloon = fill(machine, 3 * MIB)
    taken: list[SnapshotMeta | BaseException] = []
    assert store.snapshots.take(taken.append)
    assert "not enough space to take a snapshot" in str(taken[0])
    assert store.snapshots.should_take()

    balloon.unlink()
    take(machine, store)
    assert not store.snapshots.should_take()
    store.close(clean=True)


def test_snapshot_that_runs_out_of_space_is_deleted_and_stays_due(
    machine: DirectoryMachine,
) -> None:
    """The disk fills after the free-space check. The retry cannot wait for the log to grow, because
    writes are rejected on a full disk.
    """
    is_roomy, really_free = [True], free_bytes_of(machine.directory.parent)
    machine.free_bytes = lambda: 1 << 40 if is_roomy else really_free()
    store = bootstrapped(machine)
    write_large(store)
    balloon = fill(machine, 3 * MIB)
    taken: list[SnapshotMeta | BaseException] = []
    assert store.snapshots.take(taken.append)
    is_roomy.clear()
    settle(machine, store)
    assert "No space left on device" in str(taken[0])
    assert list((machine.directory / "snapshots").iterdir()) == []
    assert store.snapshots.should_take()

    balloon.unlink()
    take(machine, store)
    store.close(clean=True)


def test_store_restarts_on_a_disk_filled_by_an_unfinished_snapshot_and_tree(
    machine: DirectoryMachine,
) -> None:
    """The reserve file is gone too, so only deleting these leftovers can free space."""
    store = bootstrapped(machine)
    grow(store, 2_000)
    before = state_of(store)
    fill(machine, 8 * MIB)
    (machine.directory / RESERVE_FILE).unlink()
    (machine.directory / "snapshots" / "draft").write_bytes(bytes(6 * MIB))
    (machine.directory / "tree-2.new").mkdir()
    rest = free_bytes_of(machine.directory)()
    (machine.directory / "tree-2.new" / "data.mdb").write_bytes(bytes(rest))
    machine.kill(store)

    store = machine.open()
    catch_up(store)
    assert state_of(store) == before
    store.close(clean=True)


def test_snapshot_is_due_if_space_is_short_and_the_tree_has_shrunk(machine, monkeypatch):
    """Otherwise history would be dropped, and writes would stay rejected because of the space that
    the old, large snapshot uses.
    """
    store = bootstrapped(machine)
    write_large(store)
    take(machine, store)
    grow(store, 1)
    assert not store.snapshots.should_take()
    monkeypatch.setattr(type(store.tree), "used_bytes", lambda _: 2 * MIB)
    assert not store.snapshots.should_take()

    store.space.disk_is_short = True

    assert store.snapshots.should_take()
    store.close(clean=True)
