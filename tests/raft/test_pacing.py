"""The replication window adapts to the link's rate, and neither latency nor a slow disk
shrinks it.
"""

from __future__ import annotations

import pytest

from coord.raft.pacing import Pacer

TARGET = 20


def settled_window(bytes_per_tick, round_trip, *, acknowledges=True):
    """Send full windows over a link, one after the other, and return the last one's size."""
    pacer, now = Pacer(), 0
    pacer.sent(1, 1, now, 0)
    pacer.answered(1, 0, now + round_trip, TARGET)
    for number in range(2, 40):
        pacer.sent(number, number, now, pacer.window)
        now += round_trip + pacer.window // bytes_per_tick
        pacer.answered(*((number, 0) if acknowledges else (0, number + 1)), now, TARGET)
        assert pacer.is_idle
    return pacer.window


@pytest.mark.parametrize("acknowledges", [True, False], ids=["fast disk", "slow disk"])
@pytest.mark.parametrize("bytes_per_tick", [10_000, 2_000_000])
def test_the_window_settles_at_a_size_that_is_answered_in_about_the_target_time(
    bytes_per_tick, acknowledges
):
    """Heartbeat responses measure the link as well as acknowledgements do."""
    window = settled_window(bytes_per_tick, 2, acknowledges=acknowledges)

    assert 2 + window / bytes_per_tick == pytest.approx(TARGET, rel=0.1)


def test_a_round_trip_above_the_target_does_not_limit_a_fast_link():
    """A distant observer may be further away than the election timeout."""
    assert settled_window(100_000, 2 * TARGET) >= 100_000 * TARGET


def test_the_response_to_an_earlier_heartbeat_leaves_later_data_in_flight():
    """Data counts as in flight until it, or a message sent after it, is answered."""
    pacer = Pacer()
    pacer.sent(5, 3, 0, 100)

    pacer.answered(4, 3, 1, TARGET)

    assert pacer.bytes == 100
