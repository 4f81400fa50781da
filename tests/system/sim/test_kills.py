"""Writes take effect exactly once across about a thousand server kills."""

from __future__ import annotations

from typing import Final

import pytest

from tests.support.sampling import sampled
from tests.system.sim import library, programs
from tests.system.sim.app_client import AppClient
from tests.system.sim.checkers import exactly_once, revision_order
from tests.system.sim.cluster import Cluster
from tests.system.sim.engine.kernel import US_PER_S
from tests.system.sim.kills import POINTS, Killer
from tests.system.sim.plan import Knobs, Plan

pytestmark = pytest.mark.slow

KILLS: Final = 320
KILLS_PER_POINT_MIN: Final = 15
LIMIT_US: Final = 600 * US_PER_S


@pytest.mark.parametrize("seed", sampled([1, 2, 3], [1]))
def test_a_counter_is_exact_through_kills(seed: int, monkeypatch: pytest.MonkeyPatch) -> None:
    """A counter that three clients increment ends at exactly the number of increments, although
    nodes are killed between commit and apply, between apply and reply, during log writes, around
    snapshots and at startup."""
    monkeypatch.setattr(library, "HASTY", 0.0)  # Every client waits for its reply.
    plan = Plan(seed, clients=4, depth=1, keys=1, think_ms=40, knobs=Knobs(log_entries_kept=20))
    plan.programs = ("counter", "counter", "counter", "sequence")
    plan.session_timeout_ms, plan.patience_ms = 60_000, 2_000
    cluster = Cluster(plan)
    cluster.prepare()
    cluster.add_clients()
    killer = Killer(cluster, KILLS)

    assert cluster.kernel.run_while(lambda: not killer.done, LIMIT_US), killer.fired
    cluster.heal()
    cluster.recover()

    added = [
        c.program.added
        for c in cluster.clients
        if not isinstance(c, AppClient) and isinstance(c.program, programs.Counter)
    ]
    assert cluster.final.counter == sum(added)
    assert min(added) > 0
    assert cluster.final.sequence is not None
    history = cluster.history
    assert exactly_once.check_sequence(history, programs.SEQUENCE, cluster.final.sequence) == []
    assert revision_order.check(history) == []
    assert all(killer.fired[point] >= KILLS_PER_POINT_MIN for point in POINTS), killer.fired
