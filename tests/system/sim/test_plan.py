"""Tests of plans, which describe a simulation run's cluster, clients and faults.

Plans survive serialization, and their generator covers every fault and setting.
"""

from __future__ import annotations

import json
from typing import Final

import pytest
from hypothesis import find, given

from tests.system.sim.drawing import LARGE, TINY, draw, draw_extended, draw_usual
from tests.system.sim.engine.kernel import US_PER_MS
from tests.system.sim.faults import TABLE
from tests.system.sim.phases import IN_PHASE
from tests.system.sim.plan import (
    ADMIN_FAULTS,
    COMMON_PROGRAMS,
    DIRECTED,
    DIRECTED_PHASES,
    FAULTS,
    LINK_FAULTS,
    MORE_FAULTS,
    MORE_PROGRAMS,
    PHASES,
    ROLES,
    Fault,
    Knobs,
    Plan,
    from_dict,
    from_json,
    to_json,
)
from tests.system.sim.strategies import number

SEEDS: Final = range(200)
DELAYS_TO_BE_SERVED: Final = 10


@pytest.mark.parametrize("seed", [0, 1, 2])
def test_plan_round_trips_through_json_and_missing_fields_get_defaults(seed: int) -> None:
    plan = draw(seed)

    assert from_json(to_json(plan)) == plan
    assert from_dict({"seed": 7}) == Plan(7)


@pytest.mark.parametrize(
    "data",
    [
        {"seed": 1, "weeks": 2},
        {"seed": 1, "level": 6},
        {"seed": 1, "faults": [{"at_ms": 1, "kind": "meteor"}]},
        {"seed": 1, "faults": [{"at_ms": 1, "kind": "kill", "phase": "of the moon"}]},
        {"seed": 1, "knobs": {"volume": 11}},
    ],
)
def test_plan_with_an_unknown_field_fault_phase_or_setting_is_rejected(
    data: dict[str, object],
) -> None:
    with pytest.raises(ValueError, match="no"):
        from_json(json.dumps(data))


def test_every_fault_kind_role_and_phase_is_implemented_and_generated() -> None:
    """A phase is a moment that a fault can wait for. Kinds and phases that are reserved for
    targeted tests are not generated.
    """
    faults = [fault for seed in SEEDS for fault in draw(seed).faults]

    drawn = {*FAULTS, *MORE_FAULTS, *ADMIN_FAULTS, *LINK_FAULTS}
    assert set(TABLE) == {*drawn, *DIRECTED}
    assert {fault.kind for fault in faults} == drawn
    assert {fault.who for fault in faults} == set(ROLES)
    assert {fault.phase for fault in faults} == set(PHASES)
    assert {*PHASES, *DIRECTED_PHASES} == {"", *IN_PHASE}


def test_each_setting_is_lowered_in_some_plans_and_default_in_others() -> None:
    drawn = [draw(seed).knobs for seed in SEEDS]

    for name in (*TINY, *LARGE):
        values = {getattr(knobs, name) for knobs in drawn}
        assert getattr(Knobs(), name) in values, name
        assert len(values) > 1, name


@pytest.mark.slow
def test_optional_workloads_and_faults_leave_the_base_workloads_unchanged() -> None:
    """``draw_extended`` adds them, from fixed lists, to some base plans of ``draw_usual``."""
    more = [seed for seed in SEEDS if draw_extended(seed) != draw_usual(seed)]

    assert len(SEEDS) // 4 < len(more) < len(SEEDS)
    for seed in SEEDS:
        plan, usual = draw_extended(seed), draw_usual(seed)
        plan.programs = tuple(name for name in plan.programs if name not in MORE_PROGRAMS)
        left = [fault for fault in plan.faults if fault not in usual.faults]
        assert plan.programs == usual.programs
        assert {fault.kind for fault in left} <= {*MORE_FAULTS, "isolate", "one-way", "add"}


@pytest.mark.slow
def test_most_plans_have_an_observer_accounts_and_large_requests() -> None:
    plans = [draw(seed) for seed in SEEDS]
    half = len(plans) // 2

    assert sum(plan.observers > 0 for plan in plans) > half
    for name in COMMON_PROGRAMS:
        assert sum(name in plan.programs[: plan.clients] for plan in plans) > half, name
    for name in LARGE:
        assert sum(getattr(plan.knobs, name) > 0 for plan in plans) > half, name


@pytest.mark.slow
def test_zookeeper_reads_are_linearizable_in_some_plans() -> None:
    """Most plans keep the default, and some combine the setting with read-only mode."""
    plans = [plan for plan in map(draw, SEEDS) if plan.zookeeper_every]
    chosen = [plan for plan in plans if plan.linearizable_reads]

    assert 0 < len(chosen) < len(plans) // 2
    assert any(plan.read_only for plan in chosen)


def test_under_a_fifth_of_plans_let_clients_time_out_before_a_server_can_reply() -> None:
    plans = [draw(seed) for seed in SEEDS]
    hasty = [
        plan
        for plan in plans
        if plan.patience_ms * US_PER_MS < DELAYS_TO_BE_SERVED * plan.network.delay_us_max
    ]

    assert 0 < len(hasty) < len(plans) // 5


@given(number(5, 9), number(100, 100_000))
def test_number_strategy_stays_within_its_inclusive_bounds(narrow: int, wide: int) -> None:
    assert 5 <= narrow <= 9
    assert 100 <= wide <= 100_000


@pytest.mark.slow
def test_number_strategy_shrinks_to_its_lower_bound_and_reaches_its_upper_bound() -> None:
    assert find(number(5, 9), lambda value: value > 0) == 5
    assert find(number(5, 9), lambda value: value == 9) == 9
    assert find(number(100, 100_000), lambda value: value > 300) in range(301, 400)


def test_faults_with_equal_fields_are_equal_and_have_the_same_hash() -> None:
    one, other = Fault(1, "kill", pick=3), Fault(1, "kill", pick=3)

    assert one == other
    assert len({one, other}) == 1
