"""Mutation tests of Raft alone: each planted bug must violate a named invariant."""

from __future__ import annotations

from collections import Counter

import pytest

from coord.raft.violation import InvariantViolation
from tests.support.planting import patched, planted
from tests.system.mutants.raft_mutants import MUTANTS, Mutant
from tests.system.mutants.raft_runs import Run, Scenario

RUNS = sorted({mutant.found_by for mutant in MUTANTS}, key=repr)


@pytest.mark.slow
@pytest.mark.uncompiled
@pytest.mark.parametrize("mutant", MUTANTS, ids=lambda mutant: mutant.name)
def test_a_planted_bug_is_caught(mutant: Mutant) -> None:
    """The recorded run raises one of the invariants that the bug breaks."""
    with mutant.plant(), pytest.raises(InvariantViolation) as caught:
        mutant.found_by()

    assert caught.value.name in mutant.caught_by


@pytest.mark.slow
@pytest.mark.parametrize("run", RUNS, ids=repr)
def test_each_recorded_run_passes_without_its_planted_bug(run: Run | Scenario) -> None:
    run()


def test_mutants_have_unique_names_and_cover_every_applicable_bug_class() -> None:
    names = Counter(mutant.name for mutant in MUTANTS)
    classes = {mutant.bug for mutant in MUTANTS}
    elsewhere = {16, 20, 25}
    """Compaction order and snapshot contents belong to the store; there are no leases."""

    assert len(names) == len(MUTANTS) >= 25
    assert classes >= set(range(1, 34)) - elsewhere


@pytest.mark.uncompiled
def test_planted_bug_is_removed_even_if_the_block_raises() -> None:
    mutant = MUTANTS[0]
    run = mutant.found_by

    with pytest.raises(InvariantViolation), mutant.plant():
        run()

    run()


@pytest.mark.uncompiled
def test_mutation_must_match_exactly_once_and_change_a_function() -> None:
    """A mutant whose line moved or was duplicated is an error, not a silent pass."""
    assert patched("a = 1\n", "1", "2") == "a = 2\n"
    with pytest.raises(ValueError, match="2 times"):
        patched("a = a\n", "a", "b")
    with (
        pytest.raises(AssertionError, match="touches no function"),
        planted("coord.raft.quorum", '"""Majority and joint', '"""Majority, joint'),
    ):
        pass
