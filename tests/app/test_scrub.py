"""The scrub checks the files periodically, and a snapshot at once if a follower cannot use it."""

from __future__ import annotations

import asyncio
import mmap
import os
import sys
from pathlib import Path

import pytest

from coord.app.scrub import Scrubber
from coord.model.errors import CorruptionError, StorageError
from coord.raft.types import SnapshotMeta
from coord.store.datadir import check_process
from coord.store.datadir.files import SNAPSHOTS, snapshot_path
from coord.store.log.raft_log import LogWrite
from coord.store.store import MemberStore
from tests.support.polling import until
from tests.support.store.store_fixtures import DirectoryMachine, bootstrapped, grow, take

PATIENCE_S = 60.0


class Watched:
    """A store with one snapshot, and what its scrubber does."""

    def __init__(self, directory: Path, interval_s: float = 0) -> None:
        machine = self.machine = DirectoryMachine(directory)
        self.store: MemberStore = bootstrapped(machine)
        grow(self.store, 50)
        self.meta: SnapshotMeta = take(machine, self.store)
        self.path = snapshot_path(directory / SNAPSHOTS, self.meta)
        self.damage: list[BaseException] = []
        self.scrubber = Scrubber(
            directory,
            self.store,
            interval_s=interval_s,
            on_damage=self.damage.append,
        )


@pytest.mark.slow
async def test_a_damaged_snapshot_is_withdrawn_and_a_new_one_is_requested(tmp_path: Path) -> None:
    """The snapshot is no longer sent to followers, and the node keeps running."""
    watched = Watched(tmp_path / "data")
    data = bytearray(watched.path.read_bytes())
    data[len(data) // 2] ^= 1
    watched.path.write_bytes(data)

    watched.scrubber.look_into(watched.meta)

    await until(watched.store.snapshots.should_take)
    assert watched.store.snapshots.kept() == ()
    assert watched.path.exists()
    assert watched.damage == []
    watched.scrubber.stop()
    watched.store.close(clean=True)


@pytest.mark.slow
async def test_a_damaged_snapshot_is_found_soon_after_a_start(tmp_path, monkeypatch):
    monkeypatch.setattr("coord.app.scrub.FIRST_CHECK_S", 0)
    watched = Watched(tmp_path / "data", interval_s=3_600)
    with watched.path.open("r+b") as file:
        file.write(b"damage")

    watched.scrubber.start()

    await until(watched.store.snapshots.should_take)
    assert (watched.store.snapshots.kept(), watched.damage) == ((), [])
    watched.scrubber.stop()
    watched.store.close(clean=True)


@pytest.mark.slow
async def test_a_log_that_is_damaged_while_open_is_reported(tmp_path: Path) -> None:
    watched = Watched(tmp_path / "data", interval_s=0.01)
    path = tmp_path / "data" / "log" / "data.mdb"
    intact, meta_bytes = path.read_bytes(), 2 * mmap.PAGESIZE
    with path.open("r+b", buffering=0) as file:
        os.pwrite(file.fileno(), b"Z" * (len(intact) - meta_bytes), meta_bytes)
        watched.scrubber.start()
        (error,) = await until(lambda: watched.damage)
        file.write(intact)
    watched.store.close(clean=True)

    assert isinstance(error, CorruptionError)
    assert str(path) in str(error)


async def test_an_intact_snapshot_is_checked_only_once(
    tmp_path: Path, caplog: pytest.LogCaptureFixture
) -> None:
    """A follower that keeps rejecting the snapshot must not cause repeated checks."""
    watched = Watched(tmp_path / "data")

    for _ in range(3):
        watched.scrubber.look_into(watched.meta)
    async with asyncio.timeout(PATIENCE_S):
        while "is intact" not in caplog.text:
            await asyncio.sleep(0.01)
    watched.scrubber.look_into(watched.meta)
    await asyncio.sleep(0)

    assert caplog.text.count("checking it") == 1
    assert watched.store.snapshots.kept() == (watched.meta,)
    assert not watched.store.snapshots.should_take()
    watched.scrubber.stop()
    watched.store.close(clean=True)


async def test_a_successful_check_counts_even_if_its_result_is_read_after_the_timeout(
    tmp_path: Path, monkeypatch: pytest.MonkeyPatch
) -> None:
    """A node that was stalled must not treat an intact snapshot as damaged."""
    watched = Watched(tmp_path / "data")
    monkeypatch.setattr(check_process, "_PATIENCE_S", 0)
    monkeypatch.setattr(check_process, "_PATIENCE_S_PER_MIB", 0)
    program = tmp_path / "python"
    program.write_text("#!/bin/sh\nexit 0\n")
    program.chmod(0o755)
    monkeypatch.setattr(sys, "executable", str(program))

    assert await watched.scrubber._is_sound(watched.meta)

    assert watched.store.snapshots.kept() == (watched.meta,)
    watched.store.close(clean=True)


@pytest.mark.slow
async def test_a_tree_check_is_aborted_if_the_file_grows_too_much(
    tmp_path: Path, monkeypatch: pytest.MonkeyPatch
) -> None:
    """The check's read transaction would make the file grow until the disk is full, and the file
    never shrinks.
    """
    watched = Watched(tmp_path / "data")
    told = tmp_path / "process"
    program = tmp_path / "python"
    program.write_text(
        f'#!/bin/sh\necho $$ > "{told}"\ntruncate -s +1G "$4/data.mdb"\nexec sleep 600\n'
    )
    program.chmod(0o755)
    monkeypatch.setattr(sys, "executable", str(program))

    async with asyncio.timeout(PATIENCE_S):
        with pytest.raises(StorageError, match="the file grew too much"):
            await watched.scrubber._check_tree()
        while Path("/proc", told.read_text().strip()).exists():
            await asyncio.sleep(0.01)

    watched.store.close(clean=True)


@pytest.mark.parametrize(
    ("status", "logged"), [(74, "cannot be read"), (65, "is intact"), (1, "cannot verify")]
)
async def test_one_failed_check_leaves_a_snapshot_in_use(
    tmp_path, monkeypatch, caplog, status, logged
):
    watched = Watched(tmp_path / "data")
    program = tmp_path / "python"
    program.write_text(f'#!/bin/sh\nmkdir "$0.ran" || exit 0\necho failed >&2\nexit {status}\n')
    program.chmod(0o755)
    monkeypatch.setattr(sys, "executable", str(program))

    watched.scrubber.look_into(watched.meta)
    await until(lambda: logged in caplog.text)

    assert watched.store.snapshots.kept() == (watched.meta,)
    assert watched.store.snapshots.should_take() == (logged == "cannot be read")
    watched.store.close(clean=True)


async def test_an_unreadable_log_does_not_hide_damage_to_other_files(tmp_path, monkeypatch, caplog):
    watched = Watched(tmp_path / "data", interval_s=0.01)
    program = tmp_path / "python"
    program.write_text('#!/bin/sh\necho "$3 failed" >&2\n[ "$3" = log ] && exit 74\nexit 65\n')
    program.chmod(0o755)
    monkeypatch.setattr(sys, "executable", str(program))

    watched.scrubber.start()
    await until(lambda: watched.damage or caplog.text.count("log failed") > 1)
    watched.scrubber.stop()
    watched.store.close(clean=True)

    assert watched.store.snapshots.kept() == ()
    assert [str(it) for it in watched.damage] == ["tree failed"]


SCRIPTED = """#!/bin/sh
case $3 in log | tree) kind=$3 ;; *) kind=snapshot ;; esac
echo >> "$0.$kind.runs"
step=$(cut -c "$(wc -l < "$0.$kind.runs")" "$0.$kind")
case $step in .) exit 0 ;; x) echo "Input/output error" >&2; exit 74 ;; k) exit 1 ;; esac
touch "$0.done"
exec sleep 600
"""


async def scrub_through(watched, monkeypatch, *, log="....", snapshot="....", tree="...."):
    """Scrub until the server would stop, or the scripted results of one kind of file run out.

    "." is a successful check, "x" a read error, and "k" a check that could not run.
    """
    program = watched.machine.directory.with_name("python")
    program.write_text(SCRIPTED)
    program.chmod(0o755)
    for kind, results in {"log": log, "snapshot": snapshot, "tree": tree}.items():
        program.with_suffix(f".{kind}").write_text(results + "\n")
    monkeypatch.setattr(sys, "executable", str(program))
    children, spawn = [], asyncio.create_subprocess_exec

    async def spawn_and_remember(*command, **options):
        children.append(await spawn(*command, **options))
        return children[-1]

    monkeypatch.setattr(asyncio, "create_subprocess_exec", spawn_and_remember)
    watched.scrubber.start()
    await until(lambda: watched.damage or program.with_suffix(".done").exists())
    watched.scrubber.stop()
    await until(lambda: len(asyncio.all_tasks()) == 1)
    await children[-1].communicate()  # The event loop must outlive the check that was killed.
    return [it.kind for it in watched.store.unreadable_files()]


@pytest.fixture
def often(tmp_path):
    watched = Watched(tmp_path / "data", interval_s=0.001)
    yield watched
    watched.store.close(clean=True)


@pytest.mark.slow
@pytest.mark.parametrize(
    ("results", "reported"),
    [
        ({"log": "xxx"}, ["log"]),
        ({"log": "xk"}, ["log"]),
        ({"log": "xx."}, []),
        ({"snapshot": "x"}, ["snapshot"]),
        ({"snapshot": "x."}, []),
        ({"tree": "x.x"}, ["tree"]),
        ({"tree": "x."}, []),
        ({"tree": "kkk"}, []),
        ({"tree": "xk"}, ["tree"]),
        ({"tree": "xxx", "log": "xxxx"}, ["log", "tree"]),
        ({"tree": "xxx", "snapshot": "xxxx"}, ["tree", "snapshot"]),
        ({"tree": "xxx", "snapshot": "kkkk"}, ["tree"]),
        ({"tree": "xx", "snapshot": "..x"}, ["tree", "snapshot"]),
    ],
    ids=str,
)
async def test_a_file_is_reported_until_a_check_succeeds_and_the_server_keeps_running(
    often, monkeypatch, results, reported
):
    assert await scrub_through(often, monkeypatch, **results) == reported
    assert often.damage == []
    assert often.store.snapshots.kept() == (often.meta,)


@pytest.mark.slow
async def test_a_tree_that_is_unreadable_twice_in_a_row_is_given_up(often, monkeypatch):
    await scrub_through(often, monkeypatch, tree="xx")

    (error,) = often.damage
    assert isinstance(error, CorruptionError)
    assert "tree-1/data.mdb: cannot be checked: Input/output error" in str(error)


@pytest.mark.slow
async def test_an_unreadable_tree_is_kept_if_no_snapshot_could_rebuild_it(often, monkeypatch):
    often.store.log.write([LogWrite(compact_before=often.meta.index + 1)])
    often.store.snapshots.note_failure(often.meta.checksum, CorruptionError("wrong checksum"))

    assert await scrub_through(often, monkeypatch, tree="xxx") == ["tree"]
    assert often.damage == []


@pytest.mark.slow
async def test_an_unreadable_snapshot_is_not_replaced_from_an_unreadable_tree(often, monkeypatch):
    """The copy would kill the server with SIGBUS, and it could not start again."""
    await scrub_through(often, monkeypatch, tree="xx", snapshot="xx")

    assert not often.store.snapshots.should_take()


@pytest.mark.slow
@pytest.mark.parametrize("writes", [0, 1])
async def test_replacing_an_unreadable_snapshot_ends_its_report(often, monkeypatch, writes):
    with monkeypatch.context() as scripted:
        assert await scrub_through(often, scripted, snapshot="x") == ["snapshot"]
    assert often.store.snapshots.should_take()

    if writes:
        grow(often.store, writes)
    take(often.machine, often.store)

    assert often.store.unreadable_files() == ()


@pytest.mark.parametrize("occasion", ["start", "rejection"])
@pytest.mark.parametrize("tree_status", [0, 74])
async def test_a_check_of_the_snapshots_alone_replaces_them_only_from_a_readable_tree(
    tmp_path, monkeypatch, caplog, occasion, tree_status
):
    watched = Watched(tmp_path / "data", interval_s=3600)
    program = tmp_path / "python"
    program.write_text(f'#!/bin/sh\n[ "$3" = tree ] && exit {tree_status}\nexit 74\n')
    program.chmod(0o755)
    monkeypatch.setattr(sys, "executable", str(program))
    monkeypatch.setattr("coord.app.scrub.FIRST_CHECK_S", 0)
    store = watched.store

    if occasion == "start":
        watched.scrubber.start()
    else:
        watched.scrubber.look_into(watched.meta)
    await until(lambda: "be replaced" in caplog.text or len(store.unreadable_files()) == 2)
    watched.scrubber.stop()

    assert store.snapshots.should_take() == (tree_status == 0)
    assert watched.damage == []
    store.close(clean=True)
