"""How a voter measures its links with pings, and its disk with test writes."""

from __future__ import annotations

from coord.health.meters import TEST_INTERVAL_MS, TEST_INTERVAL_MS_MAX, DiskMeter, LinkMeter
from coord.health.speeds import LARGE_BYTES, URGENT_BYTES


def ping(meter, at_ms, took_ms, size=0):
    meter.answered(meter.send(at_ms, size, 0), at_ms + took_ms, 0)


def round_trip_ms(times):
    meter = LinkMeter()
    for at, took_ms in enumerate(times):
        ping(meter, 200 * at, took_ms)
    return meter.speed(200 * len(times), 0).round_trip_ms


def test_the_round_trip_time_ignores_one_slow_ping_but_not_frequent_ones():
    assert round_trip_ms([1] * 7 + [150]) == 1
    assert round_trip_ms([1, 1, 80, 1, 80, 1, 80, 1]) == 80


def test_an_unanswered_ping_reports_its_age_and_the_bytes_received_since():
    meter = LinkMeter()
    ping(meter, 0, 1)
    for at_ms in range(1_000, 100_000, 100):
        meter.send(at_ms, 0, at_ms)

    speed = meter.speed(100_000, 150_000)

    assert (speed.round_trip_ms, speed.load_bytes) == (99_000, 149_000)
    assert meter.large_size_due(100_000, is_urgent=True) == 0


def test_a_reply_to_a_later_ping_discards_earlier_unanswered_pings():
    meter = LinkMeter()
    meter.send(0, 0, 0)
    ping(meter, 9_000, 2)

    assert meter.speed(9_500, 0).round_trip_ms == 2


def test_bandwidth_excludes_the_round_trip_time_and_falls_while_a_large_ping_is_late():
    meter = LinkMeter()
    ping(meter, 0, 100)
    ping(meter, 0, 104, LARGE_BYTES)
    assert meter.speed(200, 0).bytes_per_ms == LARGE_BYTES // 4

    meter.send(1_000, LARGE_BYTES, 0)

    assert meter.speed(2_100, 0).bytes_per_ms == LARGE_BYTES // 1_000


def test_large_pings_back_off_to_the_maximum_interval_while_they_are_lost():
    meter, sent_ms = LinkMeter(), []
    ping(meter, 0, 1)
    for now_ms in range(0, 600_000, 1_000):
        if size := meter.large_size_due(now_ms, is_urgent=True):
            meter.send(now_ms, size, 0)
            sent_ms.append(now_ms)
        ping(meter, now_ms, 1)

    assert sent_ms[-1] - sent_ms[-2] == TEST_INTERVAL_MS_MAX
    assert (meter.losses, meter.tested_ms) == (len(sent_ms), None)
    assert meter.speed(600_000, 0).bytes_per_ms == 0

    ping(meter, 600_000, 1, LARGE_BYTES)
    assert (meter.losses, meter.tested_ms) == (0, 600_000)


def test_a_new_link_gets_a_large_ping_only_after_an_answer():
    """The peer may not be able to reply yet, so a routine restart would look like a broken link."""
    meter = LinkMeter()
    meter.send(0, 0, 0)
    assert meter.large_size_due(150, is_urgent=False) == 0

    ping(meter, 150, 1)

    assert meter.large_size_due(300, is_urgent=False) == LARGE_BYTES


def test_urgent_pings_leave_most_of_a_slow_link_free():
    fast, slow = LinkMeter(), LinkMeter()
    for meter in (fast, slow):
        ping(meter, 0, 1)
    ping(fast, 0, 1, URGENT_BYTES)
    ping(slow, 0, 260, URGENT_BYTES)

    assert fast.large_size_due(1_000, is_urgent=False) == 0
    assert fast.large_size_due(1_000, is_urgent=True) == URGENT_BYTES
    assert slow.large_size_due(2_600, is_urgent=True) == 0


def test_a_fast_link_gets_bursts_of_pings_only_while_the_link_to_the_leader_is_blocked():
    """A single ping could pass a rate limiter at full speed, so the link would look too fast."""
    meter, sent = LinkMeter(), 0
    ping(meter, 0, 1)
    ping(meter, 0, 1, LARGE_BYTES)
    assert meter.large_size_due(100, is_urgent=True) == 0

    for now_ms in range(100, 1_000, 160):
        size = meter.large_size_due(now_ms, is_urgent=True, is_leader_blocked=True)
        ping(meter, now_ms, 2, size)
        sent += size
    ping(meter, 1_100, 900, size)

    assert sent > 1_000_000
    assert meter.large_size_due(2_100, is_urgent=True, is_leader_blocked=True) == 0


def test_an_unfinished_test_write_reports_its_age_and_prevents_further_tests():
    meter = DiskMeter()
    meter.began(0)
    meter.ended(2)
    assert not meter.is_due(1_000, is_urgent=False)
    assert meter.is_due(TEST_INTERVAL_MS, is_urgent=False)

    meter.began(TEST_INTERVAL_MS)

    assert (meter.sync_ms(TEST_INTERVAL_MS + 60_000), meter.tested_ms) == (60_000, 0)
    assert not meter.is_due(TEST_INTERVAL_MS + 60_000, is_urgent=True)
