"""``coord mirror`` does not take an unreadable znode for a deleted one."""

from __future__ import annotations

import subprocess
import sys
from pathlib import Path

import pytest

from coord.cli.common import exits
from coord.model.acl import ALL, OPEN, Acl
from coord_client import digest_id, sync
from tests.cli.mirror.running import once, read, write
from tests.support.polling import wait_until

PRIVATE = [Acl(ALL, "digest", digest_id("ops", "x"))]
FILES = {"site": b"1", "gone": b"2", "key": b"3", "tls/key": b"4", "vault/a/b": b"5"}


@pytest.fixture
def ops(coord_cluster, tmp_path, monkeypatch):
    """The owner of /m. It protects a file, a directory and an only child after a first pull."""
    monkeypatch.chdir(tmp_path)
    monkeypatch.setenv("COORD_HOSTS", coord_cluster.hosts)
    with sync.connect(coord_cluster.hosts, auth=[("digest", "ops:x")]) as client:
        for name, data in FILES.items():
            client.put(f"/m/{name}", data, make_parents=True)
        write("out", FILES)
        for path in ("/m/key", "/m/tls/key", "/m/vault"):
            client.set_acl(path, PRIVATE)
        yield client


def test_pull_keeps_unreadable_files_copies_the_rest_and_fails(ops):
    ops.delete("/m/gone")
    ops.set("/m/site", b"new")
    write("out", {"key.bak": b"0"})
    once("pull /m out --delete --dry-run", code=exits.REFUSED)

    done = once("pull /m out --delete --backup", "--reload", "touch reloaded", code=exits.REFUSED)

    assert "cannot read /m/key, /m/tls/key and /m/vault" in done.stderr
    kept = {name: FILES[name] for name in ("key", "tls/key", "vault/a/b")}
    assert read("out") == {**kept, "key.bak": b"0", "site": b"new", "site.bak": b"1"}
    assert Path("reloaded").exists()


def test_pull_to_a_new_host_fails_unless_the_unreadable_znodes_are_excluded(ops):
    once("pull /m new", code=exits.REFUSED)
    assert once("pull /m new --exclude key --exclude /vault").stderr == ""
    assert (read("new"), Path("new/tls").is_dir()) == ({"site": b"1", "gone": b"2"}, True)


def test_push_neither_overwrites_nor_deletes_an_unreadable_znode(ops):
    write("in", {"key": b"mine"})
    once("push in /m --delete", code=exits.REFUSED)
    assert {name: ops.get(f"/m/{name}").data for name in FILES} == FILES


@pytest.mark.integration
def test_a_running_pull_follows_znodes_that_are_deleted_or_become_readable(ops):
    command = [sys.executable, "-m", "coord", "mirror", "pull", "/m", "out", "--delete"]
    log = Path("log")
    with log.open("w") as file, subprocess.Popen(command, stdout=file, stderr=file) as pull:
        try:
            wait_until(lambda: "skipping /m/vault" in log.read_text())
            ops.set("/m/key", b"rotated")
            ops.set_acl("/m/key", OPEN)
            ops.delete("/m/vault", recursive=True)
            ops.set_acl("/m/gone", PRIVATE)
            ops.delete("/m/gone")
            wait_until(lambda: not Path("out/vault").exists() and not Path("out/gone").exists())
            wait_until(lambda: Path("out/key").read_bytes() == b"rotated")
        finally:
            pull.terminate()
    assert read("out") == {"site": b"1", "key": b"rotated", "tls/key": b"4"}
    assert log.read_text().count("skipping /m/tls/key") == 1
