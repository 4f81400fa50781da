"""``coord bench``: measurements, output and cleanup."""

from __future__ import annotations

import asyncio
import json
import math
from collections.abc import Callable
from functools import partial
from typing import Any

import pytest
from click.testing import CliRunner, Result
from hypothesis import given
from hypothesis import strategies as st

from coord.cli.bench import load
from coord.cli.bench.command import IN_FLIGHT_MAX, progress_line
from coord.cli.bench.load import WARM_UP_S, WORKS, Latencies, Load, Outcome, Plan
from coord.cli.common import exits
from coord.cli.common.context import Target
from coord.cli.root import root
from coord.model import requests as rq
from coord.model.acl import READ_ONLY
from coord.model.errors import NoAuthError
from coord.model.types import ReadLevel
from tests.support.client.command_cluster import CommandCluster
from tests.support.client.virtual import fast_in_virtual_time

PLAN = Plan("/bench", depth=3, seconds=2.0, size=10, level=ReadLevel.STALE)
STEP_S = 0.001


class Clock:
    """A fake clock that advances by ``step_s`` on each call."""

    def __init__(self, step_s: float = STEP_S) -> None:
        self.step_s = step_s
        self.now_s = 100.0

    def __call__(self) -> float:
        """Seconds."""
        self.now_s += self.step_s
        return self.now_s


def _refusing_sets() -> CommandCluster:
    """Each znode becomes read-only just before it is first set."""
    cluster, seen = CommandCluster(), set()

    def protect(request):
        if type(request) is rq.Set and request.path not in seen:
            seen.add(request.path)
            cluster.write(rq.SetAcl(request.path, READ_ONLY, -1))

    cluster.before_request = protect
    return cluster


def _run(cluster: CommandCluster, *argv: str) -> Result:
    options = ["--connections", "2", "--depth", "2", "--seconds", "0.1"]
    with pytest.MonkeyPatch.context() as patch:
        # On a busy machine, a real tenth of a second can pass without a request.
        patch.setattr("coord.cli.bench.command.Load", partial(Load, clock=Clock(0.01)))
        return CliRunner().invoke(root, ["bench", *argv, *options], obj=cluster.open)


async def _loaded(cluster: CommandCluster, work: str, plan: Plan = PLAN) -> Outcome:
    cluster.create(plan.path)
    async with cluster.open(Target("", 60, as_json=False)) as client:
        generator = Load([client], plan, Clock())
        await generator.prepare()
        outcome = Outcome(work, 0.0)
        await generator.run(work, outcome)
    return outcome


# --- latencies ----------------------------------------------------------------------------------


@pytest.mark.slow
@given(st.lists(st.floats(2e-6, 3_000.0), min_size=1, max_size=60), st.floats(0.01, 1.0))
def test_quantiles_exceed_the_exact_value_by_at_most_about_two_percent(
    samples: list[float], share: float
) -> None:
    latencies = Latencies()
    for sample in samples:
        latencies.add(sample)
    true = sorted(samples)[math.ceil(share * len(samples)) - 1]
    found = latencies.quantile_s(share)

    assert true * (1 - 1e-9) <= found <= true * 1.021
    assert latencies.quantile_s(1.0) == latencies.max_s == max(samples)


def test_zero_and_huge_latencies_are_counted() -> None:
    latencies = Latencies()
    assert latencies.quantile_s(0.5) == 0.0
    for seconds in (0.0, 1e-9, 1e6):
        latencies.add(seconds)

    assert latencies.count == 3
    assert latencies.quantile_s(0.99) <= latencies.max_s == 1e6


# --- load ---------------------------------------------------------------------------------------


@pytest.mark.slow
@pytest.mark.parametrize("work", WORKS)
@fast_in_virtual_time
async def test_each_workload_sends_the_expected_requests(work: str) -> None:
    """Set and get use the prepared znodes, create adds new ones, and mixed is mostly gets."""
    cluster = CommandCluster()
    outcome = await _loaded(cluster, work)
    below = [it for path, it in cluster.values.items() if path.startswith("/bench/")]
    writes = sum(version for _, version in below)
    reads = len(cluster.levels)
    # The clock ticks once for each request, also during the warm-up.
    assert outcome.latencies.count == pytest.approx(PLAN.seconds / STEP_S, abs=5)
    assert outcome.rate == pytest.approx(1 / STEP_S, rel=0.01)
    assert outcome.latencies.max_s == pytest.approx(PLAN.depth * STEP_S)
    total = outcome.latencies.count + WARM_UP_S / STEP_S
    expected = {
        "set": (3, total, 0),
        "get": (3, 0, total),
        "create": (3 + total, 0, 0),
        "mixed": (3, 0.1 * total, 0.9 * total),
    }[work]

    assert (len(below), writes, reads) == pytest.approx(expected, rel=0.25, abs=6)
    assert {len(data) for data, _ in below} == {PLAN.size}
    assert set(cluster.levels) <= {ReadLevel.STALE}


@pytest.mark.slow
@fast_in_virtual_time
async def test_failed_requests_are_counted_as_errors_and_followed_by_a_pause(
    monkeypatch: pytest.MonkeyPatch,
) -> None:
    rests: list[float] = []
    real_sleep: Callable[[float], Any] = asyncio.sleep

    async def sleep(seconds: float) -> None:
        rests.append(seconds)
        await real_sleep(0)

    monkeypatch.setattr(asyncio, "sleep", sleep)
    outcome = await _loaded(_refusing_sets(), "set")

    assert outcome.latencies.count == 0
    assert outcome.errors["NoAuth"] == outcome.errors.total() > 100
    assert "does not allow" in outcome.first_error
    assert rests.count(load.ERROR_PAUSE_S) == outcome.errors.total()


def test_progress_line_shows_workload_time_rate_p99_and_errors() -> None:
    assert progress_line(PLAN, Outcome("set", 0.0)) == "set: warming up"
    outcome = Outcome("set", 1.5)
    for _ in range(3_000):
        outcome.latencies.add(0.004)
    assert progress_line(PLAN, outcome) == "set: 1.5 of 2 s, 2,000 ops/s, p99 4.00 ms"
    outcome.failed(NoAuthError("no"))
    assert progress_line(PLAN, outcome).endswith(", 1 errors")


# --- the command --------------------------------------------------------------------------------


def test_bench_prints_a_row_per_workload_and_deletes_its_znodes() -> None:
    cluster = CommandCluster({"/kept": b"x"})
    result = _run(cluster)
    lines = result.stdout.splitlines()

    assert result.exit_code == 0, result.output
    assert [line.split()[0] for line in lines] == ["workload", *WORKS]
    assert "the load generator used" in result.stderr
    assert set(cluster.values) == {"/", "/kept"}
    assert len(cluster.targets) == 2


def test_json_has_one_line_for_each_workload() -> None:
    result = _run(CommandCluster(), "get", "set", "--json")
    first, second = map(json.loads, result.stdout.splitlines())

    assert [first["work"], second["work"]] == ["get", "set"]
    assert first["ops"] > 0
    assert first["ops_per_s"] == pytest.approx(first["ops"] / 0.1, rel=0.01)
    assert first["p50_ms"] <= first["p99_ms"] <= first["max_ms"]
    assert (first["connections"], first["depth"], first["errors"]) == (2, 2, {})


def test_a_path_with_children_or_data_is_refused_and_left_unchanged() -> None:
    for nodes in ({"/coord-bench": b"", "/coord-bench/a": b"1"}, {"/coord-bench": b"data"}):
        cluster = CommandCluster(nodes)
        before = dict(cluster.values)
        result = _run(cluster)

        assert result.exit_code == exits.REFUSED
        assert "/coord-bench is not empty" in result.stderr
        assert cluster.values == before


def test_an_existing_empty_path_is_used_and_not_deleted() -> None:
    cluster = CommandCluster({"/mine": b""})
    result = _run(cluster, "set", "--path", "/mine")

    assert result.exit_code == 0, result.output
    assert set(cluster.values) == {"/", "/mine"}


def test_cleanup_keeps_and_reports_a_znode_created_by_another_client() -> None:
    cluster = CommandCluster()

    def meddle(request):
        if type(request) is rq.Set and "/coord-bench/theirs" not in cluster.nodes:
            cluster.create("/coord-bench/theirs", b"x")

    cluster.before_request = meddle
    result = _run(cluster, "set")

    assert result.exit_code == 0, result.output
    assert set(cluster.values) == {"/", "/coord-bench", "/coord-bench/theirs"}
    assert "coord delete --recursive /coord-bench" in result.stderr


def test_bench_reports_the_error_and_cleans_up_if_every_request_is_refused() -> None:
    cluster = _refusing_sets()
    result = _run(cluster, "set")

    assert result.exit_code == exits.REFUSED
    assert "NoAuth; first error: the ACL of" in result.stderr
    assert set(cluster.values) == {"/"}


@pytest.mark.parametrize(
    ("argv", "complaint"),
    [
        (["put"], "is not one of"),
        (["--path", "/"], "cannot be the root"),
        (["--path", "x"], "it must start with /"),
        (["--connections", "0"], "not in the range"),
    ],
)
def test_usage_errors_are_reported_before_connecting(argv: list[str], complaint: str) -> None:
    cluster = CommandCluster()
    result = CliRunner().invoke(root, ["bench", *argv], obj=cluster.open)

    assert result.exit_code == exits.USAGE
    assert complaint in result.stderr
    assert cluster.targets == []


def test_connections_times_depth_above_the_limit_is_a_usage_error() -> None:
    argv = ["bench", "--connections", "1000", "--depth", "1000"]
    result = CliRunner().invoke(root, argv, obj=CommandCluster().open)

    assert result.exit_code == exits.USAGE
    assert str(IN_FLIGHT_MAX) in result.stderr
