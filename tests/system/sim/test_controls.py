"""Negative controls: each test breaks one assumption on purpose, and the simulator must notice.

A control passes if at least one of its seeds violates an expected rule. Other seeds may pass by
chance.
"""

from __future__ import annotations

import random
from collections.abc import Callable
from dataclasses import replace
from typing import Final

import pytest

from coord.raft.types import LogSlice
from tests.system.sim.cluster import Cluster
from tests.system.sim.drawing import draw_faults, draw_usual
from tests.system.sim.member import Member
from tests.system.sim.plan import Plan
from tests.system.sim.run import run_plan

pytestmark = pytest.mark.slow

SEEDS: Final = range(1, 13)


def _plan(seed: int, *faults: str) -> Plan:
    plan = draw_usual(seed)
    plan.nodes = 3
    stream = random.Random(seed)
    plan.faults = draw_faults(stream, faults, plan.fault_ms, calm_ms=200, length_ms=1_500)
    plan.think_ms = 20
    plan.session_timeout_ms = 2_000
    return plan


def _disks_lie(cluster: Cluster) -> None:
    """Make disks report a write as complete before it is durable."""
    cluster.disks_lie = True


def _reads_do_not_ask(cluster: Cluster) -> None:
    """Make servers answer linearizable reads without confirming them with a majority."""

    def sabotage(member: Member) -> None:
        assert member.node is not None
        member.node.rounds.confirm(1 << 60)

    cluster.sabotage = sabotage


def _leader_is_impatient(cluster: Cluster) -> None:
    """Make the leader expire sessions long before their timeout."""

    def sabotage(member: Member) -> None:
        assert member.node is not None
        # The policy's own grace period must stay, because it also defines a pause of the leader.
        tracker = member.node.liveness.expiry._policy._tracker
        overdue = tracker.overdue
        tracker.overdue = lambda now_ms, _grace_ms, most: overdue(now_ms, -1_500, most)

    cluster.sabotage = sabotage


def _one_node_applies_something_else(cluster: Cluster) -> None:
    """Make one replica apply commands in which a byte of the written value is changed."""

    def falsified(slices: list[LogSlice]) -> list[LogSlice]:
        return [
            LogSlice(
                batch.first,
                batch.term,
                batch.kind,
                [payload.replace(b"c1/", b"c9/") for payload in batch.payloads],
            )
            for batch in slices
        ]

    cluster.members[2].given = falsified


@pytest.mark.parametrize(
    ("alter", "faults", "names"),
    [
        (_disks_lie, ("kill", "power"), ("durable", "survives", "completeness", "matching")),
        # These two are slow, and CI's sample of planted bugs has a bug of each kind.
        pytest.param(
            _reads_do_not_ask,
            ("halves", "isolate"),
            ("revision_order/stale",),
            marks=pytest.mark.exhaustive,
        ),
        pytest.param(
            _leader_is_impatient, ("clients",), ("sessions/E3",), marks=pytest.mark.exhaustive
        ),
        (_one_node_applies_something_else, ("kill",), ("equal-digests",)),
    ],
)
def test_simulator_detects_each_deliberately_broken_assumption(
    alter: Callable[[Cluster], None], faults: tuple[str, ...], names: tuple[str, ...]
) -> None:
    found: list[str] = []
    for seed in SEEDS:
        found += run_plan(_plan(seed, *faults), alter=alter).problems
        if any(name in problem for problem in found for name in names):
            return

    raise AssertionError(f"{alter.__name__}: nothing like {names} in {found[:10]}")


def test_servers_that_ignore_linearizable_reads_are_noticed() -> None:
    """ZooKeeper clients' stale reads fail both checkers. The same plan passes if the servers obey
    the setting, and also if it is off."""

    def ignore(cluster: Cluster) -> None:
        cluster.settings["linearizable_reads"] = False

    wanted = {"revision_order/stale", "registers/illegal"}
    for seed in SEEDS:
        plan = _plan(seed, "halves", "isolate")
        plan.programs, plan.zookeeper_every, plan.fault_ms = ("register",), 1, 5_000
        plan.think_ms, plan.linearizable_reads = 100, True
        if {it.partition(":")[0] for it in run_plan(plan, alter=ignore).problems} == wanted:
            assert run_plan(plan).problems == []
            assert run_plan(replace(plan, linearizable_reads=False)).problems == []
            return

    raise AssertionError(f"no seed violates exactly {wanted}")
