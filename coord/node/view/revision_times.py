"""Finds the revision that was current at a time of day, even if a leader's clock was once wrong.

A command's history row records the leader's time of day and the *log time*, a monotonic clock.
A row's *offset* is its time of day minus its log time. With correct clocks, the offset is constant
under one leader and grows at a change of leader, because log time stops in between. A row's
offset should therefore lie between the offsets of the oldest and the newest row. If it does not, a
clock was wrong when one of these three rows was written.
"""

from __future__ import annotations

from bisect import bisect_right
from datetime import UTC, datetime
from typing import TYPE_CHECKING, Final

from coord.model.errors import BadArgumentsError, CompactedError, StorageError

if TYPE_CHECKING:
    from coord.store.query.history import JournalReader
    from coord.store.tables.journal_rows import Row

SKEW_MS: Final = 2_000
"""Two offsets count as equal if they differ by at most this."""


def revision_at(journal: JournalReader, time_ms: int, until: int) -> int:
    """Return the revision, up to ``until``, that was current at the Unix time ``time_ms``.

    Raises CompactedError, or BadArgumentsError if a wrong clock makes the answer uncertain.
    """
    oldest, newest = _row_after(journal, journal.floor), _row_up_to(journal, until)
    if oldest is None or newest is None:
        raise CompactedError("that time is older than the retained history, which is empty")
    low_ms, high_ms = min(_offset_ms(oldest), _offset_ms(newest)), _offset_ms(newest)

    def is_wrong(row: Row) -> bool:
        return not low_ms - SKEW_MS <= _offset_ms(row) <= high_ms + SKEW_MS

    def time_of(row: Row) -> int:
        offset_ms = _offset_ms(row)
        return row.log_ms + (min(max(offset_ms, low_ms), high_ms) if is_wrong(row) else offset_ms)

    def superseded_ms(revision: int) -> int:
        row = _row_after(journal, revision)
        return time_ms + 1 if row is None else time_of(row)

    revision = journal.floor + bisect_right(range(journal.floor, until), time_ms, key=superseded_ms)
    if revision == journal.floor:
        # Round up to a second, so that a retry with the time in the message is accepted.
        start = datetime.fromtimestamp(-(-time_of(oldest) // 1_000), UTC)
        raise CompactedError(
            "that time is older than the retained history, which starts at revision"
            f" {max(journal.floor, 1)} ({start:%Y-%m-%dT%H:%M:%SZ})"
        )
    before, after = _row_up_to(journal, revision), _row_after(journal, revision)
    if before is None or after is None:
        return revision
    # A new leader's first entry has no row, so rows with consecutive revisions have the same
    # leader. A jump in the offset between them means that the leader's clock was changed.
    is_adjacent = after.revision == before.revision + 1
    has_jumped = is_adjacent and abs(_offset_ms(after) - _offset_ms(before)) > SKEW_MS
    is_exact = abs(_offset_ms(newest) - _offset_ms(oldest)) <= SKEW_MS
    if not is_exact and (has_jumped or is_wrong(before) or is_wrong(after)):
        raise BadArgumentsError(
            f"the leader's clock was wrong near revision {revision}, so the revision at that time"
            " is uncertain; find it with `coord history`, and give it instead of a time"
        )
    return revision


def history_reach(journal: JournalReader, until: int) -> dict[str, int | None] | None:
    """The oldest ``revision`` and the oldest time, ``wall_ms``, that a revert accepts.

    The time is None if the history is empty or a wrong clock makes it uncertain. The result is None
    if there is no revision yet, or if a read raises StorageError, as for a damaged record. That
    error is caught because status requests call this, but LMDB's own exceptions propagate.
    """
    wall_ms = None
    try:
        oldest, newest = _row_after(journal, journal.floor), _row_up_to(journal, until)
        if oldest and newest:
            was_ahead = _offset_ms(oldest) > _offset_ms(newest) + SKEW_MS
            wall_ms = oldest.log_ms + _offset_ms(newest if was_ahead else oldest)
            revision_at(journal, wall_ms, until)
    except (BadArgumentsError, CompactedError):
        wall_ms = None
    except StorageError:
        return None
    return {"revision": max(journal.floor, 1), "wall_ms": wall_ms} if until else None


def _offset_ms(row: Row) -> int:
    return row.wall_ms - row.log_ms


def _row_after(journal: JournalReader, revision: int) -> Row | None:
    """Return the first row after ``revision`` that has a time. A membership change has none."""
    return next((row for row in journal.rows_after(revision) if row.wall_ms), None)


def _row_up_to(journal: JournalReader, revision: int) -> Row | None:
    for index in range(revision, journal.floor, -1):
        row = journal.row_at(index)
        if row is not None and row.wall_ms:
            return row
    return None
