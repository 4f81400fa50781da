"""``coord revert`` with ``--from``, ``--only-missing`` and ``--undo``."""

from __future__ import annotations

import asyncio
import gzip
import json
import os
import random
import shlex
import subprocess
import sys
import time
from contextlib import contextmanager, suppress
from pathlib import Path

import click
import lmdb
import pytest

from coord.bulk import batches
from coord.cli.common import exits, output
from coord.cli.common.progress import Progress
from coord.cli.data.revert import command, run
from coord.cli.data.revert.files import origin_of, read_subtree
from coord.model import requests as rq
from coord.model.acl import ALL, READ, READ_ONLY, Acl
from coord.model.errors import NoAuthError, NoNodeError, StorageError
from coord.model.znode import CreateMode
from coord.node.view import subtree_states
from coord.revert import surroundings
from coord.store.engine.memory_kv import unpack_image
from coord.store.query import reader
from coord.store.recovery.snapshot_file import open_sealed, seal_snapshot
from coord.testing import Cluster
from coord_client import Client, digest_id, sync
from coord_client._session.operations import Kind
from tests.cli import windows
from tests.cli.data.revert_world import LOCAL, OWN, World

ANN = {"COORD_AUTH": "digest:ann:pw"}
KINDS = pytest.mark.parametrize("kind", ["backup", "export"])


def as_lmdb(file):
    """Rewrite the backup of a simulated disk in a real server's format. ``tests/system/compat``
    reads backups that real servers wrote."""
    image, metadata, _ = open_sealed(file.name, file.read_bytes())
    file.unlink()
    with lmdb.open(
        str(file), subdir=False, lock=False, sync=False, max_dbs=32, lib_version=0
    ) as env:
        for name, table in unpack_image(image).items():
            with env.begin(env.open_db(name.encode()), write=True) as txn:
                txn.cursor().putmulti(table.scan(b"", None))
    file.write_bytes(seal_snapshot(file.read_bytes(), metadata))
    return file


class Site(World):
    """A world that saves files in the working directory."""

    def save(self, kind="backup", root="/"):
        if kind == "export":
            self.run("export", root, "--file", "saved.export", **ANN)
            return Path("saved.export")
        return as_lmdb(Path(json.loads(self.run("backup", "backups/", "--json").stdout)["path"]))

    def restore(self, file, *flags, path="/app", **options):
        return self.run("revert", path, "--from", file, "-r", "-y", *flags, **options)

    def undo(self, result, **options):
        return self.run(*shlex.split(result.stdout.splitlines()[-1])[1:], "-y", **options)

    def mark(self):
        """A time after all writes so far, and before all later ones."""
        time_ms = time.time_ns() // 1_000_000 + 2
        while time.time_ns() // 1_000_000 <= time_ms + 2:
            self.client.sync()
        return output.moment(time_ms)


@contextmanager
def new_site():
    """A site with a separate cluster."""
    with Cluster(1) as cluster, sync.connect(cluster.hosts, auth=[("digest", "ann:pw")]) as client:
        yield Site(cluster.hosts, client)


@pytest.fixture
def site(tmp_path, monkeypatch):
    """Listings and transactions hold only a few znodes."""
    monkeypatch.chdir(tmp_path)
    monkeypatch.setattr(subtree_states, "LISTED_MAX", 2)
    monkeypatch.setattr(batches, "TXN_OPERATIONS_MAX", 4)
    with new_site() as one:
        yield one


@pytest.mark.slow
@pytest.mark.parametrize("is_deleted", [False, True])
def test_a_copy_from_a_backup_is_as_protected_as_its_original_is_now(site, is_deleted):
    site.client.put("/vault/secret/pw", b"s3cret", make_parents=True)
    site.client.put("/vault/public", b"up")
    file = site.save()
    site.run("acl", "set", "-r", "/vault/secret", "auth::cdrwa", "-y", **ANN)
    if is_deleted:
        site.run("delete", "/vault/secret/pw", **ANN)

    site.restore(file, "--from-path", "/vault", path="/old", **ANN)

    site.run("get", "/old/secret/pw", code=exits.REFUSED)
    assert site.run("get", "/old/secret/pw", **ANN).stdout.strip() == "s3cret"
    assert site.run("get", "/old/public").stdout.strip() == "up"
    refused = site.restore(file, "--from-path", "/vault", path="/stolen", code=exits.REFUSED)
    assert "--allow-open" in refused.stderr
    site.restore(file, "--from-path", "/vault", "--allow-open", path="/open", **ANN)
    assert site.run("get", "/open/secret/pw").stdout.strip() == "s3cret"


@pytest.mark.slow
def test_a_copy_from_a_backup_does_not_bring_back_a_replaced_password(site):
    """Bob sees only masked hashes, so the two ACLs look the same to him."""

    def acl(password):
        return [
            Acl(ALL, "digest", digest_id("ann", "pw")),
            Acl(READ, "digest", digest_id("bob", "pw")),
            Acl(READ, "digest", digest_id("web", password)),
        ]

    bob = {"COORD_AUTH": "digest:bob:pw"}
    site.client.create("/pw", b"s3cret", acl=acl("leaked"))
    file = site.save()
    site.restore(file, "--from-path", "/pw", path="/unchanged", **bob)
    site.client.set_acl("/pw", acl("new"))

    refused = site.restore(file, "--from-path", "/pw", path="/old", code=exits.REFUSED, **bob)

    assert "--allow-open" in refused.stderr
    assert site.client.exists("/old") is None
    assert site.tree("/unchanged") == {"/unchanged": (b"s3cret", tuple(acl("leaked")))}


@pytest.mark.slow
def test_a_copy_from_another_clusters_backup_ignores_the_same_path_here(site):
    with new_site() as other:
        other.client.create("/app", b"theirs")
        file = other.save()
    site.client.create("/app", acl=[Acl(ALL, "auth", "")])

    site.restore(file, "--from-path", "/app", path="/copy")

    assert site.run("get", "/copy").stdout.strip() == "theirs"


@pytest.mark.slow
@KINDS
def test_a_subtree_is_restored_and_the_restore_is_undone(site, kind):
    """Only a backup shows that a znode did not exist, so restoring an export keeps newer znodes."""
    site.make(app_a=b"1", app_b_c=b"x" * 70_000, app_ro_child=b"", apple=b"1")
    site.client.set_acl("/app/b/c", OWN)
    good, file = site.tree(), site.save(kind)
    site.client.delete("/app/b", recursive=True)
    site.client.set_acl("/app/a", LOCAL)
    site.make(app_a=b"2", app_new=b"", apple=b"2")
    bad = site.tree()
    result = site.restore(file, "--allow-open", **ANN)
    assert site.tree() == good | ({"/app/new": bad["/app/new"]} if kind == "export" else {})
    assert site.client.get("/apple").data == b"2"
    assert "another cluster" not in result.stderr
    assert "nothing to restore" in site.restore(file, **ANN).stdout
    site.undo(result, **ANN)
    assert site.tree() == bad


def test_types_and_a_stricter_acl_are_restored(site):
    """The value must be written before the ACL forbids it."""
    site.make(app_ro=b"1")
    site.client.create("/app/box", mode=CreateMode.CONTAINER)
    site.client.create("/app/ttl", mode=CreateMode.PERSISTENT_TTL, ttl_s=3_600)
    site.client.set_acl("/app/ro", READ_ONLY)
    good, file = site.tree(), site.save()
    site.client.delete("/app", recursive=True)
    site.make(app_ro=b"2", app_box=b"")
    shown = site.restore(file).stdout
    assert "persistent -> container" in shown
    assert "TTL" in shown
    assert site.tree() == good
    assert site.restore(file).stdout.startswith("nothing to restore")


@pytest.mark.slow
@pytest.mark.parametrize("kind", ["history", "backup", "export"])
def test_only_missing_keeps_a_new_sequential_znode_that_reuses_an_old_name(site, kind):
    """The sequence counter must also advance past the restored names."""

    def add(data):
        mode = CreateMode.PERSISTENT_SEQUENTIAL
        return site.client.create("/app/qn-", data, mode=mode, make_parents=True).path

    old = [add(b"old") for _ in range(5)]
    site.client.delete(old[1])
    source = ("--to", site.client.sync()) if kind == "history" else ("--from", site.save(kind))
    site.client.delete("/app", recursive=True)
    assert add(b"new") == old[0]
    new = site.client.exists(old[0])
    result = site.run("revert", "/app", *source, "-r", "-y", "--only-missing")
    assert "stay as they are: 1" in result.stderr
    assert "this restores 3" in result.stderr
    assert site.client.exists(old[0]) == new
    later = add(b"later")
    assert later > old[-1]
    site.undo(result)
    assert set(site.tree()) == {"/app", old[0], later}


def test_undo_keeps_other_clients_writes_from_during_and_after_the_restore(site, monkeypatch):
    """This includes writes to a znode that the restore created."""
    site.make(**{f"app_{number}": b"" for number in range(9)})
    file = site.save()
    site.client.delete("/app", recursive=True)

    def interfere(_self, stage, count):
        if "applied" in stage and count == 4:
            site.make(app_during=b"", app_0=b"edited")

    with monkeypatch.context() as patch:
        patch.setattr(Progress, "progress", interfere)
        result = site.restore(file)
    site.make(app_after=b"", app_8=b"edited")
    assert site.undo(result).stdout.count("changed again since") == 2
    assert sorted(site.client.children("/app")) == ["0", "8", "after", "during"]


def test_undo_recreates_an_emptied_container_but_no_other_parent(site):
    """The server deletes a container because of the undone write."""
    site.client.create("/app", mode=CreateMode.CONTAINER)
    site.make(app_a=b"1", other_a=b"1")
    with site.client.transaction() as txn:
        txn.delete("/app/a")
        txn.delete("/other/a")
    revision = site.client.history("/app/a")[0]["revision"]
    for parent in ("/app", "/other"):
        with suppress(NoNodeError):
            site.client.delete(parent)
        site.run("revert", f"{parent}/a", "--undo", revision, "-y")
    assert site.client.get("/app/a").data == b"1"
    assert site.tree("/other") == {}


@pytest.mark.slow
@KINDS
def test_a_restore_keeps_current_locks_and_does_not_recreate_former_holders(site, kind):
    site.make(app_a=b"1")
    with site.client.lock("/app/old"), site.client.lock("/app/same"):
        file = site.save(kind)
    site.client.delete("/app", recursive=True)
    with site.client.lock("/app/same"), site.client.lock("/app/new"):
        held = {it: site.client.exists(it) for it in site.tree() if it != "/app"}
        site.restore(file)
        assert {it: site.client.exists(it) for it in held} == held
        assert set(site.tree()) - {"/app/old"} == {"/app", "/app/a", *held}


@pytest.mark.slow
@KINDS
def test_a_copy_to_another_cluster_path_and_chroot(site, kind):
    """--from-path is a full path, and PATH is relative to the chroot."""
    site.make(app_db=b"1")
    file = site.save(kind, "/app")
    with new_site() as other:
        other.make(prod=b"")
        result = other.restore(file, "--from-path", "/app", path="/x/y", chroot="/prod")
        assert (
            "another cluster" if kind == "backup" else "not record its cluster"
        ) in result.stderr
        assert other.client.get("/prod/x/y/db").data == b"1"
        other.undo(result, chroot="/prod")
        assert list(other.tree("/prod")) == ["/prod"]
        other.restore(file, path="/prod", code=exits.NO_NODE)
        other.restore(file, path="/db", chroot="/app")
        assert other.tree() == site.tree()
        other.restore(file, "--from-path", "/", path="/prod")
        assert list(other.tree("/prod")) == ["/prod", "/prod/app", "/prod/app/db"]


@pytest.mark.slow
@KINDS
def test_a_corrupt_or_truncated_file_is_rejected_and_nothing_is_restored(site, kind):
    """The test damages every byte of an export, and both ends and a sample of a backup."""
    site.make(app_a=b"1", other=b"2")
    file, damaged = site.save(kind), Path("damaged")
    data = file.read_bytes()
    assert "nothing to restore" in site.restore(file).stdout
    site.client.delete("/app", recursive=True)
    offsets = range(len(data))
    if kind == "backup":
        offsets = [*offsets[:160], *offsets[-60:], *random.Random(1).sample(offsets, 60)]
    with click.Context(command.revert_command):
        for at in offsets:
            for bad in (data[:at], data[:at] + bytes([data[at] ^ 1 << at % 8]) + data[at + 1 :]):
                damaged.write_bytes(bad)
                with pytest.raises(StorageError):
                    read_subtree(damaged, "/app", Progress(), recursive=True)
                with suppress(StorageError):  # A directory search must not skip the file.
                    seen, real = origin_of(damaged), origin_of(file)
                    assert (seen.cluster, seen.revision) == (real.cluster, real.revision)
                    assert seen.time_ms <= real.time_ms
    for bad in (data[:-1], data + b"\0", gzip.compress(data)[:-1]):
        damaged.write_bytes(bad)
        site.restore(damaged, code=exits.STORAGE)
    assert site.tree() == {}


@pytest.mark.slow
def test_a_backup_is_chosen_from_a_directory_by_its_contents_and_not_its_name(site):
    """Unrelated files are ignored. A damaged backup that may be the right one is an error."""
    files, times = [], [site.mark()]
    for value in (b"0", b"1", b"2"):
        site.make(app=value)
        files.append(site.save())
        times.append(site.mark())
    with new_site() as other:
        assert "give --to a time" in other.restore("backups", "--to", 99, code=1).stderr
        assert "another cluster" in other.restore("backups", "--to", times[1]).stderr
        other.make(**{f"app_{number}": b"" for number in range(30)})
        other.save()
    Path("backups/z.gz").write_bytes(gzip.compress(files[0].read_bytes()))
    files[0].unlink()
    Path("backups/.coord-backup-x.partial").write_bytes(files[2].read_bytes()[:5_000])
    Path(f"{files[2]}.sha256").write_text("a checksum")
    assert "the oldest is z.gz" in site.restore("backups", "--to", times[0], code=1).stderr
    revision = origin_of(files[1]).revision
    for to, value in ((times[1], b"0"), (site.mark(), b"2"), (revision, b"1")):
        assert f"using the backup backups{os.sep}" in site.restore("backups", "--to", to).stderr
        assert site.client.get("/app").data == value
    files[1].write_bytes(b"")
    assert files[1].name in site.restore("backups", "--to", times[2], code=exits.STORAGE).stderr
    assert site.client.get("/app").data == b"1"
    assert files[1].name in site.restore("backups", "--to", times[3]).stderr


def test_a_target_older_than_the_history_suggests_a_working_restore_from_backup(site, monkeypatch):
    """The suggested command keeps the options that were given."""
    site.make(app_a=b"1")
    site.save()
    moment = site.mark()
    site.client.delete("/app/a")
    floor = site.make(app_b=b"")
    monkeypatch.setattr(reader, "floor_of", lambda _block: floor)
    assert "--dry-run" in site.revert("/app", moment, "--dry-run", code=exits.REFUSED).stderr
    error = site.revert("/app", moment, "-r", "--only-missing", code=exits.REFUSED).stderr
    site.run(*error.split("run: coord")[1].replace("BACKUP_DIRECTORY", "backups").split(), "-y")
    assert set(site.tree()) == {"/app", "/app/a", "/app/b"}


def test_a_change_during_the_prompt_stops_the_first_write(site, monkeypatch):
    """The changed znode belongs to the last of several transactions."""
    site.make(**{f"app_{number}": b"" for number in range(9)})
    file = site.save()
    for number in range(9):
        site.client.delete(f"/app/{number}")
    monkeypatch.setattr(run, "confirm", lambda _: site.make(app_8=b"new"))
    site.run("revert", "/app", "--from", file, "-r", code=exits.REFUSED)
    assert set(site.tree()) == {"/app", "/app/8"}


def test_a_restore_and_its_listing_are_subject_to_the_callers_permissions(site):
    """A listing reveals nothing in a protected znode, wherever it starts."""
    site.make(app_secret_a=b"")
    file = site.save()
    site.make(app_secret=b"hunter2", app_secret_hidden=b"")
    site.client.delete("/app/secret/a")
    site.client.set_acl("/app/secret", OWN)
    assert "/app/secret does not allow" in site.restore(file, code=exits.REFUSED).stderr
    assert "no CREATE" in site.restore(file, path="/app/secret/a", code=exits.REFUSED).stderr

    async def listing(path, after):
        arguments = {"path": path, "current": True, "recursive": True, "after": after}
        async with Client(site.hosts) as client:
            return (await client.submit(rq.Admin(rq.HISTORY, arguments), Kind.READ)).body

    assert "hunter2" not in repr(asyncio.run(listing("/app/secret/a", "")))
    for after in ("/app/secret", "/app/secret/a"):
        with pytest.raises(NoAuthError):
            asyncio.run(listing("/app", after))


def test_missing_or_contradictory_options_are_usage_errors(site):
    """A directory needs --to, because its newest backup often already contains the damage."""
    file = site.save()
    for line in (
        "",
        "--from backups",
        f"--from {file} --to 1h",
        "--to 2 --from-path /a",
        "--undo 3 --to 2",
        "--undo 5-3",
    ):
        site.run("revert", "/app", *line.split(), code=2)


@pytest.mark.slow
def test_files_are_read_on_windows_without_the_server_extra(site):
    """Windows is simulated by removing the modules and functions that such an
    installation lacks.
    """
    site.make(app=b"1")
    without = "import os, sys; del os.pread; sys.modules.update(lmdb=None, aiohttp=None)"
    lines = [
        f"revert /{kind} --from {site.save(kind)} --from-path /app -y --hosts {site.hosts}"
        for kind in ("backup", "export")
    ]
    shown = subprocess.check_output([sys.executable, "-c", without + windows.PROGRAM, *lines])
    assert [code for code, _ in json.loads(shown)] == [0, 0], shown
    assert site.client.get("/backup").data == site.client.get("/export").data == b"1"


def test_the_manuals_examples_that_read_or_write_a_file_work(site):
    site.make(app_db=b"host=prod", app_flags=b"on", prod=b"")
    good = site.tree()
    site.save()
    words = {"/var/backups/coord/": "backups", "2026-03-01T14:30:00Z": site.mark()}
    words |= dict.fromkeys(("staging.example", "prod.example"), site.hosts)
    site.client.delete("/app", recursive=True)
    manual = Path(__file__).parents[3] / "docs/operations/revert.md"
    for line in map(str.split, manual.read_text(encoding="utf-8").splitlines()):
        if line[:2] == ["$", "coord"] and {"--from", "--file"} & set(line):
            site.run(*(words.get(it, it) for it in line[2:]), *["-y"] * ("revert" in line))
    assert site.tree() == good
    assert (
        site.client.get("/prod/app/db").data == site.client.get("/app-old/db").data == b"host=prod"
    )


@pytest.mark.slow
@pytest.mark.parametrize("flags", [(), ("--only-missing",)])
@pytest.mark.parametrize("source", ["--from", "--to"])
def test_containers_of_busy_locks_do_not_stop_a_restore(site, monkeypatch, source, flags):
    """Curator's lock paths are created and deleted with their contenders. If the restore recreated
    one or advanced its counter, such a change during the prompt would be a conflict.
    """

    def contend(*containers):
        for path in containers:
            site.client.create(path, mode=CreateMode.CONTAINER)
        site.client.create(f"{path}/lock-", mode=CreateMode.EPHEMERAL_SEQUENTIAL)

    def during_prompt(_question):
        contend("/app/locks", "/app/locks/a")
        site.client.delete("/app/b", recursive=True)

    site.make(app=b"")
    contend("/app/locks", "/app/locks/a")
    contend("/app/b")
    contend("/app/mixed")
    site.client.create("/app/b/lock-", mode=CreateMode.EPHEMERAL_SEQUENTIAL)
    revision = site.make(app_mixed_config=b"1")
    target = site.save() if source == "--from" else revision
    site.client.delete("/app", recursive=True)
    site.make(app=b"")
    contend("/app/b")
    monkeypatch.setattr(run, "confirm", during_prompt)
    site.run("revert", "/app", source, target, "-r", *flags)
    assert site.client.get("/app/mixed/config").data == b"1"


@pytest.mark.slow
def test_an_export_needs_no_server_extra(site):
    """Copying from staging to production is done from a workstation."""
    site.make(app=b"1")
    program = "import runpy, sys; sys.modules.update(lmdb=None, aiohttp=None)"
    program += "; runpy.run_module('coord', run_name='__main__')"
    words = ["export", "/app", "--file", "app.export", "--hosts", site.hosts]
    subprocess.run([sys.executable, "-c", program, *words], check=True)
    site.restore("app.export", "--from-path", "/app", path="/copy")
    assert site.client.get("/copy").data == b"1"


@pytest.mark.parametrize(
    ("current", "shown"),
    [
        (gzip.compress(b"staging", mtime=0), ["gzip -> gzip", "-staging", "+prod"]),
        (b"staging", ["plain -> gzip", "-staging", "+prod"]),
        (gzip.compress(b"prod", mtime=1), ["only the gzip compression differs"]),
        (gzip.compress(b"prod", mtime=0)[:-1], ["binary"]),
    ],
    ids=["changed", "plain", "recompressed", "truncated"],
)
def test_gzip_values_are_compared_unpacked(site, current, shown):
    """A truncated value must not be reported as equal to the complete one."""
    revision = site.make(app=gzip.compress(b"prod", mtime=0))
    site.client.set("/app", current)
    printed = site.run("revert", "/app", "--to", revision, "--dry-run").stdout
    assert all(it in printed for it in shown), printed


def finish_jobs(site, count):
    """Create and delete sequential znodes. Returns the last sequence number."""
    for _ in range(count):
        path = site.client.create("/app/q/n-", mode=CreateMode.PERSISTENT_SEQUENTIAL).path
        site.client.delete(path)
    return int(path[-10:])


@pytest.mark.slow
@KINDS
@pytest.mark.parametrize("is_recreated", [False, True])
def test_sequence_numbers_issued_after_the_file_was_saved_are_not_reused(site, kind, is_recreated):
    site.make(app_q=b"")
    finish_jobs(site, 2)
    file = site.save(kind)
    last = finish_jobs(site, 5)
    site.client.delete("/app", recursive=True)
    if is_recreated:
        site.make(app_q=b"")
    assert "warning" not in site.restore(file, "--only-missing").stderr
    assert finish_jobs(site, 1) == last + 1


def test_a_restore_warns_if_the_latest_sequence_counter_is_unknown(site):
    """A znode that never had a child deleted is not mentioned."""
    site.make(app_q=b"", app_config_db=b"")
    finish_jobs(site, 2)
    file = site.save()
    with new_site() as other:
        assert "warning: /app/q may issue sequence numbers" in other.restore(file).stderr


@pytest.mark.slow
@pytest.mark.parametrize("source", ["history", "backup", "export"])
@pytest.mark.parametrize("transactions", [1, 3])
def test_the_command_printed_after_ctrl_c_finishes_restoring_the_sequence_counter(
    site, monkeypatch, source, transactions
):
    """The files are restored to another cluster, whose history does not contain the counter."""
    site.make(app_q=b"")
    last = finish_jobs(site, 12)
    words = ("--to", site.client.sync()) if source == "history" else ("--from", site.save(source))
    site.client.delete("/app", recursive=True)
    calls = iter(range(transactions - 1))

    def progress(_self, stage, _count):
        if "applied" in stage and next(calls, None) is None:
            raise KeyboardInterrupt

    with new_site() as other:
        target = site if source == "history" else other
        with monkeypatch.context() as patch:
            patch.setattr(Progress, "progress", progress)
            flags = ("-r", "-y", "--only-missing")
            stopped = target.run("revert", "/app", *words, *flags, code=exits.INTERRUPTED)
        target.run(*shlex.split(stopped.stderr.split("`")[1])[1:], "-y")
        assert finish_jobs(target, 1) == last + 1


def test_a_deleted_non_sequential_child_causes_no_sequence_number_warning(site):
    site.make(app_db=b"", app_obsolete=b"")
    site.client.delete("/app/obsolete")
    file = site.save("export")
    with new_site() as other:
        assert "warning" not in other.restore(file).stderr


def test_the_history_is_searched_only_if_a_counter_can_have_been_lost(site, monkeypatch):
    """A long history takes much longer to read than a small subtree."""
    site.make(app_db=b"good")
    file = site.save()
    site.make(app_db=b"bad")
    monkeypatch.setattr(surroundings, "history_pages", None)
    site.restore(file)
    site.run("cp", "/app", "/copy", "-y")
    assert site.client.get("/copy/db").data == b"good"


def test_a_queue_that_is_copied_back_does_not_reuse_sequence_numbers(site):
    site.make(app_q=b"")
    finish_jobs(site, 2)
    site.run("cp", "/app", "/copy", "-y")
    site.client.create("/copy/q/n-", mode=CreateMode.PERSISTENT_SEQUENTIAL)
    last = finish_jobs(site, 5)
    site.client.delete("/app", recursive=True)
    site.run("cp", "/copy", "/app", "-y")
    assert finish_jobs(site, 1) == last + 1
