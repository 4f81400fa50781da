"""``coord compact`` shrinks a data directory and keeps everything in it."""

from __future__ import annotations

import json
import os
import shutil
import subprocess
import sys
from contextlib import closing

import pytest
from click.testing import CliRunner

from coord.cli.server.compact import compact_command
from coord.model import commands
from coord.model.acl import OPEN
from coord.model.errors import DirectoryInUseError, StorageError
from coord.model.limits import MIB
from coord.model.requests import Create
from coord.raft.types import EntryKind, Index, LogSlice, Term
from coord.store.datadir import open as opening
from coord.store.datadir.compact import compact
from coord.store.datadir.lock import DirectoryLock
from coord.store.engine.lmdb_kv import open_environment
from coord.store.log.raft_log import LogWrite, RaftLog
from tests.support.store.store_fixtures import (
    DirectoryMachine,
    bootstrapped,
    catch_up,
    grow,
    state_of,
    take,
    write,
)


def bloat(store):
    """Leave 4 MiB of free pages in the tree, and as much in entries that change nothing."""
    failing = commands.encode_write(Create("/no/parent", bytes(MIB), OPEN, 0, 0), 0, 0, 0, 0, None)
    payloads = [commands.STAMP.pack(2_000, 2_000) + failing] * 4
    batch = LogSlice(Index(store.log.last_index() + 1), Term(1), EntryKind.NORMAL, payloads)
    store.log.write([LogWrite([batch])])
    catch_up(store)
    store.machine.flush_tree()
    engine = store.tree.engine
    blobs = engine.table("blobs")
    with engine.write() as txn:
        txn.put(b"x", bytes(4 * MIB), db=blobs)
        txn.commit()
    with engine.write() as txn:
        txn.delete(b"x", db=blobs)
        txn.commit()


def stopped_server(directory, unapplied=0):
    """Return its machine, and what it holds."""
    machine = DirectoryMachine(directory)
    store = bootstrapped(machine)
    for _ in range(2):
        grow(store, 20)
        take(machine, store)
    bloat(store)
    if unapplied:
        write(store, unapplied, term=2)
    store.close(clean=True)
    shutil.copytree(directory, twin := directory.with_name("twin"))
    return machine, contents(DirectoryMachine(twin))


def contents(machine):
    """The vote, the members, the identity and the tree after the whole log."""
    store = machine.open()
    catch_up(store)
    found = store.log.initial_state()[:2], store.log.identity, store.cluster_id, state_of(store)
    store.close(clean=True)
    return found


def run(directory, *flags):
    """Run the command."""
    return CliRunner().invoke(compact_command, ["--dir", str(directory), *flags])


@pytest.mark.slow
@pytest.mark.parametrize("unapplied", [0, 5])
def test_the_files_shrink_and_nothing_is_lost(tmp_path, unapplied):
    """The new tree opens without a rebuild, and can still be rebuilt after a power loss."""
    machine, expected = stopped_server(tmp_path / "data", unapplied)

    report = json.loads(run(machine.directory, "--json").output)

    for part in ("tree", "log"):
        assert report["before"][part] > 4 * MIB
    assert report["after"]["tree"] < MIB
    assert (machine.directory / "log/data.mdb").stat().st_size < 2 * MIB, "only its last record"
    assert report["unapplied_entries"] == unapplied
    assert report["rebuilt_because"] is None
    assert len(list((machine.directory / "snapshots").iterdir())) == 1
    store = machine.open()
    assert not store.rebuilt_because
    machine.lose_power(store)
    assert contents(machine) == expected


@pytest.mark.slow
def test_a_power_loss_after_any_log_commit_loses_nothing(tmp_path, monkeypatch):
    """Each copy is the directory as a crash would leave it, with a tree that is not trusted."""
    machine, expected = stopped_server(tmp_path / "data", unapplied=30)
    copies = []

    def then_copy(method):
        def call(*arguments):
            method(*arguments)
            copies.append(shutil.copytree(machine.directory, tmp_path / str(len(copies))))

        return call

    with monkeypatch.context() as patch:
        for name in ("write", "write_shutdown_marker"):
            patch.setattr(RaftLog, name, then_copy(getattr(RaftLog, name)))
        output = run(machine.directory).output

    assert "30 log entries were kept" in output
    assert len(copies) > 3
    for copy in copies:
        assert contents(DirectoryMachine(copy)) == expected


@pytest.mark.slow
def test_a_damaged_snapshot_does_not_replace_a_sound_tree(tmp_path):
    """Nothing was written since the newest snapshot, so a server would not take another."""
    machine = DirectoryMachine(tmp_path)
    store = bootstrapped(machine)
    grow(store, 20)
    take(machine, store)
    store.close(clean=True)
    expected = contents(machine)
    (snapshot,) = (tmp_path / "snapshots").iterdir()
    with snapshot.open("r+b") as file:
        file.seek(snapshot.stat().st_size // 2)
        file.write(b"damage")

    compact(tmp_path, print)

    assert contents(machine) == expected


_READER = """
import sys, lmdb
env = lmdb.open(sys.argv[1], readonly=True, lib_version=0)
print(flush=True)
input()
"""


@pytest.mark.slow
@pytest.mark.parametrize("commits", [0, 1])
def test_compact_loses_nothing_while_another_process_has_the_log_open(tmp_path, commits):
    """A killed server leaves its periodic check of the log running. The parity of the last
    transaction's id selects LMDB's meta page."""
    machine, expected = stopped_server(tmp_path / "data")
    log = machine.directory / "log"
    with closing(open_environment(log, sync=True, map_bytes=1 << 30)) as env:
        for _ in range(commits):
            env.table("another")
    command = [sys.executable, "-c", _READER, log]
    with subprocess.Popen(command, stdin=subprocess.PIPE, stdout=subprocess.PIPE) as reader:
        assert reader.stdout.readline()

        compact(machine.directory, print)

        assert contents(machine) == expected
        reader.communicate(b"\n")


@pytest.mark.slow
def test_compact_reports_why_the_old_tree_was_not_used(tmp_path):
    """The server can no longer log the reason, which may call for a check of the data."""
    machine, expected = stopped_server(tmp_path / "data")
    machine.lose_power(machine.open())

    assert "the old tree was not used: the tree " in run(machine.directory).output

    assert contents(machine) == expected


@pytest.mark.slow
def test_compact_suggests_drop_history_if_the_history_uses_the_space(tmp_path):
    """Compacting alone frees little after a mass delete."""
    store = bootstrapped(DirectoryMachine(tmp_path))
    grow(store, 10_000)
    store.close(clean=True)

    assert "`coord drop-history`" in run(tmp_path).output


def test_compact_fails_without_data_loss_if_there_is_no_space_for_a_snapshot(tmp_path, monkeypatch):
    """Nothing is deleted before the new snapshot exists."""
    machine, expected = stopped_server(tmp_path / "data")
    monkeypatch.setattr(opening, "free_bytes_of", lambda _directory: lambda: -MIB)

    with pytest.raises(StorageError, match=r"not enough space to take a snapshot: .*; enlarge"):
        compact(machine.directory, print)

    assert contents(machine) == expected


def test_a_server_that_has_never_joined_stays_empty(tmp_path):
    """It has no state to take a snapshot of."""
    machine = DirectoryMachine(tmp_path)
    machine.open().close(clean=True)

    assert run(tmp_path).exit_code == 0

    store = machine.open()
    assert store.is_empty()
    store.close(clean=True)


def test_compact_refuses_a_locked_directory_and_keeps_its_reserve_file(tmp_path):
    DirectoryMachine(tmp_path).open().close(clean=True)

    with DirectoryLock(tmp_path), pytest.raises(DirectoryInUseError):
        compact(tmp_path, print)

    assert (tmp_path / "reserve").exists()


@pytest.mark.slow
@pytest.mark.skipif(os.geteuid() != 0, reason="changing a file's owner needs root")
def test_compact_as_root_chowns_the_files_to_the_directorys_owner(tmp_path):
    """The targets of links outside the directory must keep their owner."""
    data, outside = tmp_path / "data", tmp_path / "outside"
    stopped_server(data)
    os.chown(data, 1234, 4321)
    (data / "quarantine").mkdir()
    outside.mkdir()
    for name in ("soft", "hard"):
        (outside / name).touch()
    (data / "leaders.link").symlink_to(outside)
    (data / "quarantine/directory").symlink_to(outside)
    (data / "quarantine/soft").symlink_to(outside / "soft")
    (data / "quarantine/hard").hardlink_to(outside / "hard")

    compact(data, print)

    assert {it.name for it in data.rglob("*") if it.lstat().st_uid != 1234} == {"hard"}
    assert {it.stat().st_uid for it in (outside, *outside.iterdir())} == {0}


def test_a_wrong_directory_or_user_is_refused(tmp_path, monkeypatch):
    """Opening the store would create a server there, or files of the wrong owner."""
    assert "is not a server's data directory" in run(tmp_path).output
    assert not list(tmp_path.iterdir())

    (tmp_path / "log").mkdir()
    monkeypatch.setattr(os, "geteuid", lambda: tmp_path.stat().st_uid + 1)
    assert "run the command as that user" in run(tmp_path).output
