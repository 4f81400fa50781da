"""When the disks of all servers pause together, writes wait and nothing else happens."""

from __future__ import annotations

import pytest

from tests.system.sim.shared_pauses import SCENARIOS
from tests.system.sim.slow_servers import SEED

pytestmark = pytest.mark.slow


@pytest.mark.parametrize("name", SCENARIOS)
def test_each_shared_pause_scenario_passes(name):
    SCENARIOS[name](SEED)
