"""Generates Raft ticks and detects stalls of the event loop.

The timer sleeps through ticks in which nothing is due. Unless the loop has stalled, ``check``
delivers the skipped ticks, so that Raft's tick count is the same as if none had been skipped.

A process that was suspended, swapped out or migrated resumes with stale state. The stall must be
handled before queued input, so ``check`` runs when the timer expires and before input from peers or
the client port is processed.
"""

from __future__ import annotations

from collections.abc import Callable
from typing import TYPE_CHECKING, Final

from coord.model.limits import TICK_MS

if TYPE_CHECKING:
    from coord.node.ports import Cancellable, Clock, Loop

BURST_TICKS_MAX: Final = 5
"""The most overdue ticks that a late timer delivers. The rest are dropped, so that a busy server
does not start an election because of its own delay."""
LOOKS_PER_STALL_MIN: Final = 8
"""The timer sleeps for at most ``stall_ms`` divided by this number, or for one tick if that is
longer. A long sleep would be mistaken for a stall."""


class Ticker:
    """Drives a server's ticks with one timer.

    ``on_ticks(count)`` receives one tick per TICK_MS, but some may be dropped if the timer is late.
    ``on_stall(gap_ms)`` is called after the event loop has paused for longer than ``stall_ms``.

    ``on_timer(slept, late_ms)`` is called when the timer expires. ``slept`` is the number of ticks
    that the timer slept through. ``on_timer`` returns the number of ticks until the server next has
    something to do, which limits the timer's next sleep.
    """

    def __init__(
        self,
        clock: Clock,
        loop: Loop,
        on_ticks: Callable[[int], None],
        on_timer: Callable[[int, int], int],
        on_stall: Callable[[int], None],
        stall_ms: int,
    ) -> None:
        assert stall_ms > BURST_TICKS_MAX * TICK_MS, "made-up ticks must not count as a stall"
        self._clock = clock
        self._loop = loop
        self._on_ticks = on_ticks
        self._on_timer = on_timer
        self._on_stall = on_stall
        self._stall_ms = stall_ms
        self._sleep_ticks_max = max(1, stall_ms // LOOKS_PER_STALL_MIN // TICK_MS)
        self._seen_ms = 0
        """When the loop was last known to run. Invariant: never decreases."""
        self._due_ms = 0
        """The time of the next tick that has been neither delivered nor dropped."""
        self._timer_ms = 0
        """The time of the tick for which the timer is set."""
        self._slept = 0
        self.is_roused = False
        """Whether ``rouse`` was called since the timer last expired."""
        self._timer: Cancellable | None = None
        self.stalls = 0
        self.longest_stall_ms = 0

    def start(self) -> None:
        assert self._timer is None, "started twice"
        self._seen_ms = self._clock.monotonic_ms()
        self._due_ms = self._seen_ms + TICK_MS
        self._schedule(self._due_ms)

    def stop(self) -> None:
        if self._timer is not None:
            self._timer.cancel()
            self._timer = None

    def rouse(self) -> None:
        """Make the timer expire on each of the next two ticks instead of sleeping through them.
        Call this after input, which may create work that is due before the timer would expire."""
        self.is_roused = True
        if self._timer is not None and self._due_ms < self._timer_ms:
            next_ms = self._due_ms + self._ticks_until(self._clock.monotonic_ms()) * TICK_MS
            if next_ms < self._timer_ms:
                self._timer.cancel()
                self._schedule(next_ms)

    def check(self) -> None:
        """Call ``on_stall`` if the event loop has stalled. Otherwise deliver the ticks that the
        timer has slept through so far."""
        now_ms = self._clock.monotonic_ms()
        gap_ms = now_ms - self._seen_ms
        self._seen_ms = now_ms
        if self._timer is None:
            return
        if gap_ms > self._stall_ms:
            self.stalls += 1
            self.longest_stall_ms = max(self.longest_stall_ms, gap_ms)
            self._due_ms = now_ms + TICK_MS
            self._on_stall(gap_ms)
        elif self._due_ms <= now_ms and self._due_ms < self._timer_ms:
            slept = self._ticks_until(min(now_ms, self._timer_ms - TICK_MS))
            self._due_ms += slept * TICK_MS
            self._slept += slept
            self._on_ticks(slept)

    def _ticks_until(self, time_ms: int) -> int:
        return max(0, (time_ms - self._due_ms) // TICK_MS + 1)

    def _fire(self) -> None:
        self.check()
        late_ms = self._seen_ms - self._timer_ms
        # Set the timer again if it fired early. The event loop's timers do not use ``_clock``.
        if late_ms < 0:
            self._schedule(self._timer_ms)
            return
        if ticks := self._ticks_until(self._seen_ms):
            self._due_ms += ticks * TICK_MS
            self._on_ticks(min(BURST_TICKS_MAX, ticks))
        wanted = self._on_timer(self._slept, late_ms)
        self._slept = 0
        ticks = 1 if self.is_roused else min(wanted, self._sleep_ticks_max)
        self.is_roused = False
        if self._timer is not None:
            self._schedule(self._due_ms + (ticks - 1) * TICK_MS)

    def _schedule(self, timer_ms: int) -> None:
        self._timer_ms = timer_ms
        delay_ms = max(1, timer_ms - self._clock.monotonic_ms())
        self._timer = self._loop.call_later(delay_ms, self._fire)
