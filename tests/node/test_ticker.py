"""Ticker: regular ticks, limited catch-up after delays, and detection of stalls."""

from __future__ import annotations

from collections.abc import Callable

from coord.model.limits import TICK_MS
from coord.node.ticker import BURST_TICKS_MAX, Ticker

STALL_MS = 400


class Timer:
    def __init__(self) -> None:
        self.cancelled = False

    def cancel(self) -> None:
        self.cancelled = True


class World:
    """A clock moved by hand that runs due timers; it is clock and scheduler at once."""

    def __init__(self, stall_ms: int = STALL_MS) -> None:
        self.now_ms = 1_000
        self.heard: list[str] = []
        self.timers: list[tuple[int, Callable[[], None], Timer]] = []
        self.sleep_ticks = 1
        self.woken_ms: list[int] = []
        self.ticker = Ticker(self, self, self.tick, self.woken, self.stall, stall_ms)

    def monotonic_ms(self) -> int:
        return self.now_ms

    def wall_ms(self) -> int:
        raise AssertionError("ticks do not depend on the wall clock")

    def call_soon(self, call: Callable[[], None]) -> None:
        raise AssertionError("unused")

    def call_later(self, delay_ms: int, call: Callable[[], None]) -> Timer:
        timer = Timer()
        self.timers.append((self.now_ms + delay_ms, call, timer))
        return timer

    def tick(self, count: int) -> None:
        self.heard += ["tick"] * count

    def woken(self, _slept: int, _late_ms: int) -> int:
        self.woken_ms.append(self.now_ms)
        return self.sleep_ticks

    def stall(self, gap_ms: int) -> None:
        self.heard.append(f"stall {gap_ms}")

    def advance(self, to_ms: int) -> None:
        """Run timers at their time, until ``to_ms``."""
        while due := [entry for entry in self.timers if entry[0] <= to_ms]:
            entry = min(due, key=lambda each: each[0])
            self.timers.remove(entry)
            self.now_ms = max(self.now_ms, entry[0])
            if not entry[2].cancelled:
                entry[1]()
        self.now_ms = max(self.now_ms, to_ms)

    def jump(self, by_ms: int) -> None:
        """Time passes and nothing runs."""
        self.now_ms += by_ms


def started() -> World:
    """A world whose ticker runs."""
    world = World()
    world.ticker.start()
    return world


def test_one_tick_fires_per_interval_without_drift() -> None:
    world = started()
    world.advance(1_000 + 50 * TICK_MS)

    assert world.heard == ["tick"] * 50


def test_ticks_missed_in_a_short_delay_are_delivered_late() -> None:
    world = started()
    world.jump(3 * TICK_MS)
    world.advance(world.now_ms)

    assert world.heard == ["tick"] * 3


def test_missed_ticks_beyond_the_burst_limit_are_dropped() -> None:
    """Otherwise a busy server could use up its whole election timeout at once."""
    world = started()
    world.jump(STALL_MS - 1)
    world.advance(world.now_ms)

    assert world.heard == ["tick"] * BURST_TICKS_MAX


def test_a_stall_is_reported_before_the_next_tick_and_missed_ticks_are_dropped() -> None:
    world = started()
    world.jump(STALL_MS + 1)
    world.advance(world.now_ms)
    assert world.heard == [f"stall {STALL_MS + 1}"]

    world.advance(world.now_ms + TICK_MS)
    assert world.heard == [f"stall {STALL_MS + 1}", "tick"]


def test_a_stall_detected_by_check_is_not_reported_again_by_the_timer() -> None:
    world = started()
    world.jump(5_000)
    world.ticker.check()
    world.advance(world.now_ms)

    assert world.heard == ["stall 5000"]
    assert world.ticker.longest_stall_ms == 5_000


def test_checks_between_ticks_cause_no_stall_report_or_extra_tick() -> None:
    world = started()
    for _ in range(10):
        world.advance(world.now_ms + 7)
        world.ticker.check()

    assert world.heard == ["tick"] * (70 // TICK_MS)


def asleep(stall_ms: int = 10 * STALL_MS) -> World:
    """A world whose ticker has just been asked to sleep for ten ticks at a time."""
    world = World(stall_ms)
    world.sleep_ticks = 10
    world.ticker.start()
    world.advance(world.now_ms + TICK_MS)
    world.heard.clear()
    world.woken_ms.clear()
    return world


def test_a_sleeping_ticker_loses_no_ticks() -> None:
    """The burst limit for late ticks does not apply to a planned sleep."""
    world = asleep()
    world.advance(world.now_ms + 30 * TICK_MS)

    assert (world.heard, len(world.woken_ms)) == (["tick"] * 30, 3)


def test_ticks_slept_through_are_counted_before_input() -> None:
    """If they were counted after the input, a heartbeat that has just arrived would appear old."""
    world = asleep()
    world.advance(world.now_ms + 3 * TICK_MS + 1)
    world.ticker.check()

    assert (world.heard, world.woken_ms) == (["tick"] * 3, [])


def test_rouse_wakes_the_ticker_for_two_ticks_without_shifting_its_phase() -> None:
    world = asleep()
    began_ms = world.now_ms
    world.advance(began_ms + 3 * TICK_MS + 1)
    world.ticker.rouse()
    world.advance(began_ms + 15 * TICK_MS)

    assert world.woken_ms == [began_ms + tick * TICK_MS for tick in (4, 5, 15)]
    assert world.heard == ["tick"] * 15


def test_a_planned_sleep_is_not_reported_as_a_stall_but_a_real_stall_is() -> None:
    """The requested sleep is longer than the stall threshold here."""
    world = asleep(stall_ms=8 * TICK_MS)
    world.advance(world.now_ms + 1_000)
    assert world.ticker.stalls == 0

    world.jump(8 * TICK_MS + 1)
    world.ticker.check()
    assert world.ticker.stalls == 1


def test_a_stopped_ticker_reports_no_ticks_or_stalls() -> None:
    world = started()
    world.ticker.stop()
    world.jump(5_000)
    world.ticker.check()
    world.advance(world.now_ms + 1_000)

    assert not world.heard
