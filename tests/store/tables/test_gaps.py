"""Scans and counts do not read the records that unflushed commits have deleted."""

from __future__ import annotations

import random

import pytest

from coord.model.acl import OPEN
from coord.model.requests import Create, Delete
from coord.store.engine import overlay
from coord.store.engine.lmdb_kv import LmdbReadTxn
from coord.store.engine.memory_kv import MemoryEnvironment
from coord.store.query import counts
from coord.store.tables import write_behind
from tests.support.store.subtree import subtree
from tests.support.store.tree_fixtures import Log, make_lmdb

pytestmark = pytest.mark.uncompiled
KEYS = [b"%02d" % number for number in range(40)]
NAMES = [f"{number:03}" for number in range(900)]
KEPT = NAMES[100::300]


def advance_flush(env, draw):
    """Begin, continue or drop a flush, or do nothing."""
    if draw.random() < 0.1:
        env.abort_flush()
    elif not env.is_flushing and draw.random() < 0.3:
        env.begin_flush()
    for _ in range(draw.randrange(8)):
        if env.is_flushing:
            env.flush_step()


@pytest.mark.slow
@pytest.mark.parametrize("seed", range(10))
def test_scans_match_a_model_during_concurrent_flushes(seed, monkeypatch):
    """A gap is a range of deleted keys that scans skip. The test also writes into gaps, and flushes
    while they are being computed.
    """
    monkeypatch.setattr(write_behind, "MERGED_RECORDS", 4)
    monkeypatch.setattr(write_behind, "STEP_RECORDS", 4)
    monkeypatch.setattr(overlay, "STEP_KEYS", 6)
    draw, env = random.Random(seed), write_behind.WriteBehind(MemoryEnvironment())
    table, model, with_gaps = env.table("journal"), {}, 0

    def check(view, expected):
        start, stop = sorted(draw.sample(KEYS, 2))
        records = sorted(expected.items())
        assert list(view.scan(table, b"")) == records
        assert list(view.scan_back(table, b"")) == records[::-1]
        assert list(view.scan(table, start, stop)) == [r for r in records if start <= r[0] < stop]

    for number in range(1_000):
        pin, txn, before = env.pinned(), env.write(), dict(model)
        is_delete, at = draw.random() < 0.5, draw.randrange(len(KEYS))
        for key in KEYS[at : at + draw.choice((1, 1, 3, 10, 25))]:
            if is_delete and draw.random() < 0.9:
                txn.discard(key, db=table)
                model.pop(key, None)
            elif not is_delete:
                model[key] = b"%04d" % number
                txn.put(key, model[key], db=table)
        check(txn, model)
        for _ in env.prepare_commit():
            if seed % 2:
                advance_flush(env, draw)
        txn.commit()
        advance_flush(env, draw)
        check(env.read(), model)
        check(pin, before)
        pin.close()
        with_gaps += bool(table.committed.gaps or table.flushing.gaps)
    assert with_gaps > 50


@pytest.fixture
def emptied(tmp_path, monkeypatch):
    """A tree whose file still has the deleted children of /d."""
    monkeypatch.setattr(write_behind, "MERGED_RECORDS", 100)
    log = Log(make_lmdb(tmp_path / "env"))
    log.create("/d")
    log.multi(*(Create(f"/d/{it}", b"", OPEN, 0, 0) for it in NAMES))
    log.machine.flush_tree()
    log.multi(*(Delete(f"/d/{it}", -1) for it in NAMES if it not in KEPT))
    yield log
    log.env.close()


def test_a_listing_skips_the_deleted_children(emptied, monkeypatch):
    """Reading 50,000 of them would block the server long enough to cause a leader election."""
    read, scan = [], LmdbReadTxn.scan
    monkeypatch.setattr(LmdbReadTxn, "scan", lambda *it: (read.append(r) or r for r in scan(*it)))

    assert emptied.reader.children("/d")[0] == KEPT
    assert len(KEPT) <= len(read) <= len(KEPT) + 1


def test_listings_do_not_slow_down_while_the_first_children_are_deleted(tmp_path, monkeypatch):
    """A listing of a queue must not read all the items that were deleted since the last flush."""
    log = Log(make_lmdb(tmp_path / "env"))
    log.create("/d")
    log.multi(*(Create(f"/d/{it}", b"", OPEN, 0, 0) for it in NAMES[:201]))
    log.machine.flush_tree()
    read, scan = [], LmdbReadTxn.scan
    monkeypatch.setattr(LmdbReadTxn, "scan", lambda *it: (read.append(r) or r for r in scan(*it)))

    for name in NAMES[:200]:
        assert log.reader.children("/d", "!", 1)[0] == [name]
        log.multi(Delete(f"/d/{name}", -1))
    log.env.close()
    assert len(read) < 200 * 10


def test_znode_and_ephemeral_counts_are_exact_without_a_flush_or_a_scan(emptied, monkeypatch):
    """This also holds after a failed transaction, a closed session and a restart."""
    ending, staying = emptied.open_session(), emptied.open_session()
    for session in (ending, staying):
        owned = [Create(f"/{session}-{n}", b"", OPEN, 1, 0) for n in range(3)]
        assert emptied.multi(*owned, Delete("/missing", -1), session=session).code != 0
        assert emptied.multi(*owned, session=session).code == 0
    emptied.close(ending)
    expected = (len(subtree(emptied.reader, "/")), 3)

    with monkeypatch.context() as patch:
        patch.setattr(write_behind.LiveView, "count", None)
        assert counts.tree_counts(emptied.machine)[:2] == expected
    assert emptied.env.has_pending

    emptied.machine.flush_tree()
    emptied.reopen()
    assert counts.tree_counts(emptied.machine)[:2] == expected
