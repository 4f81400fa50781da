"""Faults that step a clock or change its rate."""

from __future__ import annotations

from collections.abc import Callable
from typing import Final

from tests.system.sim.strike import Strike

WILD_PPM: Final = (-500_000, -250_000, 0, 500_000, 1_000_000)
"""The rate errors in plans with ``wild_clocks``, from half to double speed."""
JUMP_MS: Final = 400 * 24 * 3_600 * 1_000
"""The largest step of a wall clock. It is over a year, to test that no guarantee depends on that
clock."""
RATE_PPM_MAX: Final = 500
"""The largest rate error in plans without ``wild_clocks``. Two rates then differ by at most 0.1%,
the bound that the session guarantees assume."""


def _jump(strike: Strike) -> None:
    """Step one server's wall clock backwards or forwards, and reset it when the fault ends."""
    clock = strike.whom().process.clock
    far_ms = strike.stream.choice((2_000, 3_600_000, JUMP_MS))
    clock.wall_offset_ms = strike.stream.randrange(-far_ms, far_ms)

    def back() -> None:
        clock.wall_offset_ms = 0

    strike.later(back)


def _rate(strike: Strike) -> None:
    """Change the rate of one server's monotonic and wall clocks."""
    clock = strike.whom().process.clock
    rates = WILD_PPM if strike.cluster.plan.wild_clocks else (-RATE_PPM_MAX, 0, RATE_PPM_MAX)
    clock.rate_ppm = strike.stream.choice(rates)


TABLE: Final[dict[str, Callable[[Strike], None]]] = {"clock-jump": _jump, "clock-rate": _rate}
