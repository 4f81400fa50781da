"""A simulated process, which can start, pause and crash, and its clock, which can drift.

One ``Process`` object is reused across restarts. Each start increments ``epoch``, and events that
were scheduled in an earlier epoch never run.
"""

from __future__ import annotations

from collections.abc import Callable
from typing import Final

from tests.system.sim.engine.kernel import US_PER_MS, Event, Kernel, Target

WALL_START_MS: Final = 1_700_000_000_000
PPM: Final = 1_000_000
QUOTA_PERIOD_US: Final = 100 * US_PER_MS
"""The default period of a container's CPU quota."""


class ProcessClock:
    """The monotonic and wall clocks of one machine. Implements ``coord.node.ports.Clock``.

    Both run ``rate_ppm`` parts per million faster than *true time*, which is the time of the
    simulator's kernel. Changing ``wall_offset_ms`` makes the wall clock jump.
    """

    def __init__(self, kernel: Kernel, *, rate_ppm: int = 0, boot_ms: int = 0) -> None:
        assert rate_ppm > -PPM, "it stands still or runs backwards"
        self.wall_offset_ms = 0
        self._rate_ppm = rate_ppm
        self._kernel = kernel
        self._boot_ms = boot_ms
        self._since_us = 0
        self._elapsed_by_then_us = 0
        self._read_us = -1
        """The kernel's time when ``_read_ms`` was cached. Most events read the clock repeatedly."""
        self._read_ms = 0

    @property
    def rate_ppm(self) -> int:
        return self._rate_ppm

    @rate_ppm.setter
    def rate_ppm(self, rate_ppm: int) -> None:
        """Change the rate without changing the current reading."""
        assert rate_ppm > -PPM, "it stands still or runs backwards"
        self._elapsed_by_then_us, self._since_us = self._elapsed_us(), self._kernel.now_us
        self._rate_ppm = rate_ppm
        self._read_us = -1

    def _elapsed_us(self) -> int:
        true_us = self._kernel.now_us - self._since_us
        return self._elapsed_by_then_us + true_us * (PPM + self._rate_ppm) // PPM

    def monotonic_ms(self) -> int:
        """Milliseconds since boot, including the time that the process was down or paused."""
        now_us = self._kernel.now_us
        if now_us != self._read_us:
            self._read_us = now_us
            self._read_ms = self._boot_ms + self._elapsed_us() // US_PER_MS
        return self._read_ms

    def wall_ms(self) -> int:
        """Unix time in milliseconds, including any injected drift and steps."""
        return WALL_START_MS + self.wall_offset_ms + self._elapsed_us() // US_PER_MS

    def true_delay_us(self, delay_ms: int) -> int:
        """The true time, in microseconds, that this clock needs to advance by ``delay_ms``."""
        return delay_ms * US_PER_MS * PPM // (PPM + self._rate_ppm)


class Process(Target):
    """A process and its event loop. Implements ``coord.node.ports.Loop``.

    Invariant: a process that is not alive is not paused and has no backlog.
    """

    def __init__(self, kernel: Kernel, name: str, clock: ProcessClock | None = None) -> None:
        super().__init__(name)
        self.kernel = kernel
        self.clock = clock or ProcessClock(kernel)
        self.on_death: list[Callable[[bool], None]] = []
        """Called in order on every crash, with True for a power loss. Kept across restarts."""
        self._quota_timer: Event | None = None

    def start(self) -> None:
        assert not self.alive
        self.epoch += 1
        self.alive = True
        self.kernel.emit(self.name, "start")

    def crash(self, *, power: bool = False) -> None:
        """Stop the process as SIGKILL does. With ``power``, its machine loses power too."""
        if not self.alive:
            return
        self.alive = self.paused = False
        self.backlog.clear()
        self.kernel.emit(self.name, "power-loss" if power else "kill")
        for told in self.on_death:
            told(power)

    def pause(self) -> None:
        """Defer the process's events, as SIGSTOP does. Its clock keeps running."""
        if self.alive and not self.paused:
            self.paused = True
            self.kernel.emit(self.name, "pause")

    def resume(self) -> None:
        """Queue the deferred events to run now in their original order, as after SIGCONT."""
        if not self.paused:
            return
        self.paused = False
        self.kernel.emit(self.name, "resume", f"{len(self.backlog)} events waited")
        waited, self.backlog = self.backlog, []
        for event in waited:
            self.kernel.insert(self.kernel.now_us, event)

    def limit_cpu(self, run_us: int) -> None:
        """Run only for the last ``run_us`` of every period, as a container that has used up its
        quota does. The first period begins now."""
        assert 0 < run_us < QUOTA_PERIOD_US

        def stop() -> None:
            self.pause()
            self._quota_timer = self.kernel.schedule(QUOTA_PERIOD_US - run_us, run)

        def run() -> None:
            self.resume()
            self._quota_timer = self.kernel.schedule(run_us, stop)

        self.unlimit_cpu()
        stop()

    def unlimit_cpu(self) -> None:
        if self._quota_timer is not None:
            self._quota_timer.cancel()
            self._quota_timer = None
            self.resume()

    # --- event loop -----------------------------------------------------------------------------

    def call_soon(self, call: Callable[[], None]) -> None:
        """Run ``call`` after the events that are already due."""
        assert self.alive, f"{self.name} is dead"
        self.kernel.schedule(0, call, self)

    def call_later(self, delay_ms: int, call: Callable[[], None]) -> Event:
        """Run ``call`` once this process's clock has advanced by ``delay_ms``."""
        assert self.alive, f"{self.name} is dead"
        return self.kernel.schedule(self.clock.true_delay_us(delay_ms), call, self)
