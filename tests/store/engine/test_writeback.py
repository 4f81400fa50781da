"""The tree's new pages go to the disk as it grows, not in one burst that stalls the log."""

from __future__ import annotations

from itertools import pairwise

import pytest

from coord.model.limits import MIB
from coord.store.engine import lmdb_kv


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
    with env.read() as txn:
        assert txn.count(table) == 2
    env.close()
