"""``verify``, ``backup`` and ``restore`` name the real cause and the right next step."""

from __future__ import annotations

import sys

import pytest
from click.testing import CliRunner

from coord.cli.root import root
from tests.support.cluster.releases import FIRST_RELEASE


def run(*arguments):
    """Run a command."""
    return CliRunner().invoke(root, list(map(str, arguments)), catch_exceptions=False)


@pytest.fixture
def backup(tmp_path):
    """An intact backup."""
    FIRST_RELEASE.decompress("backup.gz", tmp_path / "b")
    return tmp_path / "b"


@pytest.mark.slow
def test_verify_does_not_report_damage_if_its_subprocess_cannot_start(
    tmp_path, backup, monkeypatch
):
    """Exit code 74 would make an intact backup look lost."""
    (python := tmp_path / "python").touch()
    monkeypatch.setattr(sys, "executable", str(python))
    for source in (backup, FIRST_RELEASE.unpack("stopped.tar.gz", tmp_path / "data")):
        done = run("verify", source)
        assert done.exit_code == 71
        assert f"cannot start {python}: Permission denied" in done.stderr


@pytest.mark.slow
def test_verify_of_a_dev_directory_suggests_its_server_directories(tmp_path):
    server = FIRST_RELEASE.unpack("stopped.tar.gz", tmp_path / "node-1")
    assert run("verify", tmp_path).stderr.endswith(f"coord verify {server}\n")


def test_backup_names_the_missing_quorum(coord_cluster, tmp_path):
    """The leader may not have noticed the loss yet."""
    for server in coord_cluster.servers.keys() - {coord_cluster.leader}:
        coord_cluster.kill(server)
    done = run("backup", tmp_path / "b", "--hosts", coord_cluster.hosts, "--timeout", 1)
    assert done.exit_code == 69
    assert "no quorum" in done.stderr
    assert "--allow-stale" in done.stderr


@pytest.mark.slow
def test_an_isolated_restore_has_mode_0700_and_advises_starting_only_one_server(tmp_path, backup):
    done = run("restore", backup, "--dir", tmp_path / "data", "--isolated", "--id", 1)
    assert done.stdout.endswith("start it as server 1\n")
    assert (tmp_path / "data").stat().st_mode & 0o777 == 0o700
