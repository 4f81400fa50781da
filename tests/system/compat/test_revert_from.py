"""``coord revert --from`` reads the backups and exports of every release."""

from __future__ import annotations

import hashlib

import click
import pytest

from coord.cli.common.progress import Progress
from coord.cli.data.revert.files import read_subtree
from tests.support.cluster.releases import for_releases_with

pytestmark = pytest.mark.slow


@for_releases_with("backup.gz")
def test_persistent_znodes_are_read_with_the_values_and_acls_of_the_release(release):
    expected = release.read("backup.json.gz")
    for file in (release.directory / "backup.gz", *release.directory.glob("export.gz")):
        with click.Context(click.Command("revert")):
            origin, saved = read_subtree(file, "/", Progress(), recursive=True)
        assert saved.is_export or (origin.cluster and origin.time_ms)
        for path, znode in expected["znodes"].items():
            if not znode["stat"]["ephemeral_owner"]:
                data, stat, acl, *_ = saved.znodes[path]
                assert list(map(list, acl)) == znode["acl"]
                assert stat.data_length == znode["stat"]["data_length"]
                if data is not None:
                    digest = hashlib.sha256(data).hexdigest()
                    assert znode["data"] in (repr(data), f"sha256:{digest}")
