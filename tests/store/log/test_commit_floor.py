"""Detecting a log that has reverted to an older version, although all its checksums are valid.

The commit floor (``log/commits``) records the number and checksum of the newest durable commit.
"""

from __future__ import annotations

import shutil
from pathlib import Path

import pytest

from coord.model.errors import CorruptionError
from coord.raft.types import HardState, NodeId, Term
from coord.store.engine.lmdb_kv import DATA_FILE
from coord.store.log.commit_floor import FLOOR_FILE, CommitFloor
from coord.store.log.raft_log import LogWrite, RaftLog
from coord.store.log.redo_environment import open_log
from coord.store.log.redo_file import REDO_FILE
from tests.support.store.log_fixtures import MAP_BYTES, append, lmdb_log_env

PAGE = 4096


def opened(directory: Path) -> RaftLog:
    """The log as the next process finds it; its environment is closed again."""
    env = open_log(directory, map_bytes=MAP_BYTES)
    try:
        return RaftLog(env)
    finally:
        env.close()


def vote(log: RaftLog, term: int) -> None:
    """Make a vote durable."""
    log.write([LogWrite(hard_state=HardState(Term(term), NodeId(1)))])


FILES = (DATA_FILE, REDO_FILE)


def grown(directory: Path) -> tuple[dict[str, bytes], dict[str, bytes]]:
    """A log with some entries and votes, whose process was killed; the content of its files before
    the last vote, and after it."""
    work = directory.with_name("work")
    env = lmdb_log_env(work, sync=True)
    log = RaftLog(env)
    for number in range(1, 9):
        append(log, number, [b"entry %d" % number])
    vote(log, 5)
    before = {name: (work / name).read_bytes() for name in FILES}
    vote(log, 6)
    shutil.copytree(work, directory)
    env.close()
    shutil.rmtree(work)
    return before, {name: (directory / name).read_bytes() for name in FILES}


def put_back(file: Path, data: bytes, pages: list[int]) -> None:
    """Restore these pages of the file from ``data``."""
    with file.open("r+b") as handle:
        for page in pages:
            handle.seek(page * PAGE)
            handle.write(data[page * PAGE : (page + 1) * PAGE])


def changed(before: bytes, after: bytes) -> list[int]:
    """Pages that differ."""
    return [
        at // PAGE
        for at in range(0, len(after), PAGE)
        if before[at : at + PAGE] != after[at : at + PAGE]
    ]


def test_losing_the_newest_redo_record_raises_corruption_error(tmp_path: Path) -> None:
    """All checksums are still valid, so the vote in that record would otherwise be lost
    silently.
    """
    log = tmp_path / "log"
    before, after = grown(log)
    assert before[DATA_FILE] == after[DATA_FILE]
    put_back(log / REDO_FILE, before[REDO_FILE], changed(before[REDO_FILE], after[REDO_FILE]))
    with pytest.raises(CorruptionError, match=r"its newest commit is \d+, but \d+ was durable"):
        opened(log)


def test_reverting_whole_log_files_raises_corruption_error(tmp_path: Path) -> None:
    log = tmp_path / "log"
    before, _ = grown(log)
    for name in FILES:
        (log / name).write_bytes(before[name])
    with pytest.raises(CorruptionError, match="the latest writes were lost"):
        opened(log)


def test_the_log_opens_if_the_floor_file_is_missing_or_invalid(tmp_path: Path) -> None:
    """The file is never synced, so a power loss can leave it in any of these states."""
    log = tmp_path / "log"
    grown(log)
    floor = (log / FLOOR_FILE).read_bytes()
    for content in (b"", b"torn", bytes(len(floor)), b"\xff" * len(floor)):
        (log / FLOOR_FILE).write_bytes(content)
        assert opened(log).initial_state()[0].term == 6
    (log / FLOOR_FILE).unlink()
    assert opened(log).initial_state()[0].term == 6


def test_the_commit_number_and_checksum_survive_reopening(tmp_path: Path) -> None:
    floor = CommitFloor(tmp_path)
    assert (floor.number, floor.commit_checksum) == (0, 0)
    floor.reached(7, 0xFFFFFFFF)
    floor.reached(8, 3)
    floor.close()
    floor.close()
    again = CommitFloor(tmp_path)
    assert (again.number, again.commit_checksum) == (8, 3)
    again.close()


def test_reverting_any_one_page_raises_corruption_error_or_has_no_effect(tmp_path: Path) -> None:
    clean = tmp_path / "clean"
    grown(clean)
    before = (clean / DATA_FILE).read_bytes()
    opened(clean)
    after = (clean / DATA_FILE).read_bytes()
    assert changed(before, after)
    for page in changed(before, after):
        log = tmp_path / str(page)
        shutil.copytree(clean, log)
        put_back(log / DATA_FILE, before, [page])
        try:
            found = opened(log)
        except CorruptionError:
            continue
        assert found.initial_state()[0] == HardState(Term(6), NodeId(1))
        assert found.last_index() == 8


def test_an_empty_commit_is_not_reported_as_lost_on_reopening(tmp_path: Path) -> None:
    directory = tmp_path / "log"
    env = lmdb_log_env(directory, sync=True)
    for _ in range(2):
        with env.write() as txn:
            txn.commit()
        env.close()
        env = open_log(directory, map_bytes=MAP_BYTES)
    env.close()
    assert opened(directory).is_empty()
