"""What notices the planted bugs that no plan shows: bare cores, damaged files, slowness."""

from __future__ import annotations

from contextlib import closing
from typing import Final

from coord.raft.violation import InvariantViolation
from tests.system.corruption.campaign import drawn_off
from tests.system.corruption.scratch import scratch_directory
from tests.system.corruption.specimen import make_specimen
from tests.system.corruption.trial import ENDING_WORKER, Trials
from tests.system.mutants import link_mutants, raft_mutants, speed_mutants
from tests.system.mutants.catalogue import BY_NAME
from tests.system.mutants.ledger import ONLY_BARE
from tests.system.sim import regions, shared_pauses, slow_servers
from tests.system.sim.slow_links import site

TRIALS: Final = 12
_SCENARIOS: Final = slow_servers.SCENARIOS | regions.SCENARIOS | shared_pauses.SCENARIOS
_CORE: Final = {mutant.name: mutant for mutant in raft_mutants.MUTANTS}


def noticed_by(name: str) -> str:
    """Name of what notices one of ``ledger.ELSEWHERE``; "" if nothing does any more. That the
    same runs are clean without the bug is tested beside them."""
    if name in link_mutants.SCENARIOS:
        return _on_a_slow_link(name)
    if name in speed_mutants.SCENARIOS:
        return _with_slow_servers(name)
    return _on_a_bare_core(name) if name in ONLY_BARE else _on_damaged_files()


def _on_a_slow_link(name: str) -> str:
    try:
        with BY_NAME[name].plant(), site() as at:
            link_mutants.SCENARIOS[name](at)
    except InvariantViolation as violation:
        return violation.name
    return ""


def _with_slow_servers(name: str) -> str:
    try:
        with BY_NAME[name].plant():
            _SCENARIOS[speed_mutants.SCENARIOS[name]](slow_servers.SEED)
    except InvariantViolation as violation:
        return violation.name
    return ""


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
