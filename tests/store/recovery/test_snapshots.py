"""Snapshots: taking, verifying, retaining and sending them, and compacting the log."""

from __future__ import annotations

import hashlib
import os
import runpy
import subprocess
import sys
import threading
from dataclasses import replace
from pathlib import Path

import pytest

from coord.model.errors import CorruptionError, NewerFormatError, StorageError
from coord.raft.types import Index, Membership, SnapshotMeta, Term
from coord.store.datadir import check_process
from coord.store.datadir.check_process import check_in_child
from coord.store.datadir.verify_snapshot import verify, verify_in_child
from coord.store.engine import device_reads
from coord.store.engine.lmdb_kv import LmdbEnvironment, open_image
from coord.store.log.raft_log import LogWrite
from coord.store.recovery import snapshot_file
from coord.store.recovery.snapshot_file import SnapshotFile, open_sealed, seal_snapshot
from coord.store.recovery.snapshot_store import RETRY_CHECKS
from coord.store.store import MemberStore
from coord.store.tables.schema import seal
from coord.store.tables.tree_metadata import TreeMetadata
from tests.support.store.log_fixtures import MEMBERS
from tests.support.store.store_fixtures import (
    CLUSTER,
    OPTIONS,
    POLICY,
    DirectoryMachine,
    Machine,
    SimMachine,
    bootstrapped,
    catch_up,
    grow,
    settle,
    state_of,
    take,
    write,
)

METADATA = TreeMetadata(1, b"cluster", 1, Index(7), Term(2), MEMBERS, 0xABCDEF)


@pytest.fixture(params=["directory", "simulated"])
def machine(request: pytest.FixtureRequest, tmp_path: Path) -> Machine:
    """A machine of either kind, never used."""
    return DirectoryMachine(tmp_path / "data") if request.param == "directory" else SimMachine()


def test_snapshot_metadata_has_the_index_term_membership_length_and_checksum(
    machine: Machine,
) -> None:
    store = bootstrapped(machine)
    grow(store, 50)
    meta = take(machine, store)
    assert (meta.index, meta.term, meta.membership) == (51, 1, MEMBERS)
    assert store.snapshots.newest() == store.log.snapshot() == meta
    data = store.snapshots.read_chunk(meta.checksum, 0, meta.length + 1)
    assert data is not None
    assert len(data) == meta.length
    assert hashlib.sha256(data[:-32]).digest() == data[-32:] == meta.checksum
    store.close(clean=True)


def test_a_snapshot_excludes_entries_applied_while_it_is_being_taken(machine: Machine) -> None:
    store = bootstrapped(machine)
    grow(store, 20)
    taken: list[SnapshotMeta | BaseException] = []
    assert store.snapshots.take(taken.append)
    grow(store, 20)
    assert not store.snapshots.take(taken.append)
    settle(machine, store)
    assert isinstance(taken[0], SnapshotMeta)
    assert (len(taken), taken[0].index) == (1, 21)
    store.close(clean=True)


def test_the_older_snapshot_is_deleted_only_if_that_frees_enough_space_for_a_new_one() -> None:
    machine = SimMachine()
    store = bootstrapped(machine)
    metas = []
    for _ in range(2):
        grow(store, 20)
        metas.insert(0, take(machine, store))
    needed = store.tree.used_bytes() + machine.disk.reserve.size // 2

    for free, kept in ((0, metas), (needed - 1, metas[:1])):
        machine.disk.free_bytes = free
        store.snapshots.take(lambda _outcome: None)
        assert list(store.snapshots.kept()) == kept
    store.close(clean=True)


def test_taking_a_snapshot_of_an_unchanged_tree_returns_the_existing_one(machine: Machine) -> None:
    store = bootstrapped(machine)
    grow(store, 20)
    first = take(machine, store)
    assert take(machine, store) == first
    store.close(clean=True)


def test_snapshots_survive_reopening_and_the_last_two_are_kept(machine: Machine) -> None:
    store = bootstrapped(machine)
    metas = []
    for _ in range(4):
        grow(store, 10)
        metas.append(take(machine, store))
    machine.kill(store)
    store = machine.open()
    assert store.snapshots.newest() == metas[3]
    found = [store.snapshots.read_chunk(meta.checksum, 0, 1) is not None for meta in metas]
    assert found == [False, False, True, True]
    store.close(clean=True)


def test_a_snapshot_and_the_log_after_it_are_kept_while_it_is_being_sent(machine: Machine) -> None:
    store = bootstrapped(machine)
    grow(store, 50)
    sent = take(machine, store)
    for _ in range(4):
        assert store.snapshots.read_chunk(sent.checksum, 0, 10) is not None
        grow(store, 50)
        take(machine, store)
        assert store.compaction_limit() == sent.index + 1
    grow(store, 50)
    newer = take(machine, store)
    assert store.snapshots.read_chunk(sent.checksum, 0, 10) is None
    assert store.compaction_limit() == newer.index - 50 + 1
    store.close(clean=True)


def test_a_transfer_stops_delaying_compaction_once_the_log_exceeds_a_size_limit(
    machine: Machine,
) -> None:
    store = bootstrapped(machine)
    store.snapshots._policy = replace(POLICY, log_behind_transfer_bytes_max=1_000)
    grow(store, 50)
    sent = take(machine, store)
    grow(store, 50)
    take(machine, store)
    store.snapshots.read_chunk(sent.checksum, 0, 10)
    grow(store, 50)
    take(machine, store)
    assert store.compaction_limit() == 102
    store.close(clean=True)


def test_the_log_can_be_compacted_only_after_a_snapshot_is_verified(machine: Machine) -> None:
    store = bootstrapped(machine)
    grow(store, 100)
    assert store.compaction_limit() == 1
    assert store.snapshots.take(lambda _: None)
    assert store.compaction_limit() == 1
    settle(machine, store)
    assert store.compaction_limit() == 92
    store.close(clean=True)


def test_compaction_keeps_the_configured_number_of_recent_entries(machine: Machine) -> None:
    """A follower that lags slightly can then catch up from the log."""
    store = bootstrapped(machine)
    store.snapshots._policy = replace(POLICY, log_entries_kept=70)
    grow(store, 50)
    take(machine, store)
    assert store.compaction_limit() == 1
    grow(store, 50)
    take(machine, store)
    assert store.compaction_limit() == 101 - 70 + 1
    store.log.write([LogWrite(compact_before=store.compaction_limit())])
    assert store.log.first_index() == 32
    store.close(clean=True)


def test_compaction_keeps_fewer_recent_entries_if_they_exceed_the_byte_limit(
    machine: Machine,
) -> None:
    """Ten thousand entries of a megabyte could fill the disk."""
    store = bootstrapped(machine)
    grow(store, 50)
    take(machine, store)
    grow(store, 50)
    take(machine, store)
    size = store.log.bytes_after(Index(40))
    store.snapshots._policy = replace(POLICY, log_entries_kept=70, log_bytes_kept_max=size)
    assert store.compaction_limit() == 41
    store.snapshots._policy = replace(POLICY, log_entries_kept=70, log_bytes_kept_max=0)
    assert store.compaction_limit() == 52, "the older of two snapshots covers no more"
    store.close(clean=True)


def pretend_tree_of(store: MemberStore, size: int) -> list[int]:
    """Make the tree report this size. Returns a one-element list for changing the size."""
    sizes = [size]
    store.tree.used_bytes = lambda: sizes[0]  # type: ignore[method-assign]
    return sizes


@pytest.mark.uncompiled
def test_a_snapshot_is_due_when_log_growth_exceeds_the_minimum_and_the_tree_size(
    machine: Machine,
) -> None:
    store = bootstrapped(machine)
    tree_bytes = pretend_tree_of(store, 1)
    assert not store.snapshots.should_take()
    while not store.snapshots.should_take():
        grow(store, 20)
    assert POLICY.log_bytes_min < store.log.log_bytes() < 2 * POLICY.log_bytes_min
    tree_bytes[0] = store.log.log_bytes() + 1_000
    assert not store.snapshots.should_take()
    grow(store, 20)
    assert store.snapshots.should_take()
    take(machine, store)
    assert store.log.log_bytes() < POLICY.log_bytes_min
    assert not store.snapshots.should_take()
    store.close(clean=True)


@pytest.mark.uncompiled
def test_delay_eighths_raises_the_snapshot_threshold(tmp_path: Path) -> None:
    """Servers use different delays, so that they do not all take a snapshot at once."""
    due_at = []
    for eighths in (0, 4):
        options = replace(OPTIONS, snapshots=replace(POLICY, delay_eighths=eighths))
        store = bootstrapped(DirectoryMachine(tmp_path / f"{eighths}", options))
        pretend_tree_of(store, 1)
        while not store.snapshots.should_take():
            grow(store, 5)
        due_at.append(store.log.log_bytes())
        store.close(clean=True)

    assert due_at[1] == pytest.approx(due_at[0] * 1.5, rel=0.1)


@pytest.mark.uncompiled
@pytest.mark.parametrize("is_disk_small", [False, True])
def test_entries_make_a_snapshot_due_only_once_applied(machine: Machine, is_disk_small) -> None:
    """Otherwise a server that replays its log would take repeated snapshots of its
    half-built tree.
    """
    store = bootstrapped(machine)
    write(store, 500)
    machine.lose_power(store)
    store = machine.open()
    pretend_tree_of(store, 1 << 30 if is_disk_small else 1)
    if is_disk_small:
        store.space.headroom_bytes = store.space.worth_a_snapshot_bytes = POLICY.log_bytes_min
    assert not any(store.snapshots.should_take() for _ in range(100))
    catch_up(store)
    assert store.snapshots.should_take()
    store.close(clean=True)


@pytest.mark.uncompiled
def test_servers_with_few_writes_take_an_early_snapshot_at_staggered_times(
    tmp_path: Path, monkeypatch
) -> None:
    """A growing tree stays larger than its log, so a power loss would otherwise replay every
    create.
    """
    monkeypatch.setattr("coord.store.recovery.snapshot_store._QUIET_BYTES_PER_CHECK", 1_000)
    waits = []
    for eighths in (0, 1):
        options = replace(OPTIONS, snapshots=replace(POLICY, delay_eighths=eighths))
        store = bootstrapped(DirectoryMachine(tmp_path / f"{eighths}", options))
        tree_bytes = pretend_tree_of(store, 1)
        due = []
        for writes in [20] * 60 + [1] * 60:
            grow(store, writes)
            tree_bytes[0] = 3 * store.log.log_bytes()
            due.append(store.snapshots.should_take())
        waits.append(due.index(True) - 60)
        tree_bytes[0] *= 10
        assert not store.snapshots.should_take()
        store.close(clean=True)

    assert 0 < waits[0] < waits[1]


def test_an_error_while_consuming_a_tree_copy_propagates_and_stops_the_copy_thread(
    tmp_path: Path,
) -> None:
    store = bootstrapped(DirectoryMachine(tmp_path / "data"))
    grow(store, 2_000)
    env = store.tree.flushed_engine()
    assert isinstance(env, LmdbEnvironment)

    def copy() -> None:
        with env.read() as txn, env.copy(txn) as image:
            assert image.read(1)
            raise OSError("no room")

    with pytest.raises(OSError, match="no room"):
        copy()
    assert not [thread for thread in threading.enumerate() if thread.name == "store-copier"]
    store.close(clean=True)


@pytest.mark.uncompiled
def test_a_snapshot_that_fails_verification_is_deleted_and_retried_after_more_writes(
    tmp_path: Path,
) -> None:
    machine = DirectoryMachine(tmp_path / "data")
    store = bootstrapped(machine)
    pretend_tree_of(store, 1)
    while not store.snapshots.should_take():
        grow(store, 20)

    def refuse(path: Path) -> None:
        raise CorruptionError(f"{path.suffix}: bad")

    store.snapshots._storage._check = refuse  # type: ignore[attr-defined]
    taken: list[SnapshotMeta | BaseException] = []
    store.snapshots.take(taken.append)
    settle(machine, store)
    assert str(taken[0]) == ".draft: bad"
    assert store.snapshots.newest() is None
    assert store.compaction_limit() == 1
    assert list((tmp_path / "data" / "snapshots").iterdir()) == []
    assert not store.snapshots.should_take()
    before = store.log.log_bytes()
    while not store.snapshots.should_take():
        grow(store, 20)
    assert store.log.log_bytes() - before >= POLICY.log_bytes_min
    store.close(clean=True)


@pytest.mark.uncompiled
def test_a_failed_snapshot_is_retried_while_writes_are_refused(tmp_path: Path) -> None:
    """The log cannot grow then, so waiting for it to grow would block writes for ever."""
    machine = DirectoryMachine(tmp_path / "data")
    store = bootstrapped(machine)
    pretend_tree_of(store, 1)
    while not store.snapshots.should_take():
        grow(store, 20)

    def refuse(_path: Path) -> None:
        raise CorruptionError("bad")

    store.snapshots._storage._check = refuse  # type: ignore[attr-defined]
    store.snapshots.take(lambda _outcome: None)
    settle(machine, store)
    store.space.disk_is_short = True
    answers = [store.snapshots.should_take() for _ in range(RETRY_CHECKS)]
    assert answers == [False] * (RETRY_CHECKS - 1) + [True]
    store.close(clean=True)


def test_a_snapshot_is_deleted_if_its_verification_process_is_killed(
    machine: Machine, monkeypatch: pytest.MonkeyPatch
) -> None:
    store = bootstrapped(machine)
    grow(store, 20)

    def fail(_: SnapshotMeta) -> None:
        raise StorageError("cannot be checked: verification exited with status -9")

    monkeypatch.setattr(store.snapshots._storage, "verify", fail)
    taken: list[SnapshotMeta | BaseException] = []
    store.snapshots.take(taken.append)
    settle(machine, store)
    assert "cannot be checked" in str(taken[0])
    assert unverified(machine) == []
    monkeypatch.undo()
    assert take(machine, store) == store.snapshots.newest()
    store.close(clean=True)


def unverified(machine: Machine) -> list[object]:
    """The draft and partial snapshots on the disk."""
    if isinstance(machine, SimMachine):
        return list(machine.disk.parts)
    assert isinstance(machine, DirectoryMachine)
    files = (machine.directory / "snapshots").iterdir()
    return [path for path in files if path.suffix != ".snapshot"]


def test_startup_deletes_an_unverified_snapshot_but_keeps_a_partly_received_one(
    tmp_path: Path,
) -> None:
    machine = DirectoryMachine(tmp_path / "data")
    store = bootstrapped(machine)
    grow(store, 20)
    env = store.tree.flushed_engine()
    with env.read() as txn:
        store.snapshots._storage.write(env, txn)
    machine.kill(store)
    arriving = tmp_path / "data" / "snapshots" / ("ab" * 32 + ".part")
    arriving.write_bytes(b"a piece")
    machine.open().close(clean=True)
    assert unverified(machine) == [arriving]


def test_an_abandoned_transfer_is_deleted_once_a_local_snapshot_passes_its_index(
    machine: Machine,
) -> None:
    store = bootstrapped(machine)
    grow(store, 20)
    own = take(machine, store)
    meta = replace(own, checksum=b"\xab" * 32, index=own.index + 100)
    assert store.snapshots.receive_chunk(meta, 0, bytes(20)) == 20
    for _ in range(3):
        grow(store, 20)
        take(machine, store)
        assert len(unverified(machine)) == 1
    grow(store, 100)
    take(machine, store)
    assert unverified(machine) == []
    assert store.snapshots.receive_chunk(meta, 20, bytes(10)) == 0
    store.close(clean=True)


def test_a_tree_that_differs_from_its_digest_is_not_snapshotted(machine: Machine) -> None:
    """The digest reveals a stray record, even though the record's checksum is valid."""
    store = bootstrapped(machine)
    grow(store, 30)
    engine = store.tree.flushed_engine()
    nodes, key = engine.table("nodes"), bytes(16) + b"stray"
    with engine.write() as txn:
        txn.put(key, seal(key, b"body"), db=nodes)
        txn.commit()
    taken: list[SnapshotMeta | BaseException] = []
    store.snapshots.take(taken.append)
    settle(machine, store)
    assert "the records have digest" in str(taken[0])
    assert store.snapshots.newest() is None
    machine.kill(store)


def test_a_truncated_snapshot_is_ignored_at_startup_and_left_on_disk(tmp_path: Path) -> None:
    machine = DirectoryMachine(tmp_path / "data")
    store = bootstrapped(machine)
    grow(store, 20)
    meta = take(machine, store)
    store.close(clean=True)
    path = tmp_path / "data" / "snapshots" / f"{meta.index:016d}-1.snapshot"
    path.write_bytes(path.read_bytes()[:-100])
    store = machine.open()
    assert store.snapshots.newest() is None
    assert path.exists()
    store.close(clean=True)


# --- the file and its check -----------------------------------------------------------------------


def snapshot_of(tmp_path: Path, entries: int = 60) -> tuple[Path, SnapshotMeta]:
    """A good snapshot file."""
    machine = DirectoryMachine(tmp_path / "data")
    store = bootstrapped(machine)
    grow(store, entries)
    meta = take(machine, store)
    store.close(clean=True)
    return tmp_path / "data" / "snapshots" / f"{meta.index:016d}-1.snapshot", meta


def test_a_snapshot_file_contains_its_metadata(tmp_path: Path) -> None:
    path, meta = snapshot_of(tmp_path)
    file = SnapshotFile(path)
    assert file.meta == meta
    assert file.metadata.cluster_id == CLUSTER
    assert (file.metadata.layout, file.metadata.history_id) == (1, 1)
    assert path.stat().st_size == file.image_bytes + 4096
    assert verify(path).metadata == file.metadata
    file.close()


@pytest.mark.slow
def test_the_verifier_process_accepts_a_valid_file_and_prints_its_metadata_as_json(
    tmp_path: Path,
) -> None:
    path, meta = snapshot_of(tmp_path)
    verify_in_child(path)
    done = subprocess.run(
        [sys.executable, "-m", "coord.store.datadir.verify_snapshot", str(path)],
        capture_output=True,
        text=True,
        check=True,
        cwd=Path(__file__).parents[3],
    )
    assert f'"checksum": "{meta.checksum.hex()}"' in done.stdout
    assert '"index": 61' in done.stdout


@pytest.mark.slow
@pytest.mark.parametrize("share", [0.0, 0.3, 0.6, 0.9, 0.99])
def test_the_verifier_process_rejects_a_flipped_bit_anywhere_in_the_file(
    tmp_path: Path, share: float
) -> None:
    path, _ = snapshot_of(tmp_path)
    data = bytearray(path.read_bytes())
    data[int(len(data) * share)] ^= 1
    path.write_bytes(data)
    with pytest.raises(CorruptionError, match=r"SHA-256 is|cannot decode|does not match"):
        verify_in_child(path)


def reseal(path: Path, data: bytes) -> None:
    """Give damaged content a right SHA-256, as a broken writer would."""
    body = data[:-32]
    path.write_bytes(body + hashlib.sha256(body).digest())


def test_verification_detects_a_corrupt_page_header_despite_a_valid_sha256(tmp_path: Path) -> None:
    """The page structure is checked before LMDB opens the file."""
    path, _ = snapshot_of(tmp_path, 600)
    data = bytearray(path.read_bytes())
    data[3 * 4096 : 3 * 4096 + 16] = bytes(16)
    reseal(path, bytes(data))
    with pytest.raises(CorruptionError, match=r"page 3.*problems\)"):
        verify_in_child(path)


def test_verification_detects_a_corrupt_record_despite_a_valid_sha256(tmp_path: Path) -> None:
    path, _ = snapshot_of(tmp_path)
    data = path.read_bytes()
    at = data.index(b"value 5")
    reseal(path, data[:at] + b"VALUE" + data[at + 5 :])
    with pytest.raises(CorruptionError, match="checksum is"):
        verify_in_child(path)


def test_verification_rejects_metadata_that_does_not_match_the_image(tmp_path: Path) -> None:
    path, _ = snapshot_of(tmp_path)
    file = SnapshotFile(path)
    image = file.read(0, file.image_bytes)
    for change, message in (
        ({"index": Index(60)}, "index is 61, described as 60"),
        ({"digest": 1}, "digest is"),
        ({"cluster_id": b"x"}, "cluster_id is"),
        ({"membership": Membership()}, "membership is"),
    ):
        metadata = replace(file.metadata, **change)
        path.write_bytes(seal_snapshot(image, metadata))
        with pytest.raises(CorruptionError, match=message):
            verify(path)
    file.close()


def test_a_verifier_that_aborts_means_corruption_and_a_killed_one_a_storage_error(
    tmp_path: Path, monkeypatch: pytest.MonkeyPatch
) -> None:
    """LMDB can abort on a corrupt file, which is why verification runs in a child process."""
    script = tmp_path / "python"
    script.write_text("#!/bin/sh\nkill -ABRT $$\n")
    script.chmod(0o755)
    monkeypatch.setattr(sys, "executable", str(script))
    with pytest.raises(CorruptionError, match="verification crashed with SIGABRT"):
        verify_in_child(tmp_path / "whatever")
    script.write_text("#!/bin/sh\nkill -KILL $$\n")
    with pytest.raises(StorageError, match="cannot be checked: verification exited with status -9"):
        verify_in_child(tmp_path / "whatever")
    monkeypatch.setattr(sys, "executable", str(tmp_path / "missing"))
    with pytest.raises(StorageError, match="cannot run the check"):
        verify_in_child(tmp_path / "whatever")


@pytest.mark.slow
def test_the_time_limit_of_a_check_counts_only_cpu_time(
    tmp_path: Path, monkeypatch: pytest.MonkeyPatch
) -> None:
    """An endless loop indicates corruption, but a server that was paused during a check
    does not.
    """
    (tmp_path / "circling.py").write_text(
        "from coord.store.datadir.check_process import run_as_check\n"
        "def circle(_):\n    while True:\n        pass\n"
        "run_as_check(circle, [])\n"
    )
    monkeypatch.syspath_prepend(tmp_path)
    monkeypatch.setattr(check_process, "_PATIENCE_S", 1)
    with pytest.raises(CorruptionError, match="exceeded its CPU time limit"):
        check_in_child(tmp_path / "whatever", "circling")
    script = tmp_path / "python"
    script.write_text("#!/bin/sh\nexit 0\n")
    script.chmod(0o755)
    monkeypatch.setattr(sys, "executable", str(script))
    monkeypatch.setattr(check_process, "_PATIENCE_S", 0)
    verify_in_child(tmp_path / "whatever")


def test_a_check_has_a_lower_priority_before_it_imports_coord(tmp_path, monkeypatch):
    """At normal priority, the imports of three servers' checks would delay commits."""
    (tmp_path / "telling.py").write_text(
        "import os, sys\n"
        "sys.stderr.write('\\n' * 2**21)  # Blocks until the parent reads.\n"
        "sys.exit(f'nice {os.nice(0)}')\n"
    )
    monkeypatch.syspath_prepend(tmp_path)
    with pytest.raises(StorageError, match=f"nice {min(19, os.nice(0) + 10)}$"):
        check_in_child(tmp_path / "whatever", "telling")


def test_the_verifier_without_arguments_fails_with_a_usage_message(tmp_path: Path) -> None:
    with pytest.raises(
        StorageError, match=r"usage: python -m coord\.store\.datadir\.verify_snapshot FILE"
    ):
        check_in_child(tmp_path, "coord.store.datadir.verify_snapshot")


@pytest.mark.parametrize(
    ("content", "message"),
    [
        (b"", "too short for a snapshot"),
        (bytes(20_000), "not a coord snapshot, or truncated"),
    ],
)
def test_opening_an_empty_invalid_or_missing_snapshot_file_raises_an_error(
    tmp_path: Path, content: bytes, message: str
) -> None:
    path = tmp_path / "file"
    path.write_bytes(content)
    with pytest.raises(CorruptionError, match=message):
        SnapshotFile(path)
    with pytest.raises(StorageError, match="No such file"):
        SnapshotFile(tmp_path / "missing")


def test_a_newer_snapshot_format_is_refused(
    tmp_path: Path, monkeypatch: pytest.MonkeyPatch
) -> None:
    monkeypatch.setattr(snapshot_file, "SNAPSHOT_FORMAT", 2)
    data = seal_snapshot(b"image" * 1000, METADATA)
    monkeypatch.undo()
    path = tmp_path / "file"
    path.write_bytes(data)
    with pytest.raises(NewerFormatError, match="format 2 was written by a newer version"):
        SnapshotFile(path)
    with pytest.raises(NewerFormatError):
        open_sealed("snapshot", data)
    with pytest.raises(NewerFormatError):
        verify_in_child(path)
    path.write_bytes(b"I" + data[1:])
    with pytest.raises(CorruptionError, match="SHA-256 is"):
        SnapshotFile(path)


@pytest.mark.parametrize("size", [0, 1, 4096, 8191, 100_000])
def test_seal_snapshot_round_trips_image_and_metadata_and_pads_to_whole_pages(size: int) -> None:
    image = bytes(range(256)) * (size // 256 + 1)
    data = seal_snapshot(image[:size], METADATA)
    assert open_sealed("snapshot", data) == (image[:size], METADATA, data[-32:])
    assert len(data) % 4096 == 0


def test_lmdb_can_open_a_snapshot_file_in_place(tmp_path: Path) -> None:
    """The metadata follows the image, where LMDB ignores it."""
    path, _ = snapshot_of(tmp_path)
    env = open_image(path)
    assert env.used_bytes() == 0
    table = env.table("nodes")
    with env.read() as txn:
        assert txn.count(table) > 16
    env.close()
    assert not path.with_name(path.name + "-lock").exists()


def test_a_directory_and_a_simulated_disk_reach_the_same_state(tmp_path: Path) -> None:
    directory, simulated = DirectoryMachine(tmp_path / "data"), SimMachine()
    stores = [bootstrapped(directory), bootstrapped(simulated)]
    for store in stores:
        grow(store, 40)
    assert state_of(stores[0]) == state_of(stores[1])
    for store in stores:
        store.close(clean=True)


@pytest.mark.parametrize(("flags", "status"), [([], 0), (["--live"], check_process.DAMAGED)])
def test_the_scrub_rejects_a_cached_snapshot_whose_bytes_on_the_device_differ(
    tmp_path: Path, monkeypatch: pytest.MonkeyPatch, flags: list[str], status: int
) -> None:
    path, _ = snapshot_of(tmp_path)
    on_device, read = tmp_path / "on-device", device_reads.read_from_device
    on_device.write_bytes(b"?" + path.read_bytes()[1:])
    monkeypatch.setattr(
        device_reads, "read_from_device", lambda _, *rest, **how: read(on_device, *rest, **how)
    )
    monkeypatch.setattr(sys, "argv", ["verify_snapshot", str(path), *flags])
    with pytest.raises(SystemExit) as ended:
        runpy.run_path(verify.__code__.co_filename, run_name="__main__")
    assert ended.value.code == status
