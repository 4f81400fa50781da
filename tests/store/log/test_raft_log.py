"""The durable Raft log: appends, compaction, corruption detection, and comparison with a model."""

from __future__ import annotations

import shutil
import tempfile
from collections.abc import Callable, Iterator
from pathlib import Path

import pytest
from hypothesis import settings
from hypothesis import strategies as st
from hypothesis.stateful import RuleBasedStateMachine, invariant, precondition, rule

from coord.model.errors import CorruptionError, NewerFormatError, StorageError
from coord.raft.types import (
    HardState,
    Index,
    LogSlice,
    NodeId,
    SnapshotMeta,
    Term,
)
from coord.store.engine.kv import Environment
from coord.store.engine.memory_kv import MemoryEnvironment
from coord.store.log.log_records import (
    FORMAT,
    STORED_SLICE_BYTES_MAX,
    CleanShutdownMarker,
    index_of,
    key_of,
)
from coord.store.log.raft_log import LogWrite, RaftLog
from coord.store.log.redo_environment import open_log
from tests.support.store.log_fixtures import (
    IDENTITY,
    MAP_BYTES,
    MEMBERS,
    MORE_MEMBERS,
    UNLIMITED,
    append,
    lmdb_log_env,
    make_slice,
    memory_log_env,
    read_all,
    redo_log_env,
    snapshot,
)


@pytest.fixture(params=["lmdb", "memory"])
def env(request: pytest.FixtureRequest, tmp_path: Path) -> Iterator[Environment]:
    """A new log environment of either kind."""
    made = lmdb_log_env(tmp_path / "log") if request.param == "lmdb" else memory_log_env()
    yield made
    made.close()


def numbered(first: int, count: int) -> list[bytes]:
    """Payloads that contain their index."""
    return [b"entry %d" % (first + at) for at in range(count)]


def test_new_log_is_empty(env: Environment) -> None:
    log = RaftLog(env)
    assert log.is_empty()
    assert log.initial_state()[0] == HardState()
    assert (log.first_index(), log.last_index(), log.term(Index(0))) == (1, 0, 0)
    assert log.identity == IDENTITY
    assert log.cluster_id is None


def test_entries_and_hard_state_survive_reopening(env: Environment) -> None:
    log = RaftLog(env)
    state = HardState(Term(3), NodeId(2))
    log.write([LogWrite([make_slice(1, numbered(1, 3), term=2)], state, MEMBERS)])
    log.write([LogWrite([make_slice(4, numbered(4, 1), term=3)])])
    again = RaftLog(env)
    assert again.initial_state() == (state, MEMBERS, None)
    assert read_all(again) == read_all(log)
    assert [again.term(Index(i)) for i in range(6)] == [0, 2, 2, 2, 3, None]
    assert not again.is_empty()


def test_writes_of_a_batch_apply_in_order_and_a_failed_commit_stores_nothing() -> None:
    env = memory_log_env()
    log = RaftLog(env)
    log.write(
        [LogWrite([make_slice(1, numbered(1, 5))]), LogWrite([make_slice(3, [b"new"], term=2)])]
    )
    assert read_all(log) == [(1, 1, b"entry 1"), (2, 1, b"entry 2"), (3, 2, b"new")]
    env.commit_error = OSError(28, "No space left on device")
    with pytest.raises(StorageError, match="No space left"):
        append(log, 4, [b"lost"], term=2)
    assert RaftLog(env).last_index() == 3


def test_after_a_failed_commit_every_write_fails() -> None:
    env = memory_log_env()
    log = RaftLog(env)
    env.commit_error = OSError(5, "Input/output error")
    with pytest.raises(StorageError):
        append(log, 1, [b"a"])
    with pytest.raises(StorageError, match="an earlier commit failed"):
        append(log, 1, [b"a"])
    assert log.last_index() == 0


def test_truncation_inside_a_slice_keeps_its_prefix(env: Environment) -> None:
    log = RaftLog(env)
    append(log, 1, numbered(1, 10))
    append(log, 11, numbered(11, 10))
    append(log, 6, [b"new 6"], term=2)
    for view in (log, RaftLog(env)):
        assert view.last_index() == 6
        assert [p for _, _, p in read_all(view)] == [*numbered(1, 5), b"new 6"]
        assert (view.term(Index(5)), view.term(Index(6)), view.term(Index(7))) == (1, 2, None)


def test_an_append_that_skips_an_index_is_rejected(env: Environment) -> None:
    log = RaftLog(env)
    append(log, 1, [b"a"])
    with pytest.raises(AssertionError, match="entry 3 does not follow 1"):
        append(log, 3, [b"c"])


def test_a_large_slice_is_stored_in_several_records_and_read_back_as_one(env: Environment) -> None:
    log = RaftLog(env)
    payloads = [bytes([at]) * (STORED_SLICE_BYTES_MAX // 3) for at in range(8)]
    append(log, 1, payloads)
    with env.read() as txn:
        assert txn.count(env.table("log")) == 3
    assert [part.payloads for part in log.slices(Index(1), Index(8), UNLIMITED)] == [payloads]
    assert RaftLog(env).last_index() == 8


def test_reads_merge_slices_of_one_term_and_respect_the_byte_limit(env: Environment) -> None:
    """A read returns at least one entry, even if that exceeds the limit."""
    log = RaftLog(env)
    for index in range(1, 6):
        append(log, index, [b"x" * 10])
    append(log, 6, [b"y" * 10, b"z" * 10], term=2)
    everything = log.slices(Index(1), Index(7), UNLIMITED)
    assert [(s.first, s.term, len(s.payloads)) for s in everything] == [(1, 1, 5), (6, 2, 2)]
    assert [s.last for s in log.slices(Index(2), Index(7), 35)] == [4]
    assert [s.last for s in log.slices(Index(1), Index(7), 60)] == [5, 6]
    assert [s.last for s in log.slices(Index(3), Index(7), 0)] == [3]
    assert [s.last for s in log.slices(Index(7), Index(7), 1)] == [7]


def test_compaction_advances_the_first_index_at_once_and_deletes_records_gradually(
    env: Environment,
) -> None:
    log = RaftLog(env)
    log.write([LogWrite([make_slice(i, [b"x"])]) for i in range(1, 1001)])
    log.set_snapshot(snapshot(900))
    log.write([LogWrite(compact_before=Index(901))])
    assert (log.first_index(), log.last_index()) == (901, 1000)
    assert (log.term(Index(899)), log.term(Index(900)), log.term(Index(901))) == (None, 1, 1)
    assert RaftLog(env).first_index() == 901
    rounds = 0
    while log.has_backlog:
        log.write([])
        rounds += 1
    assert rounds == 3
    with env.read() as txn:
        assert txn.count(env.table("log")) == 100
    marker = RaftLog(env).initial_state()[2]
    assert marker == SnapshotMeta(Index(900), Term(1), MEMBERS)


@pytest.mark.uncompiled
def test_compacted_records_are_deleted_without_reading_lmdb(
    tmp_path: Path, monkeypatch: pytest.MonkeyPatch
) -> None:
    """A scan would have to skip all records just deleted, so each step would take longer."""
    env = redo_log_env(tmp_path)
    log = RaftLog(env)
    log.write([LogWrite([make_slice(i, [b"x"])]) for i in range(1, 1001)])
    log.set_snapshot(snapshot(900))
    monkeypatch.setattr(env, "look", lambda: pytest.fail("LMDB was read"))
    log.write([LogWrite(compact_before=Index(901))])
    while log.has_backlog:
        log.write([])
    monkeypatch.undo()
    with env.read() as txn:
        assert txn.count(env.table("log")) == 100
    env.close()


def test_compaction_inside_a_slice_makes_its_earlier_entries_unreadable(env: Environment) -> None:
    log = RaftLog(env)
    append(log, 1, numbered(1, 100))
    log.set_snapshot(snapshot(50))
    log.write([LogWrite(compact_before=Index(51))])
    for view in (log, RaftLog(env)):
        assert view.first_index() == 51
        assert [p for _, _, p in read_all(view)] == numbered(51, 50)
        with pytest.raises(AssertionError, match=r"50\.\.60"):
            view.slices(Index(50), Index(60), UNLIMITED)


def test_a_fully_compacted_log_keeps_its_last_index_and_term(env: Environment) -> None:
    log = RaftLog(env)
    append(log, 1, numbered(1, 5), term=4)
    log.set_snapshot(snapshot(5, term=4))
    log.write([LogWrite(compact_before=Index(6))])
    again = RaftLog(env)
    assert (again.first_index(), again.last_index(), again.term(Index(5))) == (6, 5, 4)
    append(again, 6, [b"six"], term=4)
    assert read_all(again) == [(6, 4, b"six")]


def test_a_compaction_below_the_first_entry_changes_nothing(env: Environment) -> None:
    """An earlier compaction or a snapshot installation may already have removed those entries."""
    log = RaftLog(env)
    append(log, 1, numbered(1, 100))
    log.set_snapshot(snapshot(50))
    log.write([LogWrite(compact_before=Index(51))])
    log.write([LogWrite(compact_before=Index(20)), LogWrite(compact_before=Index(51))])
    for view in (log, RaftLog(env)):
        assert (view.first_index(), view.last_index()) == (51, 100)
        assert view.initial_state()[2] == SnapshotMeta(Index(50), Term(1), MEMBERS)


def test_compaction_needs_a_snapshot_that_covers_it(env: Environment) -> None:
    log = RaftLog(env)
    append(log, 1, numbered(1, 5))
    log.set_snapshot(snapshot(3))
    with pytest.raises(AssertionError, match="does not cover"):
        log.write([LogWrite(compact_before=Index(5))])


def install(index: int, term: int) -> LogWrite:
    """The log write that installs a snapshot."""
    meta = snapshot(index, term, MORE_MEMBERS)
    return LogWrite(install=meta, shutdown_marker=CleanShutdownMarker(clean=False, generation=7))


@pytest.mark.parametrize(("index", "term"), [(50, 2), (5, 2), (10, 3)])
def test_installing_a_snapshot_discards_a_log_that_lacks_its_last_entry(
    env: Environment, index: int, term: int
) -> None:
    """The same commit stores the compaction point, the membership and the shutdown marker."""
    log = RaftLog(env)
    append(log, 1, numbered(1, 10))
    log.write([install(index, term)])
    for view in (log, RaftLog(env)):
        assert (view.first_index(), view.last_index()) == (index + 1, index)
        assert view.term(Index(index)) == term
        assert view.shutdown_marker == CleanShutdownMarker(clean=False, generation=7)
        assert view.initial_state()[1:] == (MORE_MEMBERS, snapshot(index, term, MORE_MEMBERS))
    append(log, index + 1, [b"next"], term)
    assert read_all(RaftLog(env)) == [(index + 1, term, b"next")]


def test_installing_a_snapshot_keeps_a_log_that_contains_its_last_entry(env: Environment) -> None:
    """The entries after the snapshot may have been acknowledged."""
    log = RaftLog(env)
    append(log, 1, numbered(1, 10))
    log.write([install(5, 1)])
    for view in (log, RaftLog(env)):
        assert (view.first_index(), view.last_index()) == (1, 10)
        assert view.shutdown_marker.generation == 7


def test_bootstrap_stores_cluster_id_term_and_membership_and_cannot_be_repeated(
    env: Environment,
) -> None:
    log = RaftLog(env)
    log.bootstrap(b"cluster", make_slice(1, [MEMBERS.encode()], kind=2), MEMBERS)
    for view in (log, RaftLog(env)):
        assert view.cluster_id == b"cluster"
        assert view.initial_state() == (HardState(Term(1)), MEMBERS, None)
        assert read_all(view) == [(1, 1, MEMBERS.encode())]
    with pytest.raises(AssertionError, match="only an empty directory"):
        log.bootstrap(b"cluster", make_slice(1, [b""]), MEMBERS)


def test_a_server_that_joined_is_unlisted_until_its_membership_is_committed(
    env: Environment,
) -> None:
    """An appended membership entry is not enough, because it can be lost with its leader."""
    log = RaftLog(env)
    log.join(b"cluster")
    states = []
    for write in (LogWrite(), LogWrite(membership=MEMBERS), LogWrite(settled=True), LogWrite()):
        log.write([write])
        states.append((log.is_unlisted, RaftLog(env).is_unlisted))

    assert states == [(True, True), (True, True), (False, False), (False, False)]


def test_is_unlisted_is_false_after_bootstrap(env: Environment) -> None:
    """The bootstrap entry already lists the server as a member."""
    log = RaftLog(env)
    log.bootstrap(b"cluster", make_slice(1, [b""]), MEMBERS)

    assert not log.is_unlisted
    assert not RaftLog(env).is_unlisted


def test_log_bytes_counts_only_entries_after_the_newest_snapshot(env: Environment) -> None:
    log = RaftLog(env)
    for index in range(1, 101):
        append(log, index, [bytes(10_000)])
    whole = log.log_bytes()
    assert 1_000_000 <= whole < 1_010_000
    log.set_snapshot(snapshot(50))
    assert 480_000 < log.log_bytes() < 520_000
    log.write([LogWrite(compact_before=Index(31))])
    assert 480_000 < log.log_bytes() < 520_000
    assert log.bytes_after(Index(100)) == 0


def flip(env: Environment, key: bytes, at: int, table: str = "log") -> None:
    """Flip one bit of a stored record."""
    handle = env.table(table)
    with env.write() as txn:
        value = txn.get(key, None, handle)
        assert value is not None
        damaged = bytearray(value)
        damaged[at] ^= 0x10
        txn.put(key, bytes(damaged), db=handle)
        txn.commit()


@pytest.mark.parametrize("at", [0, 5, 12, 16, 30, -1])
def test_a_flipped_bit_in_any_field_raises_corruption_error_naming_the_entry(
    env: Environment, at: int
) -> None:
    log = RaftLog(env)
    append(log, 1, numbered(1, 3))
    append(log, 4, numbered(4, 3))
    flip(env, key_of(4), at)
    assert [s.last for s in log.slices(Index(1), Index(3), UNLIMITED)] == [3]
    with pytest.raises(CorruptionError) as caught:
        log.slices(Index(1), Index(6), UNLIMITED)
    assert str(caught.value).startswith(f"{env.name}: table log, entry 4: checksum is ")


def test_a_record_stored_under_another_key_raises_corruption_error(env: Environment) -> None:
    """The checksum covers the key."""
    log = RaftLog(env)
    append(log, 1, numbered(1, 3))
    append(log, 4, numbered(4, 3))
    table = env.table("log")
    with env.write() as txn:
        value = txn.get(key_of(1), None, table)
        assert value is not None
        txn.put(key_of(4), value, db=table)
        txn.commit()
    with pytest.raises(CorruptionError, match="entry 4: checksum"):
        log.slices(Index(4), Index(4), UNLIMITED)


def test_reading_a_missing_record_raises_corruption_error(env: Environment) -> None:
    """A gap must never be mistaken for the end of the log."""
    log = RaftLog(env)
    for first in (1, 4, 7):
        append(log, first, numbered(first, 3))
    table = env.table("log")
    with env.write() as txn:
        txn.delete(key_of(4), db=table)
        txn.commit()
    with pytest.raises(CorruptionError, match="table log, entry 4: missing"):
        log.slices(Index(1), Index(9), UNLIMITED)
    with pytest.raises(CorruptionError, match="table log, entry 5: missing"):
        log.slices(Index(5), Index(5), UNLIMITED)


@pytest.mark.parametrize("key", [b"format", b"identity", b"hard_state", b"membership"])
def test_opening_with_corrupt_metadata_raises_corruption_error_naming_the_key(
    env: Environment, key: bytes
) -> None:
    RaftLog(env).write([LogWrite([], HardState(Term(1)), MEMBERS)])
    flip(env, key, -1, "meta")
    with pytest.raises(CorruptionError, match=f"table meta, {key.decode()}: checksum is"):
        RaftLog(env)


def test_opening_with_a_corrupt_last_record_raises_corruption_error(env: Environment) -> None:
    """The record must not be mistaken for the end of the log."""
    append(RaftLog(env), 1, numbered(1, 3))
    flip(env, key_of(1), -1)
    with pytest.raises(CorruptionError, match="entry 1: checksum is"):
        RaftLog(env)


def test_a_newer_format_is_refused(env: Environment) -> None:
    table = env.table("meta")
    with env.write() as txn:
        txn.put(FORMAT.key, FORMAT.encode(2), db=table)
        txn.commit()
    with pytest.raises(NewerFormatError, match="format 2 was written by a newer version"):
        RaftLog(env)


def test_an_environment_that_is_not_a_coord_log_raises_corruption_error() -> None:
    with pytest.raises(CorruptionError, match="table meta, format: missing; not a coord log"):
        RaftLog(MemoryEnvironment())


def test_the_term_of_every_entry_is_correct_after_reopening(env: Environment) -> None:
    """Opening finds the term boundaries by bisection, so the test uses slices of varying length."""
    log = RaftLog(env)
    terms = [1] * 7 + [2] + [5] * 40 + [6, 7, 7, 9]
    writes = [LogWrite([make_slice(i, [b""], term)]) for i, term in enumerate(terms, 1)]
    log.write(writes[:20])
    log.write([LogWrite([make_slice(21, [b""] * 28, 5)]), *writes[48:]])
    again = RaftLog(env)
    assert [again.term(Index(i)) for i in range(1, len(terms) + 1)] == terms


class LogMachine(RuleBasedStateMachine):
    """Compares a log with a dict over appends, truncations, compactions, installs and
    reopenings.
    """

    factory: Callable[[Path], Environment]

    def __init__(self) -> None:
        super().__init__()
        self.directory = Path(tempfile.mkdtemp())
        self.env = type(self).factory(self.directory / "log")
        self.log = RaftLog(self.env)
        self.entries: dict[int, tuple[int, bytes]] = {}
        self.before = (0, 0)
        self.last = 0
        self.covered = 0
        self.term = 1

    def teardown(self) -> None:
        """Close and forget."""
        self.env.close()
        shutil.rmtree(self.directory)

    def _append(self, first: int, sizes: list[int]) -> LogSlice:
        payloads = [bytes([self.term % 256]) * size for size in sizes]
        for index in range(first, self.last + 1):
            del self.entries[index]
        for index, payload in enumerate(payloads, first):
            self.entries[index] = (self.term, payload)
        self.last = first + len(payloads) - 1
        return make_slice(first, payloads, self.term)

    @rule(slices=st.lists(st.lists(st.integers(0, 20), min_size=1, max_size=6), max_size=4))
    def append(self, slices: list[list[int]]) -> None:
        """Append several slices, as several writes of one transaction."""
        self.log.write([LogWrite([self._append(self.last + 1, sizes)]) for sizes in slices])

    @precondition(lambda self: self.last > self.covered)
    @rule(data=st.data(), sizes=st.lists(st.integers(0, 20), min_size=1, max_size=4))
    def replace(self, data: st.DataObject, sizes: list[int]) -> None:
        """A new leader's entries replace a tail that was not committed."""
        first = data.draw(st.integers(self.covered + 1, self.last))
        self.term += 1
        self.log.write([LogWrite([self._append(first, sizes)], HardState(Term(self.term)))])

    @precondition(lambda self: self.last > self.before[0])
    @rule(data=st.data())
    def compact(self, data: st.DataObject) -> None:
        """Take a snapshot and compact some of the entries that it covers."""
        self.covered = data.draw(st.integers(max(self.covered, self.before[0] + 1), self.last))
        before = data.draw(st.integers(self.before[0] + 1, self.covered + 1))
        term = self.entries[self.covered][0]
        self.log.set_snapshot(snapshot(self.covered, term))
        if before - 1 > self.before[0]:
            self.before = (before - 1, self.entries[before - 1][0])
        self.entries = {i: e for i, e in self.entries.items() if i >= before}
        self.log.write([LogWrite(compact_before=Index(before))])

    @rule(ahead=st.integers(1, 10))
    def install(self, ahead: int) -> None:
        """A snapshot from the leader replaces the log."""
        self.term += 1
        self.last = self.covered = self.last + ahead
        self.before, self.entries = (self.last, self.term), {}
        self.log.write([install(self.last, self.term)])
        self.log.set_snapshot(snapshot(self.last, self.term))

    @rule()
    def reopen(self) -> None:
        """Load the log from storage again."""
        held = self.log.snapshot()
        self.log = RaftLog(self.env)
        self.log.set_snapshot(held)

    @rule(data=st.data(), limit=st.integers(0, 100))
    def read_part(self, data: st.DataObject, limit: int) -> None:
        """Any part reads as the model has it, within the limit, and is never empty."""
        if not self.entries:
            return
        first = data.draw(st.integers(min(self.entries), self.last))
        last = data.draw(st.integers(first, self.last))
        parts = self.log.slices(Index(first), Index(last), limit)
        flat = [(part.term, p) for part in parts for p in part.payloads]
        assert flat
        assert parts[0].first == first
        assert flat == [self.entries[i] for i in range(first, first + len(flat))]
        size = sum(len(p) for _, p in flat)
        assert len(flat) == 1 or size <= limit
        following = first + len(flat)
        assert following > last or size + len(self.entries[following][1]) > limit

    @invariant()
    def extent_agrees(self) -> None:
        """First, last and every term are the model's."""
        first = self.before[0] + 1
        assert (self.log.first_index(), self.log.last_index()) == (first, self.last)
        expected = [(i, *self.entries[i]) for i in sorted(self.entries)]
        assert read_all(self.log) == expected
        assert self.log.term(Index(first - 1)) == self.before[1]
        for index, (term, _) in self.entries.items():
            assert self.log.term(Index(index)) == term
        assert self.log.term(Index(self.last + 1)) is None

    @invariant()
    def nothing_is_left_behind(self) -> None:
        """After compacted records are deleted, at most one record starts before the first index."""
        while self.log.has_backlog:
            self.log.write([])
        with self.env.read() as txn:
            starts = [index_of(key) for key in txn.scan_keys(self.env.table("log"), b"")]
        assert sum(start < self.log.first_index() for start in starts) <= 1


class LmdbLogMachine(LogMachine):
    """On LMDB."""

    factory = staticmethod(lmdb_log_env)


class RedoLogMachine(LogMachine):
    """On LMDB with a redo file, as in production."""

    factory = staticmethod(redo_log_env)


class MemoryLogMachine(LogMachine):
    """In memory."""

    factory = staticmethod(lambda _: memory_log_env())


TestLmdbLogAgainstModel = pytest.mark.slow(LmdbLogMachine.TestCase)
TestLmdbLogAgainstModel.settings = settings(max_examples=20, stateful_step_count=25)
TestRedoLogAgainstModel = pytest.mark.slow(RedoLogMachine.TestCase)
TestRedoLogAgainstModel.settings = settings(max_examples=20, stateful_step_count=25)
TestMemoryLogAgainstModel = pytest.mark.slow(MemoryLogMachine.TestCase)
TestMemoryLogAgainstModel.settings = settings(max_examples=100, stateful_step_count=30)


def test_lmdb_log_reopens_from_its_file(tmp_path: Path) -> None:
    env = lmdb_log_env(tmp_path / "log", sync=True)
    append(RaftLog(env), 1, numbered(1, 3))
    env.close()
    again = open_log(tmp_path / "log", map_bytes=MAP_BYTES)
    assert len(read_all(RaftLog(again))) == 3
    again.close()
