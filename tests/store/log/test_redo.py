"""The log's redo file: crash recovery, corruption, checkpoints and write errors."""

from __future__ import annotations

import errno
import shutil
from pathlib import Path

import lmdb
import pytest

from coord.model.errors import CorruptionError, StorageError
from coord.store.engine.kv import Environment, Table
from coord.store.engine.lmdb_kv import DATA_FILE, create_environment
from coord.store.log import redo_environment
from coord.store.log.commit_floor import FLOOR_FILE
from coord.store.log.redo_environment import RedoEnvironment, open_log, open_log_reader
from coord.store.log.redo_file import REDO_FILE
from coord.store.log.redo_records import BLOCK, encode, records_in

MAP_BYTES = 64 << 20
HALF = 4 * BLOCK
SALT = b"saltsalt"


def opened(directory: Path) -> RedoEnvironment:
    """The environment, made if it is missing, with halves of four blocks."""
    if not directory.exists():
        create_environment(directory, map_bytes=MAP_BYTES)
    return open_log(directory, map_bytes=MAP_BYTES, half_bytes=HALF)


def put(env: Environment, number: int, size: int = 10) -> None:
    """Commit one record."""
    table = env.table("t")
    env.commit_checksum = number
    with env.write() as txn:
        txn.put(b"%03d" % number, b"%03d" % number * size, db=table)
        txn.commit()


def numbers(env: Environment) -> list[int]:
    """Which records are there."""
    table: Table = env.table("t")
    with env.read() as txn:
        return [int(key) for key in txn.scan_keys(table, b"")]


def killed_after(directory: Path, copy: Path, commits: int) -> None:
    """Make ``commits`` commits, and copy the files to ``copy`` as a kill would leave them."""
    env = opened(directory)
    for number in range(1, commits + 1):
        put(env, number)
    shutil.copytree(directory, copy)
    env.close()


@pytest.mark.parametrize("commits", range(1, 14))
def test_every_commit_and_the_commit_checksum_survive_a_kill(tmp_path: Path, commits: int) -> None:
    killed_after(tmp_path / "log", tmp_path / "copy", commits)
    reader = open_log_reader(tmp_path / "copy", live=False)
    assert numbers(reader) == list(range(1, commits + 1))
    reader.close()
    for _ in range(2):
        env = opened(tmp_path / "copy")
        assert numbers(env) == list(range(1, commits + 1))
        assert env.commit_checksum == commits
        env.close()


def test_a_torn_newest_record_is_discarded_after_a_power_loss(tmp_path: Path) -> None:
    """Deleting the commit floor file, which is never synced, simulates the power loss."""
    killed_after(tmp_path / "log", tmp_path / "copy", 3)
    (tmp_path / "copy" / FLOOR_FILE).unlink()
    strike(tmp_path / "copy" / REDO_FILE, 2 * BLOCK)
    env = opened(tmp_path / "copy")
    assert numbers(env) == [1, 2]
    put(env, 9)
    env.close()
    env = opened(tmp_path / "copy")
    assert numbers(env) == [1, 2, 9]
    env.close()


def test_an_invalid_record_before_a_valid_one_raises_corruption_error(tmp_path: Path) -> None:
    """It cannot be a torn write, because it was durable before the next record was written."""
    killed_after(tmp_path / "log", tmp_path / "copy", 7)
    (tmp_path / "copy" / FLOOR_FILE).unlink()
    strike(tmp_path / "copy" / REDO_FILE, HALF + BLOCK)
    with pytest.raises(CorruptionError, match="commit 6: damaged or missing"):
        opened(tmp_path / "copy")


def test_an_invalid_newest_record_raises_corruption_error_after_a_kill(tmp_path: Path) -> None:
    """Without a power loss, the commit floor file proves that the record was durable."""
    killed_after(tmp_path / "log", tmp_path / "copy", 3)
    strike(tmp_path / "copy" / REDO_FILE, 2 * BLOCK)
    with pytest.raises(CorruptionError, match="its newest commit is 2, but 3 was durable"):
        opened(tmp_path / "copy")


def test_a_used_log_without_its_redo_file_raises_corruption_error(tmp_path: Path) -> None:
    killed_after(tmp_path / "log", tmp_path / "copy", 2)
    (tmp_path / "copy" / REDO_FILE).unlink()
    with pytest.raises(CorruptionError, match="missing, though the log was in use"):
        opened(tmp_path / "copy")


def test_an_outdated_lmdb_file_is_repaired_from_the_redo_file(tmp_path: Path) -> None:
    """If the missing commits have already been overwritten, opening raises ``CorruptionError``."""
    log = tmp_path / "log"
    env = opened(log)
    before = (log / DATA_FILE).read_bytes()
    for number in range(1, 7):
        put(env, number)
    env.close()
    shutil.copytree(log, tmp_path / "copy")
    (tmp_path / "copy" / DATA_FILE).write_bytes(before)
    env = opened(tmp_path / "copy")
    assert numbers(env) == [1, 2, 3, 4, 5, 6]
    env.close()
    env = opened(log)
    for number in range(7, 16):
        put(env, number)
    env.close()
    (log / DATA_FILE).write_bytes(before)
    with pytest.raises(CorruptionError, match=r"latest writes were lost|damaged or missing"):
        opened(log)


def test_commits_larger_than_half_of_the_redo_file_survive_a_kill(tmp_path: Path) -> None:
    """They are written directly to LMDB, in order with the other commits."""
    env = opened(tmp_path / "log")
    for number, size in enumerate((1, 3 * BLOCK, 1, HALF, 2 * HALF, 1), 1):
        put(env, number, size)
    shutil.copytree(tmp_path / "log", tmp_path / "copy")
    env.close()
    env = opened(tmp_path / "copy")
    assert numbers(env) == [1, 2, 3, 4, 5, 6]
    env.close()


def test_a_failed_sync_fails_its_commit_and_all_later_ones(
    tmp_path: Path, monkeypatch: pytest.MonkeyPatch
) -> None:
    """After the error, the contents of the disk are unknown."""
    env = opened(tmp_path / "log")
    put(env, 1)

    def fail(_fd: int) -> None:
        raise OSError(5, "Input/output error")

    with monkeypatch.context() as patched:
        patched.setattr("coord.store.log.redo_file.os.fdatasync", fail)
        with pytest.raises(StorageError, match="redo: commit failed: Input/output error"):
            put(env, 2)
    with pytest.raises(StorageError, match="an earlier commit failed"):
        put(env, 3)
    assert numbers(env) == [1]
    env.close()


@pytest.mark.uncompiled
def test_lmdb_corruption_found_during_replay_raises_corruption_error(
    tmp_path: Path, monkeypatch: pytest.MonkeyPatch
) -> None:
    """Unlike a disk error, it gives the operator repair advice and makes the next start verify the
    log.
    """
    killed_after(tmp_path / "log", tmp_path / "copy", 2)

    def meet_damage(*_: object) -> None:
        raise lmdb.PageFullError("no more space")

    monkeypatch.setattr("coord.store.log.redo_environment._write", meet_damage)
    with pytest.raises(CorruptionError, match=rf"{DATA_FILE}: .*no more space"):
        opened(tmp_path / "copy")


def test_records_nested_in_a_value_or_with_the_wrong_salt_are_ignored() -> None:
    """A client could store a copy of a redo file in a znode, but does not know the current salt."""
    inner = encode(8, 0, SALT, ["t", b"evil", b""])
    outer = encode(7, 0, SALT, ["t", b"k", bytes(BLOCK) + inner])
    moved = outer[: outer.index(inner)]
    padded = encode(7, 0, SALT, ["t", b"k", bytes(2 * BLOCK - len(moved)) + bytes(BLOCK) + inner])
    assert [record.number for record in records_in(padded + bytes(BLOCK), SALT)] == [7]
    assert list(records_in(inner, b"notsalty")) == []


def strike(path: Path, at: int) -> None:
    """Change one byte of the record that begins there."""
    with path.open("r+b") as file:
        file.seek(at + 30)
        byte = file.read(1)
        file.seek(at + 30)
        file.write(bytes([byte[0] ^ 1]))


def test_a_failed_commit_that_switches_halves_keeps_the_previous_commit_checksum(
    tmp_path: Path, monkeypatch: pytest.MonkeyPatch
) -> None:
    """The switch starts a checkpoint when the failing commit has already set its checksum."""
    env = opened(tmp_path / "log")
    for number in range(1, 5):
        put(env, number)
    with monkeypatch.context() as patched:
        patched.delattr("coord.store.log.redo_file.os.pwrite")
        with pytest.raises(AttributeError):
            put(env, 5)
    env.close()
    env = opened(tmp_path / "log")
    assert (numbers(env), env.commit_checksum) == ([1, 2, 3, 4], 4)
    env.close()


def test_large_commits_are_checkpointed_before_their_half_is_full(tmp_path: Path) -> None:
    """A checkpoint of a whole half would delay concurrent commits on the same disk."""
    create_environment(tmp_path / "log", map_bytes=MAP_BYTES)
    env = open_log(tmp_path / "log", map_bytes=MAP_BYTES)
    for number in range(1, 21):
        put(env, number, size=333_333 if number % 2 else 10)
        env._wait_for_checkpoint()
        with env.look() as txn:
            assert txn.count(env.table("t").base) >= number - 3
    shutil.copytree(tmp_path / "log", tmp_path / "copy")
    env.close()

    env = open_log(tmp_path / "copy", map_bytes=MAP_BYTES)
    assert (numbers(env), env.commit_checksum) == (list(range(1, 21)), 20)
    env.close()


def test_many_medium_commits_are_checkpointed_a_mib_at_a_time(tmp_path: Path) -> None:
    """A crash after both halves have been reused loses none of them."""
    create_environment(tmp_path / "log", map_bytes=MAP_BYTES)
    env, waiting = open_log(tmp_path / "log", map_bytes=MAP_BYTES), []
    for number in range(100, 200):
        put(env, number, size=33_333)
        env._wait_for_checkpoint()
        with env.look() as txn:
            waiting.append(number - 99 - txn.count(env.table("t").base))
    shutil.copytree(tmp_path / "log", tmp_path / "copy")
    env.close()
    assert max(waiting) == 10

    env = open_log(tmp_path / "copy", map_bytes=MAP_BYTES)
    assert numbers(env) == list(range(100, 200))
    env.close()


@pytest.mark.slow
@pytest.mark.uncompiled
def test_large_commits_do_not_fill_the_page_cache(tmp_path, monkeypatch) -> None:
    """Small commits stay cached, for followers that have fallen behind."""
    dropped, drop = [], redo_environment.drop_cache
    monkeypatch.setattr(redo_environment, "drop_cache", lambda it: (drop(it), dropped.append(it)))
    create_environment(tmp_path / "log", map_bytes=MAP_BYTES)
    env = open_log(tmp_path / "log", map_bytes=MAP_BYTES)
    for size, expected in ((100_000, []), (333_333, [tmp_path / "log" / DATA_FILE])):
        for number in range(1, 31):
            put(env, number, size)
            env._wait_for_checkpoint()
        assert dropped == expected
    assert numbers(env) == list(range(1, 31))
    env.close()


def test_a_failed_directory_sync_is_a_storage_error(tmp_path, monkeypatch):
    """``coord serve`` would not report a plain ``OSError`` as a storage failure."""

    def fail(_):
        raise OSError(errno.EIO, "Input/output error")

    monkeypatch.setattr(redo_environment, "sync_directory", fail)
    with pytest.raises(StorageError, match="Input/output error"):
        opened(tmp_path / "log")


def test_a_leftover_that_cannot_be_removed_is_a_storage_error(tmp_path):
    (tmp_path / "log.new").touch()
    with pytest.raises(StorageError, match="cannot create"):
        opened(tmp_path / "log")


@pytest.mark.uncompiled
def test_a_large_commit_does_not_skip_the_commits_of_a_failed_checkpoint(tmp_path, monkeypatch):
    """A commit written directly to LMDB counts as a checkpoint, so replay would omit the
    acknowledged commits before it.
    """
    env = opened(tmp_path / "log")
    put(env, 1)
    write, errors = redo_environment._write, [OSError(errno.EIO, "Input/output error")]

    def fail_once(*arguments):
        if errors:
            raise errors.pop()
        write(*arguments)

    monkeypatch.setattr(redo_environment, "_write", fail_once)
    with pytest.raises(StorageError, match="Input/output error"):
        put(env, 2, size=HALF)
    env.close()

    env = opened(tmp_path / "log")
    assert numbers(env) == [1]
    env.close()
