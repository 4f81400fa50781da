"""The simulator's virtual clock and event queue.

Events run in order of time, and events with equal times run in the order in which they were
scheduled. Time advances only between events, so the code under test takes no time. All delays come
from timers and from the models of the network, the disks and paused processes.
"""

from __future__ import annotations

from abc import ABC, abstractmethod
from collections.abc import Callable
from heapq import heappop, heappush
from typing import Final

from tests.system.sim.engine.streams import Streams
from tests.system.sim.engine.trace import Trace

US_PER_MS: Final = 1_000
US_PER_S: Final = 1_000_000
EVENTS_AT_ONE_TIME_MAX: Final = 20_000
"""This many events without the clock advancing are treated as an infinite loop."""


class Killed(BaseException):
    """Raised by a test inside an event to crash the event's process at exactly that point.

    It is not an ``Exception``, so that it passes through the product's handlers to the kernel.
    """

    def __init__(self, point: str, *, power: bool = False) -> None:
        super().__init__(point)
        self.point = point
        self.power = power


class Event:
    """A scheduled action. ``action`` is None once the event has run or been cancelled."""

    __slots__ = ("action", "epoch", "target")

    def __init__(self, action: Callable[[], None], target: Target | None, epoch: int) -> None:
        self.action: Callable[[], None] | None = action
        self.target = target
        self.epoch = epoch

    def cancel(self) -> None:
        self.action = None


class Target(ABC):
    """The state of a process that decides whether its events run, wait or are dropped."""

    def __init__(self, name: str) -> None:
        self.name = name
        self.alive = False
        self.paused = False
        self.epoch = 0
        self.backlog: list[Event] = []
        self.observer: Callable[[], None] | None = None
        """Called after each event of the process, including an event that kills it."""

    @abstractmethod
    def crash(self, *, power: bool = False) -> None:
        """Kill the process. With ``power``, its machine loses power too."""


class Kernel:
    """The clock and the event queue of one simulation. ``now_us`` never decreases."""

    def __init__(self, seed: int, trace: Trace | None = None) -> None:
        self.now_us = 0
        self.events_run = 0
        self.streams = Streams(seed)
        self.trace = trace or Trace()
        self._heap: list[tuple[int, int, Event]] = []
        self._number = 0
        self._at_this_time = 0

    def schedule(
        self, delay_us: int, action: Callable[[], None], target: Target | None = None
    ) -> Event:
        """Schedule ``action`` to run after ``delay_us``, in the process ``target`` if given.

        The event is dropped if the target dies first, even if it has restarted by then.
        """
        assert delay_us >= 0, delay_us
        event = Event(action, target, 0 if target is None else target.epoch)
        self._number += 1
        heappush(self._heap, (self.now_us + delay_us, self._number, event))
        return event

    def insert(self, time_us: int, event: Event) -> None:
        """Queue an existing event, such as one that was deferred while its process was paused."""
        assert time_us >= self.now_us
        self._number += 1
        heappush(self._heap, (time_us, self._number, event))

    def emit(self, actor: str, kind: str, text: str = "") -> None:
        """Add a line to the trace, stamped with the current time."""
        self.trace.emit(self.now_us, actor, kind, text)

    def step(self) -> bool:
        """Run the next event. Return False if there is none."""
        if not self._heap:
            return False
        self._run(heappop(self._heap))
        return True

    def _run(self, due: tuple[int, int, Event]) -> None:
        time_us, _, event = due
        if time_us > self.now_us:
            self.now_us = time_us
            self._at_this_time = 0
        self._at_this_time += 1
        assert self._at_this_time < EVENTS_AT_ONE_TIME_MAX, "events without end at one time"
        action, target = event.action, event.target
        if action is None:
            return
        if target is None:
            event.action = None
            action()
            self.events_run += 1
        elif target.paused:
            target.backlog.append(event)
        elif target.alive and target.epoch == event.epoch:
            event.action = None
            try:
                action()
            except Killed as kill:
                self.emit(target.name, "killed", kill.point)
                target.crash(power=kill.power)
            self.events_run += 1
            if target.observer is not None:
                target.observer()

    def run_until(self, time_us: int) -> None:
        """Run all events up to and including ``time_us``, then advance the clock to that time."""
        heap, run = self._heap, self._run
        while heap and heap[0][0] <= time_us:
            run(heappop(heap))
        self.now_us = max(self.now_us, time_us)

    def run_while(self, condition: Callable[[], bool], deadline_us: int) -> bool:
        """Run events while ``condition`` holds. Return False if it still holds at the deadline."""
        heap, run = self._heap, self._run
        while condition():
            if not heap or heap[0][0] > deadline_us:
                self.now_us = max(self.now_us, deadline_us)
                return False
            run(heappop(heap))
        return True
