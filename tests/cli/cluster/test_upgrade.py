"""The commands during an upgrade, when servers are behind, still joining or too old."""

from __future__ import annotations

import asyncio

import pytest
from click.testing import CliRunner

from coord.cli.common.ask import ask
from coord.cli.root import root
from coord.model.features import FEATURE_LEVEL
from coord.model.requests import STATUS
from coord.testing import Cluster
from tests.support.cluster.processes import ServedNode, initial_members


def finalize(hosts, timeout_s):
    arguments = ["upgrade", "finalize", "--yes", "--hosts", hosts, "--timeout", str(timeout_s)]
    return CliRunner().invoke(root, arguments, catch_exceptions=False)


@pytest.mark.slow
def test_a_server_that_is_behind_does_not_report_success(coord_cluster):
    coord_cluster.kill(2)
    coord_cluster.kill(3)
    survivor = coord_cluster.servers[1]
    while asyncio.run(ask(survivor, STATUS))[0]["lag"]["is_caught_up"]:
        pass

    done = finalize(survivor, 0.5)

    assert (done.exit_code, done.stdout) == (69, "")


@pytest.mark.integration
def test_a_server_that_waits_to_join_is_skipped(tmp_path):
    waiting, absent = (ServedNode(it, tmp_path / str(it)) for it in (1, 2))
    waiting.start(initial_members([waiting, absent]))
    try:
        status = ["status", "--hosts", waiting.client]
        while "waiting" not in CliRunner().invoke(root, status).stdout:
            assert waiting.process.poll() is None
        alone = finalize(waiting.client, 0.5)
        with Cluster(1) as cluster:
            both = finalize(f"{waiting.client},{cluster.hosts}", 60)
    finally:
        waiting.kill()

    assert (alone.exit_code, alone.stdout) == (69, "")
    assert both.stdout == f"the cluster is already at feature level {FEATURE_LEVEL}\n"


@pytest.mark.slow
def test_commands_name_a_server_that_is_too_old_for_them(monkeypatch):
    """The commands must accept reports that lack the newer fields."""
    monkeypatch.setattr("coord.__version__", "0.9.0")
    with Cluster(1) as cluster:
        said = {
            words[0]: CliRunner().invoke(root, [*words, "--hosts", cluster.hosts])
            for words in (["status"], ["doctor"], ["top", "--count", "1"])
        }

    for done in said.values():
        assert done.exit_code
        assert "it runs 0.9.0, but this command needs" in done.output
    assert "stop all servers, and upgrade them together" in said["status"].output
