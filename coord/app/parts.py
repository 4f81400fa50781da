"""A node's interfaces to the operating system: clock, event loop, randomness and process exit."""

from __future__ import annotations

import asyncio
import os
import random
import time
from collections.abc import Callable
from dataclasses import dataclass, field
from functools import partial
from typing import Any, Final

from coord.clocks import boot_clock_ns
from coord.node.ports import Clock
from coord.server.threads import in_thread

NANOSECONDS_PER_MS: Final = 1_000_000


class SystemClock:
    def monotonic_ms(self) -> int:
        return boot_clock_ns() // NANOSECONDS_PER_MS

    def wall_ms(self) -> int:
        return time.time_ns() // NANOSECONDS_PER_MS


class NodeLoop:
    """Schedules the node's callbacks on the event loop, until ``stop``."""

    def __init__(self, loop: asyncio.AbstractEventLoop) -> None:
        self._call_soon = loop.call_soon
        self._call_later = loop.call_later
        self._is_stopped = False

    def call_soon(self, call: Callable[[], None]) -> None:
        self._call_soon(self._run, call)

    def call_later(self, delay_ms: int, call: Callable[[], None]) -> asyncio.TimerHandle:
        return self._call_later(delay_ms / 1_000, self._run, call)

    def offload(self, work: Callable[[], Any], done: Callable[[Any], None]) -> None:
        """Run ``work`` in a thread, and then pass its result to ``done`` on the loop."""
        in_thread(work, lambda result: self._run(partial(done, result)))

    def stop(self) -> None:
        """Drop all pending and future callbacks, because the loop outlives the store they use."""
        self._is_stopped = True

    def _run(self, call: Callable[[], None]) -> None:
        if not self._is_stopped:
            call()


def _jitter() -> Callable[[int], int]:
    """Return a non-cryptographic ``randrange`` with its own seed."""
    dice = random.Random(os.urandom(16))
    return dice.randrange


@dataclass(slots=True)
class Parts:
    """Operating system services that tests and fault injectors can replace."""

    clock: Clock = field(default_factory=SystemClock)
    random_bytes: Callable[[int], bytes] = os.urandom
    jitter: Callable[[int], int] = field(default_factory=_jitter)
    exit_now: Callable[[int], object] = os._exit
    """Ends the process at once, without cleanup."""
