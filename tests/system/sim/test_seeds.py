"""Runs simulated clusters with the faults and workloads that fixed seeds generate.

Invariants are checked after each event, and the history of client operations at the end of a run.
A failure prints the command that replays it. Plans that have failed are saved in ``regressions/``
with a description of the bug, and run first.
"""

from __future__ import annotations

import subprocess
import sys
import tomllib
from collections import Counter
from functools import cache
from typing import Final

import pytest

from tests.support.sampling import sampled
from tests.system.sim import keeping, rare_paths
from tests.system.sim.drawing import draw
from tests.system.sim.plan import DEGRADATIONS, FAULTS
from tests.system.sim.run import Result, run_plan

SEEDS: Final = range(1, 501)
SAMPLE: Final = (1, *range(3, 23), 25, 26, 49, 93)
"""The seeds that CI runs. Tests below check that they cover each kind of fault."""
SEEDS_COUNTED: Final = SEEDS[:100]
"""The seeds that must together reach every code path in ``rare_paths``. Their tests run in one
process, so that the test that counts the paths can reuse the cached results."""
COUNTED: Final = pytest.mark.xdist_group("counted-seeds")
TOO_RARE_FOR_THE_SAMPLE: Final = {"read waited for a write"}
"""So few runs reach these paths that any change of timing could make the sample miss them."""
ACKNOWLEDGED_MIN: Final = 100
"""The number of operations that each run must complete despite its faults. A run in which nothing
happens proves nothing."""
REGRESSIONS: Final = sorted({name for name, _ in keeping.corpus()})


@cache
def _result_of(seed: int) -> Result:
    return run_plan(draw(seed))


def _case(seed: int):
    marks = [] if seed in SAMPLE else [pytest.mark.exhaustive]
    if seed in SEEDS_COUNTED:
        marks.append(COUNTED)
    return pytest.param(seed, marks=marks)


def _hold(results: list[Result]) -> None:
    failed = [result for result in results if result.problems]

    assert not failed, "\n\n".join(map(keeping.report, failed))


@pytest.mark.slow
@pytest.mark.corpus
@pytest.mark.parametrize("name", REGRESSIONS)
def test_regression_plans_pass(name: str) -> None:
    _hold([run_plan(plan) for plan in keeping.load(keeping.REGRESSIONS / f"{name}.json")])


def test_regression_plans_run_before_the_other_tests_in_this_directory(
    request: pytest.FixtureRequest,
) -> None:
    ours = [item for item in request.session.items if item.path.parent == request.path.parent]

    others = [item.get_closest_marker("corpus") is None for item in ours]
    assert others == sorted(others)


@pytest.mark.slow
@pytest.mark.parametrize("seed", [_case(seed) for seed in SEEDS])
def test_cluster_keeps_its_guarantees_and_recovers_under_the_faults_of_each_seed(seed: int) -> None:
    result = _result_of(seed)

    _hold([result])
    assert result.acknowledged >= ACKNOWLEDGED_MIN


@pytest.mark.slow
@pytest.mark.timeout(900)  # If selected alone, this test runs the seeds itself.
@COUNTED
@pytest.mark.parametrize(
    ("seeds", "excused"),
    [
        pytest.param(SAMPLE, TOO_RARE_FOR_THE_SAMPLE, id="sample"),
        pytest.param(SEEDS_COUNTED, (), id="counted", marks=pytest.mark.exhaustive),
    ],
)
def test_the_seeds_reach_every_rare_path(seeds, excused) -> None:
    """Each rare code path is reached by some seed. ``python -m tests.system.sim`` prints the
    counts."""
    runs = Counter(
        name for seed in seeds for name in rare_paths.PATHS if _result_of(seed).reached[name]
    )
    table = "\n".join(f"{runs[name]:4} {name}" for name in rare_paths.PATHS)

    missed = [name for name in rare_paths.PATHS if not runs[name] and name not in excused]
    assert not missed, f"of {len(seeds)} runs:\n{table}"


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


@pytest.mark.slow
def test_the_seeds_that_ci_runs_have_every_kind_of_fault():
    def kinds(seeds):
        return {fault.kind for seed in seeds for fault in draw(seed).faults}

    assert kinds(SAMPLE) == kinds(SEEDS)


def test_the_seeds_that_ci_runs_degrade_servers_in_every_way():
    drawn = [it for seed in SAMPLE if (it := draw(seed).degradation).kind]

    assert {it.kind for it in drawn} == set(DEGRADATIONS)
    assert {(it.voters, it.leader) for it in drawn} == {
        (3, True),
        (3, False),
        (5, True),
        (5, False),
    }
    assert any(it.one_link for it in drawn)
    assert any(it.large_bytes for it in drawn)


def test_a_fifth_of_the_seeds_pause_the_disks_together():
    assert sum(bool(draw(seed).shared_pause.length_ms) for seed in SEEDS) >= len(SEEDS) // 5


@pytest.mark.slow
@pytest.mark.parametrize(("first", "last"), sampled([(1, 6), (8, 9)], [(8, 9)]))
def test_a_run_is_a_function_of_its_seed(first: int, last: int) -> None:
    """A seed gives the same trace hash in processes with different ``PYTHONHASHSEED`` values."""
    command = [
        sys.executable,
        "-m",
        "tests.system.sim.determinism",
        "--seeds",
        f"{first}-{last}",
        "--workers",
        "1",
    ]

    done = subprocess.run(command, cwd=keeping.ROOT, capture_output=True, text=True, check=False)

    assert done.returncode == 0, done.stdout + done.stderr
    assert f"{last - first + 1} different traces" in done.stdout
