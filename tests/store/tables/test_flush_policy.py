"""When the tree is flushed, and what its buffer holds until then."""

from __future__ import annotations

import pytest

from coord.model.acl import OPEN
from coord.model.limits import KIB, MIB
from coord.model.requests import Create, Delete, Set
from coord.store.engine.memory_kv import MemoryEnvironment
from coord.store.tables import write_behind
from coord.store.tables.write_behind import WriteBehind
from tests.support.node.single import Single, create, put
from tests.support.store.tree_fixtures import Log


def commit(env, key, record):
    """Store or delete one record."""
    with env.write() as txn:
        if record is None:
            txn.discard(key, db=env.table("nodes"))
        else:
            txn.put(key, record, db=env.table("nodes"))
        txn.commit()


def flushed_tree(count, data=b""):
    """A flushed tree with ``count`` znodes."""
    log = Log(MemoryEnvironment())
    assert log.multi(*(Create(f"/{n}", data, OPEN, 0, 0) for n in range(count))).code == 0
    log.machine.flush_tree()
    return log


def test_overwritten_and_deleted_records_do_not_count_towards_the_buffer_size():
    env = WriteBehind(MemoryEnvironment())
    env.buffer_bytes = 16 * KIB
    for number in range(1_000):
        commit(env, b"a", bytes(999))
        commit(env, b"lock-%d" % number, bytes(100))
        commit(env, b"lock-%d" % number, None)

    assert (env.unflushed_bytes, env.is_flush_due()) == (1_000, False)


def test_changes_made_during_a_flush_count_towards_the_buffer_limit():
    """Apply continues until the buffer is full, and then waits for the flush to finish."""
    env, keys = WriteBehind(MemoryEnvironment()), iter(range(10_000))
    env.buffer_bytes = MIB

    def fill():
        while not env.is_flush_due():
            commit(env, b"%d" % next(keys), bytes(1_000))
        return env.unflushed_bytes

    first = fill()
    env.begin_flush()
    assert MIB // 2 < first < fill() <= MIB
    while env.is_flushing:
        env.flush_step()
    assert not env.is_flush_due()


@pytest.mark.parametrize(("znodes", "is_due"), [(300, False), (1_000, True)])
def test_the_same_changes_are_flushed_sooner_in_a_larger_tree(znodes, is_due):
    """In a large tree each change can touch a different page, and the flush holds those
    in memory.
    """
    log = flushed_tree(znodes, bytes(1_000))
    log.env.buffer_bytes = MIB
    log.multi(*(Set(f"/{n}", b"", -1) for n in range(300)))

    assert log.machine.must_flush == is_due


@pytest.mark.uncompiled
def test_the_number_of_unflushed_entries_is_limited_even_if_they_change_nothing(monkeypatch):
    """A restart has to replay them."""
    monkeypatch.setattr(write_behind, "FLUSH_CHANGES", 1_000)
    log = flushed_tree(1)
    for index in range(100, 5_001, 100):
        log.skip_to(index)
        assert index - log.env.flushed_index <= 1_200


@pytest.mark.uncompiled
def test_deleting_many_stored_znodes_makes_a_flush_due(monkeypatch):
    """Listings must skip unflushed deletes, so a queue's consumer would reread every item that it
    took.
    """
    monkeypatch.setattr(write_behind, "HIDDEN_MAX", 50)
    log = flushed_tree(100)
    log.multi(*(Delete(f"/{n}", -1) for n in range(50)))

    assert log.machine.must_flush


@pytest.mark.slow
def test_a_light_load_is_flushed_rarely_and_once_more_when_it_stops():
    """The data size, which the quota uses, is up to date even without a flush."""
    single = Single()
    peer, store = single.client(), single.store
    peer.call(create("/a"))
    flushes, size = store.machine.flushes, store.machine.data_bytes
    for number in range(200):
        assert peer.call(put("/a", bytes(number))).code == 0
        assert store.machine.data_bytes == size + number
        single.pass_ms(500)
    assert 1 <= store.machine.flushes - flushes <= 3

    single.pass_ms(3_000)
    assert store.tree.flushed_index == store.machine.applied_index


def test_a_full_disk_causes_a_smaller_buffer_and_frequent_flushes():
    """Deletes free their pages only in a flush, and other writes are refused until then."""
    single = Single()
    peer, store = single.client(), single.store
    for number in range(40):
        peer.call(create(f"/{number}"))
    usual_bytes = store.tree.buffer_bytes
    store.space.snapshot_sizes = lambda: (2**60, 2**60)
    store.space.look()

    for number in range(40):
        assert peer.call(Delete(f"/{number}", -1)).code == 0
        single.pass_ms(200)

    assert store.machine.applied_index - store.tree.flushed_index <= 10
    assert store.tree.buffer_bytes < usual_bytes
