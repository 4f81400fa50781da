"""Errors while a snapshot file is read, or while a tree is loaded."""

from __future__ import annotations

import errno
from contextlib import closing
from unittest.mock import Mock

import pytest

from coord.model.errors import CorruptionError, StorageError
from coord.store.datadir.files import SNAPSHOTS, snapshot_path
from coord.store.recovery.snapshot_file import SnapshotFile
from tests.support.store.store_fixtures import (
    DirectoryMachine,
    SimMachine,
    bootstrapped,
    catch_up,
    grow,
    settle,
    state_of,
    take,
)


@pytest.fixture
def snapshot_file(tmp_path):
    machine = DirectoryMachine(tmp_path / "data")
    store = bootstrapped(machine)
    meta = take(machine, store)
    store.close(clean=True)
    with closing(SnapshotFile(snapshot_path(machine.directory / SNAPSHOTS, meta))) as file:
        yield file


@pytest.mark.parametrize("call", ["os.pread", "os.write"])
def test_a_disk_error_while_copying_a_snapshot_is_not_corruption(
    snapshot_file, tmp_path, monkeypatch, call
):
    """A snapshot that is reported as corrupt is not used again."""
    with (tmp_path / "copy").open("wb") as copy, monkeypatch.context() as patched:
        patched.setattr(call, Mock(side_effect=OSError(errno.EIO, "Input/output error")))
        with pytest.raises(StorageError, match="Input/output error") as raised:
            snapshot_file.copy_image(copy.fileno())

    assert not isinstance(raised.value, CorruptionError)


def test_snapshot_metadata_that_cannot_be_decoded_is_corruption(snapshot_file):
    """The metadata is decoded before the file's checksum is verified."""
    with snapshot_file.path.open("r+b") as file:
        file.seek(snapshot_file.image_bytes)
        file.write(b"\xc1")  # No MessagePack value begins with this byte.

    with pytest.raises(CorruptionError, match="cannot decode the snapshot metadata"):
        SnapshotFile(snapshot_file.path)


def test_a_tree_with_a_damaged_record_is_rebuilt_at_startup():
    machine = SimMachine()
    store = bootstrapped(machine)
    grow(store, 20)
    before = state_of(store)
    engine = store.tree.flushed_engine()
    with engine.write() as txn:
        txn.put(b"key", b"a record with a wrong checksum", db=engine.table("nodes"))
        txn.commit()
    machine.kill(store)

    store = machine.open()
    catch_up(store)

    assert "the tree failed to load" in store.snapshots.recovery.rebuilt_because
    assert state_of(store) == before


@pytest.mark.uncompiled
def test_a_failed_switch_to_an_installed_tree_is_fatal_and_a_restart_completes_it(monkeypatch):
    """The log has been replaced by then. A CorruptionError would mean that the snapshot was
    rejected, and that the server may continue with its old log.
    """
    sender, receiver = SimMachine(), SimMachine()
    leader, follower = bootstrapped(sender), bootstrapped(receiver)
    grow(leader, 20)
    meta = take(sender, leader)
    snapshots, outcomes = follower.snapshots, []
    snapshots.receive_chunk(meta, 0, leader.snapshots.read_chunk(meta.checksum, 0, meta.length))
    monkeypatch.setattr(snapshots.recovery, "replace", Mock(side_effect=CorruptionError("damaged")))

    snapshots.install(meta, outcomes.append)
    settle(receiver, follower)

    assert [type(outcome) for outcome in outcomes] == [StorageError]
    receiver.kill(follower)
    assert state_of(receiver.open()) == state_of(leader)
