"""Tests of the plans that Hypothesis generates. A plan is everything that determines one simulated
run. These tests run the same plans every time, whereas ``make sim`` generates new ones."""

from __future__ import annotations

from typing import Final

import pytest
from hypothesis import HealthCheck, Phase, given, settings

from tests.support.sampling import sampled
from tests.system.sim import drawn
from tests.system.sim.keeping import report
from tests.system.sim.plan import Plan, from_json, to_json
from tests.system.sim.run import Result, run_plan
from tests.system.sim.strategies import plans

pytestmark = pytest.mark.slow

EXAMPLES: Final = 25
"""The number of plans to run. It is small because each simulates a whole cluster."""
EXAMPLES_IN_CI: Final = 5

_settings = settings(
    deadline=None,
    derandomize=True,
    phases=(Phase.explicit, Phase.generate, Phase.shrink),
    suppress_health_check=[HealthCheck.too_slow, HealthCheck.data_too_large],
)


@pytest.mark.timeout(600)
@pytest.mark.parametrize("examples", sampled([EXAMPLES_IN_CI, EXAMPLES], [EXAMPLES_IN_CI]))
def test_generated_plans_violate_no_invariant_or_checker_rule(examples: int) -> None:
    @settings(_settings, max_examples=examples)
    @given(plans())
    def holds(plan: Plan) -> None:
        result = run_plan(plan)

        assert not result.problems, report(result)

    holds()


@settings(max_examples=50, deadline=None)
@given(plans())
def test_generated_plan_round_trips_through_json(plan: Plan) -> None:
    """A failure is replayed from its JSON file."""
    assert from_json(to_json(plan)) == plan


def _breaks_if_struck_twice(plan: Plan) -> Result:
    broken = ["InvariantViolation: commit-monotonic: 2 → 1"]
    return Result(plan, broken if len(plan.faults) > 1 else [])


def test_seed_of_the_nightly_search_determines_its_plans() -> None:
    nights: list[list[str]] = [[], [], []]

    for seed, night in zip((1, 2, 1), nights, strict=True):

        def run(plan: Plan, night: list[str] = night) -> Result:
            night.append(to_json(plan))
            return Result(plan)

        assert drawn.look(seed, 20, run).runs == 20

    assert len(set(nights[0]) - set(nights[1])) > 10
    assert nights[0] == nights[2]


def test_nightly_search_stops_at_the_first_failure_and_shrinks_it() -> None:
    tally = drawn.look(1, 100, _breaks_if_struck_twice)

    first, smallest = tally.failed
    assert tally.runs < 100
    assert len(first.plan.faults) > len(smallest.plan.faults) == 2


def test_nightly_search_starts_no_plan_after_its_time_limit() -> None:
    assert drawn.look(1, 100, _breaks_if_struck_twice, seconds_max=0).runs == 0
