"""Tests large writes and accounts while leaders fail with uncommitted entries."""

from __future__ import annotations

import pytest

from tests.support.sampling import sampled
from tests.system.sim import keeping
from tests.system.sim.plan import Fault, Knobs, Plan
from tests.system.sim.run import run_plan

pytestmark = pytest.mark.slow

FAULTS = (
    Fault(500, "break"),
    Fault(1_000, "snapshot"),
    Fault(1_500, "accounts", pick=1),
    Fault(1_500, "power", "leader", "uncommitted"),
    Fault(3_000, "accounts", pick=2),
    Fault(3_000, "isolate", "leader", "uncommitted", 900),
)


@pytest.mark.parametrize("seed", sampled([1, 2], [1]))
def test_checkers_pass_for_writes_that_span_log_entries_while_leaders_fail(seed):
    plan = Plan(seed, clients=4, zookeeper_every=2, faults=FAULTS)
    plan.programs, plan.library_every = ("bulk", "bulk", "bulk", "user"), 3
    plan.knobs = Knobs(command_bytes=3_000, step_operations=2, listed_names=2)
    plan.fault_ms, plan.think_ms = 4_000, 100

    result = run_plan(plan)

    assert not result.problems, keeping.report(result)
    assert result.reached["write in parts"]
