"""``coord repair`` examines a data directory and moves corrupt files to ``quarantine/``."""

from __future__ import annotations

from pathlib import Path

import pytest

from coord.model.errors import CorruptionError, NewerFormatError
from coord.raft.types import Index
from coord.store.datadir.aside import QUARANTINE
from coord.store.datadir.corruption_marker import CorruptionMarker
from coord.store.datadir.open import LOG
from coord.store.datadir.quarantine import DirectoryDoctor
from coord.store.engine.lmdb_kv import DATA_FILE, open_environment
from coord.store.log.log_records import FORMAT
from coord.store.log.raft_log import LogWrite
from tests.support.store.store_fixtures import CLUSTER, DirectoryMachine, bootstrapped, grow, take


@pytest.fixture
def machine(tmp_path: Path) -> DirectoryMachine:
    """A stopped server's directory with two snapshots and a log that starts between them."""
    made = DirectoryMachine(tmp_path / "data")
    store = bootstrapped(made)
    for _ in range(2):
        grow(store, 50)
        take(made, store)
    store.log.write([LogWrite(compact_before=Index(60))])
    grow(store, 10)
    store.close(clean=True)
    return made


def spoil(path: Path, at: float = 0.5) -> None:
    """Overwrite some of a file."""
    size = path.stat().st_size
    with path.open("r+b") as file:
        file.seek(int(size * at) // 4096 * 4096)
        file.write(b"\xa5" * 4096)


def snapshots(machine: DirectoryMachine) -> list[Path]:
    """Oldest first."""
    return sorted((machine.directory / "snapshots").glob("*.snapshot"))


@pytest.mark.slow
def test_log_tree_and_snapshots_of_a_healthy_directory_are_checked_without_findings(
    machine: DirectoryMachine,
) -> None:
    seen: list[Path] = []
    found = DirectoryDoctor(machine.directory, seen.append).examine()
    assert found.lost_because == ""
    assert found.damaged == ()
    assert [finding.problem for finding in found.findings] == [""] * 4
    assert {path.name for path in seen} == {LOG, "tree-1", *(p.name for p in snapshots(machine))}


@pytest.mark.slow
def test_a_corrupt_log_quarantines_all_data_and_the_server_starts_empty(
    machine: DirectoryMachine,
) -> None:
    (machine.directory / LOG / DATA_FILE).write_bytes(b"no pages")
    (machine.directory / "revoked.pem").write_text("lists")
    doctor = DirectoryDoctor(machine.directory)
    found = doctor.examine()
    assert f"{LOG}/{DATA_FILE}" in found.lost_because
    assert found.cluster_id == CLUSTER, "a sound snapshot knows it still"
    moved = doctor.clear(found)
    assert moved == machine.directory / QUARANTINE / "1"
    assert {"log", "tree-1", "snapshots"} <= {path.name for path in moved.iterdir()}
    assert (machine.directory / "revoked.pem").read_text() == "lists", "revocations still apply"
    store = machine.open()
    assert store.is_empty()
    store.close(clean=True)


def test_a_newer_log_format_raises_newer_format_error_and_is_not_corruption(
    machine: DirectoryMachine,
) -> None:
    env = open_environment(machine.directory / LOG, sync=True, map_bytes=1 << 30)
    table = env.table("meta")
    with env.write() as txn:
        txn.put(FORMAT.key, FORMAT.encode(9), db=table)
        txn.commit()
    env.close()
    with pytest.raises(NewerFormatError, match=r"format 9 .* Start or repair the server with"):
        DirectoryDoctor(machine.directory).examine()


@pytest.mark.slow
def test_a_corrupt_tree_is_quarantined_and_rebuilt_at_the_next_start(
    machine: DirectoryMachine,
) -> None:
    spoil(machine.directory / "tree-1" / DATA_FILE)
    doctor = DirectoryDoctor(machine.directory)
    found = doctor.examine()
    assert found.lost_because == ""
    assert [finding.path.name for finding in found.damaged] == ["tree-1"]
    doctor.clear(found)
    store = machine.open()
    assert store.rebuilt_because == "the tree file is missing"
    store.close(clean=True)
    assert DirectoryDoctor(machine.directory).examine().damaged == ()


@pytest.mark.slow
def test_a_corrupt_snapshot_is_quarantined_and_the_other_is_kept(machine: DirectoryMachine) -> None:
    spoil(snapshots(machine)[0])
    doctor = DirectoryDoctor(machine.directory)
    found = doctor.examine()
    assert found.lost_because == ""
    assert [finding.path for finding in found.damaged] == [snapshots(machine)[0]]
    doctor.clear(found)
    assert len(snapshots(machine)) == 1


@pytest.mark.slow
def test_a_corrupt_tree_without_a_usable_snapshot_is_reported_as_unrecoverable(
    machine: DirectoryMachine,
) -> None:
    spoil(machine.directory / "tree-1" / DATA_FILE)
    for path in snapshots(machine):
        spoil(path)
    found = DirectoryDoctor(machine.directory).examine()
    assert "no snapshot covers the entries before the log, which starts at 60" in found.lost_because


@pytest.mark.slow
def test_a_tree_with_a_corruption_marker_is_left_for_the_next_start_to_rebuild(
    machine: DirectoryMachine,
) -> None:
    CorruptionMarker(machine.directory).note("it was ended")
    found = DirectoryDoctor(machine.directory).examine()
    assert found.damaged == ()
    tree = next(finding for finding in found.findings if finding.path.name == "tree-1")
    assert tree.will_rebuild
    assert "it was ended" in tree.problem


@pytest.mark.slow
def test_a_tree_ahead_of_its_log_is_reported_as_unrecoverable(
    machine: DirectoryMachine,
) -> None:
    """Each is valid by itself, but together they prove that durable entries were lost."""
    store = machine.open()
    grow(store, 20)
    store.machine.flush_tree()
    entries = store.log.slices(Index(115), Index(115), 1 << 20)
    store.log.write([LogWrite(entries)])
    store.close(clean=True)
    found = DirectoryDoctor(machine.directory).examine()
    assert "durable entries are missing" in found.lost_because
    with pytest.raises(CorruptionError, match="durable entries are missing"):
        machine.open()


@pytest.mark.slow
def test_the_log_of_an_unrecoverable_directory_is_quarantined_first(
    machine: DirectoryMachine, monkeypatch: pytest.MonkeyPatch
) -> None:
    """An interruption must not leave the log without the tree, which may prove that it lost
    entries.
    """
    (machine.directory / LOG / DATA_FILE).write_bytes(b"no pages")
    doctor = DirectoryDoctor(machine.directory)
    found = doctor.examine()
    moved: list[str] = []
    rename = Path.rename

    def note(path: Path, target: Path) -> Path:
        moved.append(path.name)
        return rename(path, target)

    monkeypatch.setattr(Path, "rename", note)
    monkeypatch.setattr(
        Path, "iterdir", lambda path: iter(sorted(path.glob("*"), key=lambda p: p.name != "tree-1"))
    )

    doctor.clear(found)

    assert moved[:2] == ["unfinished.new", LOG]
    assert {"tree-1", "snapshots"} <= set(moved)
