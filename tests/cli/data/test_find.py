"""``coord find`` against an in-process server."""

from __future__ import annotations

import json

import pytest
from click.testing import CliRunner

from coord.cli.common import exits
from coord.cli.root import root
from coord.model.acl import ALL, Acl
from coord.node.admin import search
from coord.testing import Cluster
from coord_client import sync


@pytest.fixture(scope="module")
def hosts():
    """The text "db1" is in a path, a value and a protected value."""
    with Cluster(1) as cluster, sync.connect(cluster.hosts, auth=[("digest", "ann:pw")]) as client:
        client.create("/app/db1", make_parents=True)
        client.create("/app/url", b"app\n\x1b[2Jhost=DB1:5432")
        client.create("/vault", b"db1 password", acl=[Acl(ALL, "auth", "")])
        yield cluster.hosts


def find(hosts, *argv, code=0, **env):
    """Run the command and check its exit code."""
    runner = CliRunner(env={"COORD_HOSTS": hosts, **env})
    result = runner.invoke(root, ["find", *argv], catch_exceptions=False)
    assert result.exit_code == code, result.output
    return result


def test_each_match_is_one_line(hosts, monkeypatch):
    """Control characters are escaped, and all pages are read."""
    monkeypatch.setattr(search, "PAGE_WORK", 1)
    lines = ["/app/db1", r"/app/url: app\n\x1b[2Jhost=DB1:5432"]
    assert find(hosts, "db1", "/app").output.splitlines() == lines
    assert find(hosts, "db1", "/app", "--in", "paths").output.splitlines() == lines[:1]


def test_the_chroot_prefix_is_neither_searched_nor_printed(hosts):
    """The test uses a stale read, which needs no session."""
    result = find(f"{hosts}/app", "app", "--json", "--level", "stale")
    assert json.loads(result.stdout) == {"path": "/url", "excerpt": "app\n\x1b[2Jhost=DB1:5432"}


def test_unreadable_znodes_are_omitted_with_an_error(hosts):
    result = find(hosts, "password", code=exits.REFUSED)
    assert (result.stdout, result.stderr) == ("", "the search left out what you cannot read in /\n")
    assert find(hosts, "password", COORD_AUTH="digest:ann:pw").output == "/vault: db1 password\n"


def test_exit_codes(hosts):
    """As with grep, a search without a match fails and prints nothing."""
    assert find(hosts, "db2", "/app", code=exits.REFUSED).output == ""
    assert "/typo does not exist" in find(hosts, "db1", "/typo", code=exits.NO_NODE).stderr
    assert "1 to 256 characters" in find(hosts, "", code=exits.USAGE).stderr
    assert "UTF-8" in find(hosts, "\udcff", code=exits.USAGE).stderr
