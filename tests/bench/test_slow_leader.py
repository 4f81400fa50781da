"""The figures of the cases with a slow leader, on made-up writes."""

from __future__ import annotations

import pytest

from bench import limits, run
from bench.slow_leader import Write, summarize


def figures(duration_s):
    """The summary of 30 s of writes that take ``duration_s(start)`` each."""
    writes, now_s = [], -2.0
    while now_s < 30:
        writes.append(Write(now_s, min(now_s + duration_s(now_s), 30)))
        now_s = writes[-1].end_s + 0.02
    return summarize(writes, 30)


@pytest.mark.parametrize(
    ("duration_s", "normal_after_s"),
    [
        pytest.param(lambda _: 0.004, 0, id="no effect"),
        pytest.param(lambda at: 3 if 0 < at < 1 else 0.004, 3, id="one outage"),
        pytest.param(lambda at: 0.23 if 0 < at < 8 else 0.004, 8, id="slow for a while"),
        pytest.param(lambda at: 2 if int(at) in (1, 12) else 0.004, 14, id="relapse"),
        pytest.param(lambda at: 0.2 if 20 < at < 20.1 else 0.004, 0, id="one stray write"),
    ],
)
def test_service_is_normal_after_the_last_slow_second(duration_s, normal_after_s):
    found = figures(duration_s)

    assert found["is_back"]
    assert found["normal_after_s"] == pytest.approx(normal_after_s, abs=0.3)
    assert (found["before_mean_ms"], found["final_mean_ms"]) == pytest.approx((4, 4))


@pytest.mark.parametrize(
    ("duration_s", "longest_ms"),
    [
        pytest.param(lambda at: 0.23 if at > 0 else 0.004, 230, id="always slow"),
        pytest.param(lambda at: 8 if at % 9 < 0.1 else 0.004, 8_000, id="normal between outages"),
        pytest.param(lambda at: 99 if at > 0 else 0.004, 30_000, id="never answered"),
    ],
)
def test_without_a_recovery_the_recovery_time_is_the_length_of_the_trial(duration_s, longest_ms):
    found = figures(duration_s)

    assert (found["is_back"], found["normal_after_s"]) == (False, 30)
    assert found["longest_ms"] == pytest.approx(longest_ms, rel=0.01)


def test_recovery_is_measured_against_the_latency_before_the_fault():
    found = figures(lambda at: 3 if 0 < at < 1 else 0.03)

    assert found["normal_after_s"] == pytest.approx(3, abs=0.1)


def test_the_slow_leader_cases_need_root_and_the_default_cases_do_not(monkeypatch):
    monkeypatch.setattr(limits, "missing", lambda: "")
    assert run.cases_of(["slow-leader"]) == ["slow-link", "slow-cpu"]
    monkeypatch.setattr(limits, "missing", lambda: "root")

    assert run.cases_of(None)
    with pytest.raises(SystemExit, match="need root"):
        run.cases_of(["slow-cpu"])
