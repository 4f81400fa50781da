"""Hypothesis strategies that generate and shrink plans.

Hypothesis draws only the plan, which takes a few hundred choices. All randomness during the run
comes from the plan's seed, so an example stays within Hypothesis's size limit however many messages
the run sends.
"""

from __future__ import annotations

from dataclasses import replace
from typing import Final

from hypothesis import strategies as st

from coord.model.features import FEATURE_LEVEL, SERVING_LEVEL
from tests.system.sim.drawing import (
    BYTES_PER_S,
    LARGE,
    LENGTH_MS_MIN,
    OPERATIONS_MIN,
    PICKS,
    READ_US_MAX,
    TINY,
)
from tests.system.sim.engine.disk import DiskConditions
from tests.system.sim.engine.network import Conditions
from tests.system.sim.plan import (
    ADMIN_FAULTS,
    COMMON_PROGRAMS,
    FAULTS,
    LINK_FAULTS,
    MORE_FAULTS,
    MORE_PROGRAMS,
    PHASES,
    PROGRAMS,
    ROLES,
    Fault,
    Knobs,
    Plan,
)

FAULT_MS: Final = (4_000, 12_000)
FAULTS_MAX: Final = 20
FAULTS_LEAST: Final = (0, 4, 8)
"""The choices for a plan's minimum number of faults. Hypothesis otherwise prefers short lists."""
LENGTH_MS_MAX: Final = 3_000
DIGIT_BITS: Final = 6
KINDS: Final = (*FAULTS, *MORE_FAULTS, *ADMIN_FAULTS, *LINK_FAULTS)
PROGRAMS_MAX: Final = 6


def number(low: int, high: int) -> st.SearchStrategy[int]:
    """Like ``st.integers``, but the examples do not depend on which modules are loaded.

    For wide ranges, Hypothesis also draws constants that it finds in the loaded modules, so a test
    would get different examples alone than in a suite. This strategy therefore builds the number
    from digits of DIGIT_BITS bits, whose range is too narrow for those constants.
    """
    span = high - low + 1
    count = -(-span.bit_length() // DIGIT_BITS)

    def joined(digits: list[int]) -> int:
        value = 0
        for digit in digits:
            value = (value << DIGIT_BITS) + digit
        return low + (value * span >> count * DIGIT_BITS)

    digit = st.integers(0, (1 << DIGIT_BITS) - 1)
    return st.lists(digit, min_size=count, max_size=count).map(joined)


def _fault(kinds: tuple[str, ...]) -> st.SearchStrategy[Fault]:
    return st.builds(
        Fault,
        at_ms=number(0, FAULT_MS[1]),
        kind=st.sampled_from(kinds),
        who=st.sampled_from(ROLES),
        phase=st.sampled_from(PHASES),
        length_ms=number(LENGTH_MS_MIN, LENGTH_MS_MAX),
        pick=number(0, PICKS - 1),
    )


@st.composite
def _faults(draw: st.DrawFn) -> tuple[Fault, ...]:
    """Draw faults from only a few kinds, so that runs differ in their mix (swarm testing)."""
    kinds = draw(st.lists(st.sampled_from(KINDS), min_size=1, max_size=8, unique=True))
    least = draw(st.sampled_from(FAULTS_LEAST))
    found = draw(st.lists(_fault(tuple(kinds)), min_size=least, max_size=FAULTS_MAX))
    return tuple(sorted(found, key=lambda fault: fault.at_ms))


@st.composite
def _knobs(draw: st.DrawFn) -> Knobs:
    values = {**TINY, **LARGE}
    tiny = draw(st.lists(st.sampled_from(sorted(values)), max_size=len(values), unique=True))
    return replace(Knobs(), **{name: draw(st.sampled_from(values[name])) for name in tiny})


@st.composite
def plans(draw: st.DrawFn) -> Plan:
    """Draw any plan of moderate size."""
    program = st.sampled_from((*PROGRAMS, *MORE_PROGRAMS, *COMMON_PROGRAMS))
    programs = draw(st.lists(program, min_size=1, max_size=PROGRAMS_MAX, unique=True))
    return Plan(
        seed=draw(number(0, (1 << 32) - 1)),
        nodes=draw(st.sampled_from((3, 3, 3, 5))),
        spares=draw(st.integers(0, 2)),
        observers=draw(st.integers(0, 1)),
        level=draw(st.sampled_from((FEATURE_LEVEL, FEATURE_LEVEL, SERVING_LEVEL))),
        holds=draw(st.booleans()),
        clients=draw(st.integers(2, 5)),
        depth=draw(st.integers(1, 3)),
        library_every=draw(st.integers(0, 3)),
        zookeeper_every=draw(st.sampled_from((0, 2, 3))),
        keys=draw(st.integers(1, 4)),
        programs=tuple(programs),
        faults=draw(_faults()),
        fault_ms=draw(number(*FAULT_MS)),
        think_ms=draw(number(50, 500)),
        operations_min=OPERATIONS_MIN,
        session_timeout_ms=draw(st.sampled_from((1_000, 2_000, 4_000))),
        patience_ms=draw(st.sampled_from((200, 600, 2_000))),
        drift_ppm=draw(st.sampled_from((0, 500))),
        snapshot_ms=draw(st.sampled_from((0, 300, 2_000))),
        core=draw(number(0, PICKS - 1)),
        addresses="directory" in programs,
        read_only="reader" in programs,
        linearizable_reads=draw(st.booleans()),
        boot_ids=draw(st.sampled_from((True, True, False))),
        knobs=draw(_knobs()),
        network=draw(_network_conditions()),
        disk=DiskConditions(write_us_max=draw(st.sampled_from((1_000, 4_000, 30_000)))),
    )


@st.composite
def _network_conditions(draw: st.DrawFn) -> Conditions:
    chance = st.sampled_from((0, 2_000, 20_000))
    return Conditions(
        delay_us_max=draw(st.sampled_from((500, 2_000, 20_000, 60_000))),
        break_ppm=draw(st.sampled_from((0, 500, 3_000))),
        drop_ppm=draw(chance),
        duplicate_ppm=draw(chance),
        reorder_ppm=draw(chance),
        bytes_per_s=draw(st.sampled_from(BYTES_PER_S)),
        read_us_max=draw(st.sampled_from(READ_US_MAX)),
    )
