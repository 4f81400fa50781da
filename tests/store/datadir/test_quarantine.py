"""What ``coord repair`` finds in a directory, and what it moves away."""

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
    """A directory with two snapshots and a log that begins between them; nobody uses it."""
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
def test_a_sound_directory_is_left_alone(machine: DirectoryMachine) -> None:
    """Every part is read and named; nothing is moved."""
    seen: list[Path] = []
    found = DirectoryDoctor(machine.directory, seen.append).examine()
    assert found.lost_because == ""
    assert found.damaged == ()
    assert [finding.problem for finding in found.findings] == [""] * 4
    assert {path.name for path in seen} == {LOG, "tree-1", *(p.name for p in snapshots(machine))}


@pytest.mark.slow
def test_a_damaged_log_loses_the_directory(machine: DirectoryMachine) -> None:
    """All of it goes away, nothing is deleted, and the node starts as a new one."""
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


def test_what_a_newer_version_wrote_is_not_damage(machine: DirectoryMachine) -> None:
    """This one cannot judge it: it says which one can, and finds nothing to clear."""
    env = open_environment(machine.directory / LOG, sync=True, map_bytes=1 << 30)
    table = env.table("meta")
    with env.write() as txn:
        txn.put(FORMAT.key, FORMAT.encode(9), db=table)
        txn.commit()
    env.close()
    with pytest.raises(NewerFormatError, match=r"format 9 .* Start or repair the server with"):
        DirectoryDoctor(machine.directory).examine()


@pytest.mark.slow
def test_a_damaged_tree_is_moved_and_rebuilt(machine: DirectoryMachine) -> None:
    """The log and a snapshot bring it back."""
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
def test_a_damaged_snapshot_is_moved(machine: DirectoryMachine) -> None:
    """The other one is enough."""
    spoil(snapshots(machine)[0])
    doctor = DirectoryDoctor(machine.directory)
    found = doctor.examine()
    assert found.lost_because == ""
    assert [finding.path for finding in found.damaged] == [snapshots(machine)[0]]
    doctor.clear(found)
    assert len(snapshots(machine)) == 1


@pytest.mark.slow
def test_nothing_to_rebuild_from_loses_the_directory(machine: DirectoryMachine) -> None:
    """A damaged tree, and no snapshot that continues into the log."""
    spoil(machine.directory / "tree-1" / DATA_FILE)
    for path in snapshots(machine):
        spoil(path)
    found = DirectoryDoctor(machine.directory).examine()
    assert "no snapshot covers the entries before the log, which starts at 60" in found.lost_because


@pytest.mark.slow
def test_a_suspect_tree_is_not_damage(machine: DirectoryMachine) -> None:
    """The next start builds it anew by itself."""
    CorruptionMarker(machine.directory).note("it was ended")
    found = DirectoryDoctor(machine.directory).examine()
    assert found.damaged == ()
    tree = next(finding for finding in found.findings if finding.path.name == "tree-1")
    assert tree.will_rebuild
    assert "it was ended" in tree.problem


@pytest.mark.slow
def test_a_tree_that_knows_more_than_its_log_loses_the_directory(
    machine: DirectoryMachine,
) -> None:
    """Each is sound by itself; together they prove that durable entries are gone."""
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
def test_a_lost_directory_loses_its_log_first(
    machine: DirectoryMachine, monkeypatch: pytest.MonkeyPatch
) -> None:
    """Whatever interrupts the clearing, no log is left without the tree that tells against it."""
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
