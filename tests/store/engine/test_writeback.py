"""The tree's new pages go to the disk as it grows, not in one burst that stalls the log."""

from __future__ import annotations

import os
import sys
from contextlib import nullcontext
from itertools import pairwise
from queue import Queue
from threading import Event
from types import SimpleNamespace

import pytest

from coord.model.limits import MIB
from coord.store.engine import durability, lmdb_kv, writeback
from coord.store.tables.write_behind import WriteBehind


def finish(tracker):
    """Wait for the writeback thread, if there is one."""
    if thread := tracker and tracker._thread:
        thread.join()


@pytest.mark.parametrize("sync", [False, True])
def test_only_the_growth_of_an_unsynced_file_is_written_back(tmp_path, monkeypatch, sync):
    """Each page is sent once, so rewriting a small tree causes no extra writes."""
    spans, start = [], writeback.start_writeback
    monkeypatch.setattr(
        writeback, "start_writeback", lambda *it: (start(*it), spans.append(it[1:]))
    )
    lmdb_kv.create_environment(tmp_path / "env", map_bytes=1 << 30)
    env = lmdb_kv.open_environment(tmp_path / "env", sync=sync, map_bytes=1 << 30)
    table = env.table("t")

    for key, size in [(b"%d" % n, MIB) for n in range(7)] + [(b"small", 100)] * 20:
        with env.write() as txn:
            txn.put(key, bytes(size), db=table)
            txn.commit()
        finish(env.writeback)
    env.close()

    assert len(spans) == (0 if sync else 3)
    assert all(offset + size == after for (offset, size), (after, _) in pairwise(spans))


def test_commits_succeed_when_no_thread_can_start(tmp_path, monkeypatch):
    """At the thread limit, writeback is skipped and a large flush runs on the caller's thread."""

    def refuse(_thread):
        raise RuntimeError("can't start new thread")

    monkeypatch.setattr(lmdb_kv.Thread, "start", refuse)
    lmdb_kv.create_environment(tmp_path / "env", map_bytes=1 << 30)
    env = lmdb_kv.open_environment(tmp_path / "env", sync=False, map_bytes=1 << 30)
    table = env.table("t")

    def write():
        for key in (b"a", b"b"):
            with env.write() as txn:
                txn.put(key, bytes(3 * MIB), db=table)
                txn.commit()

    list(env.in_thread(write))
    assert not env.is_writing_back()
    with env.read() as txn:
        assert txn.count(table) == 2
    env.close()


def test_waiting_for_a_slow_writeback_times_out(tmp_path, monkeypatch):
    """A flush that kept waiting would block apply."""
    ended = Event()
    monkeypatch.setattr(writeback, "start_writeback", lambda *_: ended.wait())
    monkeypatch.setattr(writeback, "time", SimpleNamespace(monotonic=lambda: 0.0))
    lmdb_kv.create_environment(tmp_path / "env", map_bytes=1 << 30)
    env = lmdb_kv.open_environment(tmp_path / "env", sync=False, map_bytes=1 << 30)
    table = env.table("t")
    for key in (b"a", b"b"):
        with env.write() as txn:
            txn.put(key, bytes(3 * MIB), db=table)
            txn.commit()

    assert env.is_writing_back()
    writeback.time.monotonic = lambda: writeback.WRITEBACK_WAIT_S
    assert not env.is_writing_back()
    ended.set()
    env.close()


def test_large_values_in_reused_pages_are_written_back(tmp_path, monkeypatch):
    """The file has stopped growing, so the kernel would otherwise write all of it in one burst."""
    spans = []
    monkeypatch.setattr(writeback, "start_writeback", lambda *it: spans.append(it[1:]))
    lmdb_kv.create_environment(tmp_path / "env", map_bytes=1 << 30)
    engine = lmdb_kv.open_environment(tmp_path / "env", sync=False, map_bytes=1 << 30)
    env = WriteBehind(engine)
    table = env.table("blobs")

    for _ in range(10):
        with env.write() as txn:
            txn.put(b"a", bytes(2 * MIB), db=table)
            txn.commit()
        env.flush()
        finish(engine.writeback)
    env.close()

    assert spans[-5:] == [(0, (tmp_path / "env" / lmdb_kv.DATA_FILE).stat().st_size)] * 5


def test_a_long_commit_is_written_back_while_it_runs(tmp_path, monkeypatch):
    """Otherwise all its pages would be dirty at once, and a sync by any process would stall the
    log.
    """
    spans, file = Queue(), tmp_path / "file"
    monkeypatch.setattr(writeback, "start_writeback", lambda *it: spans.put(it[1:]))
    file.touch()
    tracker = writeback.Writeback(file)
    tracker.expected_bytes = 16 * MIB

    tracker.before_commit()
    for offset in (0, 8 * MIB):
        os.truncate(file, offset + 8 * MIB)
        assert spans.get(timeout=30) == (offset, 8 * MIB)
    tracker.after_commit()
    finish(tracker)

    assert spans.empty(), "no page was reused, so the file needs no second pass"
    assert not tracker.is_busy()


def test_a_commit_during_writeback_is_written_back_without_a_further_commit(tmp_path, monkeypatch):
    """Otherwise the pages of the last commit would stay dirty."""
    spans, may_end, file = Queue(), Event(), tmp_path / "file"
    monkeypatch.setattr(
        writeback, "start_writeback", lambda *it: (spans.put(it[1:]), may_end.wait())
    )
    file.touch()
    tracker = writeback.Writeback(file)
    os.truncate(file, 4 * MIB)
    tracker.after_commit()
    assert spans.get(timeout=30) == (0, 4 * MIB)

    os.truncate(file, 7 * MIB)
    tracker.after_commit()
    may_end.set()

    assert spans.get(timeout=30) == (4 * MIB, 3 * MIB)


@pytest.mark.skipif(sys.platform != "linux", reason="needs file leases")
@pytest.mark.parametrize("user", [None, "reader", "link"])
def test_a_deleted_file_is_freed_in_steps_unless_it_is_in_use(tmp_path, monkeypatch, user):
    """A backup may be reading the snapshot, or have made a hard link to it."""
    sizes, file = [], tmp_path / "file"
    file.touch()
    os.truncate(file, 3 * durability.RELEASE_BYTES)
    monkeypatch.setattr(os, "ftruncate", lambda _fd, size: sizes.append(size))
    fd = os.open(file, os.O_RDWR)
    if user == "link":
        os.link(file, tmp_path / "backup")

    with file.open("rb") if user == "reader" else nullcontext():
        file.unlink()
        durability.release_gradually(fd)

    assert sizes == ([] if user else [n * durability.RELEASE_BYTES for n in (2, 1, 0)])
    with pytest.raises(OSError, match="Bad file descriptor"):
        os.fstat(fd)
