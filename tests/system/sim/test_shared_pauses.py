"""When the disks of all servers pause together, writes wait and nothing else happens."""

from __future__ import annotations

import pytest

from tests.system.sim.plan import SharedPause
from tests.system.sim.shared_pauses import SCENARIOS, shared_pause
from tests.system.sim.slow_servers import SEED

pytestmark = pytest.mark.slow


@pytest.mark.parametrize("name", SCENARIOS)
def test_each_shared_pause_scenario_passes(name):
    SCENARIOS[name](SEED)


def test_an_observer_stays_ready_while_it_holds_entries_that_cannot_commit():
    """With this seed, the last entries reach the disks of only the leader and the observer. The
    observer counted them as a lag, which its own stall began too late to excuse."""
    shared_pause(SharedPause(3_202, observers=1, spread_ms=50, think_ms=50), 2_000_909)
