"""After random file damage, a server answers correctly, refuses to run, or rebuilds its tree."""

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
"""Three trials of each kind, on a stopped and a running server. ``make damage`` runs over 1,000."""
OFF = 12
SEED = 1


@pytest.mark.slow
def test_random_damage_is_harmless_or_causes_a_refusal_or_a_rebuild() -> None:
    """Files are damaged while the server is stopped and while it runs. No answer may be wrong, no
    server may continue with a damaged log, and every refusal must name the damaged file.
    """
    with scratch_directory() as directory:
        tally = campaign.run(directory, TRIALS, SEED)
    assert [(str(o.damage), o.mode, o.path, o.problem) for o in tally.problems] == []
    ends = {(mode, path.split()[-1]) for mode, _, path, _ in tally.rows()}
    for mode in campaign.MODES:
        assert {(mode, "unharmed"), (mode, "refused"), (mode, "rebuilt")} <= ends


class _Wrong(Exception):  # noqa: N818 - what the control waits for
    """Raised when a trial gets a wrong answer."""


@pytest.mark.uncompiled
@pytest.mark.exhaustive  # One of its trials spins until the time limit.
def test_without_checks_the_trials_find_wrong_answers(monkeypatch) -> None:
    """This negative control shows that the trials detect a store that does not verify its data."""
    # Without checks, some damage makes the store hang. That is not the outcome sought here.
    monkeypatch.setattr("tests.system.corruption.trial.PATIENCE_S", 10.0)

    def judge(outcome: Outcome) -> None:
        if outcome.problem.startswith("wrong"):
            raise _Wrong

    with scratch_directory() as directory, pytest.raises(_Wrong):
        campaign.run(directory, 48, SEED, judge, worker=UNCHECKED_WORKER)


def off_trials(worker: str) -> list[Outcome]:
    """Run trials in which a server loses power and a commit before the newest one is damaged."""
    with scratch_directory() as directory:
        trials = Trials(make_specimen(directory / "specimen"), directory / "trial", worker)
        with closing(trials):
            found = [trials.run(campaign.drawn_off(seed), "off") for seed in range(OFF)]
    return [outcome for outcome in found if outcome is not None]


@pytest.mark.slow
def test_damaged_commit_is_not_mistaken_for_the_end_of_the_log() -> None:
    """After a power loss, no other record shows where the log ended."""
    outcomes = off_trials(WORKER)
    assert [outcome.problem for outcome in outcomes if outcome.problem] == []
    assert "refused" in {outcome.end for outcome in outcomes}


@pytest.mark.slow
@pytest.mark.uncompiled
def test_trials_detect_a_store_that_truncates_its_log_at_a_damaged_commit() -> None:
    """This is the negative control for the previous test."""
    problems = [outcome.problem for outcome in off_trials(ENDING_WORKER)]
    assert any(problem.startswith("wrong: the log ends at ") for problem in problems)


@pytest.mark.slow
@pytest.mark.parametrize("kind", KINDS)
def test_same_seed_causes_the_same_damage(kind: str) -> None:
    """A failed trial must be reproducible."""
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
