"""The journal: recording, reading and trimming history. The floor is the last trimmed revision."""

from __future__ import annotations

import pytest

from coord.model import commands, requests
from coord.model.acl import OPEN, READ_ONLY, Acl
from coord.model.errors import BadArgumentsError, CompactedError, CorruptionError
from coord.model.features import FEATURE_LEVEL
from coord.model.limits import HISTORY_ENTRIES_MAX
from coord.model.steps import to_end
from coord.model.znode import CreateMode
from coord.store.apply.applied import ApplyLimits
from coord.store.engine.memory_kv import MemoryEnvironment
from coord.store.query.history import SKIPPED_MAX, history_of, page_start
from coord.store.tables.journal_rows import ROW, Row, block_end, block_of, rows_of
from tests.support.store.tree_fixtures import Log, changes_of, check_structure, contents, log

__all__ = ["log"]

CHECKPOINT = 1_024


def limited(
    entries: int = HISTORY_ENTRIES_MAX,
    size: int = 2**40,
    age_ms: int = 2**40,
    level: int = FEATURE_LEVEL,
) -> Log:
    """A log that keeps little history."""
    return Log(
        MemoryEnvironment(),
        ApplyLimits(history_entries=entries, history_bytes=size, history_age_ms=age_ms),
        level,
    )


def test_blocks_are_aligned() -> None:
    """Entries 64·b + 1 … 64·b + 64 share a block, so that it ends at a multiple of 64."""
    assert [block_of(index) for index in (1, 64, 65, 128, 129)] == [0, 0, 1, 1, 2]
    assert [block_end(block) for block in (0, 1)] == [64, 128]


def test_history_lists_the_kind_time_author_and_data_of_changes_newest_first(log: Log) -> None:
    session = log.open_session("10.0.0.9:77")
    log.create("/a", b"1", session=session, who=(("digest", "x:y"),))
    log.now_ms = 5
    log.set("/a", b"2", session=session)
    log.write(requests.SetAcl("/a", READ_ONLY, -1))
    log.delete("/a")
    deleted, restricted, written, created = changes_of(log.reader, "/a")
    assert [one["kind"] for one in (created, written, restricted, deleted)] == [
        "created",
        "data",
        "acl",
        "deleted",
    ]
    assert (created["revision"], created["session"]) == (2, session)
    assert (created["address"], created["who"]) == ("10.0.0.9:77", (("digest", "x:y"),))
    assert (created["wall_ms"], written["wall_ms"]) == (1_000_000, 1_000_005)
    assert (created["data"], written["data"], deleted["data"]) == (b"1", b"2", None)
    assert (written["who"], restricted["session"], restricted["address"]) == (None, 0, "")
    assert [one["acl"] for one in (written, restricted, deleted)] == [OPEN, READ_ONLY, READ_ONLY]
    assert deleted["stat"] is None


def test_the_history_of_a_path_continues_across_deletion_and_recreation(log: Log) -> None:
    for _ in range(3):
        log.create("/a")
        log.delete("/a")
    log.create("/a")
    assert [one["revision"] for one in changes_of(log.reader, "/a")] == [7, 6, 5, 4, 3, 2, 1]


def test_history_lists_all_changes_of_one_transaction(log: Log) -> None:
    """A node written twice at one revision has two entries, the later one first."""
    log.create("/a", b"0")
    log.multi(requests.Set("/a", b"1", -1), requests.Set("/a", b"2", -1))
    found = [(one["revision"], one["data"]) for one in changes_of(log.reader, "/a")]
    assert found == [(2, b"2"), (2, b"1"), (1, b"0")]


def test_history_is_paged(log: Log) -> None:
    """A page has ``limit`` entries before a given revision, which need not have changed
    the path.
    """
    log.create("/a")
    for _ in range(6):
        log.set("/a", b"")
        log.set("/", b"")
    revisions = [one["revision"] for one in changes_of(log.reader, "/a")]
    assert revisions == [12, 10, 8, 6, 4, 2, 1]
    assert [one["revision"] for one in changes_of(log.reader, "/a", limit=2)] == [12, 10]
    assert [one["revision"] for one in changes_of(log.reader, "/a", 10, 2)] == [8, 6]
    assert [one["revision"] for one in changes_of(log.reader, "/a", 9, 2)] == [8, 6]
    assert changes_of(log.reader, "/none") == []


def test_a_history_page_that_starts_more_than_500_changes_back_is_rejected(log: Log) -> None:
    """Any reader can request such a page, and the znode may have changed 100,000 times since."""
    log.create("/a")
    log.create("/b")
    for _ in range(SKIPPED_MAX):
        log.set("/a", b"")
    assert [one["revision"] for one in changes_of(log.reader, "/a", 2)] == [1]
    log.set("/a", b"")
    with pytest.raises(BadArgumentsError, match="more than 500 times since revision 2"):
        changes_of(log.reader, "/a", 2)
    assert [one["revision"] for one in changes_of(log.reader, "/a", 3)] == [1]


@pytest.mark.uncompiled
def test_the_search_for_a_page_survives_commits_and_trimming(log: Log, monkeypatch) -> None:
    """The search reopens the journal after each pause."""
    monkeypatch.setattr("coord.store.query.history.SEARCHED_BYTES", 0)
    log.create("/a")
    log.create("/b")
    head = [log.set("/a", b"").index for _ in range(4)][-1]
    floor = 0

    def journal():
        found = log.reader.journal()
        found.floor = floor
        return found

    changed, trimmed = (page_start(journal, "/a", head, 2) for _ in range(2))
    next(changed), next(trimmed)
    log.set("/a", b"")
    assert to_end(changed) == 3
    floor = 4
    assert to_end(trimmed) == 2


def test_a_page_before_the_retained_history_is_empty(log: Log) -> None:
    """This happens if history is trimmed between the requests for two pages."""
    log.create("/a")
    log.set("/a", b"")
    journal = log.reader.journal()
    journal.floor = 1
    assert list(history_of(lambda: journal, "/a", 2, 1)) == []


def test_changes_after_any_revision_equal_those_that_apply_returned(log: Log) -> None:
    session = log.open_session()
    told = [
        change
        for command in (
            log.command(0, requests.Create("/a", b"x" * 3_000, READ_ONLY, 0, 0)),
            log.command(session, requests.Create("/e", b"", OPEN, 1, 0)),
            log.command(0, requests.Set("/", b"y" * 3_000, -1)),
            log.command(0, requests.Multi((requests.Create("/n", b"", OPEN, 2, 0),) * 30)),
            log.command(0, requests.Delete("/a", -1)),
            commands.expire_session(session, 1, {}),
        )
        for change in log.apply_all(command).changes
    ]
    for revision in range(log.machine.applied_index + 1):
        expected = [change for change in told if change.revision > revision]
        assert list(log.reader.changes_after(revision)) == expected


def test_a_limit_never_splits_a_revision(log: Log) -> None:
    log.create("/a")
    log.multi(*[requests.Create("/n", b"", OPEN, 2, 0)] * 3)
    log.create("/b")
    given = [change.revision for change in log.reader.changes_after(0, 2)]
    assert given == [1, 2, 2, 2]


def test_only_entries_beyond_the_limit_are_trimmed() -> None:
    """History is trimmed in whole blocks, and only at session checkpoints."""
    log = limited(entries=100)
    log.create("/a", b"0")
    log.skip_to(CHECKPOINT - 1)
    log.set("/a", b"1")
    assert log.reader.floor == (CHECKPOINT - 100) // 64 * 64
    assert [one["data"] for one in changes_of(log.reader, "/a")] == [b"1"]
    log.skip_to(2 * CHECKPOINT - 1)
    assert log.reader.floor == (CHECKPOINT - 100) // 64 * 64, "nothing goes between the checkpoints"
    log.skip_to(2 * CHECKPOINT)
    assert log.reader.floor == (2 * CHECKPOINT - 100) // 64 * 64
    assert changes_of(log.reader, "/a") == []


def test_nothing_is_trimmed_within_the_limits() -> None:
    log = limited()
    log.create("/a")
    log.skip_to(3 * CHECKPOINT)
    assert log.reader.floor == 0
    assert len(changes_of(log.reader, "/a")) == 1


def test_history_is_trimmed_by_its_size() -> None:
    log = limited(size=20_000)
    log.create("/a")
    while log.machine.applied_index < CHECKPOINT:
        log.set("/a", b"x" * 100)
        log.skip_to(log.machine.applied_index + 7)
    size = sum(len(key) + len(record) for key, record in contents(log.env)["journal"].items())
    assert 15_000 < size <= 20_000
    assert 0 < log.reader.floor < CHECKPOINT


@pytest.mark.parametrize(("level", "least", "most"), [(1, 900, CHECKPOINT), (2, 200, 225 + 64)])
def test_history_far_over_its_size_limit_is_trimmed_at_once_from_feature_level_2(
    level: int, least: int, most: int
) -> None:
    """Level 1 must keep the same history as release 0.1.0. Write results survive the trimming."""
    value = bytes(2_000)
    log = limited(size=200 * 2_300, level=level)
    session = log.open_session()
    log.create("/a", value, session=session)
    created = log.machine.result_of(session, 1)
    peak = 0
    for _ in range(90):
        log.apply_all(*[log.command(0, requests.Set("/a", value, -1))] * 10)
        peak = max(peak, log.machine.applied_index - log.reader.floor)

    assert least < peak < most
    log.reopen()
    assert log.machine.result_of(session, 1) == created
    check_structure(log.env)


def test_overwritten_large_values_count_towards_the_history_size_limit() -> None:
    """History can exceed the limit only by the writes between two checks."""
    limit, value = 200_000, bytes(2_000)
    log = limited(size=limit)
    log.create("/a", value)
    write = log.command(0, requests.Set("/a", value, -1))
    for _ in range(3):
        log.skip_to(log.machine.applied_index // CHECKPOINT * CHECKPOINT + CHECKPOINT - 500)
        log.apply_all(*[write] * 500)
        log.machine.flush_tree()
        assert limit // 2 < log.machine.replicated_bytes < limit + 2 * len(value)
        log.apply_all(*[write] * 100)
        log.machine.flush_tree()
        assert log.machine.replicated_bytes < limit + 110 * len(value)
    assert changes_of(log.reader, "/a")[-1]["data"] == value
    check_structure(log.env)


def test_history_is_trimmed_by_log_time() -> None:
    """A block is trimmed once its first entry is too old. Wall time is not used."""
    log = limited(age_ms=1_000)
    log.create("/a")
    log.skip_to(640)
    log.now_ms = 600
    log.set("/a", b"")
    log.skip_to(CHECKPOINT)
    assert log.reader.floor == 0
    log.now_ms = 1_001
    log.set("/a", b"")
    log.skip_to(2 * CHECKPOINT)
    assert log.reader.floor == 64
    log.now_ms = 1_600  # Every release must keep a block of exactly the maximum age.
    log.set("/a", b"")
    log.skip_to(3 * CHECKPOINT)
    assert log.reader.floor == 64
    log.now_ms = 1_601
    log.set("/a", b"")
    log.skip_to(4 * CHECKPOINT)
    assert log.reader.floor == 704


def test_reading_changes_from_below_the_floor_raises_compacted_error() -> None:
    log = limited(entries=100)
    log.create("/a")
    log.skip_to(CHECKPOINT)
    assert list(log.reader.changes_after(log.reader.floor)) == []
    with pytest.raises(CompactedError, match="list again"):
        next(log.reader.changes_after(log.reader.floor - 1))


def test_tombstones_and_old_values_are_kept_until_their_history_is_trimmed() -> None:
    log = limited(entries=100)
    log.create("/a", b"x" * 2_000)
    log.skip_to(900)
    log.set("/a", b"y" * 2_000)
    log.create("/gone")
    log.delete("/gone")
    log.skip_to(CHECKPOINT)
    assert log.reader.floor == 896
    (kept,) = changes_of(log.reader, "/a")
    assert kept["data"] == b"y" * 2_000
    (change, *_) = log.reader.changes_after(900)
    assert change.prev_data == b"x" * 2_000
    assert len(changes_of(log.reader, "/gone")) == 2
    assert len(contents(log.env)["blobs"]) == 2
    log.skip_to(2 * CHECKPOINT)
    found = log.reader.get("/a")
    assert found is not None
    assert found[0] == b"y" * 2_000
    tables = contents(log.env)
    assert (len(tables["blobs"]), len(tables["gone"]), len(tables["graves"])) == (1, 0, 0)
    check_structure(log.env)


@pytest.mark.parametrize(("revision", "kept"), [(896, 0), (897, 1)])
def test_a_tombstone_is_kept_only_if_the_delete_is_above_the_floor(
    revision: int, kept: int
) -> None:
    log = limited(entries=100)
    log.create("/gone", b"x" * 2_000)
    log.skip_to(revision - 1)
    log.delete("/gone")
    log.skip_to(CHECKPOINT)
    assert log.reader.floor == 896
    tables = contents(log.env)
    assert [len(tables[name]) for name in ("gone", "blobs", "graves")] == [kept, kept, 2 * kept]
    assert len(changes_of(log.reader, "/gone")) == kept


def test_the_separate_record_of_a_large_transaction_is_trimmed_with_its_block() -> None:
    log = limited(entries=100)
    log.multi(*[requests.Create("/n", b"", OPEN, 2, 0)] * 9)
    assert len(contents(log.env)["journal"]) == 2
    log.skip_to(CHECKPOINT)
    assert not contents(log.env)["journal"]


def test_an_entry_with_more_than_eight_changes_gets_a_separate_journal_record(log: Log) -> None:
    """Later writes can then rewrite the block without copying those changes."""
    log.multi(*[requests.Create("/n", b"", OPEN, 2, 0)] * 8)
    assert len(contents(log.env)["journal"]) == 1
    log.multi(*[requests.Create("/n", b"", OPEN, 2, 0)] * 9)
    assert len(contents(log.env)["journal"]) == 2


def test_the_tracked_history_size_matches_the_stored_records(log: Log) -> None:
    """``check_structure`` compares them, also after a failed transaction and a restart."""
    for number in range(100):
        log.create(f"/n{number}", b"x" * number * 20)
    check_structure(log.env)
    log.set("/n99", b"y" * 3_000)
    log.delete("/n98")
    assert log.multi(requests.Delete("/n97", -1), requests.Delete("/none", -1)).code
    log.reopen()
    check_structure(log.env)
    log.delete("/n99")
    check_structure(log.env)


def test_opening_a_session_adds_a_journal_row_with_its_address(log: Log) -> None:
    session = log.open_session("10.1.1.1:1")
    log.create("/e", mode=CreateMode.EPHEMERAL, session=session)
    (block,) = contents(log.env)["journal"].values()
    opened, created = rows_of(block[4:])
    assert (opened.kind, opened.session, opened.tail) == (commands.OPEN_SESSION, 1, b"")
    assert opened.address == "10.1.1.1:1"
    assert (created.session, created.seq, created.acked) == (1, 1, 0)


def test_a_long_address_is_truncated(log: Log) -> None:
    """The size of a row must be limited, whatever address a proxy reports."""
    session = log.open_session("é" * 500)
    log.create("/a", session=session)
    (entry,) = changes_of(log.reader, "/a")
    assert entry["address"] == "é" * 63
    log.apply(commands.attach_session(session, b"n", 1_000, "x" * 500, restart_seq=True))
    row = log.machine.sessions.get(session)
    assert row is not None
    assert row.address == "x" * 63


def test_a_truncated_journal_row_raises_corruption_error() -> None:
    log = Log(MemoryEnvironment())
    log.create("/a")
    (block,) = contents(log.env)["journal"].values()
    with pytest.raises(CorruptionError, match="journal row"):
        list(rows_of(block[4:] + b"\x00" * (ROW.size - 1)))


def test_history_records_the_acl_at_each_revision(log: Log) -> None:
    """Reading history requires READ permission under the ACL of that revision."""
    mine = (Acl(31, "digest", "x:y"),)
    log.create("/a", acl=mine)
    log.write(requests.SetAcl("/a", OPEN, -1), who=(("digest", "x:y"),))
    assert [one["acl"] for one in changes_of(log.reader, "/a")] == [OPEN, mine]
    assert Row._fields[0] == "revision"


@pytest.mark.parametrize("flushes", [False, True])
def test_dropping_history_keeps_the_write_results_of_sessions(log: Log, flushes: bool) -> None:
    """A restart recovers the newest results from history. The incomplete block is never dropped."""
    session = log.open_session()
    log.create("/a", bytes(2_000), session=session)
    log.set("/a", b"x", session=session)
    result = log.machine.result_of(session, 2)
    log.skip_to(130)
    log.multi(*[requests.Set("/a", bytes(2_000), -1)] * 20)
    if flushes:
        log.machine.flush_tree()

    log.apply_all(commands.drop_history(10_000))

    assert log.reader.floor == 128
    assert {it["revision"] for it in changes_of(log.reader, "/a")} == {131}
    log.reopen()
    assert log.machine.result_of(session, 2) == result
    check_structure(log.env)
