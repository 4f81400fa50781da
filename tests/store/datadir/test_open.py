"""Bootstrapping, reopening and rebuilding a store, in a directory and on a simulated disk."""

from __future__ import annotations

import shutil
from dataclasses import replace
from pathlib import Path

import pytest

from coord.model.errors import (
    CorruptionError,
    DirectoryInUseError,
    ForeignDataError,
    NewerFormatError,
    StorageError,
)
from coord.raft.types import (
    EntryKind,
    HardState,
    Index,
    LogSlice,
    NodeId,
    SnapshotMeta,
    Term,
)
from coord.store.datadir.open import open_member_store
from coord.store.log.log_records import FORMAT, CleanShutdownMarker
from coord.store.log.raft_log import LogWrite
from coord.store.store import MemberStore
from tests.support.store.log_fixtures import MEMBERS, UNLIMITED, snapshot
from tests.support.store.store_fixtures import (
    CLUSTER,
    OPTIONS,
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


@pytest.fixture(params=["directory", "simulated"])
def machine(request: pytest.FixtureRequest, tmp_path: Path) -> Machine:
    """A machine of either kind, never used."""
    return DirectoryMachine(tmp_path / "data") if request.param == "directory" else SimMachine()


def test_a_new_store_is_empty(machine: Machine) -> None:
    store = machine.open()
    assert store.is_empty()
    assert (store.node_id, store.cluster_id) == (1, None)
    assert store.incarnation > 0
    assert store.snapshots.newest() is None
    assert store.writes_allowed()
    store.close(clean=True)


def test_bootstrap_is_durable(machine: Machine) -> None:
    store = bootstrapped(machine)
    incarnation = store.incarnation
    machine.lose_power(store)
    store = machine.open()
    assert not store.is_empty()
    assert (store.cluster_id, store.incarnation) == (CLUSTER, incarnation)
    assert store.log.initial_state() == (HardState(Term(1)), MEMBERS, None)
    assert store.machine.cluster_id == CLUSTER
    assert store.machine.history_id == 1
    store.close(clean=True)


def test_joining_is_durable(machine: Machine) -> None:
    store = machine.open()
    store.join(CLUSTER)
    machine.lose_power(store)
    store = machine.open()
    assert not store.is_empty()
    assert store.cluster_id == store.machine.cluster_id == CLUSTER
    store.close(clean=True)


def test_the_tree_is_reused_unchanged_after_a_kill(machine: Machine) -> None:
    store = bootstrapped(machine)
    grow(store, 50)
    before = state_of(store)
    machine.kill(store)
    store = machine.open()
    assert store.rebuilt_because == ""
    assert state_of(store) == before
    store.close(clean=True)


def test_a_cleanly_closed_tree_is_reused_after_a_reboot(machine: Machine) -> None:
    """Opening marks the tree as dirty again, so a later power loss causes a rebuild."""
    store = bootstrapped(machine)
    grow(store, 50)
    before = state_of(store)
    store.close(clean=True)
    if isinstance(machine, DirectoryMachine):
        machine.boot += 1
    else:
        assert isinstance(machine, SimMachine)
        machine.disk.crash(power=True)
    store = machine.open()
    assert store.rebuilt_because == ""
    assert state_of(store) == before
    assert not store.log.shutdown_marker.clean
    machine.lose_power(store)
    store = machine.open()
    assert "before the machine restarted" in store.rebuilt_because
    store.close(clean=True)


def test_power_loss_without_a_snapshot_rebuilds_the_tree_from_the_whole_log(
    machine: Machine,
) -> None:
    store = bootstrapped(machine)
    grow(store, 50)
    before = state_of(store)
    machine.lose_power(store)
    store = machine.open()
    assert "before the machine restarted" in store.rebuilt_because
    assert store.machine.applied_index == 0
    catch_up(store)
    assert state_of(store) == before
    store.close(clean=True)


def test_power_loss_rebuilds_from_snapshot_and_log(machine: Machine) -> None:
    store = bootstrapped(machine)
    grow(store, 50)
    take(machine, store)
    grow(store, 30)
    before = state_of(store)
    machine.lose_power(store)
    store = machine.open()
    assert store.machine.applied_index == 51
    catch_up(store)
    assert state_of(store) == before
    store.close(clean=True)


def test_repeated_power_loss_and_a_kill_before_replay_lose_no_data(machine: Machine) -> None:
    store = bootstrapped(machine)
    grow(store, 50)
    before = state_of(store)
    generations = []
    for _ in range(3):
        machine.lose_power(store)
        store = machine.open()
        generations.append(store.log.shutdown_marker.generation)
    machine.kill(store)
    store = machine.open()
    assert generations == [2, 3, 4]
    catch_up(store)
    assert state_of(store) == before
    store.close(clean=True)


def compact(store: MemberStore) -> None:
    """Compact the log as far as allowed, and finish deleting."""
    store.log.write([LogWrite(compact_before=store.compaction_limit())])
    while store.log.has_backlog:
        store.log.write([])


def two_snapshots(machine: Machine) -> MemberStore:
    """A store with snapshots at 101 and 151, whose log is compacted up to the older one."""
    store = bootstrapped(machine)
    grow(store, 100)
    take(machine, store)
    grow(store, 50)
    take(machine, store)
    grow(store, 25)
    compact(store)
    assert store.log.first_index() == 102
    return store


def test_a_damaged_snapshot_falls_back_to_the_older_one(machine: Machine) -> None:
    """The log reaches back to the older of the two, so either can rebuild the tree."""
    store = two_snapshots(machine)
    newest = store.snapshots.newest()
    assert newest is not None
    before = state_of(store)
    machine.damage_snapshot(newest)
    machine.lose_power(store)
    store = machine.open()
    assert store.machine.applied_index == 101
    assert "SHA-256 is" in store.rebuilt_because
    assert store.snapshots.read_chunk(newest.checksum, 0, 1) is None
    catch_up(store)
    assert state_of(store) == before
    store.close(clean=True)


def test_a_compacted_log_without_a_usable_snapshot_raises_corruption_error(
    machine: Machine,
) -> None:
    store = two_snapshots(machine)
    for meta in kept(machine, store):
        machine.damage_snapshot(meta)
    machine.lose_power(store)
    with pytest.raises(CorruptionError, match=r"no snapshot covers .* the log, which starts"):
        machine.open()
    if isinstance(machine, SimMachine):
        machine.disk.crash()
    with pytest.raises(CorruptionError, match="no snapshot covers"):
        machine.open()
    if isinstance(machine, DirectoryMachine):
        assert (machine.directory / "tree-1").exists(), "it may be the last that is left"


def kept(machine: Machine, store: MemberStore) -> list[SnapshotMeta]:
    """All verified snapshots."""
    if isinstance(machine, SimMachine):
        return [meta for meta, _ in machine.disk.kept.values()]
    assert isinstance(machine, DirectoryMachine)
    found = []
    for path in (machine.directory / "snapshots").glob("*.snapshot"):
        index, term = path.stem.split("-")
        size = path.stat().st_size
        found.append(SnapshotMeta(Index(int(index)), Term(int(term)), MEMBERS, b"", size))
    return found


def rewrite_log(store: MemberStore, last: int, term: int) -> None:
    """Make the log end at ``last`` with an entry of ``term``, as no leader could have."""
    entries = store.log.slices(Index(last), Index(last), UNLIMITED)[0]
    store.log.write(
        [
            LogWrite(
                [LogSlice(entries.first, Term(term), entries.kind, entries.payloads)],
                HardState(Term(term)),
            )
        ]
    )


def open_after_lost_entries(machine: Machine, proof: str) -> str:
    """Open a store whose log lost entries. A real directory must raise ``CorruptionError``.

    A simulated disk opens, because the simulator has separate checks for this. Returns the reason
    for the rebuild, if any.
    """
    if isinstance(machine, DirectoryMachine):
        for _ in range(2):
            with pytest.raises(CorruptionError, match=proof):
                machine.open()
        return ""
    store = machine.open()
    because = store.rebuilt_because
    store.close(clean=True)
    return because


def test_a_directory_whose_tree_is_ahead_of_its_log_is_rejected(machine: Machine) -> None:
    """Entries are durable before they are applied, so the log must have been reverted or
    replaced.
    """
    store = bootstrapped(machine)
    grow(store, 50)
    store.machine.flush_tree()
    rewrite_log(store, 40, 2)
    machine.kill(store)
    because = open_after_lost_entries(machine, "51 of term 1 was applied, but the log ends at 40")
    assert because in {"", "the tree has applied 51, but the log holds 1 to 40"}


def test_a_directory_whose_applied_entry_has_another_term_in_the_log_is_rejected(
    machine: Machine,
) -> None:
    store = bootstrapped(machine)
    grow(store, 50)
    store.machine.flush_tree()
    rewrite_log(store, 51, 2)
    machine.kill(store)
    because = open_after_lost_entries(machine, "51 of term 1 was applied, but the log .* term 2")
    assert because in {"", "the tree has applied 51 of term 1, but the log has term 2"}


def test_a_gap_between_the_applied_index_and_the_log_raises_corruption_error(
    machine: Machine,
) -> None:
    store = bootstrapped(machine)
    grow(store, 50)
    take(machine, store)
    write(store, 10)
    store.log.set_snapshot(snapshot(58))
    store.log.write([LogWrite(compact_before=Index(55))])
    machine.kill(store)
    with pytest.raises(CorruptionError, match="applied 51, but the log holds 55 to 61"):
        machine.open()


def test_an_invalidated_tree_is_rebuilt_even_after_a_clean_close(machine: Machine) -> None:
    store = bootstrapped(machine)
    grow(store, 20)
    store.invalidate_tree()
    store.close(clean=True)
    store = machine.open()
    assert store.rebuilt_because == "the tree was never completed"
    store.close(clean=True)


def test_opening_sets_the_shutdown_marker_to_dirty_with_the_current_boot_id(
    machine: Machine,
) -> None:
    store = bootstrapped(machine)
    store.close(clean=True)
    store = machine.open()
    assert store.log.shutdown_marker == CleanShutdownMarker(
        clean=False,
        boot_id="boot 1",
        device=store.log.shutdown_marker.device,
        inode=store.log.shutdown_marker.inode,
        generation=1,
    )
    store.close(clean=True)


def open_directory(directory: Path, **options: object) -> MemberStore:
    """Open without any stand-in."""
    return open_member_store(directory, replace(OPTIONS, **options))  # type: ignore[arg-type]


def test_a_directory_cannot_be_opened_again_until_it_is_closed(tmp_path: Path) -> None:
    store = open_directory(tmp_path / "data")
    with pytest.raises(DirectoryInUseError, match="in use by process"):
        open_directory(tmp_path / "data")
    store.close(clean=True)
    store.close(clean=True)
    open_directory(tmp_path / "data").close(clean=True)


@pytest.mark.slow
def test_the_log_can_grow_larger_than_the_trees_map_bytes(tmp_path: Path) -> None:
    """The log keeps every write since the last snapshots, even if all of them change one znode."""
    small = {"map_bytes": 16 << 20}
    store = open_directory(tmp_path / "data", **small)
    for index in range(1, 41):
        entries = LogSlice(Index(index), Term(1), EntryKind.NORMAL, [bytes(1 << 20)])
        store.log.write([LogWrite([entries], HardState(Term(1)))])
    store.close(clean=True)
    store = open_directory(tmp_path / "data", **small)
    assert store.log.last_index() == 40
    store.close(clean=True)


def test_another_nodes_directory_is_refused(tmp_path: Path) -> None:
    open_directory(tmp_path / "data").close(clean=True)
    with pytest.raises(ForeignDataError, match="belongs to server 1, not server 2"):
        open_directory(tmp_path / "data", node_id=NodeId(2))


def test_a_tree_file_replaced_by_an_identical_copy_causes_a_rebuild(tmp_path: Path) -> None:
    machine = DirectoryMachine(tmp_path / "data")
    store = bootstrapped(machine)
    grow(store, 20)
    store.close(clean=True)
    tree = tmp_path / "data" / "tree-1" / "data.mdb"
    shutil.copy(tree, tree.with_name("copy"))
    tree.with_name("copy").rename(tree)
    store = machine.open()
    assert store.rebuilt_because == "the tree file was replaced"
    store.close(clean=True)


def test_a_used_directory_without_its_log_raises_corruption_error(tmp_path: Path) -> None:
    """The server has lost its votes and entries, so it must not start as a new one."""
    machine = DirectoryMachine(tmp_path / "data")
    bootstrapped(machine).close(clean=True)
    shutil.rmtree(tmp_path / "data" / "log")
    with pytest.raises(CorruptionError, match="missing, though the directory was in use"):
        machine.open()


def test_an_empty_log_file_raises_corruption_error(tmp_path: Path) -> None:
    """LMDB would silently initialise it again and hide the data loss."""
    machine = DirectoryMachine(tmp_path / "data")
    bootstrapped(machine).close(clean=True)
    (tmp_path / "data" / "log" / "data.mdb").write_bytes(b"")
    with pytest.raises(CorruptionError, match="0 bytes is below the minimum"):
        machine.open()


def test_a_newer_log_format_is_refused_and_the_lock_released(tmp_path: Path) -> None:
    machine = DirectoryMachine(tmp_path / "data")
    store = bootstrapped(machine)
    env = store.log._env
    table = env.table("meta")
    with env.write() as txn:
        txn.put(FORMAT.key, FORMAT.encode(9), db=table)
        txn.commit()
    store.close(clean=True)
    for _ in range(2):
        with pytest.raises(NewerFormatError, match="format 9 was written by a newer version"):
            machine.open()


def test_a_file_in_place_of_the_directory_raises_storage_error_with_the_os_reason(
    tmp_path: Path,
) -> None:
    (tmp_path / "file").write_text("")
    with pytest.raises(StorageError, match="File exists"):
        open_directory(tmp_path / "file")


def test_opening_removes_unfinished_trees_unused_generations_and_drafts(tmp_path: Path) -> None:
    data = tmp_path / "data"
    machine = DirectoryMachine(data)
    bootstrapped(machine).close(clean=True)
    (data / "tree-9.new").mkdir()
    (data / "tree-0").mkdir()
    (data / "snapshots" / "draft").write_bytes(b"half")
    machine.open().close(clean=True)
    assert sorted(path.name for path in data.iterdir()) == [
        "lock",
        "log",
        "reserve",
        "snapshots",
        "tree-1",
    ]
    assert list((data / "snapshots").iterdir()) == []


def test_a_simulated_disk_fails_an_assertion_if_a_tree_is_opened_after_power_loss() -> None:
    """The assertion stands in for LMDB, which can abort on a corrupt file."""
    machine = SimMachine()
    store = bootstrapped(machine)
    grow(store, 5)
    shutdown_marker = store.log.shutdown_marker
    machine.lose_power(store)
    machine.disk.boot = 1
    with pytest.raises(AssertionError, match="only-safe-trees-are-opened"):
        machine.open()
    assert shutdown_marker.generation == 1


def test_a_simulated_disk_may_lose_log_commits_that_were_not_synced() -> None:
    """A crash keeps exactly the first ``keep_pending`` of them."""
    machine = SimMachine()
    machine.disk = type(machine.disk)(sync_log=False)
    store = bootstrapped(machine)
    machine.disk.sync()
    for _ in range(3):
        write(store, 10)
    assert machine.disk.pending_commits == 3
    machine.disk.crash(keep_pending=2)
    store = machine.open()
    assert store.log.last_index() == 21
    settle(machine, store)
    store.close(clean=True)


def test_a_wiped_simulated_disk_opens_as_an_empty_store() -> None:
    machine = SimMachine()
    bootstrapped(machine).close(clean=True)
    machine.disk.wipe()
    store = machine.open()
    assert store.is_empty()
    store.close(clean=True)
