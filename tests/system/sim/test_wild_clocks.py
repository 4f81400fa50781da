"""Tests with clocks that run at half to twice the true rate, far beyond the supported drift.

The timing guarantees of sessions and locks may then fail. All other guarantees must still hold:
operations are linearizable, a request takes effect once, and a fencing token protects guarded
writes even if two clients believe that they hold the lock.
"""

from __future__ import annotations

from typing import Final

import pytest

from tests.support.sampling import sampled
from tests.system.sim import keeping
from tests.system.sim.cluster import Cluster
from tests.system.sim.drawing import draw_wild
from tests.system.sim.run import run_plan

pytestmark = pytest.mark.slow

SEEDS: Final = range(1, 11)
NEED_CLOCKS: Final = ("sessions/E3: ", "sessions/E6: ", "fencing/alone: ")
"""The rules that are guaranteed only while clock drift is within its bound."""


@pytest.mark.parametrize("seed", sampled(SEEDS, SEEDS[:2]))
def test_clock_independent_rules_hold_under_extreme_drift(seed: int) -> None:
    result = run_plan(draw_wild(seed))

    assert not result.problems, keeping.report(result)


def _claim(cluster: Cluster) -> None:
    cluster.history.clocks_within_bounds = True


@pytest.mark.exhaustive  # Few seeds violate a rule, so a sample could miss them all.
def test_extreme_drift_violates_only_the_clock_dependent_rules() -> None:
    """The checkers are made to apply the rules in NEED_CLOCKS, to show that the drift is large
    enough to matter.
    """
    results = [run_plan(draw_wild(seed), alter=_claim) for seed in SEEDS[:6]]

    found = [problem for result in results for problem in result.problems]
    assert found
    assert all(problem.startswith(NEED_CLOCKS) for problem in found), found
