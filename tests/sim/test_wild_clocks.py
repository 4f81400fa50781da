"""Clocks that run at half to twice their pace: far beyond the bound that sessions and holds are
promised for. What needs no clock stands: writes and reads are linearizable, a request has its
effect once, and a token protects what it guards though two believe to hold."""

from __future__ import annotations

from typing import Final

import pytest

from tests.sim import keeping
from tests.sim.cluster import Cluster
from tests.sim.drawing import draw_wild
from tests.sim.run import run_plan

pytestmark = pytest.mark.long

SEEDS: Final = range(1, 11)
SEEDS_PER_TEST: Final = 5
NEED_CLOCKS: Final = ("sessions/E3: ", "sessions/E6: ", "fencing/alone: ")
"""What is promised within the bound only."""


@pytest.mark.simulation
@pytest.mark.parametrize("first", SEEDS[::SEEDS_PER_TEST])
def test_what_needs_no_clock_stands(first: int) -> None:
    """All invariants, and all checkers but for the rules that rest on the bound."""
    results = [run_plan(draw_wild(seed)) for seed in range(first, first + SEEDS_PER_TEST)]

    failed = [keeping.report(result) for result in results if result.problems]
    assert not failed, "\n\n".join(failed)


def _claim(cluster: Cluster) -> None:
    cluster.history.clocks_within_bounds = True


@pytest.mark.simulation
def test_what_needs_clocks_does_not() -> None:
    """The clocks are as bad as the suite above claims: sessions end while their clients hold on."""
    results = [run_plan(draw_wild(seed), alter=_claim) for seed in SEEDS[:6]]

    found = [problem for result in results for problem in result.problems]
    assert found
    assert all(problem.startswith(NEED_CLOCKS) for problem in found), found
