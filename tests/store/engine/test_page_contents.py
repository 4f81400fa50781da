"""LMDB's files contain no leftover process memory."""

from __future__ import annotations

import pytest

from coord.store.engine import lmdb_kv

SECRET = b"secret-in-freed-memory."


@pytest.mark.parametrize("sync", [False, True])
def test_freed_memory_does_not_reach_the_file(tmp_path, sync):
    """LMDB allocates its pages from the heap that requests with credentials have passed through."""
    lmdb_kv.create_environment(tmp_path / "env", map_bytes=1 << 30)
    env = lmdb_kv.open_environment(tmp_path / "env", sync=sync, map_bytes=1 << 30)
    for number in range(10):
        freed = [SECRET * count for count in range(150, 400)]
        del freed
        table = env.table(f"t{number % 3}")
        with env.write() as txn:
            txn.put(b"%d" % number, b"value", db=table)
            txn.commit()
    env.close()

    assert (tmp_path / "env" / lmdb_kv.DATA_FILE).read_bytes().count(SECRET) == 0
