"""A server's directory is replaced with an older copy, which lacks an acknowledged write."""

from __future__ import annotations

import shutil
import subprocess
import sys
from pathlib import Path

import pytest

from coord.store.datadir import origin
from tests.support.cluster.operations import to
from tests.support.cluster.processes import Cluster
from tests.system.integration.conftest import MakeCluster

DATA = 65


async def _copied_before_a_write(cluster: Cluster, copy: Path) -> None:
    """Servers 1 and 3 acknowledge /paid. Server 3's directory is then replaced with an
    older copy.
    """
    cluster.start()
    cluster[3].stop()
    shutil.copytree(cluster[3].directory, copy)
    cluster.start(3)
    cluster[2].kill()
    async with to(cluster, 1, 3) as client:
        await client.create("/paid", b"")
    cluster[3].stop()
    cluster[1].stop()
    cluster[3].wipe()
    shutil.copytree(copy, cluster[3].directory)


def _say_moved(directory: Path) -> None:
    command = ["repair", "--dir", str(directory), "--moved"]
    subprocess.run([sys.executable, "-m", "coord", *command], check=True)


async def test_server_refuses_to_start_on_a_copy_of_its_directory(
    make_cluster: MakeCluster, tmp_path: Path
) -> None:
    """If it starts with an empty directory instead, no write is lost."""
    cluster = make_cluster(3)
    await _copied_before_a_write(cluster, tmp_path / "copy")
    if not origin.is_copy(cluster[3].directory):
        pytest.skip("this file system does not tell a copy")
    cluster[3].start(cluster.initial)
    assert cluster[3].wait_exit() == DATA
    assert "is a copy of this server's data directory" in cluster[3].log()

    cluster[3].wipe()
    cluster.start(1, 2, 3)
    async with to(cluster) as client:
        assert await client.exists("/paid") is not None


async def test_server_exits_if_the_leader_lacks_a_committed_write(
    make_cluster: MakeCluster, tmp_path: Path
) -> None:
    """``coord repair --moved`` makes server 3 accept the old copy, so two servers without /paid
    form a majority. Server 1, which has /paid, exits at every start instead of discarding it.
    """
    cluster = make_cluster(3)
    await _copied_before_a_write(cluster, tmp_path / "copy")
    _say_moved(cluster[3].directory)
    cluster.start(2, 3)
    async with to(cluster, 2, 3) as client:
        assert await client.exists("/paid") is None
        await client.create("/other", b"")
    for _ in range(2):
        cluster[1].start(cluster.initial)
        assert cluster[1].wait_exit() == DATA
    assert cluster[1].log().count("Other servers have lost log entries") >= 2
