"""Drawn schedules on servers whose apply keeps stalling, so that many requests are answered early.

COORD_SIM_STALLED_SEEDS=200 runs more schedules.
"""

from __future__ import annotations

import os

import pytest

from coord.store.lookahead import lookahead
from tests.sim import keeping
from tests.sim.drawing import draw_at_level_1
from tests.sim.run import run_plan

SEEDS = range(1, 1 + int(os.environ.get("COORD_SIM_STALLED_SEEDS", "3")))


def _stall(applier, stream, has_faults):
    """Make a third of the applier's steps wait first. Like any fault, that ends before the run
    demands progress."""
    step = applier._apply_step

    def stalling_step():
        if not has_faults or stream.random() > 1 / 3:
            return step()
        applier._pause_apply(stream.choice((15, 40, 120)))
        return True

    def pause(delay_ms, real=applier._pause_apply):
        if not applier._apply_pause_due:
            real(delay_ms)

    applier._apply_step, applier._pause_apply = stalling_step, pause


@pytest.mark.simulation
@pytest.mark.long
@pytest.mark.parametrize("seed", SEEDS)
def test_every_checker_holds(seed, monkeypatch):
    """Linearizability, session order and the order of events do not depend on who answers."""
    monkeypatch.setattr(lookahead, "SHORT_BYTES", 90)  # Most transactions are then skipped.
    monkeypatch.setattr(lookahead, "LONG_BYTES", 90)
    servers, has_faults = [], []

    def alter(cluster):
        def sabotage(member):
            servers.append(member.node.gateway.early)
            stream = cluster.kernel.streams.get(f"stall/{member.id}")
            _stall(member.node.driver.applier, stream, has_faults)

        def suffer(real=cluster.suffer):
            has_faults.append(True)
            real()
            has_faults.clear()

        cluster.sabotage, cluster.suffer = sabotage, suffer

    plan = draw_at_level_1(seed)
    plan.level = 2
    plan.keys, plan.think_ms, plan.patience_ms = 8, 10, 2_000  # Busy, and rarely in conflict.
    plan.fault_ms = min(plan.fault_ms, 6_000)
    plan.faults = tuple(fault for fault in plan.faults if fault.at_ms < plan.fault_ms)[::2]

    result = run_plan(plan, alter=alter)

    assert not result.problems, keeping.report(result)
    assert sum(server.sent for server in servers) > 0
