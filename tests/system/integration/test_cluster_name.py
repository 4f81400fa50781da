"""Where the setting ``cluster.name`` is displayed."""

from __future__ import annotations

import json

import requests
from click.testing import CliRunner

from coord.cli.root import root
from tests.support.cluster.processes import free_port


def test_the_name_is_shown_by_status_and_over_http(make_cluster):
    cluster, http = make_cluster(1), f"127.0.0.1:{free_port()}"
    (node,) = cluster.nodes.values()
    node.start(cluster.initial, "--set", f"node.http={http}", "--set", "cluster.name=production")
    node.wait_ready()

    status = CliRunner().invoke(root, ["status", "--hosts", node.client])
    shown = requests.get(f"http://{http}/v1/cluster", timeout=60).json()
    with requests.get(f"http://{http}/page/feed", stream=True, timeout=60) as feed:
        lines = feed.iter_lines(chunk_size=1)
        assert b"event: pulse" in lines
        pulse = json.loads(next(lines).removeprefix(b"data: "))

    assert "cluster name: production\n" in status.stdout
    assert shown["cluster_name"] == pulse["cluster_name"] == "production"
    assert shown["cluster"] == pulse["cluster"]
