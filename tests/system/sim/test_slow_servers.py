"""A slow minority does not slow the cluster, and a leader stays if no other would do better."""

from __future__ import annotations

import pytest

from tests.system.sim.drawing import draw
from tests.system.sim.plan import DEGRADATIONS
from tests.system.sim.slow_servers import SCENARIOS, SEED


@pytest.mark.simulation
@pytest.mark.parametrize("name", SCENARIOS)
def test_a_scenario_holds(name):
    """The docstring of each scenario's function says what it requires."""
    SCENARIOS[name](SEED)


def test_the_seeds_that_ci_runs_degrade_servers_in_every_way():
    drawn = [it for seed in range(1, 101) if (it := draw(seed).degradation).kind]

    assert {it.kind for it in drawn} == set(DEGRADATIONS)
    assert {(it.voters, it.leader) for it in drawn} == {
        (3, True),
        (3, False),
        (5, True),
        (5, False),
    }
    assert any(it.one_link for it in drawn)
    assert any(it.large_bytes for it in drawn)
