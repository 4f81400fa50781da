"""The history of a znode that was deleted with many others is read without decoding them all."""

from __future__ import annotations

from itertools import zip_longest

import pytest

from coord.model.acl import OPEN
from coord.model.errors import CorruptionError
from coord.model.requests import Create, Delete
from coord.store.query import history
from coord.store.query.decoded_rows import BudgetedHistory, BudgetSpentError
from coord.store.tables import journal_rows
from tests.support.store import large_deletes
from tests.support.store.large_deletes import PATHS, acl_of, delete_all, most_per_step, results_of

pytestmark = pytest.mark.uncompiled
log = large_deletes.log
RECREATED = (Create("/d", b"", OPEN, 0, 0), Delete("/d", -1))


@pytest.mark.parametrize("path", ["/d", "/d/1", "/d/300", "/d/599"])
def test_a_lookup_decodes_only_one_piece_of_the_journal_row(log, path, monkeypatch):
    delete_all(log)
    pieces = results_of(monkeypatch, history, "unpack_changes")
    changes = results_of(monkeypatch, journal_rows, "unpack_changes")

    assert log.reader.last_acl(path) == acl_of(path)
    assert [it["kind"] for it in log.reader.past(path)] == ["deleted", "created"]
    assert (len(pieces), len(changes)) == (1, 2)


def test_each_change_is_decoded_only_once_in_any_order_of_lookups(log, monkeypatch):
    """A watch that replays history looks paths up in the order of their creation."""
    delete_all(log)
    pieces = results_of(monkeypatch, history, "unpack_changes")

    for path in PATHS[::7] + PATHS:
        assert log.reader.last_acl(path) == acl_of(path)
    assert sum(map(len, pieces)) == len(PATHS)


@pytest.mark.parametrize(("more", "acl"), [((), acl_of("/d")), (RECREATED, OPEN)])
def test_load_last_acl_reads_one_record_per_step_and_caches_the_result(log, more, acl, monkeypatch):
    delete_all(log, *more)
    records = results_of(monkeypatch, history.JournalReader, "record")

    assert most_per_step(log, log.reader.load_last_acl("/d"), records) == 1
    records.clear()
    assert (log.reader.last_acl("/d"), records) == (acl, [])


def test_concurrent_acl_searches_find_the_later_of_two_deletes_of_a_path(log):
    """The searches share the decoded pieces of the journal row."""
    again = (RECREATED[0], Create("/d/599", b"", OPEN, 0, 0), Delete("/d/599", -1))
    delete_all(log, *again)
    both = zip_longest(*map(log.reader.find_last_acl, ("/d/599", "/d/5")))
    for _ in range(5):
        next(both)

    assert log.reader.last_acl("/d/599") == OPEN
    list(both)
    assert [log.reader.last_acl(it) for it in ("/d/599", "/d/5")] == [OPEN, acl_of("/d/5")]


@pytest.mark.parametrize("is_closed", [False, True])
def test_a_search_ends_when_its_row_is_trimmed_or_its_reader_closed(log, is_closed, monkeypatch):
    """Installing a snapshot closes the reader."""
    row = delete_all(log)
    steps = log.reader.load_last_acl("/d")
    next(steps)
    records = results_of(monkeypatch, history.JournalReader, "record")
    if is_closed:
        log.reader.close()
    else:
        log.reader.floor = row.revision

    assert (list(steps), records) == ([], [])


@pytest.mark.parametrize("ahead", [0, 1])
def test_seeking_to_the_start_of_a_history_page_reads_one_record_per_step(log, ahead, monkeypatch):
    """The page may or may not start at a revision that changed the znode."""
    log.set("/", b"")
    head = delete_all(log).revision
    records, seen = results_of(monkeypatch, history.JournalReader, "_spilled"), []
    steps = history.history_of(log.reader.journal, "/d", head, head - ahead)
    pauses = (it for it in steps if it is None or seen.append(it["kind"]))

    assert most_per_step(log, pauses, records) == 1
    assert seen == ["created"]


def test_a_revert_reads_at_most_one_journal_record_per_request(log, monkeypatch):
    """A revert spans several requests, and each uses the tree's latest transaction."""
    row, changes = delete_all(log), []
    records = results_of(monkeypatch, history.JournalReader, "record")

    def requests():
        while not changes:
            try:
                changes.extend(BudgetedHistory(log.reader, 20).changes(row))
            except BudgetSpentError:
                yield

    assert most_per_step(log, requests(), records) == 1
    assert [it.path for it in changes] == PATHS[::-1]


def test_a_failed_read_does_not_leave_a_truncated_row_in_the_cache(log, monkeypatch):
    """A revert would otherwise restore only some of the znodes."""
    row = delete_all(log)
    with pytest.raises(BudgetSpentError):
        BudgetedHistory(log.reader, 20).changes(row)

    def fail(*_arguments):
        raise CorruptionError("bad checksum")

    with monkeypatch.context() as patch:
        patch.setattr(history.JournalReader, "record", fail)
        with pytest.raises(CorruptionError):
            BudgetedHistory(log.reader, 1_000).changes(row)

    assert len(BudgetedHistory(log.reader, 1_000).changes(row)) == len(PATHS)
