"""``coord set-aside`` and ``coord restore --replace``: repeated, interrupted and misdirected."""

from __future__ import annotations

import errno
import itertools
import json
import os
import shutil
from dataclasses import replace
from pathlib import Path
from unittest.mock import Mock

import pytest
from click.testing import CliRunner

from coord.cli.root import root
from coord.model import commands
from coord.model.acl import OPEN
from coord.model.errors import ForeignDataError
from coord.model.requests import Create
from coord.model.znode import CreateMode
from coord.raft.types import EntryKind, LogSlice, Member, Membership
from coord.store.datadir import former_cluster
from coord.store.datadir.lock import DirectoryLock
from coord.store.engine import file_system
from coord.store.log.raft_log import LogWrite
from tests.support.store.store_fixtures import (
    CLUSTER,
    DirectoryMachine,
    bootstrapped,
    catch_up,
    grow,
    take,
)
from tests.support.store.subtree import subtree


@pytest.fixture
def data(tmp_path):
    """A stopped server's directory, as it looks on a volume of its own."""
    machine = DirectoryMachine(tmp_path / "data")
    store = bootstrapped(machine)
    grow(store, 20)
    take(machine, store)
    grow(store, 5)
    store.close(clean=True)
    (machine.directory / "lost+found").mkdir()
    (machine.directory / "audit.log").touch()
    (machine.directory / "revoked.pem").write_text("lists\n")
    return machine.directory


def coord(*words, code=0):
    done = CliRunner().invoke(root, [str(word) for word in words])
    assert done.exit_code == code, done.output
    return done


def in_place(directory):
    return "restore", directory, "--dir", directory, "--replace"


def set_aside(directory):
    return "set-aside", "--dir", directory


def znodes(directory, *, create=""):
    """What a server finds there, after it has created the znode ``create``."""
    store = DirectoryMachine(directory).open()
    if create:
        index, stamp = store.log.last_index() + 1, commands.STAMP.pack(1, 1)
        write = Create(create, b"", OPEN, CreateMode.PERSISTENT, 0)
        payloads = [
            stamp + commands.open_session(10_000, b"", "10.0.0.1:1", "test"),
            stamp + commands.encode_write(write, index, 1, 1, 0, None),
        ]
        store.log.write([LogWrite([LogSlice(index, 1, EntryKind.NORMAL, payloads)])])
    catch_up(store)
    found = {path: value for path, value, *_ in subtree(store.reader(), "/")}
    store.close(clean=True)
    return {path: value for path, value in found.items() if not path.startswith("/zookeeper")}


def names(directory):
    return {path.name for path in directory.iterdir()}


@pytest.mark.slow
def test_set_aside_moves_only_the_servers_data_which_can_then_be_restored(data):
    before, inode = znodes(data), data.stat().st_ino

    said = json.loads(coord(*set_aside(data), "--json").stdout)

    assert names(data) == {"audit.log", "lock", "lost+found", "quarantine", "revoked.pem"}
    assert data.stat().st_ino == inode, "a mount point cannot be renamed"
    assert said["quarantine_bytes"] > 0
    assert "holds no data" in coord(*set_aside(data)).output
    assert said["quarantine"] in coord("verify", data, code=2).output
    assert said["quarantine"] in coord(*in_place(data), code=74).output
    coord("restore", said["quarantine"], "--dir", data, "--replace")
    assert znodes(data) == before


def test_restore_in_place_refuses_a_directory_that_was_restarted_empty(data):
    """After ``set-aside`` on the wrong host, the restore would otherwise make an empty cluster."""
    coord(*set_aside(data))
    DirectoryMachine(data).open().close(clean=True)
    assert str(data / "quarantine" / "1") in coord(*in_place(data), code=74).output


@pytest.mark.slow
def test_each_restore_in_place_takes_the_newest_data(data):
    for number in 1, 2, 3:
        newest = znodes(data, create=f"/write-{number}")
        assert f"/write-{number}" in newest
        said = json.loads(coord(*in_place(data), "--json").stdout)
        assert znodes(data) == newest
        assert said["quarantine"] == str(data / "quarantine" / str(number))
        coord("verify", said["quarantine"])
    assert (data / "revoked.pem").read_text() == "lists\n"


@pytest.mark.slow
def test_restore_accepts_a_snapshot_inside_the_directory_that_it_replaces(data):
    (snapshot,) = data.glob("snapshots/*.snapshot")
    coord("restore", snapshot, "--dir", data, "--replace")
    assert znodes(data)


@pytest.mark.slow
def test_restore_treats_a_directory_with_only_quarantined_data_as_empty(data, tmp_path):
    backup = shutil.copy(next(data.glob("snapshots/*.snapshot")), tmp_path)
    (data / "audit.log").unlink()
    coord(*set_aside(data))
    coord("restore", backup, "--dir", data)
    assert znodes(data)


@pytest.mark.slow
@pytest.mark.parametrize("is_restore", [False, True])
def test_the_next_command_removes_what_a_killed_restore_was_building(data, tmp_path, is_restore):
    new = tmp_path / "new"
    (new / "unfinished.new" / "waiting").mkdir(parents=True)
    (new / "lock").touch()
    coord(*(("restore", data, "--dir", new) if is_restore else set_aside(new)))
    assert "unfinished.new" not in names(new)


@pytest.mark.slow
def test_a_repeated_restore_keeps_the_original_former_cluster_and_session_wait(data):
    coord(*in_place(data), "--session-wait", "90")
    coord(*in_place(data))
    former = former_cluster.read(data)
    assert (former.cluster, former.session_wait_ms) == (CLUSTER.hex(), 90_000)


@pytest.mark.slow
def test_repeating_a_restore_does_not_confirm_it(data, tmp_path):
    """A start script may restore the backup again and again."""
    backup = shutil.copy(next(data.glob("snapshots/*.snapshot")), tmp_path)
    assert "warning" not in coord("restore", backup, "--dir", data, "--replace").output
    former_cluster.write(data, replace(former_cluster.read(data), seen_running=(2, 3)))

    for source, target in (backup, data), (data, data), (data, tmp_path / "new"):
        said = coord("restore", source, "--dir", target, "--replace").stderr
        assert said.count("warning") == said.count("not serve by itself") == 1
        assert former_cluster.read(target).seen_running == (2, 3)

    assert "warning" not in coord(*in_place(data), "--confirm").output
    assert former_cluster.read(data).seen_running == ()


@pytest.mark.slow
def test_confirming_on_an_intact_member_warns(data):
    """On the wrong host, --confirm would otherwise silently create a third cluster."""
    done = coord(*in_place(data), "--confirm")

    assert "warning: there was nothing to confirm" in done.stderr
    assert "stop all servers" in done.stdout.partition("only if the restore is")[2]


@pytest.mark.slow
def test_a_restore_over_another_cluster_warns_and_records_that_clusters_peers(data, tmp_path):
    other, peers = DirectoryMachine(tmp_path / "other"), {1: "x:2281", 2: "y:2281"}
    store = other.open()
    members = (Member(n, store.log.identity.incarnation, peer=it) for n, it in peers.items())
    store.bootstrap(b"a second cluster", Membership(tuple(members)))
    store.close(clean=True)

    said = coord("restore", data, "--dir", other.directory, "--replace", "--id", 2, "--json").stderr

    assert f"belonged to cluster {b'a second cluster'.hex()}" in said
    assert "repeat the command with --id 1" in said
    assert former_cluster.read(other.directory).peers == peers


@pytest.mark.slow
def test_correcting_the_id_of_a_restore_gives_no_warning(data, tmp_path):
    backup = shutil.copy(next(data.glob("snapshots/*.snapshot")), tmp_path)
    command = ("restore", backup, "--dir", data, "--replace")
    assert "stop all servers of the old cluster" in coord(*command).stdout
    assert "warning" not in coord(*command, "--id", 2).stderr
    assert "repeat the command with --id 2" in coord(*command).stderr


@pytest.mark.slow
def test_a_backup_replaces_a_damaged_log(data):
    (data / "log" / "data.mdb").write_bytes(b"damage" * 4_096)
    coord("restore", next(data.glob("snapshots/*.snapshot")), "--dir", data, "--replace")
    assert znodes(data)


@pytest.mark.slow
def test_a_restore_does_not_make_the_data_look_newer(data):
    before = json.loads(coord("verify", data, "--json").stdout)
    coord(*in_place(data))
    after = json.loads(coord("verify", data, "--json").stdout)
    assert after["tree"]["last_write_ms"] == before["tree"]["last_write_ms"] > 0
    assert (before["unused_restore_of"], after["unused_restore_of"]) == (None, CLUSTER.hex())


@pytest.mark.slow
def test_an_expiry_does_not_make_the_data_look_newer(data):
    store = DirectoryMachine(data).open()
    index, early, late = (
        store.log.last_index() + 1,
        *(commands.STAMP.pack(n, n) for n in (7, 10**9)),
    )
    writes = [
        Create("/ttl", b"", OPEN, CreateMode.PERSISTENT_TTL, 1),
        Create("/lock", b"", OPEN, CreateMode.EPHEMERAL, 0),
    ]
    payloads = [
        early + commands.open_session(10_000, b"", "10.0.0.1:1", "test"),
        *(
            early + commands.encode_write(it, index, 1, n, 0, None)
            for n, it in enumerate(writes, 1)
        ),
        late + commands.expire_session(index, 1, {}),
        late + commands.reap_node("/ttl", index + 1, index + 1),
    ]
    store.log.write([LogWrite([LogSlice(index, 1, EntryKind.NORMAL, payloads)])])
    store.close(clean=True)

    assert not {"/ttl", "/lock"} & znodes(data).keys()
    assert json.loads(coord("verify", data, "--json").stdout)["tree"]["last_write_ms"] == 7


@pytest.fixture
def mount(tmp_path, monkeypatch):
    """Lists a directory as a bind mount of the root's device."""

    def add(path):
        path.mkdir(exist_ok=True)
        table = tmp_path / "mountinfo"
        table.write_text("".join(f"1 1 8:1 / {it} rw - ext4 /dev/a rw\n" for it in ("/", path)))
        monkeypatch.setattr(file_system, "MOUNTS", table)

    return add


@pytest.mark.slow
@pytest.mark.parametrize("part", ["log", "tree-1", "snapshots", "quarantine"])
def test_a_subdirectory_on_another_mount_is_refused_before_anything_moves(data, mount, part):
    """Otherwise the move would fail halfway, and the server would refuse its intact data."""
    before = znodes(data)
    mount(data / part)
    for command in set_aside, in_place:
        assert f"{part}: is on another mount" in coord(*command(data), code=74).output
    assert znodes(data) == before


@pytest.mark.slow
def test_a_rename_that_fails_within_a_mount_is_undone(data, monkeypatch):
    before, rename = znodes(data), Path.rename

    def as_on_overlayfs(path, target):
        if path == data / "snapshots":
            raise OSError(errno.EXDEV, "cross-device link")
        return rename(path, target)

    monkeypatch.setattr(Path, "rename", as_on_overlayfs)
    for command in set_aside, in_place:
        assert "snapshots: cannot be renamed" in coord(*command(data), code=74).output
        assert znodes(data) == before


@pytest.mark.slow
def test_a_move_that_an_older_release_could_not_finish_is_undone(data, mount):
    before = znodes(data)
    mount(data / "snapshots")
    (data / "unfinished" / "waiting").mkdir(parents=True)
    (data / "log").rename(data / "unfinished" / "log")
    assert "stays in place" in coord(*set_aside(data), code=74).output
    assert znodes(data) == before


def test_a_quarantine_on_another_subvolume_is_refused(data, monkeypatch):
    (data / "quarantine").mkdir()
    stat = Path.stat

    def as_on_btrfs(path, **options):
        found = stat(path, **options)
        return Mock(st_mode=found.st_mode, st_dev=-1) if path.name == "quarantine" else found

    monkeypatch.setattr(Path, "stat", as_on_btrfs)
    assert "another subvolume" in coord(*set_aside(data), code=74).output
    assert "log" in names(data)


@pytest.mark.slow
def test_repair_refuses_to_move_a_snapshot_to_another_mount(data, mount):
    mount(data / "snapshots")
    next(data.glob("snapshots/*.snapshot")).write_bytes(b"damage")
    assert "snapshots: is on another mount" in coord("repair", "--dir", data, code=74).output
    assert "quarantine" not in names(data)


@pytest.mark.slow
def test_set_aside_moves_an_absolute_symlink_but_refuses_a_relative_one(data, tmp_path, mount):
    """After the move, the relative link would no longer point to the data."""
    before = znodes(data)
    mount(data)
    disk = (data / "log").rename(tmp_path / "disk")
    (data / "log").symlink_to("../disk")
    assert "symbolic link" in coord(*set_aside(data), code=74).output
    (data / "log").unlink()
    (data / "log").symlink_to(disk)
    coord(*set_aside(data))
    assert znodes(data / "quarantine" / "1") == before


@pytest.mark.slow
def test_a_failed_restore_leaves_the_existing_data_in_place(data, tmp_path):
    before = znodes(data)
    (tmp_path / "bad").write_bytes(b"no backup")
    coord("restore", tmp_path / "bad", "--dir", data, "--replace", code=74)
    coord(*in_place(data), "--revision-floor", 1, code=78)
    assert not names(data) & {"quarantine", "unfinished", "unfinished.new"}
    assert znodes(data) == before


def test_set_aside_on_a_full_disk_leaves_the_data_in_place(data, monkeypatch):
    before = znodes(data)
    with monkeypatch.context() as patch:
        patch.setattr(Path, "mkdir", Mock(side_effect=OSError(errno.ENOSPC, "No space")))
        assert "enlarge the disk" in coord(*set_aside(data), code=74).output
    assert znodes(data) == before


@pytest.mark.parametrize("command", [set_aside, in_place])
def test_set_aside_and_restore_refuse_the_directory_of_a_running_server(data, command):
    before = names(data)
    with DirectoryLock(data):
        coord(*command(data), code=75)
    assert names(data) == before


def test_a_directory_that_is_not_a_data_directory_is_refused(data, tmp_path):
    """The cases are a data directory's parent, and a directory with an unrelated ``log`` in it."""
    backup = next(data.glob("snapshots/*.snapshot"))
    assert str(data) in coord(*set_aside(tmp_path), code=74).output
    assert str(data) in coord("restore", backup, "--dir", tmp_path, "--replace", code=74).output
    (tmp_path / "var" / "log").mkdir(parents=True)
    coord(*set_aside(tmp_path / "var"), code=74)
    assert names(tmp_path / "var") == {"log"}


def test_a_mistyped_directory_is_not_reported_as_ready_to_join(tmp_path):
    (tmp_path / "coord.toml").touch()
    coord(*set_aside(tmp_path), code=74)
    assert names(tmp_path) == {"coord.toml"}
    (tmp_path / "volume" / "lost+found").mkdir(parents=True)
    assert "holds no data" in coord(*set_aside(tmp_path / "volume")).output


@pytest.mark.slow
def test_a_copy_without_its_lock_and_log_can_be_repaired(data):
    (data / "lock").unlink()
    shutil.rmtree(data / "log")
    coord("repair", "--dir", data, "--force")
    assert "tree-1" in names(data / "quarantine" / "1")


def test_a_source_with_newer_data_moved_into_it_is_refused(data, tmp_path):
    """A second ``mv data data.old`` causes this, and the older data would be restored."""
    old = shutil.copytree(data, tmp_path / "data.old")
    shutil.move(data, old)
    assert str(old / "data") in coord("restore", old, "--dir", data, code=74).output


@pytest.mark.slow
def test_a_source_may_contain_another_data_directory(data, tmp_path):
    """On a volume, older data can only be kept in a subdirectory."""
    shutil.move(shutil.copytree(data, tmp_path / "old"), data)
    newest = znodes(data, create="/newest")
    coord("restore", data, "--dir", tmp_path / "new")
    assert znodes(tmp_path / "new") == newest


def _images(monkeypatch, command, data):
    """Run the command, and copy the directory as a kill before each rename would leave it."""
    images, numbers = [], itertools.count()

    def copying(step):
        def run(*arguments):
            images.append(shutil.copytree(data, data.with_name(f"image-{next(numbers)}")))
            return step(*arguments)

        return run

    with monkeypatch.context() as patch:
        patch.setattr(Path, "rename", copying(Path.rename))
        patch.setattr(Path, "rmdir", copying(Path.rmdir))
        coord(*command(data))
    assert len(images) > 5
    return images


@pytest.mark.slow
@pytest.mark.parametrize("command", [set_aside, in_place])
def test_an_interrupted_command_loses_nothing_and_can_be_repeated(data, monkeypatch, command):
    """Until the command is repeated, a server either finds all the old data or refuses to start."""
    before = znodes(data)
    for image in _images(monkeypatch, command, data):
        if (image / "unfinished").exists():
            with pytest.raises(ForeignDataError, match="was interrupted"):
                znodes(image)
            assert "was interrupted" in coord("verify", image, code=74).output
        else:
            assert znodes(shutil.copytree(image, image.with_suffix(".started"))) == before
        said = json.loads(coord(*command(image), "--json").stdout)
        assert znodes(image) == (before if command is in_place else {"/": b""})
        assert said["quarantine"] == str(image / "quarantine" / "1")
        assert znodes(Path(said["quarantine"])) == before


@pytest.mark.slow
@pytest.mark.skipif(os.geteuid() != 0, reason="changing a file's owner needs root")
@pytest.mark.parametrize("command", [set_aside, in_place])
@pytest.mark.parametrize("is_volume_roots", [False, True])
def test_files_stay_owned_by_the_servers_user_when_root_runs_the_command(
    data, command, is_volume_roots
):
    others = {data / "lost+found", data / "audit.log"} | ({data} if is_volume_roots else set())
    for path in {data, *data.rglob("*")} - others:
        os.chown(path, 1234, 4321)

    coord(*command(data))

    owners = {path: (path.stat().st_uid, path.stat().st_gid) for path in (data, *data.rglob("*"))}
    assert {path for path, owner in owners.items() if owner != (1234, 4321)} == others


@pytest.mark.skipif(os.geteuid() != 0, reason="changing a file's owner needs root")
def test_a_restore_succeeds_if_root_may_not_change_owners(data, monkeypatch):
    os.chown(data, 1234, 4321)
    monkeypatch.setattr(os, "chown", Mock(side_effect=PermissionError))
    coord(*in_place(data))
