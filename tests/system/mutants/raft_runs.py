"""Runs of bare cores that show a planted bug."""

from __future__ import annotations

from dataclasses import dataclass

from tests.raft import scenarios
from tests.raft.chaos import Chaos
from tests.raft.harness import SECOND


@dataclass(frozen=True, slots=True)
class Run:
    """A chaos run."""

    seed: int
    size: int = 3
    membership: bool = False

    def __call__(self) -> None:
        """Run it. Raises InvariantViolation if something is wrong."""
        Chaos(self.seed, self.size, membership=self.membership).run(4 * SECOND)


@dataclass(frozen=True, slots=True)
class Scenario:
    """A scenario by name."""

    name: str
    seed: int = 1

    def __call__(self) -> None:
        """Run it. Raises InvariantViolation if something is wrong."""
        getattr(scenarios, self.name)(self.seed)
