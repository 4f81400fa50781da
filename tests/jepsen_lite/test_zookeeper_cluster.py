"""The files that jepsen-lite writes for a ZooKeeper server."""

from __future__ import annotations

import pytest

from jepsen_lite.clusters import ports
from jepsen_lite.clusters.zookeeper import ZooKeeperCluster


@pytest.mark.needs("java", "zookeeper.jar")
def test_non_ascii_characters_in_the_run_directory_are_escaped_in_zoo_cfg(tmp_path):
    cluster = ZooKeeperCluster(tmp_path / "é東", 1, seed=0, first_port=ports.FIRST)
    (node,) = cluster.servers
    node.directory.mkdir(parents=True, exist_ok=True)
    cluster.configure(node)
    cluster.ports.close()

    assert rb"/\u00e9\u6771/n1/data" in (node.directory / "zoo.cfg").read_bytes()
