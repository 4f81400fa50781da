"""The harness's own client programs, which set up a run and read its final state."""

from __future__ import annotations

from tests.system.sim import programs
from tests.system.sim.history import Op, Outcome
from tests.system.sim.programs import Intent


class Setup:
    """Creates the znodes that the workloads need. Every request must succeed."""

    def __init__(self, intents: list[Intent]) -> None:
        self._left = intents
        self.done = 0

    def next(self) -> Intent | None:
        return self._left.pop(0) if self._left else None

    def answered(self, op: Op) -> None:
        assert (op.outcome, op.code) == (Outcome.OK, 0), f"setup: {op}"
        self.done += 1


class EndState:
    """Reads the final counter value and the sequential znodes for the checkers."""

    def __init__(self) -> None:
        self.counter = -1
        self.sequence: list[str] | None = None
        self._left = [programs.get(programs.COUNTER), programs.children(programs.SEQUENCE)]

    def next(self) -> Intent | None:
        return self._left.pop(0) if self._left else None

    def answered(self, op: Op) -> None:
        assert op.code == 0, f"final read: {op}"
        if op.kind == "get":
            self.counter = int(op.body[0])
        else:
            self.sequence = list(op.body[0])

    @property
    def is_done(self) -> bool:
        return self.counter >= 0 and self.sequence is not None
