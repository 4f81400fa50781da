"""Restoring a new cluster's data directory from a backup or from a stopped server's directory."""

from __future__ import annotations

import os
from dataclasses import replace
from pathlib import Path

import pytest

from coord.model import commands
from coord.model.acl import OPEN
from coord.model.errors import (
    CompactedError,
    ConfigError,
    CorruptionError,
    DirectoryInUseError,
    ForeignDataError,
    StorageError,
)
from coord.model.requests import Create
from coord.model.znode import CreateMode
from coord.raft.types import EntryKind, Index, LogSlice, MemberRole, Membership, Term
from coord.store.datadir import former_cluster
from coord.store.datadir.examine import last_write_ms
from coord.store.datadir.lock import DirectoryLock
from coord.store.datadir.open import LOG, MemberStore
from coord.store.datadir.restore import Restored, restore
from coord.store.engine.lmdb_kv import DATA_FILE
from coord.store.engine.memory_kv import MemoryEnvironment
from coord.store.log.raft_log import LogWrite
from coord.store.tables.schema import open_tables
from tests.support.file_errors import failing_once
from tests.support.store.store_fixtures import (
    CLUSTER,
    DirectoryMachine,
    bootstrapped,
    catch_up,
    grow,
    take,
    write,
)
from tests.support.store.subtree import subtree
from tests.support.store.tree_fixtures import Log

WALL_MS = 1_800_000_000_001


@pytest.fixture
def machine(tmp_path: Path) -> DirectoryMachine:
    """A stopped server's directory with two snapshots and a compacted log."""
    made = DirectoryMachine(tmp_path / "old")
    store = bootstrapped(made)
    _own_something(store)
    for _ in range(2):
        grow(store, 50)
        take(made, store)
    store.log.write([LogWrite(compact_before=Index(50))])
    grow(store, 10)
    store.close(clean=True)
    return made


def _own_something(store: MemberStore) -> None:
    """A session with an ephemeral node."""
    session = store.log.last_index() + 1
    stamp = commands.STAMP.pack(1, 1)
    own = Create("/mine", b"", OPEN, CreateMode.EPHEMERAL, 0)
    payloads = [
        stamp + commands.open_session(10_000, b"", "10.0.0.1:1", "test"),
        stamp + commands.encode_write(own, session, 1, 1, 0, None),
    ]
    store.log.write([LogWrite([LogSlice(Index(session), Term(1), EntryKind.NORMAL, payloads)])])
    catch_up(store)
    assert "/mine" in tree_of(store)


def tree_of(store: MemberStore) -> dict[str, bytes]:
    """Path → data of all nodes but the reserved ones."""
    reader = store.reader()
    entries = subtree(reader, "/")
    return {path: data for path, data, *_ in entries if not path.startswith("/zookeeper")}


def restored(source: Path, target: Path) -> tuple[Restored, MemberStore]:
    """Restore, and start on the result."""
    made = restore(source, target, os.urandom, WALL_MS)
    return made, DirectoryMachine(target).open()


def expected_of(machine: DirectoryMachine) -> dict[str, bytes]:
    """The old cluster's znodes, without the ephemeral one."""
    store = machine.open()
    catch_up(store)
    expected = tree_of(store)
    del expected["/mine"]
    machine.kill(store)
    return expected


@pytest.mark.slow
def test_a_restore_from_a_data_directory_includes_unapplied_log_entries(
    machine: DirectoryMachine, tmp_path: Path
) -> None:
    """Those entries may have been acknowledged."""
    store = machine.open()
    write(store, 5)
    last = store.log.last_index()
    machine.kill(store)
    before = {path: path.read_bytes() for path in machine.directory.rglob("*.snapshot")}
    made, store = restored(machine.directory, tmp_path / "new")

    assert (made.found_term, made.found_index) == (1, last)
    assert {path: path.read_bytes() for path in before} == before
    assert tree_of(store) == expected_of(machine)
    store.close(clean=True)


@pytest.mark.slow
def test_a_restore_from_a_backup_file_has_the_znodes_at_the_backups_index(
    machine: DirectoryMachine, tmp_path: Path
) -> None:
    backup = max((machine.directory / "snapshots").iterdir())
    made, store = restored(backup, tmp_path / "new")
    assert made.found_index == int(backup.name.partition("-")[0])
    assert tree_of(store).keys() == expected_of(machine).keys()
    store.close(clean=True)


@pytest.mark.slow
def test_a_restore_needs_no_snapshot_if_the_log_was_never_compacted(tmp_path: Path) -> None:
    old = DirectoryMachine(tmp_path / "old")
    store = bootstrapped(old)
    grow(store, 20)
    expected = tree_of(store)
    old.kill(store)
    _, store = restored(old.directory, tmp_path / "new")
    assert tree_of(store) == expected
    store.close(clean=True)


@pytest.mark.slow
@pytest.mark.parametrize("publishes", [False, True])
def test_a_restore_publishes_a_client_address_only_if_the_source_did(tmp_path, publishes):
    """Curator before 5.6 drops its chroot if it sees the address even once."""
    old = DirectoryMachine(tmp_path / "old")
    store = bootstrapped(old)
    grow(store, 1)
    member = Membership.decode(store.machine.membership).members[0]
    members = Membership((replace(member, peer="a:1", client="a:9", publish_client=publishes),))
    change = LogSlice(store.log.last_index() + 1, Term(1), EntryKind.CONFIG, [members.encode()])
    store.log.write([LogWrite([change], membership=members)])
    old.kill(store)

    _, store = restored(old.directory, tmp_path / "new")
    config = store.reader().get("/zookeeper/config")[0]
    store.close(clean=True)

    assert b"=a:1:" in config
    assert (b";a:9" in config) == publishes


@pytest.mark.slow
def test_a_restore_creates_a_new_one_voter_cluster_without_sessions_or_history(
    machine: DirectoryMachine, tmp_path: Path
) -> None:
    """Its revisions start above any that the old cluster can have issued."""
    made, store = restored(machine.directory, tmp_path / "new")
    state = store.machine
    assert store.cluster_id == state.cluster_id == made.cluster_id != CLUSTER
    assert state.history_id > 1
    assert len(state.sessions) == 0
    assert made.revision == state.applied_index > made.found_index + 2**32
    assert state.applied_index < 1 << 53, "JSON holds it"
    with pytest.raises(CompactedError):
        list(store.reader().changes_after(made.found_index))

    _, membership, marker = store.log.initial_state()
    (member,) = membership.members
    assert (member.id, member.role, member.peer) == (1, MemberRole.VOTER, "a:1")
    assert member.incarnation == store.incarnation != 77
    assert marker is not None
    assert marker.membership == membership
    assert not store.log.is_unlisted
    store.close(clean=True)


@pytest.mark.slow
def test_a_restored_store_accepts_writes_and_recovers_from_power_loss(
    machine: DirectoryMachine, tmp_path: Path
) -> None:
    _, store = restored(machine.directory, tmp_path / "new")
    grow(store, 2_100)
    state = store.machine.applied_index, store.machine.digest
    again = DirectoryMachine(tmp_path / "new")
    again.lose_power(store)
    store = again.open()
    catch_up(store)
    assert (store.machine.applied_index, store.machine.digest) == state
    store.close(clean=True)


def test_a_restore_rejects_a_non_empty_target_and_an_invalid_or_locked_source(
    machine: DirectoryMachine, tmp_path: Path
) -> None:
    target = tmp_path / "new"
    target.mkdir()
    (target / "notes").touch()
    with pytest.raises(ForeignDataError, match="contains notes"):
        restore(machine.directory, target, os.urandom, WALL_MS)
    with pytest.raises(ForeignDataError, match="neither a backup nor"):
        restore(target, tmp_path / "other", os.urandom, WALL_MS)
    lock = DirectoryLock(machine.directory)
    with pytest.raises(DirectoryInUseError):
        restore(machine.directory, tmp_path / "third", os.urandom, WALL_MS)
    lock.release()


@pytest.mark.slow
def test_a_restore_falls_back_to_an_older_snapshot_or_raises_corruption_error(
    machine: DirectoryMachine, tmp_path: Path
) -> None:
    """A failed restore leaves no data that a server could start from."""
    older, newer = sorted((machine.directory / "snapshots").iterdir())
    newer.write_bytes(newer.read_bytes()[:-40])
    with pytest.raises(CorruptionError, match="not a coord snapshot"):
        restore(newer, tmp_path / "a", os.urandom, WALL_MS)
    _, store = restored(machine.directory, tmp_path / "b")
    store.close(clean=True)

    older.write_bytes(b"")
    with pytest.raises(CorruptionError, match="no snapshot covers the entries"):
        restore(machine.directory, tmp_path / "c", os.urandom, WALL_MS)
    (machine.directory / LOG / DATA_FILE).write_bytes(b"no pages")
    with pytest.raises(CorruptionError, match=DATA_FILE):
        restore(machine.directory, tmp_path / "d", os.urandom, WALL_MS)
    assert not [path for path in tmp_path.glob("[acd]/*") if path.name != "lock"]


@pytest.mark.slow
def test_each_restore_of_a_backup_gets_a_new_cluster_id_and_a_higher_revision(machine, tmp_path):
    """A clock behind the backup's newest write is refused and leaves the directory usable."""
    backup = max((machine.directory / "snapshots").iterdir())
    first = restore(backup, tmp_path / "a", os.urandom, WALL_MS)
    with pytest.raises(ConfigError, match="behind the source's newest write"):
        restore(backup, tmp_path / "b", os.urandom, 500)
    second = restore(backup, tmp_path / "b", os.urandom, WALL_MS + 1)
    third = restore(backup, tmp_path / "c", os.urandom, 500, revision_floor=2**52, isolated=True)
    assert first.revision < second.revision < 2**52 < third.revision
    assert len({CLUSTER, first.cluster_id, second.cluster_id, third.cluster_id}) == 4

    former = former_cluster.read(tmp_path / "a")
    assert (former.cluster, former.peers[1]) == (CLUSTER.hex(), "a:1")
    assert former.session_wait_ms == 10_000
    assert former_cluster.read(tmp_path / "c") is None


def test_an_earlier_write_under_a_wrong_clock_does_not_count_as_the_newest():
    """Otherwise its timestamp in the future would block every restore until that time."""
    log = Log(MemoryEnvironment())
    log.now_ms = 60 * 86_400_000
    log.create("/wrong")
    log.now_ms = 5
    log.create("/right")
    for _ in range(2):  # With history, and without.
        log.machine.flush_tree()
        with log.env.read() as txn:
            assert last_write_ms(txn, open_tables(log.env)) == log.stat("/right").mtime_ms
        log.skip_to(64)
        log.apply_all(commands.drop_history(64))


@pytest.mark.slow
def test_a_restore_keeps_the_revocation_lists_of_both_source_and_target(machine, tmp_path):
    """A server may hold the only remaining copy of a list."""
    target = tmp_path / "new"
    target.mkdir()
    (target / "revoked.pem").write_text("own\n")
    (machine.directory / "revoked.pem").write_text("source\n")

    restore(machine.directory, target, os.urandom, WALL_MS)

    assert (target / "revoked.pem").read_text() == "own\nsource\n"


def test_a_read_error_in_the_former_cluster_file_raises_storage_error(tmp_path):
    """Otherwise another restore would lose the record that the former cluster was seen running."""
    file = tmp_path / former_cluster.FILE_NAME
    file.write_text("damaged")
    with failing_once(file), pytest.raises(StorageError, match=r"Input/output error$"):
        former_cluster.pending(tmp_path)
    assert former_cluster.pending(tmp_path) is None


@pytest.mark.slow
def test_restore_with_replace_fails_if_the_targets_log_cannot_be_read(machine, tmp_path):
    """Setting the log aside would lose the list of peers that the restored server must wait for."""
    target = tmp_path / "target"
    restore(machine.directory, target, os.urandom, WALL_MS)
    with (
        failing_once(target / "log/commits"),
        pytest.raises(StorageError, match=r"Input/output.*former cluster.*coord set-aside"),
    ):
        restore(machine.directory, target, os.urandom, WALL_MS, replacing=True)


@pytest.mark.slow
def test_a_restore_skips_an_unreadable_snapshot(machine, tmp_path, monkeypatch, caplog):
    older, newer = sorted((machine.directory / "snapshots").iterdir())
    unreadable = {newer}

    def verify(path):
        if path in unreadable:
            raise StorageError(f"{path}: Input/output error")

    monkeypatch.setattr("coord.store.datadir.restore.verify_in_child", verify)
    restore(machine.directory, tmp_path / "a", os.urandom, WALL_MS)
    assert str(newer) in caplog.text

    unreadable.add(older)
    with pytest.raises(StorageError, match=r"Input/output error$"):
        restore(machine.directory, tmp_path / "b", os.urandom, WALL_MS)
