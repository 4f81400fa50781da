"""A coord server that starts from an import, and ways to run the commands."""

from __future__ import annotations

from contextlib import contextmanager

import pytest
from click.testing import CliRunner

from coord.cli.root import root
from coord_client import digest_id
from tests.support.cluster.processes import ServedNode, initial_members

SUPER = "super:migrate"
SUPER_DIGEST = digest_id("super", "migrate")
CREDENTIALS = {"COORD_AUTH": f"digest:{SUPER}", "COORD_ZK_AUTH": f"digest:{SUPER}"}


def coord(*arguments, code=0, environment=CREDENTIALS):
    """Run a command in this process and check its exit code."""
    result = CliRunner().invoke(
        root, list(map(str, arguments)), env=environment, catch_exceptions=False
    )
    assert result.exit_code == code, result.output
    return result


class Target(ServedNode):
    """The only server of a new cluster."""

    @property
    def flags(self):
        return ["--id", "1", "--dir", str(self.directory), "--initial", initial_members([self])]

    @property
    def is_empty(self):
        return [
            path.name for path in self.directory.iterdir() if "lock" not in path.name.lower()
        ] == []

    def serve(self):
        environment = {"COORD_ZOOKEEPER_SUPER_DIGEST": SUPER_DIGEST}
        self.start(
            initial_members([self]), "--set", "tree.reap_interval_ms=100", environment=environment
        )
        self.wait_ready()


@pytest.fixture
def target(tmp_path):
    """A server that has not been started."""
    made = Target(1, tmp_path / "coord")
    yield made
    made.kill()


@contextmanager
def kazoo(hosts, **options):
    """A client that is the superuser."""
    from kazoo.client import KazooClient

    client = KazooClient(hosts, auth_data=[("digest", SUPER)], timeout=30, **options)
    client.start(timeout=30)
    try:
        yield client
    finally:
        client.stop()
        client.close()


def dump(client, top="/"):
    """Data, ACL and Stat of every znode, by path, except the list of servers."""
    found, level = {}, [top]
    while level:
        asked = [
            (
                path,
                client.get_async(path),
                client.get_acls_async(path),
                client.get_children_async(path),
            )
            for path in level
        ]
        level = []
        for path, value, acl, children in asked:
            found[path] = (value.get()[0], acl.get()[0], value.get()[1])
            level += [f"{path.rstrip('/')}/{name}" for name in children.get()]
    found.pop("/zookeeper/config", None)
    return found
