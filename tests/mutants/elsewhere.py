"""What notices the planted bugs that no simulated cluster shows: bare cores, damaged files."""

from __future__ import annotations

from contextlib import closing
from typing import Final

from tests.corruption.campaign import drawn_off
from tests.corruption.scratch import scratch_directory
from tests.corruption.specimen import make_specimen
from tests.corruption.trial import ENDING_WORKER, Trials
from tests.mutants import raft_mutants
from tests.mutants.ledger import ONLY_BARE

TRIALS: Final = 12
_CORE: Final = {mutant.name: mutant for mutant in raft_mutants.MUTANTS}


def noticed_by(name: str) -> str:
    """Name of what notices one of ``ONLY_BARE`` or ``ON_REAL_FILES``; "" if nothing does any
    more. That the same runs are clean without the bug is tested beside them."""
    return _on_a_bare_core(name) if name in ONLY_BARE else _on_damaged_files()


def _on_a_bare_core(name: str) -> str:
    mutant = _CORE[name]
    found = raft_mutants.catches(mutant, mutant.found_by)
    return found if found in mutant.caught_by else ""


def _on_damaged_files() -> str:
    """The worker of these trials plants the bug itself: it is a process of its own."""
    with scratch_directory() as directory:
        trials = Trials(make_specimen(directory / "specimen"), directory / "trial", ENDING_WORKER)
        with closing(trials):
            for seed in range(TRIALS):
                outcome = trials.run(drawn_off(seed), "off")
                if outcome is not None and outcome.problem.startswith("wrong: the log ends at "):
                    return "corruption/wrong"
    return ""
