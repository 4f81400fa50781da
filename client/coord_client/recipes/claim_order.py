"""Chooses which of a work queue's available items a consumer tries to claim.

A failed claim costs a replicated write, and consumers that all try the first item mostly fail. So
the tasks that share a queue object take different items, and an object that has collided with
another picks at random among the first few. A consumer without rivals takes the items in order.

Idle consumers have only one item to pick. An object that has lost such a race therefore pauses
before it looks for the next item, and the winner does not.
"""

from __future__ import annotations

import asyncio
import contextlib
from collections.abc import Awaitable, Callable, Iterator
from itertools import islice
from typing import Final, TypeVar

from coord.model.errors import CompareError, NodeExistsError, NoNodeError

T = TypeVar("T")
Overlapping = dict[str, asyncio.Future[bool]]
"""Claims of one queue object, by item. Each future tells whether the claim got its item."""

_WINDOW_MAX: Final = 64
"""The most items that a choice is spread over. The first is always one of them, so none starves."""
_SHRINK: Final = 0.8
"""The window doubles after a collision and shrinks by this factor after a success. It therefore
settles where about a quarter of the claims fail."""
_MISSES_IN_ORDER: Final = 3
_WAIT_S_MAX: Final = 1.0
"""The longest that an idle consumer leaves the queue to others."""
_PAUSE_S_MAX: Final = 0.3
"""A burst waits for the pauses of the idle consumers, so they are longer only for slow races."""
_PAUSE_RACES: Final = 8
"""A lost race adds this multiple of its duration to the pause. That duration grows with the
distance to the servers and with the number of rivals."""
_SPARE_NAMES: Final = 32
"""How many extra names to list per page, in case other consumers claim the first items."""


class ClaimOrder:
    """The claims of one queue object, and what it has learnt from their collisions."""

    def __init__(self, spread: Callable[[], float]) -> None:
        self._spread = spread
        self._window = 1.0
        self._pause_s = 0.0
        """For how long the items must stay unchanged before an idle consumer searches them."""
        self._left: set[str] = set()
        """The first few items that the latest search left to other consumers."""
        self._pending: Overlapping = {}
        self._searches: dict[object, Overlapping] = {}

    @property
    def names_wanted(self) -> int:
        """How many available items a search should list."""
        return len(self._searches) + int(self._window) + _SPARE_NAMES

    @contextlib.contextmanager
    def search(self) -> Iterator[Overlapping]:
        """Yield the claims that overlap the block, which a listing in the block may not show."""
        key = object()
        self._searches[key] = dict(self._pending)
        try:
            yield self._searches[key]
        finally:
            del self._searches[key]

    async def claim_any(
        self, names: list[str], overlapping: Overlapping, claim: Callable[[str], Awaitable[T]]
    ) -> T | None:
        """Call ``claim`` on ``names``, best first, until one returns a job, or return None."""
        if self._left.issubset(names):
            self._window = 1.0  # No other consumer has taken an item since the latest search.
        clock = asyncio.get_running_loop().time
        names, misses, began = list(names), 0, clock()
        try:
            while names:
                names.remove(name := self._choose(names, overlapping))
                # Wait for the other task's outcome. If its claim is cancelled, the item is still
                # available, and no watch would report that.
                if name in overlapping and await asyncio.shield(overlapping[name]):
                    continue
                try:
                    if job := await self._announced(name, claim):
                        self._window = max(1.0, self._window * _SHRINK)
                        self._pause_s = 0.0
                        return job
                except (CompareError, NodeExistsError, NoNodeError) as error:
                    misses += 1
                    # A missing item does not prove a rival: it may have been deleted by hand.
                    has_rival = isinstance(error, NodeExistsError) or self._window > 1
                    if has_rival or misses >= _MISSES_IN_ORDER:
                        self._window = min(2 * self._window, _WINDOW_MAX)
            if misses:
                self._lengthen_pause(clock() - began)
            return None
        finally:
            self._left = set(names[:_SPARE_NAMES])

    def _lengthen_pause(self, race_s: float) -> None:
        """The result is random, so that the losers of a race do not meet again."""
        step_s = _PAUSE_RACES * race_s
        most_s = min(max(_PAUSE_S_MAX, step_s), _WAIT_S_MAX)
        self._pause_s = min(2 * self._pause_s + step_s, most_s) * (1 - self._spread() * 3 / 4)

    async def wait_turn(self, items_changed: Callable[[], Awaitable[None]]) -> None:
        """Wait until the items have not changed for the length of this object's pause.

        An idle consumer calls this before it searches again. The winner of the latest race has no
        pause, so it claims a new item while the losers wait here, and they send no claims that
        would fail. Each change restarts the pause, because it may be another new item.

        The items of a busy queue change all the time, so the wait ends after _WAIT_S_MAX at the
        latest. The exact limit is random, so that the waiting consumers do not search together.
        """
        if pause_s := self._pause_s:
            with contextlib.suppress(TimeoutError):
                async with asyncio.timeout(pause_s + (_WAIT_S_MAX - pause_s) * self._spread()):
                    while True:
                        async with asyncio.timeout(pause_s):
                            await items_changed()

    def _choose(self, names: list[str], overlapping: Overlapping) -> str:
        free = list(islice((it for it in names if it not in overlapping), int(self._window)))
        if len(free) < 2:
            return (free or names)[0]
        same_priority = [name for name in free if name[:3] == free[0][:3]]
        return same_priority[int(self._spread() * len(same_priority))]

    async def _announced(self, name: str, claim: Callable[[str], Awaitable[T]]) -> T:
        """Run a claim, and make it known to this object's other searches."""
        outcome: asyncio.Future[bool] = asyncio.get_running_loop().create_future()
        for claims in (self._pending, *self._searches.values()):
            claims[name] = outcome
        job = None
        try:
            job = await claim(name)
            return job
        finally:
            outcome.set_result(job is not None)
            self._pending.pop(name, None)
