"""Runs simulated clusters with the faults and workloads that fixed seeds generate.

Invariants are checked after each event, and the history of client operations at the end of a run.
A failure prints the command that replays it. Plans that have failed are saved in ``regressions/``
with a description of the bug, and run first.
"""

from __future__ import annotations

import os
import subprocess
import sys
import tomllib
from collections import Counter
from functools import cache
from typing import Final

import pytest

from tests.system.sim import keeping, rare_paths
from tests.system.sim.drawing import draw
from tests.system.sim.plan import FAULTS
from tests.system.sim.run import Result, run_plan

SEEDS: Final = range(1, 501)
SEEDS_PER_TEST: Final = 5
SEEDS_RUN: Final = SEEDS[: int(os.environ.get("COORD_SIM_SEEDS", len(SEEDS)))]
"""The seeds to run. CI has time for only some, so it sets COORD_SIM_SEEDS."""
SEEDS_COUNTED: Final = SEEDS_RUN[:100]
"""The seeds that must together reach every code path in ``rare_paths``. Their tests run in one
process, so that the test that counts the paths can reuse the cached results."""
COUNTED: Final = pytest.mark.xdist_group("counted-seeds")
ACKNOWLEDGED_MIN: Final = 100
"""The number of operations that each run must complete despite its faults. A run in which nothing
happens proves nothing."""
REGRESSIONS: Final = sorted({name for name, _ in keeping.corpus()})
TWICE: Final = "1-6"


@cache
def _result_of(seed: int) -> Result:
    return run_plan(draw(seed))


def _hold(results: list[Result]) -> None:
    failed = [result for result in results if result.problems]

    assert not failed, "\n\n".join(map(keeping.report, failed))


@pytest.mark.long
@pytest.mark.corpus
@pytest.mark.simulation
@pytest.mark.parametrize("name", REGRESSIONS)
def test_a_plan_that_once_failed_holds(name: str) -> None:
    """The plans in each regression file still pass."""
    _hold([run_plan(plan) for plan in keeping.load(keeping.REGRESSIONS / f"{name}.json")])


def test_what_once_failed_runs_first(request: pytest.FixtureRequest) -> None:
    """The selected regression plans run before all other tests in this directory."""
    ours = [item for item in request.session.items if item.path.parent == request.path.parent]

    others = [item.get_closest_marker("corpus") is None for item in ours]
    assert others == sorted(others)


@pytest.mark.simulation
@pytest.mark.long
@pytest.mark.parametrize(
    "first",
    [
        pytest.param(first, marks=[COUNTED] if first in SEEDS_COUNTED else [])
        for first in SEEDS_RUN[::SEEDS_PER_TEST]
    ],
)
def test_clusters_hold(first: int) -> None:
    """Under each seed's faults, guarantees hold, operations complete and the cluster recovers."""
    results = [_result_of(seed) for seed in range(first, first + SEEDS_PER_TEST)]

    _hold(results)
    idle = {r.plan.seed: r.acknowledged for r in results if r.acknowledged < ACKNOWLEDGED_MIN}
    assert not idle, f"operations acknowledged, by seed: {idle}"


@pytest.mark.simulation
@pytest.mark.long
@pytest.mark.timeout(900)  # If selected alone, this test runs the seeds itself.
@COUNTED
def test_the_seeds_reach_every_rare_path() -> None:
    """Each rare code path is reached by some seed. ``python -m tests.system.sim`` prints the
    counts."""
    runs = Counter(
        name
        for seed in SEEDS_COUNTED
        for name in rare_paths.PATHS
        if _result_of(seed).reached[name]
    )
    table = "\n".join(f"{runs[name]:4} {name}" for name in rare_paths.PATHS)

    assert all(runs[name] for name in rare_paths.PATHS), f"of {len(SEEDS_COUNTED)} runs:\n{table}"


def test_the_compiled_simulator_can_lower_thresholds_and_count() -> None:
    """The modules that ``rare_paths`` patches stay uncompiled in the simulator's build, because
    compiled code would ignore a patched constant or function."""
    tools = tomllib.loads((keeping.ROOT / "pyproject.toml").read_text())["tool"]["coord"]
    compiled = {f"{package}.{it}" for package, names in tools["compiled"].items() for it in names}
    targets = [*(target for _, target, _ in rare_paths.THRESHOLDS), *rare_paths.PROBES.values()]
    changed = {
        holder.__module__ if isinstance(holder, type) else holder.__name__
        for target in targets
        for holder in rare_paths.holders_of(target)
    }

    assert sorted((changed & compiled) - set(tools["simulated"]["sources"])) == []


def test_each_fault_is_in_a_fifth_of_the_seeds() -> None:
    """Each kind of fault in ``FAULTS`` appears in the plans of at least a fifth of the seeds."""
    plans = [draw(seed) for seed in SEEDS]

    for kind in FAULTS:
        struck = sum(any(fault.kind == kind for fault in plan.faults) for plan in plans)
        assert struck >= len(SEEDS) // 5, kind


@pytest.mark.long
@pytest.mark.simulation
def test_a_run_is_a_function_of_its_seed() -> None:
    """A seed gives the same trace hash in processes with different ``PYTHONHASHSEED`` values."""
    command = [
        sys.executable,
        "-m",
        "tests.system.sim.determinism",
        "--seeds",
        TWICE,
        "--workers",
        "1",
    ]

    done = subprocess.run(command, cwd=keeping.ROOT, capture_output=True, text=True, check=False)

    assert done.returncode == 0, done.stdout + done.stderr
    assert "6 different traces" in done.stdout
