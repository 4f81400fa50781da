"""``coord stat`` shows a znode's type, and whether the cluster will delete it."""

from __future__ import annotations

import json

import pytest
from click.testing import CliRunner

from coord.cli.common import output
from coord.cli.root import root
from coord.model import requests as rq
from coord.model.errors import UnimplementedError
from coord.testing import Cluster
from coord_client import CreateMode, sync
from tests.cli.data.revert_world import World
from tests.support.client.command_cluster import CommandCluster


@pytest.fixture(scope="module")
def world():
    with Cluster(1) as cluster, sync.connect(cluster.hosts) as client:
        client.create("/app/plain", make_parents=True)
        client.create("/app/box", mode=CreateMode.CONTAINER)
        client.create("/app/ttl", mode=CreateMode.PERSISTENT_TTL, ttl_s=7200)
        client.create("/app/live", mode=CreateMode.EPHEMERAL)
        yield World(cluster.hosts, client)


@pytest.mark.parametrize("level", ["linearizable", "stale"])
@pytest.mark.parametrize(
    ("path", "mode", "ttl_ms"),
    [
        ("/", "persistent", 0),
        ("/plain", "persistent", 0),
        ("/box", "container", 0),
        ("/ttl", "persistent-ttl", 7_200_000),
        ("/live", "ephemeral", 0),
    ],
)
def test_json_has_the_type(world, level, path, mode, ttl_ms):
    shown = json.loads(world.run("stat", path, "--json", "--level", level, chroot="/app").stdout)

    assert (shown["mode"], shown["ttl_ms"]) == (mode, ttl_ms)


def test_text_shows_when_a_ttl_or_container_znode_will_be_deleted(world):
    due = output.moment(world.client.set("/app/ttl", b"renewed").mtime_ms + 7_200_000)

    assert f"TTL of 2.0 h\nexpires      after {due}" in world.run("stat", "/app/ttl").stdout
    assert "container: deleted after its last child" in world.run("stat", "/app/box").stdout
    assert world.run("stat", "/app/plain").output.endswith("none: not ephemeral\n")


def test_a_server_that_does_not_report_types_still_gives_the_stat():
    cluster = CommandCluster({"/a": b"abc"})
    cluster.refusals(rq.Admin).extend([UnimplementedError("history")] * 2)
    text = CliRunner().invoke(root, ["stat", "/a"], obj=cluster.open)
    as_json = CliRunner().invoke(root, ["stat", "/a", "--json"], obj=cluster.open)

    assert (text.exit_code, "3 bytes" in text.stdout) == (0, True)
    assert "did not report" in text.stderr
    assert json.loads(as_json.stdout)["mode"] is None
