"""``coord du`` against an in-process server."""

from __future__ import annotations

import json

import pytest
from click.testing import CliRunner

from coord.cli.common import exits
from coord.cli.root import root
from coord.model.acl import ALL, Acl
from coord.testing import Cluster
from coord_client import sync


@pytest.fixture(scope="module")
def hosts():
    """Each subtree of /app is the largest by one measure."""
    with Cluster(1) as cluster, sync.connect(cluster.hosts, auth=[("digest", "ann:pw")]) as client:
        client.create("/app/big/value", bytes(50_000), make_parents=True)
        for name in "abcde":
            client.create(f"/app/many/{name}", make_parents=True)
        client.create("/app/gone", bytes(200_000))
        client.delete("/app/gone")
        client.create("/vault", bytes(900_000), acl=[Acl(ALL, "auth", "")])
        yield cluster.hosts


def du(hosts, *argv, code=0, **env):
    """Run the command and check its exit code."""
    runner = CliRunner(env={"COORD_HOSTS": hosts, **env})
    result = runner.invoke(root, ["du", *argv], catch_exceptions=False)
    assert result.exit_code == code, result.output
    return result


def counts(result):
    """(path, znodes) of each line of JSON."""
    return [(it["path"], it["znodes"]) for it in map(json.loads, result.stdout.splitlines())]


@pytest.mark.parametrize(
    ("sort", "first"),
    [("bytes", ("/app/big", 2)), ("count", ("/app/many", 6)), ("history", ("/app/gone", 0))],
)
def test_du_prints_the_total_and_then_the_largest_subtree_for_each_sort_key(hosts, sort, first):
    assert counts(du(hosts, "/app", "--json", "--top", "1", "--sort", sort)) == [("/app", 9), first]


def test_a_truncated_table_has_a_note_on_stderr(hosts):
    result = du(hosts, "/app", "--depth", "1", "--top", "2")
    header, total, big, _ = (line.split() for line in result.stdout.splitlines())
    assert header == ["size", "znodes", "history", "path"]
    assert (total[-1], big[:3], big[-1]) == ("/app", ["49.1", "KiB", "2"], "/app/big")
    assert "showing 2 of 3 subtrees" in result.stderr


def test_a_stale_read_prints_paths_relative_to_the_chroot(hosts):
    """A stale read uses no session."""
    result = du(f"{hosts}/app", "--json", "--top", "2", "--level", "stale")
    assert counts(result) == [("/", 9), ("/big", 2), ("/big/value", 1)]


def test_unreadable_subtrees_are_omitted_with_an_error(hosts):
    result = du(hosts, code=exits.REFUSED)
    assert "/app/big" in result.stdout
    assert "vault" not in result.output
    assert "leave out what you cannot read" in result.stderr
    assert counts(du(hosts, "--json", COORD_AUTH="digest:ann:pw"))[1] == ("/vault", 1)


def test_du_accepts_a_deleted_path_with_history_but_not_an_unknown_path(hosts):
    """The history of a deleted subtree still uses space."""
    assert counts(du(hosts, "/app/gone", "--json")) == [("/app/gone", 0)]
    assert "/app/typo does not exist" in du(hosts, "/app/typo", code=exits.NO_NODE).stderr
