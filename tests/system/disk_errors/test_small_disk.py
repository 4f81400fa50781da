"""One store on a small file system that is really full: it starts again all the same."""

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
    """Its data directory lies on a file system in memory, and is asked how much room there is."""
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
    """Let somebody else's file take what is free, but for ``left`` bytes."""
    balloon = machine.directory.parent / "balloon"
    with balloon.open("wb") as file:
        os.posix_fallocate(file.fileno(), 0, free_bytes_of(machine.directory)() - left)
    return balloon


def test_the_reserve_is_there_for_a_start(machine: DirectoryMachine) -> None:
    """The log's last commits go into LMDB before anything else looks at the disk."""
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


def test_a_tree_is_rebuilt_without_room_for_two(machine: DirectoryMachine) -> None:
    """The old one, which will never be opened again, makes room for the new one."""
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


def test_a_snapshot_without_room_is_not_begun(machine: DirectoryMachine) -> None:
    """It would take what the log needs. The next look finds out whether there is room."""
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


def test_a_snapshot_that_did_not_fit_takes_no_room(machine: DirectoryMachine) -> None:
    """Somebody else was faster. It is due again as soon as there is room: the log may not grow
    before, as a full disk refuses writes."""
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


def test_what_a_crash_left_makes_room_for_a_start(machine: DirectoryMachine) -> None:
    """Half a snapshot and half a tree have filled the disk, and the reserve has gone."""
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


def test_a_smaller_snapshot_is_due_if_only_the_reserve_is_missing(machine, monkeypatch):
    """Otherwise history would be dropped, and the large snapshot would keep writes refused."""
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
