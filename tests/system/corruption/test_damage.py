"""Random damage to one member's files: right answers, an exact refusal, or a tree built anew."""

from __future__ import annotations

from contextlib import closing

import pytest

from coord.store.engine.lmdb_kv import DATA_FILE
from tests.system.corruption import campaign
from tests.system.corruption.damage import KINDS, Damage
from tests.system.corruption.scratch import scratch_directory
from tests.system.corruption.specimen import make_specimen
from tests.system.corruption.trial import ENDING_WORKER, UNCHECKED_WORKER, WORKER, Outcome, Trials

pytestmark = [pytest.mark.timeout(600)]

TRIALS = 51
"""Three of each kind, node down and up. ``make damage`` runs a thousand and more."""
OFF = 12
SEED = 1


@pytest.mark.slow
def test_damage_is_met_as_promised() -> None:
    """Every file and every kind, node down and up. No answer is wrong, no node goes on with
    a damaged log, every refusal names what is damaged."""
    with scratch_directory() as directory:
        tally = campaign.run(directory, TRIALS, SEED)
    assert [(str(o.damage), o.mode, o.path, o.problem) for o in tally.problems] == []
    ends = {(mode, path.split()[-1]) for mode, _, path, _ in tally.rows()}
    for mode in campaign.MODES:
        assert {(mode, "unharmed"), (mode, "refused"), (mode, "rebuilt")} <= ends


class _Wrong(Exception):  # noqa: N818 - what the control waits for
    """An answer that no check has stopped."""


@pytest.mark.uncompiled
@pytest.mark.exhaustive  # One of its trials spins until the time limit.
def test_without_checks_the_trials_find_wrong_answers(monkeypatch) -> None:
    """The control: a store that believes what it reads is caught."""
    # Without checks, some damage makes the store hang. That is not the outcome sought here.
    monkeypatch.setattr("tests.system.corruption.trial.PATIENCE_S", 10.0)

    def judge(outcome: Outcome) -> None:
        if outcome.problem.startswith("wrong"):
            raise _Wrong

    with scratch_directory() as directory, pytest.raises(_Wrong):
        campaign.run(directory, 48, SEED, judge, worker=UNCHECKED_WORKER)


def off_trials(worker: str) -> list[Outcome]:
    """What becomes of nodes that lost power, and a commit in front of the newest."""
    with scratch_directory() as directory:
        trials = Trials(make_specimen(directory / "specimen"), directory / "trial", worker)
        with closing(trials):
            found = [trials.run(campaign.drawn_off(seed), "off") for seed in range(OFF)]
    return [outcome for outcome in found if outcome is not None]


@pytest.mark.slow
def test_a_damaged_commit_is_not_the_end_of_the_log() -> None:
    """Though nothing else says after a power loss where the log ended."""
    outcomes = off_trials(WORKER)
    assert [outcome.problem for outcome in outcomes if outcome.problem] == []
    assert "refused" in {outcome.end for outcome in outcomes}


@pytest.mark.slow
@pytest.mark.uncompiled
def test_a_log_that_ends_at_the_damage_is_noticed() -> None:
    """The control: a store that takes what it can read for all there was has lost a write."""
    problems = [outcome.problem for outcome in off_trials(ENDING_WORKER)]
    assert any(problem.startswith("wrong: the log ends at ") for problem in problems)


@pytest.mark.slow
@pytest.mark.parametrize("kind", KINDS)
def test_a_damage_is_decided_by_its_seed(kind: str) -> None:
    """The same seed does the same, so that a trial can be looked into again."""
    with scratch_directory() as directory:
        specimen = make_specimen(directory / "specimen")
        name = f"log/{DATA_FILE}"
        found = set()
        for number in range(2):
            copy = directory / str(number)
            specimen.copy(copy)
            (copy / name).write_bytes(specimen.older[name][-1])
            assert Damage(kind, name, 5).strike(copy, specimen.older[name][:-1])
            found.add((copy / name).read_bytes())
    assert len(found) == 1
