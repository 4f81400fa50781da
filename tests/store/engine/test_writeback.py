"""The tree's new pages go to the disk as it grows, not in one burst that stalls the log."""

from __future__ import annotations

import os
import sys
from contextlib import nullcontext
from itertools import pairwise
from threading import Event
from types import SimpleNamespace

import pytest

from coord.model.limits import MIB
from coord.store.engine import durability, lmdb_kv
from coord.store.tables.write_behind import WriteBehind


@pytest.mark.parametrize("sync", [False, True])
def test_only_the_growth_of_an_unsynced_file_is_written_back(tmp_path, monkeypatch, sync):
    """Each page is sent once, so rewriting a small tree causes no extra writes."""
    spans, start = [], lmdb_kv.start_writeback
    monkeypatch.setattr(lmdb_kv, "start_writeback", lambda *it: (start(*it), spans.append(it[1:])))
    lmdb_kv.create_environment(tmp_path / "env")
    env = lmdb_kv.open_environment(tmp_path / "env", sync=sync)
    table = env.table("t")

    for key, size in [(b"%d" % n, MIB) for n in range(7)] + [(b"small", 100)] * 20:
        with env.write() as txn:
            txn.put(key, bytes(size), db=table)
            txn.commit()
        if env._writer is not None:
            env._writer.join()
    env.close()

    assert len(spans) == (0 if sync else 3)
    assert all(offset + size == after for (offset, size), (after, _) in pairwise(spans))


def test_commits_succeed_when_no_thread_can_start(tmp_path, monkeypatch):
    """At the thread limit, writeback is skipped and a large flush runs on the caller's thread."""

    def refuse(_thread):
        raise RuntimeError("can't start new thread")

    monkeypatch.setattr(lmdb_kv.Thread, "start", refuse)
    lmdb_kv.create_environment(tmp_path / "env")
    env = lmdb_kv.open_environment(tmp_path / "env", sync=False)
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


def test_a_slow_writeback_is_not_awaited_for_ever(tmp_path, monkeypatch):
    """Apply stops behind a flush that waits."""
    ended = Event()
    monkeypatch.setattr(lmdb_kv, "start_writeback", lambda *_: ended.wait())
    monkeypatch.setattr(lmdb_kv, "time", SimpleNamespace(monotonic=lambda: 0.0))
    lmdb_kv.create_environment(tmp_path / "env")
    env = lmdb_kv.open_environment(tmp_path / "env", sync=False)
    table = env.table("t")
    for key in (b"a", b"b"):
        with env.write() as txn:
            txn.put(key, bytes(3 * MIB), db=table)
            txn.commit()

    assert env.is_writing_back()
    lmdb_kv.time.monotonic = lambda: lmdb_kv.WRITEBACK_WAIT_S
    assert not env.is_writing_back()
    ended.set()
    env.close()


def test_large_values_in_reused_pages_are_written_back(tmp_path, monkeypatch):
    """The file has stopped growing, and the kernel wrote all of it in one burst."""
    spans = []
    monkeypatch.setattr(lmdb_kv, "start_writeback", lambda *it: spans.append(it[1:]))
    lmdb_kv.create_environment(tmp_path / "env")
    engine = lmdb_kv.open_environment(tmp_path / "env", sync=False)
    env = WriteBehind(engine)
    table = env.table("blobs")

    for _ in range(10):
        with env.write() as txn:
            txn.put(b"a", bytes(2 * MIB), db=table)
            txn.commit()
        env.fold()
        if engine._writer is not None:
            engine._writer.join()
    env.close()

    assert spans[-5:] == [(0, (tmp_path / "env" / lmdb_kv.DATA_FILE).stat().st_size)] * 5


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
