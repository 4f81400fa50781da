"""``coord mirror`` against in-process servers."""

from __future__ import annotations

import asyncio
import contextlib
import json
import os
import shutil
import signal
import subprocess
import sys
from pathlib import Path

import pytest
from click.testing import CliRunner

from coord.cli.common import exits
from coord.cli.mirror.directory import Directory
from coord.cli.mirror.plan import Step, is_excluded
from coord.cli.root import root
from coord.model.acl import ADMIN, ALL, READ
from coord.model.limits import DATA_BYTES_MAX
from coord_client import Acl, CreateMode, digest_id, errors, sync
from tests.cli.mirror.running import once, read, write
from tests.support.polling import until


@pytest.fixture
def client(coord_cluster, tmp_path, monkeypatch):
    """A client. The fixture also sets COORD_HOSTS and an empty working directory."""
    monkeypatch.chdir(tmp_path)
    monkeypatch.setenv("COORD_HOSTS", coord_cluster.hosts)
    with sync.connect(coord_cluster.hosts) as client:
        yield client


@pytest.mark.slow
def test_push_and_pull_round_trip_the_files_and_reload_only_after_changes(client):
    files = {"a": b"\xff\r\n", "d/é x": b"2", "d/.empty": b""}
    write("in", files)
    for line in ("push in /deep/m --hidden", "pull /deep/m out"):
        planned = once(line, "--dry-run", "--json", "--reload", "exit 9").stdout.splitlines()
        done = once(line, "--reload", "echo x >> reloads").stdout.splitlines()
        assert done == [f"created {json.loads(each)['path']}" for each in planned]
        assert once(line, "--reload", "exit 9").stdout == ""
    assert (read("out"), Path("reloads").read_bytes()) == (files, b"x\nx\n")
    assert client.exists("/deep/m").czxid == client.exists("/deep/m/d/é x").czxid

    Path("out/a").chmod(0o750)
    client.set("/deep/m/a", b"new")
    with Path("out/a").open("rb") as reader:
        once("pull /deep/m out", "--reload", "exit 9", code=9)
        assert reader.read() == files["a"]
    assert (read("out")["a"], Path("out/a").stat().st_mode & 0o777) == (b"new", 0o750)


@pytest.mark.slow
def test_push_creates_hidden_entries_only_on_request(client):
    """A hidden file that already has a znode is kept up to date without the option."""
    write("in", {"a": b"1", ".git/config": b"token", "d/.env": b"password"})
    assert "not copied: .git and d/.env" in once("push in /m", code=1).stderr
    assert (client.children("/m"), client.children("/m/d")) == (["a", "d"], [])
    once("push in /m --exclude .*")
    once("push in /m --hidden --exclude .git")
    write("in", {"d/.env": b"new"})
    once("push in /m --exclude .git")
    assert (client.children("/m"), client.get("/m/d/.env").data) == (["a", "d"], b"new")


@pytest.mark.slow
def test_a_skipped_hidden_entry_neither_stops_a_push_nor_causes_a_deletion(client):
    """Git's pack files and an editor's swap file can exceed the size limit of a znode."""
    large = bytes(DATA_BYTES_MAX + 1)
    write("in", {"a": b"1", ".a.swp": large, ".git/pack": large, "d/.keep": b"", ".old": b""})
    for name in ("d", ".old", "gone"):
        client.create(f"/m/{name}", make_parents=True)

    said = once("push in /m --delete", code=1).stderr

    assert "not copied: .a.swp, .git and d/.keep" in said
    assert client.children("/m") == [".old", "a", "d"]


@pytest.mark.slow
def test_mirror_deletes_only_with_the_delete_option(client):
    """Ephemeral and reserved znodes stay, and a missing PATH does not empty DIR."""
    write("in", {"a": b"1", "d/b": b"2"})
    client.create("/old/x", make_parents=True)
    client.create("/live/e", mode=CreateMode.EPHEMERAL, make_parents=True)
    once("push in /")
    assert client.exists("/old/x")
    once("push in / --delete")
    assert client.children("/") == ["a", "d", "live", "zookeeper"]

    local = {"a/x": b"mine", "d": b"mine", "extra/y": b"mine"}
    write("out", local)
    assert "a is a directory; --delete" in once("pull / out", code=1).stderr
    once("pull /typo out --delete", code=4)
    once("pull /a out --delete", code=1)
    once("pull /d out")
    assert read("out") == local | {"b": b"2"}
    once("pull / out --delete")
    assert read("out") == {"a": b"1", "d/b": b"2", "live/e": b""}


@pytest.mark.slow
def test_size_and_name_limits_are_checked_before_any_write(client):
    """Every offending file is named. A large valid push is split into several transactions."""
    write("bad", {"a": b"1", "y\n": b"", "z": bytes(DATA_BYTES_MAX + 1)})
    message = once("push bad /m", code=1).stderr
    assert "z exceeds" in message
    assert "y\\n" in message
    assert client.exists("/m") is None
    write("in", {"z": bytes(DATA_BYTES_MAX)} | {str(n): bytes(900) for n in range(1_010)})
    once("push in /m")
    assert (len(client.children("/m")), len(client.get("/m/z").data)) == (1_011, DATA_BYTES_MAX)
    client.create("/long/" + "n" * 256, make_parents=True)
    assert "exceeds 255" in once("pull /long out", code=1).stderr
    assert not Path("out").exists()


def test_symlinks_are_not_followed_outside_the_directory(client):
    write(".", {"outside/s": b"private", "dir/a": b"1"})
    for name, target in {"alias": "a", "file": "../outside/s", "sub": "../outside"}.items():
        Path("dir", name).symlink_to(target)
    os.mkfifo("dir/pipe")
    assert "skipping file" in once("push dir /m").stderr
    assert client.children("/m") == ["a", "alias"]
    client.create("/m/file", b"2")
    client.create("/m/sub/s", b"3", make_parents=True)
    assert once("push dir /m --delete").stdout == ""
    once("pull /m dir", code=1)
    with pytest.raises(OSError):
        Directory(Path("dir")).apply(Step("update", "/sub/s", b""))
    with pytest.raises(errors.BadArgumentsError):
        Directory(Path("dir")).apply(Step("delete", "/../outside/s"))
    once("pull /m dir --delete")
    assert read("dir") == {"a": b"1", "alias": b"1", "file": b"2", "sub/s": b"3"}
    assert read("outside") == {"s": b"private"}


@pytest.mark.integration
def test_continuous_mirror_survives_an_outage(client, coord_cluster):
    """The reload command sees the files of a complete pass."""

    def wait_reloaded(data):
        asyncio.run(until(lambda: Path("loaded").exists() and Path("loaded").read_bytes() == data))

    write("in", {"a": b"1"})
    pull = ["pull", "/m", "out", "--reload", "cat out/* > loaded"]
    with contextlib.ExitStack() as stack:
        for arguments in (pull, ["push", "in", "/m"]):
            command = [sys.executable, "-m", "coord", "mirror", *arguments, "--delete"]
            stack.callback(stack.enter_context(subprocess.Popen(command)).terminate)
        wait_reloaded(b"1")
        coord_cluster.kill_all()
        Path("in/a").unlink()
        write("in", {"b": b"2", "c": b"3"})
        coord_cluster.heal()
        coord_cluster.expire_all()
        wait_reloaded(b"23")
    assert read("out") == read("in")


@pytest.mark.slow
@pytest.mark.parametrize("perms", [ALL, ALL & ~ADMIN])
def test_push_inherits_the_acl(client, coord_cluster, perms):
    """Without ADMIN the password hashes are hidden, and the server makes the copy."""
    acl = [Acl(ALL, "digest", digest_id("ops", "x")), Acl(perms, "digest", digest_id("app", "y"))]
    client.add_auth("digest", "ops:x")
    client.create("/top", acl=acl[:1])
    client.create("/top/safe", acl=acl)
    write(".", {"in/a": b"1", "in/d/b": b"2", "in/d/c": b"3", "auth": b"digest:app:y"})
    Path("auth").chmod(0o600)
    line = f"push in /m --auth-file auth --hosts {coord_cluster.hosts}/top/safe/new"
    once(line)
    paths = [f"/top/safe/new{name}" for name in ("", "/m", "/m/a", "/m/d", "/m/d/b", "/m/d/c")]
    assert [list(client.get_acl(path)[0]) for path in paths] == [acl] * 6
    assert len({client.exists(path).czxid for path in paths[1:]}) == 1

    wider = [*acl, Acl(READ, "world", "anyone")]
    client.set_acl("/top/safe/new/m/d", wider)
    write("in", {"a": b"4", "d/e": b"5", "f": b"6"})
    once(line)
    assert client.get("/top/safe/new/m/a").data == b"4"
    assert list(client.get_acl("/top/safe/new/m/d/e")[0]) == wider
    assert list(client.get_acl("/top/safe/new/m/f")[0]) == acl


@pytest.mark.integration
def test_continuous_mirror_starts_without_a_cluster(client, coord_cluster):
    """With --once, the command fails instead of retrying."""
    client.create("/m/a", b"1", make_parents=True)
    coord_cluster.kill_all()
    once("pull /m out --timeout 0.1", code=exits.UNAVAILABLE)
    command = [sys.executable, "-m", "coord", "mirror", "pull", "/m", "out", "--timeout", "0.2"]
    with subprocess.Popen(command, stderr=subprocess.PIPE, text=True) as process:
        try:
            assert any("(retrying)" in line for line in process.stderr)
            coord_cluster.heal()
            asyncio.run(until(Path("out/a").exists))
        finally:
            process.terminate()
    assert read("out") == {"a": b"1"}


def update_volume(folder, version, files):
    """Change a ConfigMap volume in the order that the kubelet does."""
    top = Path(folder)
    old = list(top.glob("..2*"))
    write(top / version, files)
    (top / "..data_tmp").symlink_to(version)
    (top / "..data_tmp").replace(top / "..data")
    for name in {each.split("/")[0] for each in files}:
        if not (top / name).is_symlink():
            (top / name).symlink_to(f"..data/{name}")
    for each in old:
        shutil.rmtree(each)


def test_push_copies_the_files_of_a_kubernetes_volume(client):
    """The kubelet's internal entries and stale links are skipped, also in a nested volume."""
    update_volume("in", "..2030_1", {"a": b"1", "sites/b": b"2", "old": b"3"})
    update_volume("in/secret", "..2030_1", {"key": b"4"})
    once("push in /m")
    update_volume("in", "..2030_2", {"a": b"5", "sites/b": b"2"})
    assert once("push in /m --delete").output.split() == ["updated", "/m/a", "deleted", "/m/old"]
    once("pull /m out")
    assert read("out") == {"a": b"5", "sites/b": b"2", "secret/key": b"4"}


def test_a_volume_that_changes_during_a_scan_is_read_again(tmp_path, monkeypatch):
    """The old version may already have lost files, which --delete would then remove."""
    update_volume(tmp_path, "..2030_1", {"a": b"1", "b": b"1"})
    listdir, calls = os.listdir, []

    def list_during_update(fd):
        calls.append(fd)
        if len(calls) == 2:
            update_volume(tmp_path, "..2030_2", {"a": b"2", "b": b"2"})
        return listdir(fd)

    monkeypatch.setattr(os, "listdir", list_during_update)
    files = Directory(tmp_path).scan_source()
    assert (files["/a"], files["/b"], len(files)) == (b"2", b"2", 3)


@pytest.mark.parametrize(
    ("pattern", "excluded", "included"),
    [
        ("*.swp", "/a.swp /d/.b.swp /x.swp/y", "/ /a.swpx"),
        (".git/", "/.git /d/.git/HEAD", "/.gitignore"),
        ("/local", "/local /local/a", "/d/local"),
        ("d/*.key", "/d/a.key", "/d /d/e/a.key /e/d/a.key"),
        ("./d/**/a", "/d/a /d/e/f/a", "/a /d/e"),
    ],
)
def test_exclude_patterns_match_as_in_gitignore(pattern, excluded, included):
    names = f"{excluded} {included}".split()
    assert [name for name in names if is_excluded(name, [pattern])] == excluded.split()


def test_excluded_entries_are_neither_copied_nor_deleted(client):
    """A directory that contains an excluded entry is not deleted either."""
    write("in", {"a": b"1", "big.tmp": bytes(DATA_BYTES_MAX + 1)})
    client.create("/m/d/theirs.tmp", b"2", make_parents=True)
    once("push in /m --delete --exclude *.tmp")
    assert (client.children("/m"), client.children("/m/d")) == (["a", "d"], ["theirs.tmp"])
    write("out", {"e/mine.tmp": b"3", "e/other": b"4"})
    once("pull /m out --delete --exclude *.tmp")
    assert read("out") == {"a": b"1", "e/mine.tmp": b"3"}
    once("push in /m --exclude /", code=2)
    once("push in /m --exclude * --exclude !*.conf", code=2)


def test_pull_in_place_with_backups(client):
    """--delete spares the backups, and a backup never overwrites a copied file."""
    client.create("/m/a", b"new", make_parents=True)
    write("out", {"a": b"previous"})
    Path("link").hardlink_to("out/a")
    for _ in range(2):
        once(f"pull /m out --in-place --backup --delete --owner {os.getuid()}")
    assert read("out") == {"a": b"new", "a.bak": b"previous"}
    assert Path("link").read_bytes() == b"new"
    client.create("/m/a.bak")
    once("pull /m out --backup", code=exits.of_error(errors.BadArgumentsError("")))


@pytest.mark.integration
def test_sighup_triggers_a_pull_that_restores_a_locally_edited_file(client):
    client.create("/m/a", b"1", make_parents=True)
    command = [sys.executable, "-m", "coord", "mirror", "pull", "/m", "out"]
    with subprocess.Popen(command, stdout=subprocess.PIPE, text=True) as process:
        try:
            assert "created out/a\n" in process.stdout
            Path("out/a").write_text("edited")
            process.send_signal(signal.SIGHUP)
            assert "updated out/a\n" in process.stdout
        finally:
            process.terminate()
    assert read("out") == {"a": b"1"}


@pytest.mark.slow
def test_a_full_path_in_exclude_is_refused_before_anything_is_deleted(client, monkeypatch):
    """Such a pattern matches nothing, so --delete would remove what it is meant to protect."""
    write("dir", {"notes": b"1"})
    client.create("/m/prod", b"2", make_parents=True)
    monkeypatch.setenv("HOME", str(Path.cwd()))
    full, detour = str(Path("dir").absolute()), f"../{Path.cwd().name}/dir"
    Path("link").symlink_to(".")
    for line, last, name in (("push dir", "/m", "prod"), ("pull /m", full, "notes")):
        for prefix in ("/m", "m", "dir", "./dir", "~/dir", full, detour, "link/dir"):
            refused = once(line, last, "--delete", f"--exclude={prefix}/{name}", code=exits.REFUSED)
            assert f"write /{name}," in refused.stderr
    assert (read("dir"), client.children("/m")) == ({"notes": b"1"}, ["prod"])


@pytest.mark.slow
def test_a_pattern_may_repeat_the_name_of_the_root(client):
    write("in", {"a": b"1", "b": b"2", "m/a": b"3"})

    assert once("push in /m --exclude /m/a --exclude /./m/b").stderr == ""
    assert sorted(client.children("/m")) == ["a", "b"]
    assert "matches nothing" in once("push in /m --exclude /m/absent").stderr


@pytest.mark.slow
def test_an_unmatched_pattern_for_a_same_named_subdirectory_blocks_only_deletions(client):
    write("app", {"a.conf": b"1", "app/main": b"2"})

    once("push app /m --exclude app/*.conf")
    Path("app/a.conf").unlink()
    once("push app /m --exclude app/*.conf --delete", code=exits.REFUSED)
    assert client.exists("/m/a.conf")


@pytest.mark.slow
def test_a_destination_may_end_with_a_slash(client):
    write(".", {"in/a": b"1", "out/prod": b"2"})
    client.create("/m/prod", make_parents=True)

    for line in ("push in /m/ --delete", "pull /m out/ --delete"):
        assert once(line).stderr == ""
    assert read("out") == {"a": b"1"}


@pytest.mark.slow
def test_pushing_an_empty_directory_warns_with_an_undo_that_works(client):
    Path("in/folder").mkdir(parents=True)
    client.create("/m/d/a", b"1", make_parents=True)
    assert once("push in /m").stderr == ""

    undo = once("push in /m --delete").stderr.partition("run: coord ")[2]
    assert not client.exists("/m/d")
    assert once("push in /m --delete").stderr == ""

    assert CliRunner().invoke(root, f"{undo} --yes").exit_code == 0
    once("pull /m out")
    assert read("out") == {"d/a": b"1"}
