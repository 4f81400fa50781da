"""Decides which failing partitions a member offers (leaves to other members), and for how long."""

from __future__ import annotations

import asyncio
from collections.abc import Callable, KeysView
from typing import Final

RECOVERED_MS: Final = 600_000
"""Work that runs this long resets its failure count. The time is long because faults like a full
disk can take minutes to recur."""
_RETRIES: Final = 2
"""The fewest times that a member restarts failed work before first offering the partition."""
_OFFER_S: Final = (60, 120, 240, 480)
"""The durations of successive offers. They grow because taking a partition back interrupts its new
owner. They are capped because this member may have recovered while the new owner's work fails."""
OFFERS_OVER_S: Final = _OFFER_S[-1] + 60
"""A duration that outlasts the longest offer."""


class Offers:
    """The failing partitions that a member temporarily stops listing as ones it can take."""

    def __init__(self, on_change: Callable[[], None]) -> None:
        self.is_enabled = True
        self._on_change = on_change
        self._failures: dict[str, int] = {}
        self._listed_elsewhere: frozenset[str] = frozenset()
        self._timers: dict[str, asyncio.TimerHandle] = {}
        """The timer that ends each offer. Invariant: every key is in ``_listed_elsewhere``."""

    @property
    def names(self) -> KeysView[str]:
        """The partitions on offer."""
        return self._timers.keys()

    def count_failure(self, name: str) -> int:
        """Handle failed work. Return for how many seconds the partition is now offered, or 0."""
        failures = self._failures.get(name, 0)
        if failures < _RETRIES:
            self._failures[name] = failures + 1
            return 0
        if not self.is_enabled or name not in self._listed_elsewhere:
            return 0
        self._failures[name] = failures + 1
        offer_s = _OFFER_S[min(failures - _RETRIES, len(_OFFER_S) - 1)]
        self._timers[name] = asyncio.get_running_loop().call_later(offer_s, self._end, name)
        self._on_change()
        return offer_s

    def forget(self, name: str) -> None:
        """Forget a partition's failures and end its offer."""
        self._failures.pop(name, None)
        self._end(name)

    def set_listed_elsewhere(self, names: frozenset[str]) -> None:
        """Record what the other members list, and end the offers that none of them can accept."""
        self._listed_elsewhere = names
        for name in self._timers.keys() - names:
            self._end(name)

    def end_all(self) -> None:
        """End every offer, and make none until the other members' lists are known again."""
        self.set_listed_elsewhere(frozenset())

    def _end(self, name: str) -> None:
        if (timer := self._timers.pop(name, None)) is not None:
            timer.cancel()
            self._on_change()
