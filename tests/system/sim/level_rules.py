"""The rules for raising the feature level, checked on each command of the committed log."""

from __future__ import annotations

from coord.model import commands
from coord.model.features import SERVING_LEVEL
from coord.raft.violation import require
from tests.system.sim.plan import Plan


class LevelRules:
    def __init__(self, plan: Plan) -> None:
        self._plan = plan
        self.level = 0
        """The highest level to which the log has raised the cluster."""
        self.finalizations = 0
        """The operator's requests to finalize an upgrade, except those known to have no effect."""

    def committed(self, index: int, payload: bytes) -> None:
        """Check the log's next command. Raises InvariantViolation."""
        _, _, (kind, *fields) = commands.decode(payload)
        if kind == commands.RAISE_FEATURE_LEVEL:
            self.level = max(self.level, fields[-1])
        require(
            self.level >= SERVING_LEVEL,
            "serving-level-comes-first",
            f"entry {index} is a command of kind {kind} at level {self.level}",
        )
        require(
            self.level <= self._plan.level or not self._plan.holds or self.finalizations > 0,
            "held-level-stays",
            f"entry {index} raises the level to {self.level}, but no operator finalized it",
        )
