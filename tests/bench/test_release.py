"""The comparison of a candidate with a baseline release: verdict, table and open-loop load."""

from __future__ import annotations

import asyncio
import itertools
import time

import pytest

from bench import applications, verdict
from bench.verdict import Comparison

FIGURES = {"p50": 10.0, "p90": 20.0, "client CPU": 1.0, "server CPU": 3.0}
FAILED = {"error": "3 of 100 requests failed: no answer"}


def pair(factors=None, noise=1):
    """A round in which ``noise`` slows down both sides, and ``factors`` the candidate alone."""
    baseline = {name: value * noise for name, value in FIGURES.items()}
    candidate = {name: value * (factors or {}).get(name, 1) for name, value in baseline.items()}
    return {"baseline": baseline, "candidate": candidate}


@pytest.mark.parametrize("figure", FIGURES)
def test_a_slowdown_fails_even_if_noise_is_larger_and_hides_it_in_one_round(figure):
    rounds = [pair({figure: 3}, noise) for noise in range(1, 9)] + [pair({figure: 0.9})]

    assert Comparison(rounds).verdict() == "slower"
    assert Comparison(rounds).fails()


def test_a_small_difference_passes():
    rounds = [pair(dict.fromkeys(FIGURES, 1.05))] * 9

    assert Comparison(rounds).verdict() == "ok"
    assert not Comparison(rounds).fails()
    assert not Comparison(rounds).needs_more_rounds()


def test_latency_has_a_wider_margin_on_loopback_than_at_a_distance():
    rounds = [pair({"p50": 1.4})] * 9

    assert Comparison(rounds).verdict() == "ok"
    assert Comparison(rounds, is_distant=True).verdict() == "slower"


def test_a_slowdown_in_a_third_of_the_rounds_passes():
    rounds = [pair(dict.fromkeys(FIGURES, 50))] * 3 + [pair()] * 6

    assert Comparison(rounds).verdict() == "ok"


def test_an_inconclusive_comparison_is_decided_by_more_rounds():
    rounds = [pair({"p50": 2})] * 6 + [pair()] * 3

    assert Comparison(rounds).needs_more_rounds()
    assert not Comparison([pair({"p50": 2})] * 9).needs_more_rounds()
    assert Comparison(rounds + [pair()] * 6).verdict() == "ok"
    assert Comparison(rounds + [pair({"p50": 2})] * 6).verdict() == "slower"


def test_a_candidate_that_answers_much_sooner_may_use_more_cpu_time():
    assert (
        Comparison([pair({"p50": 0.2, "client CPU": 1.4, "server CPU": 1.4})] * 9).verdict() == "ok"
    )
    assert Comparison([pair({"p50": 0.8, "client CPU": 5})] * 9).verdict() == "slower"


def test_a_run_that_compared_nothing_fails():
    broken = Comparison([{"baseline": FAILED, "candidate": FIGURES}] * 9)

    assert verdict.failed({"a": broken}) == ["a"]
    assert verdict.failed({"a": broken, "b": Comparison([pair()] * 9)}) == []


@pytest.mark.parametrize("baseline", [FIGURES, FAILED])
def test_one_error_of_the_candidate_fails_the_comparison(baseline):
    rounds = [pair()] * 8 + [{"baseline": baseline, "candidate": FAILED}]

    assert Comparison(rounds).verdict() == "errors"
    assert Comparison(rounds).fails()


def test_errors_of_the_baseline_are_reported_and_do_not_fail_the_candidate():
    rounds = [{"baseline": FAILED, "candidate": FIGURES}] * 9

    assert Comparison(rounds).verdict() == "baseline failed"
    assert not Comparison(rounds).fails()
    table = verdict.table({"a": Comparison(rounds)})
    assert f"baseline failed in 9 of 9 rounds: {FAILED['error']}" in table


def test_an_error_of_the_baseline_does_not_hide_a_slowdown_in_the_other_rounds():
    rounds = [{"baseline": FAILED, "candidate": FIGURES}] * 6 + [pair({"p50": 2})] * 3

    assert Comparison(rounds).verdict() == "slower"


@pytest.mark.parametrize("count", [0, 2])
def test_a_comparison_with_too_few_rounds_fails(count):
    rounds = [pair()] * count

    assert Comparison(rounds).fails()
    assert "too few rounds" in verdict.table({"a": Comparison(rounds)})


def test_the_table_has_the_median_and_range_of_all_rounds():
    rounds = [pair({"p50": 2}, noise) for noise in (1, 2, 9)] * 2

    row = " ".join(verdict.table({"tasks": Comparison(rounds)}).splitlines()[1].split())

    assert row == "tasks p50 20.0 (10.0–90.0) 40.0 (20.0–180) 2.00× * 6 of 6 slower"


def run_round(request, arrivals_s, wait_s):
    deadline_s = time.monotonic() + wait_s
    return asyncio.run(applications.run_round(request, itertools.count(), arrivals_s, deadline_s))


def test_requests_do_not_wait_for_each_other_and_are_timed_from_their_planned_arrival():
    all_started = asyncio.Barrier(3)

    found = run_round(lambda _: all_started.wait(), [time.monotonic() - 100] * 3, wait_s=60)

    assert found["p50"] >= 100_000


def test_failed_and_unanswered_requests_are_errors():
    async def request(number):
        if number == 0:
            raise OSError("refused")
        if number == 1:
            await asyncio.Event().wait()

    found = run_round(request, [time.monotonic()] * 3, wait_s=0)

    assert found == {"error": "2 of 3 requests failed: OSError('refused')"}
