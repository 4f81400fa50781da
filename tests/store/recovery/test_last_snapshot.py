"""A server replaces a lost snapshot, and keeps its last one until it has a replacement."""

from __future__ import annotations

import errno
import os
import shutil
from itertools import pairwise

import lmdb
import pytest

from coord.model.errors import CorruptionError, StorageError
from coord.store.datadir.check_process import check_in_child
from coord.store.datadir.files import SNAPSHOTS
from coord.store.datadir.quarantine import DirectoryDoctor
from coord.store.datadir.verify_snapshot import verify
from coord.store.log.raft_log import LogWrite
from tests.support.file_errors import failing_once
from tests.support.store.store_fixtures import (
    DirectoryMachine,
    bootstrapped,
    catch_up,
    grow,
    settle,
    state_of,
    take,
)


class Server:
    """A store whose log starts after its only snapshot."""

    def __init__(self, directory):
        self.machine = DirectoryMachine(directory)
        self.store = bootstrapped(self.machine)
        grow(self.store, 20)
        self.meta = take(self.machine, self.store)
        self.store.log.write([LogWrite(compact_before=self.meta.index + 1)])
        (self.file,) = self.files()

    def files(self):
        return sorted((self.machine.directory / SNAPSHOTS).iterdir())

    def run(self, seconds):
        """Take snapshots as a node does, and return the seconds in which one was attempted."""
        attempts = []
        for second in range(seconds):
            if self.store.snapshots.should_take():
                attempts.append(second)
                self.store.snapshots.take(lambda _outcome: None)
                settle(self.machine, self.store)
        return attempts

    def start(self):
        self.store = self.machine.open()
        catch_up(self.store)

    def survives_power_loss(self):
        before = state_of(self.store)
        self.machine.lose_power(self.store)
        self.start()
        return state_of(self.store) == before

    def report_damage(self, meta):
        self.store.snapshots.note_failure(meta.checksum, CorruptionError("wrong checksum"))


@pytest.fixture
def server(tmp_path):
    made = Server(tmp_path / "data")
    yield made
    made.store.close(clean=False)


def fail(*_arguments):
    raise OSError(errno.EIO, os.strerror(errno.EIO))


@pytest.mark.parametrize("writes", [0, 3])
@pytest.mark.parametrize("loss", ["file", "directory", "damage"])
def test_a_lost_snapshot_is_replaced_once(server, loss, writes):
    if writes:
        grow(server.store, writes)
    assert server.run(3) == []
    if loss == "file":
        server.file.unlink()
    elif loss == "directory":
        shutil.rmtree(server.file.parent)
    else:
        server.machine.damage_snapshot(server.meta)
        server.report_damage(server.meta)
        assert server.store.snapshots.read_chunk(server.meta.checksum, 0, 1) is None
    assert server.run(100) == [0]
    assert len(server.files()) == 1
    assert server.survives_power_loss()


def test_a_snapshot_that_is_skipped_at_startup_is_logged_and_replaced(server, caplog):
    server.store.close(clean=True)
    os.truncate(server.file, 100)
    server.start()
    assert str(server.file) in caplog.text
    assert server.run(100) == [0]
    assert server.survives_power_loss()


@pytest.mark.slow
def test_a_snapshot_with_damaged_metadata_stays_until_a_repair(server):
    grow(server.store, 3)
    server.store.close(clean=True)
    os.truncate(server.file, 100)
    server.start()
    assert server.run(100) == [0]
    server.store.close(clean=True)
    doctor = DirectoryDoctor(server.machine.directory)
    assert (doctor.clear(doctor.examine()) / server.file.name).exists()
    server.start()


def test_a_new_snapshot_is_taken_if_the_remaining_one_does_not_reach_the_log(server):
    grow(server.store, 3)
    newer = take(server.machine, server.store)
    server.store.log.write([LogWrite(compact_before=newer.index + 1)])
    server.files()[-1].unlink()
    assert server.run(100) == [0]
    assert server.survives_power_loss()


def test_a_transient_io_error_on_a_snapshot_file_does_not_trigger_a_new_snapshot(server):
    with failing_once(server.file) as raised:
        assert server.run(3) == []
    assert raised


def test_an_unreadable_snapshot_stays_in_use_until_it_is_replaced(server, monkeypatch):
    """A bad sector would otherwise end every transfer at the same offset."""
    inode = server.file.stat().st_ino
    with monkeypatch.context() as patch:
        patch.setattr(os, "pread", fail)
        assert server.store.snapshots.read_chunk(server.meta.checksum, 0, 1) is None
    assert server.store.snapshots.kept() == (server.meta,)
    assert server.run(100) == [0]
    assert server.file.stat().st_ino != inode


@pytest.mark.parametrize("disk", ["failing", "full"])
def test_snapshot_attempts_on_a_failing_or_full_disk_back_off_and_delete_nothing(
    server, monkeypatch, disk
):
    server.store.close(clean=True)
    space = {"free": 1 << 40}
    server.machine.free_bytes = lambda: space["free"]
    server.start()
    grow(server.store, 3)
    server.report_damage(server.meta)
    with monkeypatch.context() as patch:
        if disk == "failing":
            patch.setattr(os, "pread", fail)
        else:  # The new snapshot would fit if the old one were deleted.
            patch.setitem(
                space,
                "free",
                server.store.space.reserve_bytes // 2 + server.store.tree.used_bytes() - 1,
            )
        attempts = server.run(600)
    pauses = [later - earlier for earlier, later in pairwise(attempts)]
    assert 5 < len(attempts) < 20
    assert pauses == sorted(pauses)
    assert server.files() == [server.file]
    assert server.store.snapshots.lacks_snapshot
    assert len(server.run(100)) == 1
    assert not server.file.exists()
    assert server.survives_power_loss()


def test_make_room_deletes_a_damaged_snapshot_if_another_one_exists(server):
    grow(server.store, 3)
    server.report_damage(take(server.machine, server.store))
    assert server.store.snapshots.make_room()
    assert server.files() == [server.file]


def test_make_room_keeps_the_older_snapshot_if_the_newer_file_is_missing(server):
    grow(server.store, 3)
    take(server.machine, server.store)
    server.files()[-1].unlink()
    server.store.snapshots.make_room()
    assert server.files() == [server.file]


@pytest.mark.parametrize("writes", [0, 3])
def test_a_failure_after_the_rename_leaves_exactly_one_snapshot(server, writes):
    if writes:
        grow(server.store, writes)
    server.report_damage(server.meta)
    real = os.open

    def open_file(path, *arguments):
        return fail() if str(path).endswith(".snapshot") else real(path, *arguments)

    with pytest.MonkeyPatch.context() as patch:
        patch.setattr(os, "open", open_file)
        assert server.run(1) == [0]
    assert server.files() == [server.file]
    assert server.survives_power_loss()


@pytest.mark.parametrize("good_reads", [0, 1], ids=["check", "copy"])
def test_a_transient_corrupt_read_during_a_rebuild_fails_only_that_start(
    server, monkeypatch, good_reads
):
    before, real, reads = state_of(server.store), os.pread, []

    def read(fd, size, offset):
        if size > 8192:
            reads.append(size)
            if len(reads) == good_reads + 1:
                return bytes(size)
        return real(fd, size, offset)

    server.machine.lose_power(server.store)
    monkeypatch.setattr(os, "pread", read)
    with pytest.raises(CorruptionError, match="SHA-256"):
        server.start()
    server.start()
    assert state_of(server.store) == before


def test_a_snapshot_that_fails_during_a_rebuild_is_replaced(server):
    grow(server.store, 3)
    server.machine.damage_snapshot(take(server.machine, server.store))
    assert server.survives_power_loss()
    assert server.store.snapshots.kept() == (server.meta,)
    assert server.run(100) == [0]
    verify(server.files()[-1]).close()


@pytest.mark.parametrize("has_older", [True, False])
def test_a_rebuild_skips_a_snapshot_with_a_bad_sector(server, monkeypatch, has_older):
    """Otherwise every start would fail, even if the older snapshot and the log hold all
    the data.
    """
    grow(server.store, 3)
    newer = take(server.machine, server.store)
    if not has_older:
        server.store.log.write([LogWrite(compact_before=newer.index + 1)])
    before, real, bad = state_of(server.store), os.pread, server.files()[-1].stat()

    def read(fd, size, offset):
        is_bad = offset == 0 and os.path.samestat(os.fstat(fd), bad)
        return fail() if is_bad else real(fd, size, offset)

    server.machine.lose_power(server.store)
    with monkeypatch.context() as patch:
        patch.setattr(os, "pread", read)
        if has_older:
            server.start()
            assert server.run(100) == [0]
            verify(server.files()[-1]).close()
        else:
            with pytest.raises(StorageError, match=r"Input/output error$") as raised:
                server.start()
            assert not isinstance(raised.value, CorruptionError)
            patch.undo()
            server.start()
    assert state_of(server.store) == before


def test_a_rebuild_succeeds_despite_short_reads(server, monkeypatch):
    real = os.pread
    monkeypatch.setattr(os, "pread", lambda fd, size, at: real(fd, (size + 1) // 2, at))
    assert server.survives_power_loss()


def test_a_rebuild_that_fails_for_lack_of_a_snapshot_leaves_the_tree_usable(server):
    """The reason for the rebuild can be temporary, such as an unreadable boot id."""
    server.machine.kill(server.store)
    server.file.unlink()
    server.machine.boot += 1
    with pytest.raises(CorruptionError, match="no snapshot covers"):
        server.start()
    server.machine.boot -= 1
    server.start()
    assert server.store.machine.applied_index == server.meta.index


@pytest.mark.parametrize("name", ["snapshots/*", "log/commits", "suspect"])
def test_a_file_that_cannot_be_opened_stops_the_start_with_the_cause(server, name):
    server.machine.lose_power(server.store)
    (server.machine.directory / "suspect").touch()
    (file,) = server.machine.directory.glob(name)
    with failing_once(file), pytest.raises(StorageError, match="Input/output error") as raised:
        server.start()
    assert not isinstance(raised.value, CorruptionError)
    server.start()
    assert server.store.machine.applied_index == server.meta.index


def test_running_out_of_file_descriptors_is_not_reported_as_corruption(server, monkeypatch):
    def refuse(*_arguments, **_options):
        raise lmdb.Error("Too many open files")

    monkeypatch.setattr(lmdb, "open", refuse)
    with pytest.raises(StorageError, match="Too many") as raised:
        verify(server.file)
    assert not isinstance(raised.value, CorruptionError)


def test_damage_that_a_second_check_does_not_find_is_ignored(tmp_path, monkeypatch):
    program = tmp_path / "python"
    program.write_text('#!/bin/sh\nmkdir "$0.ran" || exit 0\necho damaged >&2\nexit 65\n')
    program.chmod(0o755)
    monkeypatch.setattr("sys.executable", str(program))
    check_in_child(tmp_path, "check")
    assert (tmp_path / "python.ran").exists()


def test_examine_raises_storage_error_with_the_cause_of_an_io_error(tmp_path):
    with failing_once(tmp_path / "unfinished"), pytest.raises(StorageError, match="Input/output"):
        DirectoryDoctor(tmp_path, lambda _path: None).examine()
