"""A long request succeeds while its server responds, and fails promptly if the server does not."""

from __future__ import annotations

import asyncio
import threading

import pytest
from click.testing import CliRunner

from coord.cli.common import long_request, progress
from coord.cli.root import root
from coord.node.admin.requests import Admin
from coord.node.core.history_drop import HistoryDropper
from coord.node.core.housekeeping import Housekeeping
from coord.testing import Cluster

pytestmark = pytest.mark.integration

TIMEOUT_S = 1


@pytest.fixture
def cluster(monkeypatch):
    monkeypatch.setattr(long_request, "PROBE_INTERVAL_S", 0.05)
    monkeypatch.setattr(progress, "_LOGGED_TIME_S", 0.1)
    with Cluster(1) as one:
        yield one


def run(cluster, *command):
    flags = ["--hosts", cluster.hosts, "--timeout", str(TIMEOUT_S)]
    return CliRunner().invoke(root, [*command, *flags], catch_exceptions=False)


@pytest.mark.parametrize(
    ("command", "owner", "method", "stage"),
    [
        ("snapshot", Housekeeping, "take_snapshot", "taking a snapshot on"),
        ("drop-history --all --yes", HistoryDropper, "drop", "dropping the history: "),
    ],
)
def test_a_long_operation_succeeds_even_if_it_exceeds_the_timeout(
    cluster, monkeypatch, command, owner, method, stage
):
    original = getattr(owner, method)

    def late(*arguments):
        asyncio.get_running_loop().call_later(1.2 * TIMEOUT_S, original, *arguments)
        return True

    monkeypatch.setattr(owner, method, late)
    done = run(cluster, *command.split())

    assert done.exit_code == 0, done.output
    assert stage in done.stderr


def test_snapshot_waits_for_a_snapshot_that_is_already_in_progress(cluster, monkeypatch):
    """A server with much data is often busy with an automatic snapshot."""
    original = Housekeeping.take_snapshot

    def busy(*_):
        monkeypatch.setattr(Housekeeping, "take_snapshot", original)
        return False

    monkeypatch.setattr(Housekeeping, "take_snapshot", busy)

    assert "verified" in run(cluster, "snapshot").stdout


def test_snapshot_fails_if_the_server_stops_responding(cluster, monkeypatch):
    """The connection stays open, as it does after a power failure."""

    def freeze(*_):
        monkeypatch.setattr(Admin, "call", lambda *_: None)
        return True

    monkeypatch.setattr(Housekeeping, "take_snapshot", freeze)
    done = run(cluster, "snapshot")

    assert done.exit_code == 3
    assert "server 1 stopped answering" in done.stderr


def test_snapshot_exits_with_an_unknown_outcome_if_the_server_is_killed(cluster, monkeypatch):
    killer = threading.Thread(target=cluster.kill, args=(1,))
    monkeypatch.setattr(Housekeeping, "take_snapshot", lambda *_: killer.start() or True)
    done = run(cluster, "snapshot")
    killer.join()

    assert done.exit_code == 3, done.output
