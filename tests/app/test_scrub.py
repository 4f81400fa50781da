"""The scrub checks the files periodically, and a snapshot at once if a follower cannot use it."""

from __future__ import annotations

import asyncio
import mmap
import os
import sys
from pathlib import Path

import pytest

from coord.app.scrub import Scrubber
from coord.model.errors import CorruptionError, StorageError
from coord.raft.types import SnapshotMeta
from coord.store.datadir import check_process
from coord.store.datadir.files import SNAPSHOTS, snapshot_path
from coord.store.store import MemberStore
from tests.support.polling import until
from tests.support.store.store_fixtures import DirectoryMachine, bootstrapped, grow, take

PATIENCE_S = 60.0


class Watched:
    """A store with one snapshot, and what its scrubber does."""

    def __init__(self, directory: Path, interval_s: float = 0) -> None:
        machine = DirectoryMachine(directory)
        self.store: MemberStore = bootstrapped(machine)
        grow(self.store, 50)
        self.meta: SnapshotMeta = take(machine, self.store)
        self.path = snapshot_path(directory / SNAPSHOTS, self.meta)
        self.damage: list[BaseException] = []
        self.scrubber = Scrubber(
            directory,
            self.store,
            interval_s=interval_s,
            on_damage=self.damage.append,
        )


@pytest.mark.slow
async def test_a_damaged_snapshot_is_withdrawn_and_a_new_one_is_requested(tmp_path: Path) -> None:
    """The snapshot is no longer sent to followers, and the node keeps running."""
    watched = Watched(tmp_path / "data")
    data = bytearray(watched.path.read_bytes())
    data[len(data) // 2] ^= 1
    watched.path.write_bytes(data)

    watched.scrubber.look_into(watched.meta)

    await until(watched.store.snapshots.should_take)
    assert watched.store.snapshots.kept() == ()
    assert watched.path.exists()
    assert watched.damage == []
    watched.scrubber.stop()
    watched.store.close(clean=True)


@pytest.mark.slow
async def test_a_damaged_snapshot_is_found_soon_after_a_start(tmp_path, monkeypatch):
    monkeypatch.setattr("coord.app.scrub.FIRST_CHECK_S", 0)
    watched = Watched(tmp_path / "data", interval_s=3_600)
    with watched.path.open("r+b") as file:
        file.write(b"damage")

    watched.scrubber.start()

    await until(watched.store.snapshots.should_take)
    assert (watched.store.snapshots.kept(), watched.damage) == ((), [])
    watched.scrubber.stop()
    watched.store.close(clean=True)


@pytest.mark.slow
async def test_a_log_that_is_damaged_while_open_is_reported(tmp_path: Path) -> None:
    watched = Watched(tmp_path / "data", interval_s=0.01)
    path = tmp_path / "data" / "log" / "data.mdb"
    intact, meta_bytes = path.read_bytes(), 2 * mmap.PAGESIZE
    with path.open("r+b", buffering=0) as file:
        os.pwrite(file.fileno(), b"Z" * (len(intact) - meta_bytes), meta_bytes)
        watched.scrubber.start()
        (error,) = await until(lambda: watched.damage)
        file.write(intact)
    watched.store.close(clean=True)

    assert isinstance(error, CorruptionError)
    assert str(path) in str(error)


async def test_an_intact_snapshot_is_checked_only_once(
    tmp_path: Path, caplog: pytest.LogCaptureFixture
) -> None:
    """A follower that keeps rejecting the snapshot must not cause repeated checks."""
    watched = Watched(tmp_path / "data")

    for _ in range(3):
        watched.scrubber.look_into(watched.meta)
    async with asyncio.timeout(PATIENCE_S):
        while "is intact" not in caplog.text:
            await asyncio.sleep(0.01)
    watched.scrubber.look_into(watched.meta)
    await asyncio.sleep(0)

    assert caplog.text.count("checking it") == 1
    assert watched.store.snapshots.kept() == (watched.meta,)
    assert not watched.store.snapshots.should_take()
    watched.scrubber.stop()
    watched.store.close(clean=True)


async def test_a_successful_check_counts_even_if_its_result_is_read_after_the_timeout(
    tmp_path: Path, monkeypatch: pytest.MonkeyPatch
) -> None:
    """A node that was stalled must not treat an intact snapshot as damaged."""
    watched = Watched(tmp_path / "data")
    monkeypatch.setattr(check_process, "_PATIENCE_S", 0)
    monkeypatch.setattr(check_process, "_PATIENCE_S_PER_MIB", 0)
    program = tmp_path / "python"
    program.write_text("#!/bin/sh\nexit 0\n")
    program.chmod(0o755)
    monkeypatch.setattr(sys, "executable", str(program))

    assert await watched.scrubber._is_sound(watched.meta)

    assert watched.store.snapshots.kept() == (watched.meta,)
    watched.store.close(clean=True)


@pytest.mark.slow
async def test_a_tree_check_is_aborted_if_the_file_grows_too_much(
    tmp_path: Path, monkeypatch: pytest.MonkeyPatch
) -> None:
    """The check's read transaction would make the file grow until the disk is full, and the file
    never shrinks.
    """
    watched = Watched(tmp_path / "data")
    told = tmp_path / "process"
    program = tmp_path / "python"
    program.write_text(
        f'#!/bin/sh\necho $$ > "{told}"\ntruncate -s +1G "$4/data.mdb"\nexec sleep 600\n'
    )
    program.chmod(0o755)
    monkeypatch.setattr(sys, "executable", str(program))

    async with asyncio.timeout(PATIENCE_S):
        with pytest.raises(StorageError, match="the file grew too much"):
            await watched.scrubber._check_tree()
        while Path("/proc", told.read_text().strip()).exists():
            await asyncio.sleep(0.01)

    watched.store.close(clean=True)


@pytest.mark.parametrize(
    ("status", "logged"), [(74, "cannot be read"), (65, "is intact"), (1, "cannot verify")]
)
async def test_one_failed_check_leaves_a_snapshot_in_use(
    tmp_path, monkeypatch, caplog, status, logged
):
    watched = Watched(tmp_path / "data")
    program = tmp_path / "python"
    program.write_text(f'#!/bin/sh\nmkdir "$0.ran" || exit 0\necho failed >&2\nexit {status}\n')
    program.chmod(0o755)
    monkeypatch.setattr(sys, "executable", str(program))

    watched.scrubber.look_into(watched.meta)
    await until(lambda: logged in caplog.text)

    assert watched.store.snapshots.kept() == (watched.meta,)
    assert watched.store.snapshots.should_take() == (logged == "cannot be read")
    watched.store.close(clean=True)


async def test_an_unreadable_log_does_not_hide_damage_to_other_files(tmp_path, monkeypatch, caplog):
    watched = Watched(tmp_path / "data", interval_s=0.01)
    program = tmp_path / "python"
    program.write_text('#!/bin/sh\necho "$3 failed" >&2\n[ "$3" = log ] && exit 74\nexit 65\n')
    program.chmod(0o755)
    monkeypatch.setattr(sys, "executable", str(program))

    watched.scrubber.start()
    await until(lambda: watched.damage or caplog.text.count("log failed") > 1)
    watched.scrubber.stop()
    watched.store.close(clean=True)

    assert watched.store.snapshots.kept() == ()
    assert [str(it) for it in watched.damage] == ["tree failed"]
