"""Tracks a member's failing partitions, and decides which it offers (leaves to other members)."""

from __future__ import annotations

import asyncio
import math
from collections.abc import Callable, KeysView
from dataclasses import dataclass
from typing import Final

from coord_client._network.retry import STEADY_TERM_MS

_OFFER_S: Final = (60, 120, 240, 480)
"""The durations of successive offers. They grow because taking a partition back interrupts its new
owner. They are capped because this member may have recovered while the new owner's work fails."""
_RESTART_S: Final = 60
"""A duration that outlasts the longest pause before failed work starts again."""
OFFERS_OVER_S: Final = _OFFER_S[-1] + _RESTART_S
"""A duration that outlasts the longest offer."""


@dataclass(slots=True)
class _Failures:
    """The consecutive failures of one partition."""

    first_s: float
    forget_at_s: float = math.inf
    """When they are forgotten, unless the work fails again."""
    is_restarted: bool = False
    """Whether the work has started since the latest of them."""
    offers: int = 0


class Offers:
    """A member's failing partitions, and those that it temporarily stops listing."""

    def __init__(
        self, after_s: float, clock_ms: Callable[[], int], on_change: Callable[[], None]
    ) -> None:
        self.after_s = after_s
        """How long a partition must keep failing before it is offered. Infinity means never."""
        self._clock_ms = clock_ms
        self._on_change = on_change
        self._failures: dict[str, _Failures] = {}
        self._failing_until_s: dict[str, float] = {}
        self._listed_elsewhere: frozenset[str] = frozenset()
        self._timers: dict[str, asyncio.TimerHandle] = {}
        """The timer that ends each offer. Invariant: every key is in ``_listed_elsewhere``."""

    @property
    def names(self) -> KeysView[str]:
        """The partitions on offer."""
        return self._timers.keys()

    @property
    def failing(self) -> frozenset[str]:
        """The partitions whose work has failed, and has neither recovered nor moved for good."""
        now_s = self._now_s()
        return frozenset(name for name, end_s in self._failing_until_s.items() if now_s < end_s)

    def note_start(self, name: str) -> None:
        """Handle the start of a run. If it lasts STEADY_TERM_MS, the failures are forgotten."""
        now_s = self._now_s()
        steady_s = now_s + STEADY_TERM_MS / 1_000
        if now_s < self._failing_until_s.get(name, -math.inf):
            self._failing_until_s[name] = steady_s
        # Only the first start counts. Later ones follow a rebalancing or an outage of the cluster.
        failures = self._failures.get(name)
        if failures and not failures.is_restarted and now_s < failures.forget_at_s:
            failures.forget_at_s, failures.is_restarted = steady_s, True

    def note_failure(self, name: str, *, may_offer: bool) -> int:
        """Handle failed work. Return for how many seconds the partition is now offered, or 0."""
        now_s = self._now_s()
        offer_s = self._count(name, now_s) if may_offer else 0
        self._failing_until_s[name] = now_s + offer_s + _RESTART_S
        return offer_s

    def _count(self, name: str, now_s: float) -> int:
        failures, offer_s = self._failures.get(name), 0
        if failures is None or now_s >= failures.forget_at_s:
            failures = self._failures[name] = _Failures(now_s)
        if now_s - failures.first_s >= self.after_s and name in self._listed_elsewhere:
            offer_s = _OFFER_S[min(failures.offers, len(_OFFER_S) - 1)]
            failures.offers += 1
            self._timers[name] = asyncio.get_running_loop().call_later(offer_s, self._end, name)
            self._on_change()
        # This limit applies if no run follows, because the partition has moved. Without it, the
        # first failure after the partition's return would cause an offer. The limit is long,
        # because the other member's work may be slow to stop when an offer ends.
        failures.forget_at_s = now_s + offer_s + max(self.after_s, _RESTART_S)
        failures.is_restarted = False
        return offer_s

    def _now_s(self) -> float:
        return self._clock_ms() / 1_000

    def forget(self, name: str) -> None:
        """Forget a partition's failures and end its offer."""
        self._failures.pop(name, None)
        self._failing_until_s.pop(name, None)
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
