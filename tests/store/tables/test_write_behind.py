"""The tree's write-behind buffer: reads return the committed records, whether flushed or not."""

from __future__ import annotations

import random
from collections.abc import Iterator
from itertools import count
from typing import Any, cast

import pytest
from hypothesis import given
from hypothesis import strategies as st

from coord.model.errors import StorageError
from coord.store.engine.kv import Environment, ReadTxn, Table, WriteTxn
from coord.store.engine.memory_kv import MemoryEnvironment
from coord.store.tables import write_behind
from coord.store.tables.records import Records
from coord.store.tables.schema import NO_CRC, unseal
from coord.store.tables.write_behind import BehindTable, WriteBehind
from tests.support.store.tree_fixtures import FailingEnvironment

KEYS = st.sampled_from([b"a", b"ab", b"b", b"c", b"d"])
STEPS = st.lists(
    st.one_of(
        st.tuples(st.just("put"), KEYS, st.binary(min_size=4, max_size=7)),
        st.tuples(st.just("delete"), KEYS),
        st.tuples(st.sampled_from(["commit", "abort", "flush", "step", "step", "drop"])),
    ),
    max_size=30,
)


def shown(txn: ReadTxn, table: Table, *, is_lazy: bool) -> dict[bytes, bytes]:
    """The records that ``txn`` sees, after checking that all read methods agree."""
    found = dict(txn.scan(table, b""))
    assert list(found) == sorted(found)
    assert list(txn.scan_back(table, b"")) == list(found.items())[::-1]
    assert list(txn.scan_keys(table, b"")) == list(found)
    assert txn.count(table) == len(found)
    assert dict(txn.scan(table, b"ab", b"c")) == {
        k: v for k, v in found.items() if b"ab" <= k < b"c"
    }
    for key in (b"a", b"ab", b"b", b"c", b"d"):
        assert txn.get(key, None, table) == found.get(key)
    return {key: unseal("t", key, value) if is_lazy else value for key, value in found.items()}


@pytest.fixture(scope="module")
def small_steps() -> Iterator[None]:
    """Make a flush of a few records take several steps."""
    with pytest.MonkeyPatch.context() as patch:
        patch.setattr(write_behind, "STEP_RECORDS", 1)
        yield


@pytest.mark.slow
@pytest.mark.parametrize("name", ["nodes", "journal"])
@pytest.mark.usefixtures("small_steps")
@given(steps=STEPS)
def test_reads_match_a_dict_after_random_writes_commits_and_flushes(
    name: str, steps: list[tuple[Any, ...]]
) -> None:
    """Readers see committed changes, and the writer also sees its uncommitted ones."""
    engine = MemoryEnvironment()
    env = WriteBehind(engine)
    table = env.table(name)
    is_lazy = cast("BehindTable", table).is_lazy
    room = NO_CRC if is_lazy else b""
    committed: dict[bytes, bytes] = {}
    writing: dict[bytes, bytes] = {}
    begun: dict[bytes, bytes] | None = None
    flushed: dict[bytes, bytes] = {}
    txn = env.write()
    for what, *arguments in steps:
        if what == "put":
            txn.put(arguments[0], room + arguments[1], db=table)
            writing[arguments[0]] = arguments[1]
        elif what == "delete":
            assert txn.delete(arguments[0], db=table) == (arguments[0] in writing)
            writing.pop(arguments[0], None)
        elif what == "commit":
            txn.commit()
            committed, txn = dict(writing), env.write()
        elif what == "abort":
            txn.abort()
            writing, txn = dict(committed), env.write()
        elif what == "drop":
            env.abort_flush()
        elif what == "step":
            if not env.is_flushing:
                env.begin_flush()
                begun = committed if begun is None else begun  # A dropped flush is repeated.
            env.flush_step()
            if not env.is_flushing:
                flushed, begun = begun, None
        else:
            env.flush()
            assert not env.has_pending
            flushed, begun = committed, None
        with engine.read() as stable:
            assert shown(stable, engine.table(name), is_lazy=is_lazy) == flushed
        with env.read() as view:
            assert shown(view, table, is_lazy=is_lazy) == committed
        assert shown(txn, table, is_lazy=is_lazy) == writing
        if is_lazy:
            records = Records(txn, table)
            for key in (b"a", b"ab", b"b", b"c", b"d"):
                loaded = records.load(key)
                assert (None if loaded is None else loaded[4:]) == writing.get(key)
    txn.abort()
    with env.flushed_engine().read() as stable:
        assert shown(stable, engine.table(name), is_lazy=is_lazy) == committed


def test_scattered_creates_and_deletes_are_listed_in_order():
    """Commits of a few scattered keys are mixed with commits of many keys."""
    draw, env, model = random.Random(1), WriteBehind(MemoryEnvironment()), set()
    table = env.table("nodes")
    for number in range(90):
        keys = {b"%d" % draw.randrange(2_000) for _ in range(draw.choice((3, 8, 400)))}
        with env.write() as txn:
            for key in sorted(keys):
                if not txn.delete(key, db=table):
                    txn.put(key, NO_CRC, db=table)
            txn.commit()
        model ^= keys
        assert list(env.read().scan_keys(table, b"")) == sorted(model)
        if number % 30 == 10:
            env.flush()


class CountedKey(bytes):
    """A key that counts how often one is compared."""

    seen = 0

    def __lt__(self, other: bytes) -> bool:
        CountedKey.seen += 1
        return super().__lt__(other)


@pytest.mark.parametrize("is_committed", [True, False])
def test_a_scan_does_not_iterate_over_unflushed_changes_outside_its_range(
    is_committed: bool,
) -> None:
    env = WriteBehind(MemoryEnvironment())
    table = env.table("nodes")
    view: ReadTxn | WriteTxn
    view = txn = env.write()
    for number in range(5_000):
        txn.put(CountedKey(b"%04d" % (number * 7 % 5_000)), NO_CRC, db=table)
    if is_committed:
        txn.commit()
        view, txn = env.read(), env.write()
    assert len(list(view.scan(table, b"0100", b"0110"))) == 10
    CountedKey.seen = 0
    assert list(view.scan(table, b"a", b"b")) == []
    assert list(view.scan(table, b"1234+", b"1235")) == []
    assert CountedKey.seen < 60
    txn.put(CountedKey(b"1234,"), NO_CRC, db=table)
    txn.commit()
    view = env.read()
    assert [key for key, _ in view.scan(table, b"1234+", b"1235")] == [b"1234,"]


def test_a_failed_flush_changes_nothing_and_can_be_retried() -> None:
    engine = FailingEnvironment(MemoryEnvironment())
    env = WriteBehind(cast("Environment", engine))
    table = env.table("nodes")
    with env.write() as txn:
        for key in (b"a", b"b", b"c"):
            txn.put(key, NO_CRC + key, db=table)
        txn.commit()
    for left in range(4):
        engine.left = left
        with pytest.raises(StorageError, match="disk failed"):
            env.flush()
        assert env.has_pending
        with engine.inner.read() as stable:
            assert list(stable.scan(engine.inner.table("nodes"), b"")) == []
        with env.read() as view:
            assert shown(view, table, is_lazy=True) == {b"a": b"a", b"b": b"b", b"c": b"c"}
    engine.left = None
    env.flush()
    with engine.inner.read() as stable:
        assert len(list(stable.scan(engine.inner.table("nodes"), b""))) == 3


def test_large_records_make_a_flush_due_sooner() -> None:
    """A commit of 8 MiB would block the event loops of all servers at the same moment."""
    for size, least, most in ((1 << 20, 2 << 20, 3 << 20), (1_000, 5 << 20, 8 << 20)):
        env = WriteBehind(MemoryEnvironment())
        env.buffer_bytes, table, keys = 8 << 20, env.table("blobs"), count()
        while not env.is_flush_due():
            with env.write() as txn:
                txn.put(b"%d" % next(keys), bytes(size - 16), db=table)
                txn.commit()
        assert least <= env.unflushed_bytes <= most


@pytest.mark.parametrize("replacement", [None, NO_CRC + b"small"])
@pytest.mark.parametrize("is_dropped_once", [False, True])
def test_a_large_record_is_removed_without_reading_it(replacement, is_dropped_once) -> None:
    """If its pages are not cached, reading it would block the event loop for 10 to 100 ms
    per MiB.
    """
    engine = MemoryEnvironment()
    env = WriteBehind(engine)
    table = cast("BehindTable", env.table("blobs"))

    def store(record):
        with env.write() as txn:
            if record is None:
                txn.discard(b"a", db=table)
            else:
                txn.put(b"a", record, db=table)
            txn.commit()

    store(bytes(write_behind.LARGE_RECORD_BYTES))
    env.flush()
    if is_dropped_once:
        store(b"1" * write_behind.LARGE_RECORD_BYTES)
        env.begin_flush()
        env.flush_step()
        env.abort_flush()
    else:
        with engine.write() as txn:  # Reading this instead would spoil the totals.
            txn.put(b"a", b"not to be read", db=table.base)
            txn.commit()
    store(replacement)
    env.flush()
    store(None)
    env.flush()

    assert (env.totals.digest, env.totals.size) == (0, 0)
    assert not table.large
