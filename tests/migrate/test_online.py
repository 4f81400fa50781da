"""An online import preserves versions or reports them, and ``--verify`` counts the differences."""

from __future__ import annotations

import errno
import json
import sqlite3
from itertools import pairwise
from types import SimpleNamespace

import pytest

from coord.cli.common import exits
from coord.cli.common.progress import Progress
from coord.cli.migrate import shared
from coord.migrate import wire
from coord.migrate.staging import Staging
from coord.model import requests as rq
from coord.model.acl import ADMIN, ALL, OPEN, READ, WRITE, Acl
from coord.testing import Cluster
from coord_client import sync
from tests.migrate.conftest import coord

pytestmark = pytest.mark.integration

LIMITS = "/zookeeper/quota/app/zookeeper_limits"
READ_ONLY = (Acl(READ, "world", "anyone"),)
NO_WRITE = (Acl(ALL & ~WRITE, "world", "anyone"),)


class Move:
    """Clients of both clusters, and the command that moves /app."""

    def __init__(self, source, target, hosts):
        self.source, self.target = source, target
        self.subtree, self._hosts = "/app", hosts

    def run(self, *flags, code=0):
        old, new = self._hosts
        command = ["import", "zookeeper", old + self.subtree, "--online", "--hosts", new]
        return coord(*command, *flags, code=code, environment={})

    def make(self, path, data=b"v", version=0, acl_version=0, acl=OPEN):
        self.source.create(path, data, make_parents=True)
        for done in range(0, version, 500):
            txn = self.source.transaction()
            for _ in range(min(500, version - done)):
                txn.set(path, data if len(data) < 100 else b"")
            txn.commit()
        if len(data) >= 100:
            self.source.set(path, data)
        for _ in range(acl_version):
            self.source.set_acl(path, acl)


@pytest.fixture
def move():
    with (
        Cluster(1) as old,
        Cluster(1) as new,
        sync.connect(old.hosts) as source,
        sync.connect(new.hosts) as target,
    ):
        yield Move(source, target, (old.hosts, new.hosts))


def state(client, path):
    node = client.get(path)
    return node.data, node.stat.version, node.stat.aversion, client.get_acl(path)[0]


def test_an_online_import_preserves_data_versions_and_acl_versions(move):
    """Kafka generates broker ids from a version, so a reset version would repeat an id."""
    versions = {f"/app/v{it}": it for it in (0, 1, 2, 3, 800, 801, 802, 1_700)}
    for path, version in versions.items():
        move.make(path, version=version, acl_version=version % 3)
    move.make("/app/large", bytes(900_000), version=5)

    assert json.loads(move.run("--json").stdout)["versions_not_kept"] == []
    for path in ("/app", "/app/large", *versions):
        assert state(move.target, path) == state(move.source, path)
    assert "differences: 0" in move.run("--verify").stdout


def test_versions_that_cannot_be_preserved_are_reported_and_counted(move):
    """The data of those znodes is still copied."""
    move.make("/app/busy", version=11)
    move.make("/app/kept", version=10)
    move.make("/app/sealed", version=3, acl_version=1, acl=READ_ONLY)

    done = move.run("--max-version", 10)

    assert "/app/busy has version 0 instead of 11: it needs 11 writes" in done.stderr
    assert "/app/sealed has version 0 instead of 3: it needs the WRITE" in done.stderr
    assert "/app/sealed has ACL version 0 instead of 1: it needs the ADMIN" in done.stderr
    assert "versions not kept: 3" in done.stdout
    assert move.run("--verify", code=1).stdout.splitlines() == [
        "/app/busy: different version",
        "/app/sealed: different version, aversion",
        "znodes compared: 7; differences: 2, of which in versions: 2",
    ]


@pytest.mark.parametrize("version", [0, 1, 4])
def test_an_existing_subtree_root_gets_the_versions_of_the_source(move, version):
    """Its new ACL would forbid the writes that raise its version."""
    move.make("/app", b"v" if version else b"", version, acl_version=2, acl=NO_WRITE)
    move.target.create("/app", b"")

    move.run()

    assert state(move.target, "/app") == state(move.source, "/app")


def test_an_existing_subtree_root_that_ends_with_a_higher_version_is_reported(move):
    """Writing its data raises a version that cannot be lowered again."""
    move.make("/app")
    move.target.create("/app", b"")

    assert "/app has version 1 instead of 0: the path existed" in move.run().stderr


def test_a_target_with_data_is_refused(move):
    """Otherwise a second import would raise the versions again."""
    move.make("/app/a", version=3)
    move.run()

    refusal = move.run(code=1).stderr

    assert refusal == "coord: the target holds data at /app; nothing was written\n"
    assert state(move.target, "/app/a") == state(move.source, "/app/a")


@pytest.mark.parametrize("operation", [rq.CREATE, rq.MULTI])
@pytest.mark.parametrize("has_top", [False, True])
def test_an_interrupted_import_can_be_repeated(move, monkeypatch, operation, has_top):
    """The partial copy must be deleted even with replies outstanding, or the next import would
    fail.
    """
    move.make("/app", version=5)
    move.make("/app/a/b", version=5)
    if has_top:
        move.target.create("/app", b"")
    call = wire.Connection.call

    def interrupted(connection, requests):
        if requests[0][0] == operation:
            monkeypatch.setattr(wire.Connection, "call", call)
            list(call(connection, requests))
            raise KeyboardInterrupt
        return call(connection, requests)

    monkeypatch.setattr(wire.Connection, "call", interrupted)
    move.run(code=130)
    move.run()

    assert "differences: 0" in move.run("--verify").stdout


def interrupt(monkeypatch, is_due):
    """Press Ctrl-C once, after the first requests for which ``is_due`` have been applied."""
    call = wire.Connection.call

    def interrupted(connection, requests):
        replies = list(call(connection, requests))
        if is_due(*requests[0]):
            monkeypatch.setattr(wire.Connection, "call", call)
            raise KeyboardInterrupt
        return iter(replies)

    monkeypatch.setattr(wire.Connection, "call", interrupted)


def test_a_quota_is_set_before_the_acl_of_an_existing_subtree_root(move):
    """Setting a quota needs the ADMIN permission, which that ACL may withhold."""
    move.make("/app/a")
    move.source.create(LIMITS, b"count=9", make_parents=True)
    move.source.set_acl("/app", READ_ONLY)
    move.target.create("/app", b"")

    move.run()

    assert move.target.get(LIMITS).data == b"count=9"
    assert state(move.target, "/app") == state(move.source, "/app")


def test_a_failed_import_restores_the_data_and_acl_of_an_existing_subtree_root(move, monkeypatch):
    """If the source's ACL stayed on the root, it would forbid deleting the rest of the copy."""
    move.make("/app/a")
    move.source.set("/app", b"v")
    move.source.set_acl("/app", (Acl(READ | ADMIN, "world", "anyone"),))
    move.target.create("/app", b"")
    interrupt(monkeypatch, lambda operation, _: operation == rq.SET_ACL)

    assert "part of the copy" not in move.run(code=130).stderr

    assert (move.target.get("/app").data, move.target.get_acl("/app")[0]) == (b"", OPEN)
    assert move.target.exists("/app/a") is None


def test_a_failed_import_keeps_data_that_another_client_wrote_to_the_subtree_root(
    move, monkeypatch
):
    move.make("/app/a")
    move.source.set_acl("/app", OPEN)
    move.target.create("/app", b"")

    def is_due(operation, _):
        return operation == rq.SET_ACL and move.target.set("/app", b"theirs")

    interrupt(monkeypatch, is_due)
    move.run(code=130)

    assert move.target.get("/app").data == b"theirs"


def test_the_copy_is_deleted_when_the_staging_table_fails(move, monkeypatch):
    """A copy that stayed on the target would make the next import fail."""
    move.make("/app/a")
    by_path = Staging.by_path

    def failing(staging, **options):
        if move.target.exists("/app/a"):
            raise sqlite3.OperationalError("database or disk is full")
        return by_path(staging, **options)

    monkeypatch.setattr(Staging, "by_path", failing)

    assert "disk is full" in move.run(code=exits.STORAGE).stderr
    assert move.target.exists("/app") is None


def test_a_failed_import_deletes_a_large_copy_even_if_the_terminal_has_closed(move, monkeypatch):
    """Printing the progress of the deletes fails too, which must not stop the cleanup."""
    move.make("/app")
    for first in range(0, 3_000, 500):
        txn = move.source.transaction()
        for number in range(first, first + 500):
            txn.create(f"/app/{number}", b"")
        txn.commit()

    def progress(_reporter, stage, count):
        if (stage, count) == ("znodes created", 3_000) or "deleted" in stage:
            raise OSError(errno.EIO, "Input/output error")

    monkeypatch.setattr(Progress, "progress", progress)

    with pytest.raises(OSError, match="Input/output error"):
        move.run()
    assert move.target.exists("/app") is None


def test_a_failed_import_does_not_report_a_shared_ancestor_as_left_over(move, monkeypatch):
    """The operator would otherwise delete the ancestor, with the other application's znodes."""
    move.make("/app/one/a", version=3)
    move.subtree = "/app/one"
    interrupt(monkeypatch, lambda kind, _: kind == rq.MULTI and move.target.create("/app/two", b""))

    assert "part of the copy" not in move.run(code=130).stderr

    assert move.target.exists("/app/one") is None
    assert move.target.exists("/app/two")


def test_an_import_keeps_its_session_alive_during_long_scans(move, monkeypatch):
    """Searching a large tree for versions to raise can take longer than the session timeout."""
    for number in range(40):
        move.make(f"/app/n{number}")
    now_s, sent_s = [0], []
    by_path, call = Staging.by_path, wire.Connection.call

    def slowly(staging, **options):
        for znode in by_path(staging, **options):
            now_s[0] += 1
            yield znode

    def recorded(connection, requests):
        sent_s.append(now_s[0])
        return call(connection, requests)

    monkeypatch.setattr(wire, "time", SimpleNamespace(monotonic=lambda: now_s[0]))
    monkeypatch.setattr(wire.Connection, "call", recorded)
    monkeypatch.setattr(shared, "digest_requirements", lambda _: ())
    monkeypatch.setattr(Staging, "by_path", slowly)
    move.run()

    assert max(after - before for before, after in pairwise(sent_s)) < 10
