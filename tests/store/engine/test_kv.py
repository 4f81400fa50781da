"""The key-value interface behaves alike on LMDB, on LMDB with a redo file, and in memory."""

from __future__ import annotations

import shutil
import signal
import subprocess
import sys
import tempfile
from collections.abc import Callable, Iterator
from pathlib import Path

import pytest
from hypothesis import settings
from hypothesis import strategies as st
from hypothesis.stateful import RuleBasedStateMachine, invariant, precondition, rule

from coord.model.errors import CorruptionError, StorageError
from coord.store.engine.kv import Environment, ReadTxn, Table, WriteTxn
from coord.store.engine.lmdb_kv import DATA_FILE, create_environment, open_environment
from coord.store.engine.memory_kv import MemoryEnvironment
from coord.store.log.redo_environment import open_log
from coord.store.log.redo_records import BLOCK
from tests.support.store.tree_fixtures import make_lmdb

MAP_BYTES = 64 * 1024 * 1024
PAGE = 4096
LEAF = 2
"""LMDB's flag for a leaf page."""
LAST_PAGE_AT = 136
"""The offset of the last page's number in a meta page."""
DIES_READING = """
import os, signal, sys
from pathlib import Path
from coord.store.engine.lmdb_kv import open_reader
reader = open_reader(Path(sys.argv[1]), live=True).read()
os.kill(os.getpid(), signal.SIGKILL)
"""


def make_redo(directory: Path) -> Environment:
    """LMDB with a redo file so small that it constantly switches between its halves."""
    create_environment(directory, map_bytes=MAP_BYTES)
    return open_log(directory, map_bytes=MAP_BYTES, half_bytes=2 * BLOCK)


def make_memory(directory: Path) -> Environment:
    """An empty environment in memory."""
    return MemoryEnvironment()


@pytest.fixture(params=[make_lmdb, make_redo, make_memory], ids=["lmdb", "redo", "memory"])
def env(request: pytest.FixtureRequest, tmp_path: Path) -> Iterator[Environment]:
    """Each implementation in turn."""
    made: Environment = request.param(tmp_path / "env")
    yield made
    made.close()


def fill(env: Environment, table: Table, *keys: bytes) -> None:
    """Commit a record "=key" under each key."""
    with env.write() as txn:
        for key in keys:
            txn.put(key, b"=" + key, db=table)
        txn.commit()


def test_get_distinguishes_an_empty_value_from_a_missing_key(env: Environment) -> None:
    table = env.table("t")
    with env.write() as txn:
        txn.put(b"a", b"", db=table)
        txn.commit()
    with env.read() as txn:
        assert txn.get(b"a", None, table) == b""
        assert txn.get(b"b", None, table) is None


def test_reader_is_isolated_until_refreshed(env: Environment) -> None:
    table = env.table("t")
    reader = env.read()
    fill(env, table, b"a")
    assert reader.get(b"a", None, table) is None
    reader = env.refresh(reader)
    assert reader.get(b"a", None, table) == b"=a"
    reader.close()


def test_uncommitted_changes_are_visible_only_in_their_transaction(env: Environment) -> None:
    table = env.table("t")
    fill(env, table, b"a", b"c")
    with env.write() as txn, env.read() as reader:
        txn.put(b"b", b"2", db=table)
        assert txn.delete(b"a", db=table)
        assert [key for key, _ in txn.scan(table, b"")] == [b"b", b"c"]
        assert [key for key, _ in reader.scan(table, b"")] == [b"a", b"c"]
        txn.put(b"d", b"", db=table)
        assert (txn.count(table), reader.count(table)) == (3, 2)


def test_abort_or_leaving_the_with_block_discards_uncommitted_changes(env: Environment) -> None:
    table = env.table("t")
    with env.write() as txn:
        txn.put(b"a", b"1", db=table)
    aborted = env.write()
    aborted.put(b"b", b"1", db=table)
    aborted.abort()
    aborted.abort()
    with env.read() as reader:
        assert reader.count(table) == 0


def test_delete_returns_whether_the_key_existed(env: Environment) -> None:
    table = env.table("t")
    fill(env, table, b"a")
    with env.write() as txn:
        assert txn.delete(b"a", db=table) is True
        assert txn.delete(b"a", db=table) is False
        txn.commit()


@pytest.mark.parametrize(
    ("start", "stop", "expected"),
    [
        (b"", None, [b"a", b"b", b"bb", b"d"]),
        (b"", b"a", []),
        (b"", b"", []),
        (b"b", b"d", [b"b", b"bb"]),
        (b"c", None, [b"d"]),
        (b"e", None, []),
        (b"c", b"cc", []),
        (b"a", b"z", [b"a", b"b", b"bb", b"d"]),
    ],
)
def test_scan_ranges(
    env: Environment, start: bytes, stop: bytes | None, expected: list[bytes]
) -> None:
    """``scan`` yields start <= key < stop in ascending order, and ``scan_back`` in descending
    order.
    """
    table = env.table("t")
    fill(env, table, b"a", b"b", b"bb", b"d")
    with env.read() as txn:
        assert list(txn.scan(table, start, stop)) == [(k, b"=" + k) for k in expected]
        assert [k for k, _ in txn.scan_back(table, start, stop)] == expected[::-1]
        assert list(txn.scan_keys(table, start, stop)) == expected


def test_a_transaction_can_be_committed_after_an_unfinished_scan(env: Environment) -> None:
    table = env.table("t")
    fill(env, table, b"a", b"b")
    with env.write() as txn:
        scan = txn.scan(table, b"")
        assert next(scan)[0] == b"a"
        del scan
        txn.put(b"c", b"", db=table)
        txn.commit()
    with env.read() as reader:
        assert reader.count(table) == 3


def test_scan_of_an_empty_table(env: Environment) -> None:
    table = env.table("t")
    with env.read() as txn:
        assert list(txn.scan(table, b"")) == []
        assert list(txn.scan_back(table, b"", b"z")) == []


def test_low_keys_inserted_after_deleting_the_lowest_records_are_found_in_order(
    env: Environment,
) -> None:
    table = env.table("t")
    fill(env, table, *(b"%04d" % number for number in range(1_000)))
    with env.write() as txn:
        for number in range(700):
            assert txn.delete(b"%04d" % number, db=table)
        for key in (b"!", b"0", b"0001", b"0650"):
            txn.put(key, b"=" + key, db=table)
        txn.commit()
    kept = [b"%04d" % number for number in range(700, 1_000)]
    with env.read() as txn:
        assert list(txn.scan_keys(table, b"")) == [b"!", b"0", b"0001", b"0650", *kept]
        assert txn.get(b"0", None, table) == b"=0"
        assert txn.get(b"0002", None, table) is None


def test_tables_are_separate(env: Environment) -> None:
    one, two = env.table("one"), env.table("two")
    fill(env, one, b"a")
    with env.read() as txn:
        assert txn.get(b"a", None, two) is None
        assert txn.get(b"a", None, env.table("one")) == b"=a"


@pytest.mark.parametrize("env", [make_lmdb, make_memory], ids=["lmdb", "memory"], indirect=True)
def test_used_bytes_grows_with_puts_and_shrinks_with_deletes(env: Environment) -> None:
    table = env.table("t")
    before = env.used_bytes()
    with env.write() as txn:
        for number in range(64):
            txn.put(b"%d" % number, bytes(8192), db=table)
        txn.commit()
    full = env.used_bytes()
    assert full >= before + 64 * 8192
    with env.write() as txn:
        for number in range(64):
            txn.delete(b"%d" % number, db=table)
        txn.commit()
    assert env.used_bytes() < before + 8192


@pytest.mark.uncompiled
@pytest.mark.parametrize("env", [make_lmdb], ids=["lmdb"], indirect=True)
def test_measuring_a_file_again_needs_no_transaction_even_after_a_commit(env, monkeypatch):
    """Beginning one writes to the lock file, which blocked the event loop on a paused disk."""
    table = env.table("t")
    used = env.used_bytes()
    with env.write() as txn:
        txn.put(b"key", bytes(8192), db=table)
        txn.commit()
    monkeypatch.setattr(env.guard, "wait", lambda: pytest.fail("a transaction was begun"))
    assert env.used_bytes() >= used + 8192


def test_the_memory_environment_rejects_a_second_write_transaction() -> None:
    """In LMDB, a second writer in the same thread would wait for ever."""
    env = MemoryEnvironment()
    with env.write(), pytest.raises(AssertionError, match="two write transactions"):
        env.write()


def test_the_memory_environment_detects_a_write_during_a_scan() -> None:
    """This is a bug in the caller that LMDB would not report."""
    env = MemoryEnvironment()
    table = env.table("t")
    fill(env, table, b"a", b"b")
    with env.write() as txn:
        scan = txn.scan(table, b"")
        next(scan)
        txn.put(b"c", b"", db=table)
        with pytest.raises(AssertionError, match="scan of it was open"):
            next(scan)


def test_the_memory_environment_keeps_an_image_of_each_unsynced_commit_until_sync() -> None:
    """A simulated crash may revert to any of these images."""
    env = MemoryEnvironment(sync=False, keep_pending=True)
    table = env.table("t")
    env.sync()
    fill(env, table, b"a")
    fill(env, table, b"b")
    durable = MemoryEnvironment.from_image(env.durable_image())
    pending = [MemoryEnvironment.from_image(image) for image in env.pending_images()]
    assert [one.read().count(table) for one in (durable, *pending)] == [0, 1, 2]
    env.sync()
    assert env.pending_images() == []
    assert MemoryEnvironment(env.durable_image()).read().count(table) == 2


def test_an_injected_commit_error_raises_storage_error_and_changes_nothing() -> None:
    env = MemoryEnvironment()
    table = env.table("t")
    env.commit_error = OSError(5, "Input/output error")
    with pytest.raises(StorageError, match="commit failed"):
        fill(env, table, b"a")
    with env.read() as reader:
        assert reader.count(table) == 0


def test_lmdb_survives_reopening(tmp_path: Path) -> None:
    env = make_lmdb(tmp_path / "env")
    fill(env, env.table("t"), b"a")
    env.close()
    again = open_environment(tmp_path / "env", sync=True, map_bytes=MAP_BYTES)
    table = again.table("t")
    with again.read() as txn:
        assert txn.get(b"a", None, table) == b"=a"
    again.close()


def test_lmdb_creation_discards_the_leftovers_of_an_interrupted_creation(tmp_path: Path) -> None:
    (tmp_path / "env.new").mkdir()
    (tmp_path / "env.new" / DATA_FILE).write_bytes(b"half a page")
    env = make_lmdb(tmp_path / "env")
    env.close()
    assert not (tmp_path / "env.new").exists()


@pytest.mark.parametrize(
    ("content", "message"),
    [
        (None, "missing, though its directory exists"),
        (b"", "0 bytes is below the minimum of two pages"),
        (b"\x00" * 8192, "not a readable LMDB 0.9 file"),
        (b"garbage!" * 2048, "not a readable LMDB 0.9 file"),
    ],
)
def test_lmdb_missing_empty_or_invalid_data_file_raises_corruption_error(
    tmp_path: Path, content: bytes | None, message: str
) -> None:
    make_lmdb(tmp_path / "env").close()
    file = tmp_path / "env" / DATA_FILE
    file.unlink()
    if content is not None:
        file.write_bytes(content)
    with pytest.raises(CorruptionError, match=message):
        open_environment(tmp_path / "env", sync=True, map_bytes=MAP_BYTES)


def leaves_of(data: bytes) -> dict[bytes, int]:
    """First key of each leaf page with numbered keys, and where it lies in the file, ascending."""
    found = {}
    for at in range(0, len(data), PAGE):
        node = at + int.from_bytes(data[at + 16 : at + 18], "little")
        key = data[node + 8 : node + 8 + len(numbered(0))]
        if data[at + 10] == LEAF and key.startswith(b"k"):
            found[key] = at
    return dict(sorted(found.items()))


def numbered(number: int) -> bytes:
    """A key so long that a page has few."""
    return b"k%03d" % number + bytes(200)


@pytest.mark.parametrize("kind", ["scan", "scan_keys", "scan_back"])
def test_lmdb_scan_that_starts_on_a_misplaced_page_raises_corruption_error(
    tmp_path: Path, kind: str
) -> None:
    """If a range starts between two pages, LMDB moves to the next page without checking
    its keys.
    """
    env = make_lmdb(tmp_path / "env")
    fill(env, env.table("t"), *map(numbered, range(100)))
    env.close()
    file = tmp_path / "env" / DATA_FILE
    data = file.read_bytes()
    (_, first), (_, second), (border, third), (_, fourth), *_ = leaves_of(data).items()
    misplaced, offset = (fourth, second) if kind == "scan_back" else (first, third)
    with file.open("r+b") as handle:
        handle.seek(offset)
        handle.write(data[misplaced : misplaced + PAGE])
    start, stop = (b"k", border) if kind == "scan_back" else (border[:-1], None)

    again = open_environment(tmp_path / "env", sync=False, map_bytes=MAP_BYTES)
    table = again.table("t")
    with again.read() as txn:
        records = getattr(txn, kind)(table, start, stop)
        with pytest.raises(CorruptionError, match="keys out of order"):
            next(records)
        records.close()
    again.close()


def test_lmdb_last_page_beyond_the_map_raises_corruption_error(tmp_path: Path) -> None:
    """This process is the only writer, so no other process can have grown the file."""
    create_environment(tmp_path / "env", map_bytes=MAP_BYTES)
    env = open_environment(tmp_path / "env", sync=True, map_bytes=MAP_BYTES)
    with (tmp_path / "env" / DATA_FILE).open("r+b") as file:
        for meta in range(2):
            file.seek(meta * PAGE + LAST_PAGE_AT)
            file.write((1 << 40).to_bytes(8, "little"))
    for begin in (env.read, env.write):
        with pytest.raises(CorruptionError, match=f"{DATA_FILE}: cannot"):
            begin()
    env.close()


@pytest.mark.slow
def test_lmdb_reuses_the_pages_of_a_reader_that_was_killed(tmp_path: Path) -> None:
    """A process that verifies the live file can be killed at any time."""
    offset = tmp_path / "env"
    env = make_lmdb(offset)
    table = env.table("t")
    keys = [numbered(number) for number in range(2_000)]
    for _ in range(10):
        fill(env, table, *keys)
    before = (offset / DATA_FILE).stat().st_size
    command = [sys.executable, "-c", DIES_READING, str(offset)]
    assert subprocess.run(command, check=False).returncode == -signal.SIGKILL
    for _ in range(100):
        fill(env, table, *keys)
    assert (offset / DATA_FILE).stat().st_size < 3 * before
    env.close()


KEYS = st.binary(min_size=1, max_size=3)
BOUNDS = st.binary(max_size=3)


class KvMachine(RuleBasedStateMachine):
    """Both environments and a dict go through the same history, readers included."""

    factory: Callable[[Path], Environment]

    def __init__(self) -> None:
        super().__init__()
        self.directory = Path(tempfile.mkdtemp())
        self.env = type(self).factory(self.directory / "env")
        self.table = self.env.table("t")
        self.committed: dict[bytes, bytes] = {}
        self.draft: dict[bytes, bytes] = {}
        self.writer: WriteTxn | None = None
        self.readers: list[tuple[ReadTxn, dict[bytes, bytes]]] = []

    def teardown(self) -> None:
        if self.writer is not None:
            self.writer.abort()
        for reader, _ in self.readers:
            reader.close()
        self.env.close()
        shutil.rmtree(self.directory)

    @precondition(lambda self: self.writer is None)
    @rule()
    def begin(self) -> None:
        self.writer, self.draft = self.env.write(), dict(self.committed)

    @precondition(lambda self: self.writer is not None)
    @rule(keys=st.lists(KEYS, max_size=8), value=st.binary(max_size=8), repeat=st.booleans())
    def put(self, keys: list[bytes], value: bytes, repeat: bool) -> None:
        assert self.writer is not None
        numbered = [b"%s%03d" % (k, n) for k in keys for n in range(60)] if repeat else keys
        for key in numbered:
            self.writer.put(key, value, db=self.table)
            self.draft[key] = value

    @precondition(lambda self: self.writer is not None)
    @rule(start=BOUNDS, stop=BOUNDS)
    def delete_range(self, start: bytes, stop: bytes) -> None:
        assert self.writer is not None
        for key, _ in list(self.writer.scan(self.table, start, stop)):
            assert self.writer.delete(key, db=self.table)
            del self.draft[key]

    @precondition(lambda self: self.writer is not None)
    @rule(key=KEYS)
    def delete(self, key: bytes) -> None:
        assert self.writer is not None
        assert self.writer.delete(key, db=self.table) == (self.draft.pop(key, None) is not None)

    @precondition(lambda self: self.writer is not None)
    @rule(keep=st.booleans())
    def finish(self, keep: bool) -> None:
        assert self.writer is not None
        if keep:
            self.writer.commit()
            self.committed = self.draft
        else:
            self.writer.abort()
        self.writer = None

    @precondition(lambda self: len(self.readers) < 4)
    @rule()
    def open_reader(self) -> None:
        self.readers.append((self.env.read(), dict(self.committed)))

    @precondition(lambda self: self.readers)
    @rule(data=st.data())
    def refresh_or_close(self, data: st.DataObject) -> None:
        at = data.draw(st.integers(0, len(self.readers) - 1))
        reader, _ = self.readers[at]
        if data.draw(st.booleans()):
            self.readers[at] = (self.env.refresh(reader), dict(self.committed))
        else:
            reader.close()
            del self.readers[at]

    @rule(start=BOUNDS, stop=st.none() | BOUNDS)
    def scans_agree(self, start: bytes, stop: bytes | None) -> None:
        views: list[tuple[ReadTxn, dict[bytes, bytes]]] = list(self.readers)
        if self.writer is not None:
            views.append((self.writer, self.draft))
        for txn, model in views:
            expected = sorted(
                (k, v) for k, v in model.items() if start <= k and (stop is None or k < stop)
            )
            assert list(txn.scan(self.table, start, stop)) == expected
            assert list(txn.scan_back(self.table, start, stop)) == expected[::-1]

    @invariant()
    def counts_agree(self) -> None:
        for reader, model in self.readers:
            assert reader.count(self.table) == len(model)
        if self.writer is not None:
            assert self.writer.count(self.table) == len(self.draft)

    @rule(key=KEYS)
    def lookups_agree(self, key: bytes) -> None:
        for reader, model in self.readers:
            assert reader.get(key, None, self.table) == model.get(key)


class LmdbMachine(KvMachine):
    factory = staticmethod(make_lmdb)


class RedoMachine(KvMachine):
    factory = staticmethod(make_redo)


class MemoryMachine(KvMachine):
    factory = staticmethod(make_memory)


TestLmdbAgainstDict = pytest.mark.slow(LmdbMachine.TestCase)
TestLmdbAgainstDict.settings = settings(max_examples=30, stateful_step_count=30)
TestRedoAgainstDict = pytest.mark.slow(RedoMachine.TestCase)
TestRedoAgainstDict.settings = settings(max_examples=30, stateful_step_count=30)
TestMemoryAgainstDict = pytest.mark.slow(MemoryMachine.TestCase)
TestMemoryAgainstDict.settings = settings(max_examples=60, stateful_step_count=40)
