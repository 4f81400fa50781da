"""Delays the claims of a host whose runs fail, so that other hosts go first.

Unless paused after hung runs, such a host still claims runs, because it may be the only host.
"""

from __future__ import annotations

import math
from typing import Final

from coord_client.recipes.scheduling.history import History, RunRecord

WINDOW_MAX_S: Final = 6.0
_HUNG_FREE: Final = 3
"""Unless overlap is allowed, a host pauses after this many consecutive hung runs. Each hung run may
tie up a thread and connections."""


class Backoff:
    """One host's record of failures."""

    def __init__(self) -> None:
        self._age: float | None = None
        """How many runs have started since this host's last unsuccessful run, or None if the host
        is not backing off. For an inherited failure (see ``observe``), the count starts at 0.5."""
        self._counted = 0
        """The due time of the last run that ``_age`` accounts for."""
        self._inherited: float | None = None
        """The due time of the last run that started before this host did. NaN if there was none, if
        its failure has been counted, or if this host has a result of its own. None until the
        history is first observed."""
        self._hung = 0
        self._first_hung_at = self._last_hung_at = 0.0

    def observe(self, history: History) -> None:
        """Update ``_age`` from the history.

        If the job's last run failed, a newly started host inherits the failure, because that run
        may have crashed this host. The host backs off a little less than after its own failure.
        """
        if self._inherited is None:
            last = history.last_started
            self._inherited = math.nan if last is None else last.scheduled
        for run in history.runs:
            if run.scheduled == self._inherited and run.status in {"failed", "timed_out", "lost"}:
                self._inherited, self._age, self._counted = math.nan, 0.5, run.scheduled
            elif self._age is not None and run.host is not None and run.scheduled > self._counted:
                self._age, self._counted = self._age + 1, run.scheduled

    def note_result(self, run: RunRecord) -> None:
        """Record the result of one of this host's runs."""
        self._inherited, self._counted = math.nan, run.scheduled
        self._age = None if run.status == "succeeded" else 0

    @property
    def share(self) -> float:
        """The fraction of a time window that this host waits before it claims a run.

        The share starts at 0. A failure raises it, and it then shrinks toward 1/3 with each run
        of another host. If all hosts have failed, they thus take turns, and a recovered host gets a
        run.
        """
        return 0 if self._age is None else (1 + 1 / (1 + self._age)) / 3

    def note_hung(self, now_s: float) -> None:
        """Record that a hung run was abandoned."""
        if not self._hung:
            self._first_hung_at = now_s
        self._hung, self._last_hung_at = self._hung + 1, now_s

    def note_ended(self) -> None:
        """Record that a run's work has ended, even if it had been abandoned."""
        self._hung = 0

    def is_paused(self, now_s: float) -> bool:
        """Whether hung runs call for a pause."""
        pause_s = self._last_hung_at - self._first_hung_at
        return self._hung >= _HUNG_FREE and now_s < self._last_hung_at + pause_s


def window_s(interval_s: float, max_delay_s: float) -> float:
    """The backoff window, shorter than the run interval. A failing host waits a fraction of it."""
    return min(interval_s * 0.75, max_delay_s / 2, WINDOW_MAX_S)
