"""Searches for failures by simulating plans that Hypothesis generates. Used by the nightly run.

A plan describes one simulated run: its cluster, clients and faults. Hypothesis combines the fields
of a plan freely, whereas the module ``drawing`` chooses them with fixed probabilities.
"""

from __future__ import annotations

import time
from collections.abc import Callable
from contextlib import suppress
from typing import Final

from hypothesis import HealthCheck, Phase, given, settings
from hypothesis import seed as seeded

from tests.system.sim.plan import Plan
from tests.system.sim.run import Result
from tests.system.sim.shrink import Shrinker
from tests.system.sim.strategies import plans
from tests.system.sim.tally import Tally
from tests.system.sim.workers import run_job

SECONDS_MAX: Final = 120
"""No new plan starts after this many seconds."""


class Enough(Exception):  # noqa: N818 (not an error)
    """Stops Hypothesis when a plan has failed or the time is up."""


def look(
    seed: int, count: int, run: Callable[[Plan], Result] = run_job, seconds_max: float = SECONDS_MAX
) -> Tally:
    """Run up to ``count`` plans generated from ``seed``, and stop at the first failure.

    A failing plan is shrunk, and the tally includes the run of the shrunk plan too.
    """
    tally, end_s = Tally(), time.monotonic() + seconds_max

    @seeded(seed)
    @settings(
        database=None,
        deadline=None,
        max_examples=count,
        phases=(Phase.generate,),
        suppress_health_check=list(HealthCheck),
    )
    @given(plans())
    def hold(plan: Plan) -> None:
        # Hypothesis calls this again with the plan that raised Enough. Do not run that plan twice.
        if not tally.failed and time.monotonic() < end_s:
            tally.add(run(plan))
        if tally.failed or time.monotonic() >= end_s:
            raise Enough

    with suppress(Enough):
        hold()
    if tally.failed:
        tally.add(run(Shrinker(run).shrink(tally.failed[0].plan)))
    return tally
