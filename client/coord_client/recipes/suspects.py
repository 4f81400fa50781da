"""Keeps a job that kills its worker from using up the attempts of the jobs beside it.

A crash ends all claims of a worker together, and costs each of its jobs an attempt. The records do
not show which job was the cause. A *suspect* is an item whose latest attempt ended in this way, and
whose next attempt is its third or a later one, or its last. Each ``run_forever`` runs one suspect
at a time, so that the next crash hits no other suspect. Other jobs run beside it as usual.
"""

from __future__ import annotations

from collections.abc import Awaitable, Callable, Mapping
from typing import Final, TypeVar

J = TypeVar("J")

_ALONE_MS: Final = 60_000
"""For how long a running suspect holds up the others. It may be a job that runs for hours."""


def is_suspect(attempts: int, max_attempts: float) -> bool:
    """Whether an item is a suspect if it has used ``attempts`` and has no backoff record.

    One crash alone makes no suspects unless it must, because most crashes are not caused by a job.
    """
    return 0 < attempts < max_attempts and attempts + 1 >= min(3, max_attempts)


class SuspectGate:
    """Admits the suspects of one ``run_forever`` one at a time."""

    def __init__(self, clock_ms: Callable[[], int]) -> None:
        self._clock_ms = clock_ms
        self._is_claiming = False
        self._job: object = None
        self._opens_ms = 0

    @property
    def closed_s(self) -> float:
        """For how long no suspect is admitted, unless the current one ends sooner."""
        if self._is_claiming:
            return _ALONE_MS / 1_000
        return 0 if self._job is None else max(0, self._opens_ms - self._clock_ms()) / 1_000

    def select(self, names: list[str], suspects: Mapping[str, int]) -> list[str]:
        """Remove the suspects from ``names``. ``suspects`` has the attempts of all in the queue.

        If the gate is open, the suspect with the fewest attempts takes the place of the first. A
        job that kills its worker again therefore lets all other suspects go ahead.
        """
        if not suspects or self.closed_s:
            return [it for it in names if it not in suspects]
        chosen = min(suspects, key=lambda it: (suspects[it], it))
        return list(dict.fromkeys(chosen if it in suspects else it for it in names))

    async def admit(self, claim: Callable[[], Awaitable[J]]) -> J | None:
        """Claim a suspect and close the gate, or return None if it is closed already."""
        if self.closed_s:
            return None
        self._is_claiming = True
        try:
            self._job = job = await claim()
            self._opens_ms = self._clock_ms() + _ALONE_MS
            return job
        finally:
            self._is_claiming = False

    def leave(self, job: object) -> None:
        """Record that the work on a job has ended. If it has closed the gate, the gate opens."""
        if job is self._job:
            self._job = None
