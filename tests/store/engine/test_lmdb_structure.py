"""The page check accepts what LMDB writes, and still finds damage that looks similar."""

from __future__ import annotations

import mmap
import sys
from random import Random

import lmdb
import lmdb.verify
import pytest

from coord.store.engine.lmdb_structure import structural_problems


@pytest.mark.skipif(mmap.PAGESIZE != 4_096, reason="the sizes are chosen for pages of 4 KiB")
def test_a_spare_page_in_a_free_list_record_is_not_reported_as_corruption(tmp_path):
    """LMDB can leave such a page after a large delete."""
    rejected, random = 0, Random(103)
    with lmdb.open(str(tmp_path), map_size=2**30, sync=False, lib_version=0) as env:
        with env.begin(write=True) as txn:
            txn.put(b"a", bytes(4_096 * random.randrange(500, 5_000)))
        with env.begin(write=True) as txn:
            txn.delete(b"a")
        for number in range(20):
            with env.begin(write=True) as txn:
                txn.put(b"%d" % number, bytes(random.randrange(60_000)))
            rejected += bool(lmdb.verify.verify(str(tmp_path)))
            assert structural_problems(tmp_path / "data.mdb") == []
    assert rejected, "the verifier accepts spare pages by itself"


@pytest.mark.parametrize("pages", [2, 3, 4, 5, 6])
def test_the_page_count_of_a_shrunk_value_must_be_right(tmp_path, pages):
    """The value still occupies five pages, although it needs only three."""
    with lmdb.open(str(tmp_path), sync=False, lib_version=0) as env, env.begin(write=True) as txn:
        txn.put(b"key", bytes(4 * env.stat()["psize"]))
        txn.put(b"key", b"marker" + bytes(2 * env.stat()["psize"]))
    with (tmp_path / "data.mdb").open("r+b") as file:
        file.seek(file.read().index(b"marker") - 4)
        file.write(pages.to_bytes(4, sys.byteorder))

    assert bool(structural_problems(tmp_path / "data.mdb")) == (pages != 5)
