"""All planted bugs of the full stack."""

from __future__ import annotations

from typing import Final

from tests.system.mutants import (
    client_mutants,
    core_mutants,
    health_mutants,
    link_mutants,
    pipeline_mutants,
    session_mutants,
    speed_mutants,
    store_mutants,
    watch_mutants,
)
from tests.system.mutants.mutant import Mutant

MUTANTS: Final[tuple[Mutant, ...]] = (
    *core_mutants.MUTANTS,
    *link_mutants.MUTANTS,
    *speed_mutants.MUTANTS,
    *store_mutants.MUTANTS,
    *session_mutants.MUTANTS,
    *pipeline_mutants.MUTANTS,
    *watch_mutants.MUTANTS,
    *client_mutants.MUTANTS,
    *health_mutants.MUTANTS,
)
BY_NAME: Final = {mutant.name: mutant for mutant in MUTANTS}
