"""Fencing tokens grow across restores and stay exact in JSON."""

from __future__ import annotations

import pytest

from coord.model.errors import ConfigError
from coord.store.datadir.restore_revision import START_REVISION_MAX, start_revision

NOW = 1_800_000_000_000
FAR_FUTURE = 10 * NOW


@pytest.mark.parametrize("source", [5, 2**33 + 5, start_revision(5, 0, NOW - 1) + 5])
def test_restores_a_millisecond_apart_start_more_than_1000_revisions_apart(source):
    """This also holds if the source was itself restored, by an earlier release or a moment ago."""
    first, second = (start_revision(source, NOW, NOW + later) for later in (0, 1))
    assert source < first < first + 1_000 < second < 2**53


@pytest.mark.parametrize(
    ("source", "wall_ms", "message"),
    [
        (5, NOW - 5_000, "5.0 s behind"),
        (5, 0, "behind"),
        (2**52, NOW, "below the source's"),
        (5, FAR_FUTURE, "future"),
    ],
)
def test_an_implausible_clock_is_rejected_unless_a_revision_floor_is_given(
    source, wall_ms, message
):
    """Guessing a revision could reissue fencing tokens."""
    with pytest.raises(ConfigError, match=message):
        start_revision(source, NOW, wall_ms)
    assert start_revision(source, NOW, wall_ms, 2**52 + 1) == 2**52 + 1_024


def test_a_revision_floor_below_the_clock_based_revision_has_no_effect():
    """An earlier restore may have used the clock."""
    assert start_revision(5, 0, NOW, 6) == start_revision(5, 0, NOW)


@pytest.mark.parametrize("floor", [5, START_REVISION_MAX + 1])
def test_a_floor_out_of_range_is_refused(floor):
    """It must exceed the source and leave room below 2^53."""
    with pytest.raises(ConfigError, match="out of range"):
        start_revision(5, 0, NOW, floor)
