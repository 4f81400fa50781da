"""The reader of LMDB pages, compared with the library."""

from __future__ import annotations

import random

import lmdb

from coord.store.engine.lmdb_pages import Pages


def test_reads_what_the_library_wrote(tmp_path):
    """The file has an empty table and a B-tree of several levels with small and large values."""
    rng = random.Random(1)
    sizes = (0, 10, 900, 2_030, 9_000)
    rows = {rng.randbytes(rng.randint(1, 500)): rng.randbytes(it) for it in sizes * 200}
    with lmdb.open(str(tmp_path), max_dbs=2, map_size=2**26, sync=False, lib_version=0) as env:
        env.open_db(b"empty")
        with env.begin(env.open_db(b"full"), write=True) as txn:
            txn.cursor().putmulti(rows.items())
            assert txn.stat()["depth"] > 2
    data = (tmp_path / "data.mdb").read_bytes()
    pages = Pages(lambda at, size: data[at : at + size], len(data))

    assert not list(pages.scan("empty"))
    assert list(pages.scan("full", reverse=True)) == sorted(rows.items(), reverse=True)
    for key, value in rows.items():
        assert pages.get("full", key) == value
        assert pages.get("full", key + b"absent") is None
    for _ in range(30):
        start, end = sorted((rng.choice(list(rows)), rng.randbytes(2)))
        expected = sorted(it for it in rows.items() if start <= it[0] < end)
        assert list(pages.scan("full", start, end)) == expected
