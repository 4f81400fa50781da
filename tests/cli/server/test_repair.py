"""``coord repair``: its output, its exit codes and its effect on the data directory."""

from __future__ import annotations

import json
import os
import shutil
from pathlib import Path
from typing import Any

import pytest
from click.testing import CliRunner, Result

from coord.app.parts import Parts
from coord.app.wiring import open_store
from coord.cli.cluster import status
from coord.cli.common.ask import Answer
from coord.cli.root import root
from coord.config import load
from coord.model.errors import CorruptionError
from coord.store.datadir.compact import compact
from coord.store.datadir.corruption_marker import CorruptionMarker
from coord.store.datadir.lock import DirectoryLock
from coord.store.datadir.open import LOG
from coord.store.datadir.quarantine import Diagnosis, DirectoryDoctor
from coord.store.engine.lmdb_kv import DATA_FILE
from coord.store.log.raft_log import LogWrite
from tests.cli.monitor.reports import status_of
from tests.support.store.store_fixtures import (
    CLUSTER,
    DirectoryMachine,
    bootstrapped,
    grow,
    take,
)

NOBODY = "127.0.0.1:1"
"""An address at which no server listens."""


@pytest.fixture
def directory(tmp_path: Path) -> Path:
    """An intact data directory that no server is using."""
    machine = DirectoryMachine(tmp_path / "data")
    store = bootstrapped(machine)
    grow(store, 30)
    store.close(clean=True)
    return machine.directory


def repair(directory: Path, *flags: str) -> Result:
    """Run the command."""
    return CliRunner().invoke(root, ["repair", "--dir", str(directory), "--hosts", NOBODY, *flags])


@pytest.mark.slow
def test_an_intact_directory_is_reported_as_undamaged_and_nothing_is_quarantined(
    directory: Path,
) -> None:
    done = repair(directory)
    assert done.exit_code == 0, done.output
    assert "nothing is damaged" in done.output
    assert not (directory / "quarantine").exists()


def test_a_directory_in_use_is_left_alone(directory: Path) -> None:
    lock = DirectoryLock(directory)
    done = repair(directory)
    lock.release()
    assert done.exit_code == 75
    assert "in use by process" in done.output


@pytest.mark.slow
def test_a_damaged_log_is_quarantined_only_with_force_if_no_peer_is_reachable(
    directory: Path,
) -> None:
    (directory / LOG / DATA_FILE).write_bytes(b"no pages")
    done = repair(directory, "--check")
    assert done.exit_code == 74
    assert f"{LOG}/{DATA_FILE}" in done.output
    done = repair(directory)
    assert done.exit_code == 69
    assert "Nothing was changed" in done.output
    assert (directory / LOG / DATA_FILE).exists()

    done = repair(directory, "--force", "--json")
    said = json.loads(done.stdout)
    assert done.exit_code == 0
    assert said["quarantine"] == str(directory / "quarantine" / "1")
    assert not (directory / LOG).exists()
    assert (directory / "quarantine" / "1" / LOG / DATA_FILE).read_bytes() == b"no pages"


def test_repair_is_refused_if_the_hosts_belong_to_another_cluster(
    directory: Path, monkeypatch: pytest.MonkeyPatch
) -> None:
    """That cluster's quorum does not prove that this directory's data exists elsewhere."""
    (directory / "tree-1" / DATA_FILE).unlink()
    lost = Diagnosis((), "its log is damaged", CLUSTER)
    monkeypatch.setattr(DirectoryDoctor, "examine", lambda _: lost)

    async def gather(*_: Any) -> list[Answer]:
        members = [{"id": 1, "role": "voter", "client": "h:1", "peer": "h:2"}]
        return [Answer("h:1", ({"node": 1, "leader": 1, "cluster": "ab", "members": members},))]

    monkeypatch.setattr(status, "gather", gather)
    done = repair(directory)
    assert done.exit_code == 74
    assert "belong to cluster ab, but the directory belongs to" in done.output
    assert (directory / LOG / DATA_FILE).exists()


def test_repair_is_refused_if_only_a_learner_is_reachable(
    directory: Path, monkeypatch: pytest.MonkeyPatch
) -> None:
    """With all other voters down, this directory may hold the last complete log."""
    (directory / LOG / DATA_FILE).write_bytes(b"no pages")
    roles = {1: "voter", 2: "voter", 3: "voter", 4: "learner"}
    members = [{"id": k, "role": role, "client": f"h{k}:1"} for k, role in roles.items()]

    async def gather(*_: Any) -> list[Answer]:
        learner = {"node": 4, "role": "follower", "leader": 2, "term": 3, "members": members}
        return [Answer("h4:1", (learner,)), Answer("h2:1", None, "Connection refused")]

    monkeypatch.setattr(status, "gather", gather)
    done = repair(directory)
    assert done.exit_code == 69
    assert "0 of 3 voters reachable, 2 needed" in done.output
    assert (directory / LOG / DATA_FILE).exists()


@pytest.mark.slow
@pytest.mark.parametrize(("is_caught_up", "code"), [(False, 69), (True, 0)])
def test_repair_does_not_count_a_lagging_peer_towards_the_majority(
    directory, monkeypatch, is_caught_up, code
):
    """Otherwise only one up-to-date copy of the data would remain."""
    (directory / LOG / DATA_FILE).write_bytes(b"no pages")

    async def gather(*_):
        lags = {1: {"is_caught_up": True}, 2: {"is_caught_up": is_caught_up, "entries": 62}}
        return [
            Answer(f"n{n}:2181", (status_of(n, down=(3,), cluster=CLUSTER.hex(), lag=lag),))
            for n, lag in lags.items()
        ]

    monkeypatch.setattr(status, "gather", gather)
    done = repair(directory)
    assert done.exit_code == code
    assert ("server 2 is 62 entries behind" in done.output) is not is_caught_up
    assert (directory / LOG / DATA_FILE).exists() is not is_caught_up


@pytest.mark.slow
def test_a_damaged_tree_is_repaired_without_peers(directory: Path) -> None:
    """The tree is quarantined, and can be rebuilt from the log."""
    (directory / "tree-1" / DATA_FILE).write_bytes(b"no pages" * 2_000)
    done = repair(directory)
    assert done.exit_code == 0, done.output
    assert "repaired" in done.output
    assert (directory / "quarantine" / "1" / "tree-1").is_dir()
    assert (directory / LOG / DATA_FILE).exists()


def test_an_empty_directory_is_a_usage_error(tmp_path: Path) -> None:
    """A wrong path must not be mistaken for a damaged node."""
    done = repair(tmp_path)
    assert done.exit_code == 2
    assert "contains no server data" in done.output
    assert list(tmp_path.iterdir()) == []


@pytest.fixture
def single(tmp_path):
    """The stopped only member of a cluster, whose log is compacted and whose snapshot is gone."""
    machine = DirectoryMachine(tmp_path / "data")
    store = bootstrapped(machine)
    grow(store, 20)
    store.log.write([LogWrite(compact_before=take(machine, store).index + 1)])
    store.close(clean=True)
    shutil.rmtree(machine.directory / "snapshots")
    return machine.directory


def start(directory):
    """Open the directory as a server does, and return the index that its tree has applied."""
    flags = {"node.id": "1", "node.dir": str(directory), "cluster.initial": f"1={NOBODY}"}
    flags |= {"storage.allow_any_filesystem": "true", "storage.reserve_bytes": "1MiB"}
    config = load({key: (value, "--set") for key, value in flags.items()}, {}, None)
    store = open_store(config, Parts())
    store.close(clean=True)
    return store.machine.applied_index


@pytest.mark.slow
def test_a_directory_without_a_snapshot_can_be_moved_only_after_compaction(single, tmp_path):
    """No server could start from a copy of such a directory."""
    for done in (repair(single), CliRunner().invoke(root, ["verify", str(single)])):
        assert done.exit_code == 0, done.output
        assert "no snapshot reaches the log" in done.output
        assert "coord compact" in done.output
    done = repair(shutil.copytree(single, tmp_path / "first"), "--moved")
    assert done.exit_code == 74
    assert "keep the original" in done.output

    compact(single, lambda _step: None)
    assert repair(shutil.copytree(single, tmp_path / "second"), "--moved").exit_code == 0
    assert start(tmp_path / "second") == 21


@pytest.mark.slow
def test_an_unreadable_snapshot_is_named_once_with_a_remedy(single):
    file = single / "snapshots" / "1-1.snapshot"
    file.mkdir(parents=True)  # Root can read a file of any mode, but not a directory.
    done = repair(single, "--json")
    assert done.exit_code == 74
    assert done.output.count(file.name) == 1
    assert "Make the file readable" in done.output


@pytest.mark.slow
def test_the_advice_for_an_unrecoverable_single_server_is_a_backup_and_not_peers(single):
    os.truncate(single / "tree-1" / DATA_FILE, 100)
    CorruptionMarker(single).note("Fatal Python error: Bus error")
    with pytest.raises(CorruptionError) as raised:
        start(single)
    done = repair(single)
    assert done.exit_code == 74
    assert not (single / "quarantine").exists()
    for advice in (str(raised.value), done.output):
        assert "from a backup" in advice
        assert "--hosts" not in advice
    assert "--join" not in repair(single, "--force").output


@pytest.mark.slow
def test_repair_recovers_the_intact_tree_of_a_single_server_after_a_fatal_signal(single):
    """Without a snapshot, the tree is the only copy of the data."""
    CorruptionMarker(single).note("Fatal Python error: Segmentation fault")
    with pytest.raises(CorruptionError, match="coord repair"):
        start(single)
    assert repair(single).exit_code == 0
    assert start(single) == 21
