"""The blocking client in programs that use greenlets, fork, exit or export telemetry."""

from __future__ import annotations

import os
import subprocess
import sys
from pathlib import Path

import pytest

from coord.testing import Cluster
from coord_client import sync

pytestmark = pytest.mark.integration
needs_fork = pytest.mark.skipif(not hasattr(os, "fork"), reason="no fork on this system")
ROOT = Path(__file__).parents[2]
PROGRAMS = Path(__file__).parent / "programs"


@pytest.fixture(scope="module")
def cluster():
    """A server for the whole module."""
    with Cluster(1) as started:
        yield started


def run(program, cluster, folder, *arguments):
    """Run one of the programs, which make their own assertions. They must complain of nothing."""
    hosts = cluster.hosts.replace("127.0.0.1", "localhost")
    outcome = subprocess.run(
        [sys.executable, "-W", "ignore", PROGRAMS / f"{program}.py", hosts, *arguments],
        env={**os.environ, "PYTHONPATH": os.pathsep.join([str(ROOT), str(ROOT / "client")])},
        cwd=folder,
        capture_output=True,
        text=True,
        timeout=150,
        check=False,
    )
    assert (outcome.returncode, outcome.stdout, outcome.stderr) == (0, "done\n", "")


@pytest.mark.parametrize("library", ["gevent", "eventlet"])
@pytest.mark.parametrize("patched", ["early", "late"])
def test_greenlets(library, patched, cluster, tmp_path):
    """The program is patched before the import or, as in a preloaded worker, after it."""
    run("greenlets", cluster, tmp_path, library, patched)


def test_sigterm_in_the_greenlet_of_a_run(cluster, tmp_path):
    """The signal used to end only that run, which counted as a success, and the program went on."""
    run("green_sigterm", cluster, tmp_path)


@needs_fork
def test_forks(cluster, tmp_path):
    """Each child gets its own session, and cannot use or disturb its parent's."""
    run("forks", cluster, tmp_path)


@pytest.mark.skipif(
    (3, 12) <= sys.version_info < (3, 12, 3), reason="this Python cannot start threads that late"
)
def test_a_thread_that_outlives_the_main_thread(cluster, tmp_path):
    """Everything still works there, and a client that only its hold refers to is closed at exit."""
    run("late_thread", cluster, tmp_path)
    with sync.connect(cluster.hosts) as client:
        assert client.lock("/late/lock").acquire_nowait() is not None


def test_telemetry(cluster, tmp_path):
    """Spans and metrics cover requests, states, lock waits and leadership, without values."""
    run("telemetry", cluster, tmp_path)
