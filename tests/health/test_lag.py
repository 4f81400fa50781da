"""A server has caught up only if it holds what was committed a moment ago."""

from __future__ import annotations

import pytest
from hypothesis import given
from hypothesis import strategies as st

from coord.health.lag import Lag, LagMeter

STEP_MS = 200
ELECTION_MS = 800

STEPS = st.lists(
    st.tuples(
        st.sampled_from(["commit", "probe", "answer", "lose", "store", "apply", "wait"]),
        st.integers(0, 2_000),
    ),
    max_size=80,
)


@pytest.mark.slow
@given(STEPS)
def test_a_caught_up_server_has_every_committed_entry_older_than_the_lag_limit(steps):
    """This holds for any order of probes, replies, lost replies and new entries."""
    meter, now_ms, durable, applied = LagMeter(0, ELECTION_MS), 0, 0, 0
    commits, answers, prompt_ms = [(0, 0)], [], None

    def committed(ago_ms):
        return max((index for at_ms, index in commits if at_ms < now_ms - ago_ms), default=0)

    for round_id, (step, amount) in enumerate(steps):
        commit = commits[-1][1]
        if step == "commit":
            commits.append((now_ms, commit + amount))
        elif step == "probe":
            meter.sent(round_id, now_ms)
            answers.append((round_id, commit))
        elif step in {"answer", "lose"} and answers:
            answer = answers.pop(0)
            if step == "answer":
                meter.answered(*answer, now_ms)
        elif step == "store":
            durable = min(commit, durable + amount)
        elif step == "apply":
            applied = min(durable, applied + amount)
        elif step == "wait":
            now_ms += amount
        lag = meter.measure(now_ms, durable, applied)

        if durable >= committed(2 * ELECTION_MS):
            prompt_ms = now_ms
        if lag.is_caught_up:
            assert applied >= committed(lag.ms)
            assert lag.ms <= lag.limit_ms
            assert now_ms - prompt_ms <= lag.limit_ms
        if (earlier := meter.earlier_commit()) is not None:
            assert earlier >= committed(lag.limit_ms)


def follow(stored_after, applied_after, steps=200):
    """The lags of a server that stores and applies each entry so many steps after its commit."""
    meter, lags = LagMeter(0, ELECTION_MS), []
    for step in range(1, steps):
        meter.sent(step, step * STEP_MS)
        meter.answered(step, step, step * STEP_MS)
        positions = (max(0, step - after(step)) for after in (stored_after, applied_after))
        lags.append(meter.measure(step * STEP_MS, *positions))
    return lags


def test_a_busy_server_catches_up_and_stays_ready():
    """Under full load it always has two seconds of entries to apply, as the leader has."""
    lags = follow(lambda _step: 1, lambda _step: 10)

    assert all(lag.is_caught_up for lag in lags[10:])


def test_a_server_stays_caught_up_during_a_two_second_gap_in_replication():
    lags = follow(*[lambda step: step - 50 if 50 < step <= 60 else 0] * 2)

    assert all(lag.is_caught_up for lag in lags)


def test_a_server_that_receives_entries_late_does_not_catch_up():
    """Writes would wait for two seconds if the majority came to depend on it."""
    last = follow(*[lambda _step: 10] * 2)[-1]

    assert not last.is_caught_up
    assert last.describe() == "is 10 entries behind, and was last up to date 2.0 s ago; it advances"


def test_a_server_that_stays_two_seconds_behind_is_no_longer_caught_up():
    lags = follow(*[lambda step: 10 if step > 50 else 0] * 2)

    assert lags[49].is_caught_up
    assert not any(lag.is_caught_up for lag in lags[70:])


def test_a_stalled_server_is_distinguished_from_a_slow_one():
    """Both fall further and further behind."""
    stopped = follow(*[lambda step: max(0, step - 50)] * 2)[-1]
    slow = follow(*[lambda step: step // 2] * 2)[-1]

    assert (stopped.is_stalled, slow.is_stalled) == (True, False)
    assert stopped.describe() == (
        "is 149 entries behind, and was last up to date 29.8 s ago; it has not advanced for 29.8 s"
    )
    assert not slow.is_caught_up


def test_a_server_that_stalled_seconds_ago_is_not_reported_as_advancing():
    """Its last progress came shortly after it was last known to be up to date."""
    lag = Lag(ms=8_000, still_ms=7_500, is_since_start=False, entries=5)

    assert lag.describe().endswith("; it has not advanced for 7.5 s")


def test_a_server_with_late_probe_replies_is_not_reported_as_0_entries_behind():
    """The server has every entry up to the commit index in the late reply."""
    meter = LagMeter(0, ELECTION_MS)
    meter.sent(1, 0)
    meter.answered(1, 7, 1_500)

    assert meter.measure(1_500, durable=7, applied=7).describe().startswith("learns too late")


def test_a_server_without_probe_replies_is_not_caught_up():
    """The server has applied its whole log, but the leader may have committed more."""
    lag = LagMeter(0, ELECTION_MS).measure(500, durable=7, applied=7)

    assert not lag.is_caught_up
    assert lag.describe() == (
        "cannot learn what the leader has committed, and has not been up to date since it started"
        " 0.5 s ago"
    )


def test_the_fields_of_a_later_release_are_ignored():
    """The CLI may be older than the server."""
    assert Lag.of({"is_caught_up": True, "ms": 5, "new": 1}) == Lag(is_caught_up=True, ms=5)
