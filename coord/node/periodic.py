"""Runs maintenance tasks at fixed intervals, measured in Raft ticks."""

from __future__ import annotations

from typing import TYPE_CHECKING

from coord.model.limits import TICK_MS

if TYPE_CHECKING:
    from collections.abc import Callable


class PeriodicTasks:
    """Pairs of (interval in ms, task). Tasks due on the same tick run in the order given."""

    def __init__(self, tasks: tuple[tuple[int, Callable[[], None]], ...]) -> None:
        self._tasks = tasks
        self._now_ms = 0
        self._due_ms = 0

    def tick(self) -> None:
        """Advance by one tick and run the tasks that are due."""
        before_ms = self._now_ms
        self._now_ms = now_ms = before_ms + TICK_MS
        if now_ms < self._due_ms:
            return
        for interval_ms, task in self._tasks:
            if before_ms // interval_ms != now_ms // interval_ms:
                task()
        self._due_ms = min(
            (now_ms // interval_ms + 1) * interval_ms for interval_ms, _ in self._tasks
        )
