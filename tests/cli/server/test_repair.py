"""``coord repair`` on directories: what it says, what it leaves, how it ends."""

from __future__ import annotations

import json
from pathlib import Path
from typing import Any

import pytest
from click.testing import CliRunner, Result

from coord.cli.cluster import status
from coord.cli.common.ask import Answer
from coord.cli.root import root
from coord.store.datadir.lock import DirectoryLock
from coord.store.datadir.open import LOG
from coord.store.datadir.quarantine import Diagnosis, DirectoryDoctor
from coord.store.engine.lmdb_kv import DATA_FILE
from tests.cli.monitor.reports import status_of
from tests.support.store.store_fixtures import CLUSTER, DirectoryMachine, bootstrapped, grow

NOBODY = "127.0.0.1:1"
"""Where no node listens."""


@pytest.fixture
def directory(tmp_path: Path) -> Path:
    """Sound, and used by nobody."""
    machine = DirectoryMachine(tmp_path / "data")
    store = bootstrapped(machine)
    grow(store, 30)
    store.close(clean=True)
    return machine.directory


def repair(directory: Path, *flags: str) -> Result:
    """Run the command."""
    return CliRunner().invoke(root, ["repair", "--dir", str(directory), "--hosts", NOBODY, *flags])


@pytest.mark.slow
def test_a_sound_directory(directory: Path) -> None:
    """Every part is named, and nothing is done."""
    done = repair(directory)
    assert done.exit_code == 0, done.output
    assert "nothing is damaged" in done.output
    assert not (directory / "quarantine").exists()


def test_a_directory_in_use_is_left_alone(directory: Path) -> None:
    """The node must be down."""
    lock = DirectoryLock(directory)
    done = repair(directory)
    lock.release()
    assert done.exit_code == 75
    assert "in use by process" in done.output


@pytest.mark.slow
def test_a_damaged_log_is_reported_and_kept(directory: Path) -> None:
    """With --check, and while nobody says that the directory is not needed; --force clears it."""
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


def test_another_cluster_is_no_peer(directory: Path, monkeypatch: pytest.MonkeyPatch) -> None:
    """That it can commit says nothing about this directory."""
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


def test_a_learner_is_no_majority(directory: Path, monkeypatch: pytest.MonkeyPatch) -> None:
    """Every voter but this one is down: the last whole log may be the one in this directory."""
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
def test_a_peer_that_is_behind_is_no_majority(directory, monkeypatch, is_caught_up, code):
    """A leader and a follower that only answered were enough, which left one copy of the data."""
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
def test_a_damaged_tree_needs_nobody(directory: Path) -> None:
    """It is moved away, and comes back from the log."""
    (directory / "tree-1" / DATA_FILE).write_bytes(b"no pages" * 2_000)
    done = repair(directory)
    assert done.exit_code == 0, done.output
    assert "repaired" in done.output
    assert (directory / "quarantine" / "1" / "tree-1").is_dir()
    assert (directory / LOG / DATA_FILE).exists()


def test_an_empty_directory_holds_no_data(tmp_path: Path) -> None:
    """A wrong path is not taken for a damaged node."""
    done = repair(tmp_path)
    assert done.exit_code == 2
    assert "contains no server data" in done.output
    assert list(tmp_path.iterdir()) == []
