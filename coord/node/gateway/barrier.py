"""Runs callbacks once this server has applied everything that was committed before."""

from __future__ import annotations

from collections import deque
from typing import TYPE_CHECKING

if TYPE_CHECKING:
    from collections.abc import Callable

    from coord.node.gateway.reads import ReadRounds
    from coord.node.ports import Clock


class ReadBarrier:
    """Joins the read rounds of linearizable reads."""

    def __init__(
        self, rounds: ReadRounds, wake: Callable[[], None], clock: Clock, limit_ms: int
    ) -> None:
        self._rounds = rounds
        self._wake = wake
        self._clock = clock
        self._limit_ms = limit_ms
        self._waiting: deque[tuple[int, int, Callable[[bool], None]]] = deque()
        """(round, deadline, callback). Invariant: rounds and deadlines ascend."""

    def wait(self, done: Callable[[bool], None]) -> None:
        """``done`` gets False if no leader confirmed the round within ``limit_ms``."""
        deadline_ms = self._clock.monotonic_ms() + self._limit_ms
        self._waiting.append((self._rounds.join(), deadline_ms, done))
        self._wake()

    def check(self) -> None:
        """Called periodically and after each confirmed round."""
        while self._waiting:
            round_id, deadline_ms, done = self._waiting[0]
            is_confirmed = round_id <= self._rounds.confirmed
            if not is_confirmed and self._clock.monotonic_ms() < deadline_ms:
                return
            self._waiting.popleft()
            done(is_confirmed)
