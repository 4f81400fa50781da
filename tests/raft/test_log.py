"""``RaftLog`` is compared with a list while writes complete late and entries are evicted or
compacted.
"""

from __future__ import annotations

import pytest
from hypothesis import settings
from hypothesis import strategies as st
from hypothesis.stateful import RuleBasedStateMachine, initialize, invariant, rule

from coord.raft import (
    EntryKind,
    HardState,
    Incarnation,
    Index,
    LogSlice,
    Membership,
    NodeId,
    RaftConfig,
    SnapshotMeta,
    Term,
)
from coord.raft.log import HANDED_OUT_MAX, RaftLog
from coord.raft.unstable import Tail, joined, limit_to_bytes, split_by_bytes, sub_slice
from tests.raft.lab import make_slice
from tests.raft.memory_storage import MemoryStorage

CONFIG = RaftConfig(NodeId(1), Incarnation(1), cache_bytes=600)


class LogMachine(RuleBasedStateMachine):
    """The model is a list of (term, payload); index i is at position i - 1."""

    @initialize()
    def start(self) -> None:
        """An empty log."""
        self.storage = MemoryStorage(HardState())
        self.log = RaftLog(self.storage, CONFIG, Index(0))
        self.model: list[tuple[int, bytes]] = []
        self.writes: list[list[LogSlice]] = []
        self.compacted = 0
        self.applied: list[bytes] = []
        self.term = 1
        self.serial = 0

    @rule(count=st.integers(1, 6), raise_term=st.booleans(), kind=st.sampled_from(EntryKind))
    def append(self, count: int, kind: EntryKind, *, raise_term: bool) -> None:
        """Append a slice."""
        self.term += raise_term
        payloads = [b"%d" % (self.serial + i) for i in range(count)]
        self.serial += count
        first = Index(len(self.model) + 1)
        self.log.append(LogSlice(first, Term(self.term), kind, payloads))
        self.model += [(self.term, payload) for payload in payloads]

    @rule(back=st.integers(1, 8))
    def truncate(self, back: int) -> None:
        """Drop entries that are not committed."""
        index = max(len(self.model) - back + 1, self.log.commit + 1)
        if index > len(self.model):
            return
        self.log.truncate(Index(index))
        del self.model[index - 1 :]
        self.writes = [[r for r in w if r.first < index] for w in self.writes if w]
        self.term += 1

    @rule()
    def hand_out(self) -> None:
        """A Ready takes what is not written yet."""
        slices = self.log.take_unhanded()
        if slices:
            assert sum(len(r.payloads) for r in slices) >= 1
            self.storage.truncate(slices[0].first)
            for each in slices:
                self.storage.append(each)

    @rule()
    def persist(self) -> None:
        """Everything handed out is durable."""
        self.log.stable_to(self.log.handed)

    @rule(ahead=st.integers(0, 9))
    def commit(self, ahead: int) -> None:
        """The commit index moves."""
        self.log.commit_to(Index(min(self.log.commit + ahead, len(self.model))))

    @rule(max_bytes=st.integers(1, 12))
    def apply(self, max_bytes: int) -> None:
        """Apply committed entries, up to ``max_bytes``."""
        for each in self.log.take_committed(max_bytes):
            self.applied += each.payloads
        self.log.applied_to(self.log.cursor)

    @rule(keep=st.integers(0, 3))
    def compact(self, keep: int) -> None:
        """Compact some of the applied entries."""
        index = self.log.applied - keep
        if index <= self.compacted or index > self.storage.last_index():
            return
        self.log.compact(Index(index + 1))
        term = Term(self.model[index - 1][0])
        self.storage.compact(SnapshotMeta(Index(index), term, Membership()))
        self.compacted = index

    @rule(start=st.floats(0, 1), max_bytes=st.integers(1, 40))
    def read(self, start: float, max_bytes: int) -> None:
        """What a follower would be sent."""
        first = self.compacted + 1 + int(start * (len(self.model) - self.compacted - 1))
        if not self.compacted < first <= len(self.model):
            return
        found, _ = self.log.entries(Index(first), max_bytes)
        expected = self.model[first - 1 : found.last]
        assert [(found.term, payload) for payload in found.payloads] == expected

    @rule(index=st.integers(0, 60), term=st.integers(0, 30))
    def find(self, index: int, term: int) -> None:
        """Back-off finds the last entry of a term not above the one asked for."""
        found = self.log.find_at_most(Index(index), Term(term))
        if index < self.compacted:
            assert found == index
            return
        last = min(index, len(self.model))
        fits = [i for i in range(self.compacted + 1, last + 1) if self.model[i - 1][0] <= term]
        assert found == max(fits, default=self.compacted)

    @invariant()
    def same(self) -> None:
        """Terms and indexes agree with the model."""
        if not hasattr(self, "log"):
            return
        log = self.log
        assert log.last == len(self.model)
        for index in range(self.compacted, len(self.model) + 2):
            inside = 1 <= index <= len(self.model)
            assert log.term(Index(index)) == (
                self.model[index - 1][0] if inside else 0 if index == 0 else None
            )
        assert log.last_term == (self.model[-1][0] if self.model else 0)
        assert self.applied == [payload for _, payload in self.model[: log.cursor]]
        assert log.cursor <= min(log.commit, log.stable) <= log.handed <= log.last


TestLog = pytest.mark.slow(LogMachine.TestCase)
TestLog.settings = settings(max_examples=60, stateful_step_count=40, deadline=None)


@pytest.mark.parametrize(
    ("incoming", "conflict"),
    [
        (make_slice(2, 1, b"a", b"b"), None),
        (make_slice(2, 1, b"a", b"b", b"c"), 4),
        (make_slice(3, 2, b"x"), 3),
        (make_slice(4, 2, b"x", b"y"), 4),
        (make_slice(6, 3, b"6"), None),
        (make_slice(6, 4, b"x"), 6),
        (make_slice(7, 3, b"x"), 7),
    ],
)
def test_first_conflict_returns_the_first_index_that_differs_or_is_new(
    incoming: LogSlice, conflict: int | None
) -> None:
    log = RaftLog(MemoryStorage(), CONFIG, Index(0))
    log.append(make_slice(1, 1, b"1", b"2", b"3"))
    log.append(make_slice(4, 3, b"4", b"5", b"6"))

    assert log.first_conflict(incoming) == conflict


def test_limit_to_bytes_keeps_at_least_one_entry() -> None:
    whole = make_slice(5, 1, b"xxxx", b"y", b"z")

    assert limit_to_bytes(whole, 3).payloads == [b"xxxx"]
    assert limit_to_bytes(whole, 5).payloads == [b"xxxx", b"y"]
    assert limit_to_bytes(whole, 6) is whole
    for max_bytes in range(8):
        pieces = split_by_bytes(whole, max_bytes)
        assert joined(pieces) == whole
        for piece in pieces:
            assert piece == limit_to_bytes(sub_slice(whole, piece.first, whole.last), max_bytes)


def test_sub_slice_returns_the_same_object_for_the_full_range() -> None:
    whole = make_slice(5, 1, b"a", b"b", b"c")

    assert sub_slice(whole, Index(5), Index(7)) is whole
    assert sub_slice(whole, Index(6), Index(6)) == make_slice(6, 1, b"b")


def test_only_commands_of_one_term_are_joined() -> None:
    """A slice has one term and one kind, and configuration entries are never joined."""
    config = LogSlice(Index(3), Term(1), EntryKind.CONFIG, [b"c"])

    assert joined([make_slice(1, 1, b"a"), make_slice(2, 1, b"b"), config]) == make_slice(
        1, 1, b"a", b"b"
    )
    assert joined([make_slice(1, 1, b"a"), make_slice(2, 2, b"b")]) == make_slice(1, 1, b"a")
    assert joined([config, make_slice(4, 1, b"d")]) is config


def test_the_tail_rejects_a_slice_that_leaves_a_gap() -> None:
    tail = Tail(Index(1))
    tail.append(make_slice(1, 1, b"a"))

    with pytest.raises(AssertionError, match="hole"):
        tail.append(make_slice(3, 1, b"c"))


def settled(*slices: LogSlice) -> RaftLog:
    """A log whose entries are all handed out, committed and durable."""
    storage = MemoryStorage()
    log = RaftLog(storage, CONFIG, Index(0))
    for each in slices:
        log.append(each)
    for each in log.take_unhanded():
        storage.append(each)
    log.commit_to(log.last)
    log.stable_to(log.last)
    return log


def test_the_number_of_entries_handed_out_but_not_yet_applied_is_limited() -> None:
    """A backlog stays in the log until the state machine catches up."""
    most = make_slice(1, 1, *[b"x"] * HANDED_OUT_MAX)
    log = settled(most, make_slice(HANDED_OUT_MAX + 1, 1, b"one more"))

    log.take_committed(HANDED_OUT_MAX)
    full = log.may_hand_out
    log.applied_to(Index(1))

    assert (full, log.may_hand_out) == (False, True)


def test_a_cache_over_its_size_evicts_applied_entries_and_keeps_a_small_backlog() -> None:
    log = settled(*(make_slice(index, 1, b"x" * 100) for index in range(1, 6)))
    before = log.tail.bytes
    log.take_committed(1 << 20)

    log.applied_to(Index(3))

    assert before > CONFIG.cache_bytes
    assert log.tail.first == 4


def test_a_backlog_of_a_slow_state_machine_is_read_from_storage() -> None:
    """In memory it would grow without limit, because followers report only durability to the
    leader, not apply progress.
    """
    log = settled(*(make_slice(index, 1, b"x" * 100) for index in range(1, 1_001)))

    assert log.tail.bytes <= CONFIG.cache_bytes
    assert sum(len(found.payloads) for found in log.take_committed(1 << 20)) == 1_000
