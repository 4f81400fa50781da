"""Mutation tests of the whole cluster: each planted bug (mutant) must be caught by a
named check.
"""

from __future__ import annotations

import subprocess
import sys
from collections import Counter
from collections.abc import Iterator
from pathlib import Path

import pytest

from coord.store.tables.sessions import NOBODY
from coord_client import connect
from tests.support.cluster.processes import ServedNode
from tests.support.sampling import sampled
from tests.system.mutants import hunting, ledger, raft_mutants
from tests.system.mutants.catalogue import BY_NAME, MUTANTS
from tests.system.mutants.focus import FOCUSES, draw_in
from tests.system.mutants.mutant import Edit, Mutant, one
from tests.system.mutants.reaching import locations_of, reached
from tests.system.sim import keeping
from tests.system.sim.run import run_plan

pytestmark = pytest.mark.uncompiled  # bugs are planted in functions' sources

CLASSES = set(range(1, 56))
SAMPLE = (
    "sent-before-sync",
    "retry-applied-twice",
    "applied-ahead-of-tree",
    "local-read-as-linearizable",
    "read-after-unrelated-write",
    "deposed-leader-expires",
    "retried-under-new-number",
    "lock-without-fence",
)
"""The bugs that CI looks for with plans: cheap to catch, and one of each kind."""
SAMPLE_ELSEWHERE = (
    *ledger.ONLY_BARE,
    "question-replaces-chunk",
    "write-forwarded-again",
    "slow-leader-stays",
    "sessions-age-while-cut-off",
)
"""The same for the bugs that no plan shows. ``corruption/test_damage.py`` has the one in files."""
IN_PLANS = [name for name in BY_NAME if name not in ledger.ELSEWHERE]


# --- the list -----------------------------------------------------------------------------------


@pytest.mark.slow
@pytest.mark.parametrize("mutant", MUTANTS, ids=lambda mutant: mutant.name)
def test_every_bug_can_be_planted(mutant: Mutant) -> None:
    """The text to replace occurs exactly once, and the result compiles and changes a function."""
    with mutant.plant():
        pass


def test_mutants_have_unique_names_and_cover_every_applicable_bug_class() -> None:
    names = Counter(mutant.name for mutant in MUTANTS)
    classes = {bug for mutant in MUTANTS for bug in mutant.bugs if bug}

    assert len(names) == len(MUTANTS) >= 55
    assert CLASSES - classes == ledger.NOT_HERE.keys()


def test_all_edits_of_a_mutant_are_applied_together_and_then_undone() -> None:
    module = "coord.store.tables.sessions"
    edits = (
        Edit(module, "return self.info.timeout_ms", "return 11"),
        Edit(module, "return self.info.address", 'return "here"'),
    )

    with Mutant("two", (), "", edits).plant():
        assert (NOBODY.timeout_ms, NOBODY.address) == (11, "here")

    assert (NOBODY.timeout_ms, NOBODY.address) == (0, "")


@pytest.mark.parametrize("focus", FOCUSES)
def test_plan_for_each_focus_has_only_the_faults_of_that_focus(focus: str) -> None:
    """A focus is a kind of simulator plan that is tuned to expose certain mutants."""
    assert {fault.kind for fault in draw_in(focus, 1).faults} <= FOCUSES[focus].all_kinds()
    assert {mutant.focus for mutant in MUTANTS} <= {"", *FOCUSES}


# --- detection ----------------------------------------------------------------------------------


@pytest.mark.slow
def test_mutant_that_only_raises_an_exception_is_reported_as_missed(
    monkeypatch: pytest.MonkeyPatch,
) -> None:
    crash = one(
        "raises",
        (),
        "",
        "coord.store.tables.sessions",
        'assert seq == last_seq + 1, "a session\'s writes are applied in order"',
        'raise KeyError("planted")',
    )
    monkeypatch.setitem(BY_NAME, "raises", crash)

    with pytest.raises(hunting.Missed, match=r"2 crashed, most often: KeyError: 'planted'"):
        hunting.hunt("raises", runs_max=2)


@pytest.mark.slow
def test_harmless_extra_flushes_do_not_fail_the_slow_commit_regression_plan():
    """An allowed server stop would look harmful if the writing client left each working voter just
    before its slow commit finished.
    """
    (plan,) = keeping.load(keeping.REGRESSIONS / "commit-slower-than-the-probe.json")
    once = "not self._flush_due and not self.stopped"

    with one("extra-flushes", (), "", "coord.node.core.driver", once, "not self.stopped").plant():
        assert not run_plan(plan).problems


@pytest.mark.slow
@pytest.mark.timeout(1800)  # If the recorded seed no longer catches the bug, a search follows.
@pytest.mark.parametrize("name", sampled(IN_PLANS, SAMPLE))
def test_mutant_is_caught_by_a_simulated_run(name: str) -> None:
    """The recorded seed is tried first. Other seeds follow, in case the plan generator
    has changed.
    """
    found = hunting.check(name, runs_max=30 if name in SAMPLE else hunting.CHECK_RUNS_MAX)

    assert found.by


@pytest.mark.slow
@pytest.mark.parametrize("name", sampled(sorted(ledger.ELSEWHERE), SAMPLE_ELSEWHERE))
def test_mutant_that_no_plan_exposes_is_caught_by_its_dedicated_scenario(name: str) -> None:
    assert hunting.check(name).by


def test_check_raises_missed_if_a_raft_only_mutant_is_no_longer_caught(
    monkeypatch: pytest.MonkeyPatch,
) -> None:
    name = next(iter(ledger.ONLY_BARE))
    monkeypatch.setattr(raft_mutants, "catches", lambda _mutant, _run: None)

    with pytest.raises(hunting.Missed, match=name):
        hunting.check(name)


# --- the ledger --------------------------------------------------------------------------------


def test_ledger_records_how_each_mutant_is_caught_and_has_no_stale_entries() -> None:
    known = ledger.load()

    assert ledger.unexplained() == []
    assert set(known) <= set(BY_NAME)
    assert known.keys().isdisjoint(ledger.ELSEWHERE)
    assert [name for name, record in known.items() if not record.by] == []
    assert [name for name, record in known.items() if record.ran_in < 0] == []


def test_at_least_ten_caught_mutants_are_marked_for_tests_of_real_processes() -> None:
    drills = [mutant for mutant in MUTANTS if mutant.drill and mutant.name in ledger.load()]

    assert len(drills) >= 10
    assert {mutant.side for mutant in drills} == {"client", "server"}


def test_readme_contains_the_current_table_of_mutants() -> None:
    assert ledger.table() in Path(__file__).with_name("README.md").read_text()


@pytest.mark.timeout(300)
@pytest.mark.exhaustive
def test_most_mutated_lines_are_executed_by_passing_runs() -> None:
    """A mutant must not be caught only through code that runs when something is already wrong.
    ``python -m tests.system.mutants reach`` checks all mutants.
    """
    found: set[str] = set()
    for seed in range(3):
        if len(found) < 55:
            found |= reached(MUTANTS, draw_in("", seed))

    assert len(found) >= 55


def test_locations_of_returns_the_changed_line_or_the_line_before_an_insertion() -> None:
    module = "coord.store.tables.sessions"
    path, line = next(iter(locations_of(Edit(module, "return self.info.address", "return 1"))))
    source = Path(path).read_text().splitlines()
    inserted = locations_of(
        Edit(
            module,
            "        self.put(row)\n        self.count += 1\n",
            "        self.put(row)\n        assert row\n        self.count += 1\n",
        )
    )

    assert source[line - 1].strip() == "return self.info.address"
    assert [source[at - 1].strip() for _, at in inserted] == ["self.put(row)"]


# --- real processes -----------------------------------------------------------------------------


class _BrokenNode(ServedNode):
    """``python -m tests.system.mutants NAME serve …``."""

    name = "version-not-compared"

    def command(self, initial: str, *more: str) -> list[str]:
        whole = super().command(initial, *more)
        at = whole.index("coord")
        return [*whole[:at], "tests.system.mutants", self.name, *whole[at + 1 :]]


@pytest.fixture
def broken_node(tmp_path: Path) -> Iterator[_BrokenNode]:
    """A cluster of one with a planted bug."""
    node = _BrokenNode(1, tmp_path / "node")
    node.start(f"1={node.peer}/{node.client}")
    yield node
    node.kill()


@pytest.mark.integration
async def test_real_server_with_a_planted_bug_accepts_a_set_with_a_stale_version(
    broken_node: _BrokenNode,
) -> None:
    broken_node.wait_ready()
    async with connect(broken_node.client) as client:
        await client.create("/register", b"0")
        await client.set("/register", b"1", version=0)
        await client.set("/register", b"2", version=0)

        assert (await client.get("/register")).data == b"2"


@pytest.mark.integration
def test_mutants_command_runs_any_python_module_with_a_planted_bug() -> None:
    """This is how a bug is planted in a client process."""
    name = "retried-under-new-number"
    done = subprocess.run(
        [sys.executable, "-m", "tests.system.mutants", name, "-m", "platform"],
        capture_output=True,
        text=True,
        check=False,
    )

    assert done.returncode == 0, done.stderr
    assert "Python" in done.stdout or "Linux" in done.stdout
