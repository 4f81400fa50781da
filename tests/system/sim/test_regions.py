"""On long and narrow links, live clients stay connected and dead ones expire on time."""

from __future__ import annotations

import pytest

from tests.system.sim.regions import SCENARIOS
from tests.system.sim.slow_servers import SEED

pytestmark = pytest.mark.slow


@pytest.mark.parametrize("name", SCENARIOS)
def test_each_wide_area_network_scenario_passes(name):
    SCENARIOS[name](SEED)
