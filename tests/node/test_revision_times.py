"""Finding the revision that was current at a time of day."""

from __future__ import annotations

from types import SimpleNamespace

import pytest

from coord.model.errors import BadArgumentsError, CompactedError
from coord.node.view.revision_times import history_reach, revision_at

START, MINUTE, DAY = 1_700_000_000_000, 60_000, 86_400_000


def journal_of(stamps):
    """``stamps``: (time of day, log time) by revision."""
    rows = {
        revision: SimpleNamespace(revision=revision, wall_ms=wall_ms, log_ms=log_ms)
        for revision, (wall_ms, log_ms) in stamps.items()
    }
    return SimpleNamespace(
        floor=0, row_at=rows.get, rows_after=lambda after: (rows[it] for it in rows if it > after)
    )


def with_a_wrong_clock(wrong, error_ms, lost_ms=0):
    """Revision n is written at minute n. The log loses ``lost_ms`` at an election at 90."""
    return journal_of({
        n: (START + n * MINUTE + (error_ms if n in wrong else 0), n * MINUTE - lost_ms * (n > 90))
        for n in range(1, 101)
        if n != 90
    })  # fmt: skip


def test_the_search_skips_entries_without_a_timestamp():
    """Membership changes have no timestamp."""
    times = {1: 0, 3: 100, 4: 200, 5: 0, 6: 0, 7: 300, 8: 0}
    journal = journal_of({revision: (at, at) for revision, at in times.items()})

    assert [revision_at(journal, it, 8) for it in (100, 199, 200, 299, 300)] == [3, 3, 4, 4, 7]
    with pytest.raises(CompactedError, match="older than the retained history"):
        revision_at(journal, 99, 8)


@pytest.mark.parametrize("error_ms", [60 * DAY, -60 * DAY, 10 * MINUTE, -10 * MINUTE])
@pytest.mark.parametrize("wrong", [range(50, 52), range(20, 80)])
def test_a_temporarily_wrong_clock_does_not_affect_the_result(wrong, error_ms):
    journal = with_a_wrong_clock(wrong, error_ms)

    found = [revision_at(journal, START + n * MINUTE + 1, 100) for n in range(1, 89)]

    assert found == list(range(1, 89))


@pytest.mark.parametrize("error_ms", [60 * DAY, -60 * DAY])
@pytest.mark.parametrize("wrong", [range(50, 52), range(2, 5)])
def test_an_uncertain_time_is_refused(wrong, error_ms):
    """After an election, the log time no longer determines exactly when the writes under a wrong
    clock happened.
    """
    journal, refused = with_a_wrong_clock(wrong, error_ms, lost_ms=50_000), []
    for n in range(1, 89):
        try:
            assert revision_at(journal, START + n * MINUTE + 1, 100) == n
        except BadArgumentsError:
            refused.append(n)

    assert refused
    assert set(refused) <= set(range(wrong.start - 1, wrong.stop + 1))


def test_log_time_lost_in_an_election_is_not_mistaken_for_a_wrong_clock():
    """The log time stands still while there is no leader."""
    journal = with_a_wrong_clock((), 0, lost_ms=50_000)

    assert [revision_at(journal, START + n * MINUTE + 1, 100) for n in (89, 95)] == [89, 95]


@pytest.mark.parametrize("error_ms", [0, 60 * DAY, -60 * DAY])
@pytest.mark.parametrize("wrong", [range(1, 5), range(2, 5), range(50, 52), range(95, 101)])
@pytest.mark.parametrize("lost_ms", [0, 50_000])
def test_the_reported_start_of_the_history_is_the_first_accepted_time(wrong, error_ms, lost_ms):
    """The start time may be missing only if a clock was wrong."""
    journal = with_a_wrong_clock(wrong, error_ms, lost_ms)

    wall_ms = history_reach(journal, 100)["wall_ms"]

    assert wall_ms or error_ms
    if wall_ms:
        assert revision_at(journal, wall_ms, 100) == 1
        with pytest.raises(CompactedError):
            revision_at(journal, wall_ms - 1, 100)
