"""Shares the event loop between Raft and client work, to limit how long a request delays Raft.

Most work whose size depends on user data runs in *time slices* of a few milliseconds. Long or
deferred work is a *job*: a generator that yields wherever it can be interrupted. Each iteration of
the loop gives one slice to the jobs of each priority. A further slice, the *inline slice*,
is for serving requests as they arrive. Raft is not scheduled here.

In the simulator, the stopwatch that times the slices advances at random, so a slice can end at any
step of a job.
"""

from __future__ import annotations

import logging
from collections import deque
from collections.abc import Callable, Iterator
from enum import IntEnum
from functools import partial
from typing import TYPE_CHECKING, Final

from coord.model.histogram import Histogram
from coord.model.steps import Steps, advance

if TYPE_CHECKING:
    from coord.node.ports import Loop

log = logging.getLogger(__name__)

Job = Iterator[int | None]
"""A job yields None between steps, END_SLICE to end the slice, or milliseconds to sleep."""
Describe = Callable[[], dict[str, object]]
"""Returns the log fields that identify a job, for the warning about a job that runs for
SLOW_SLICE_MS or longer in one slice."""
_Entry = tuple[Job, Describe]


class Priority(IntEnum):
    """The queues of jobs, in the order in which they get their slices."""

    CONTROL = 0
    """Urgent work, such as replies to client pings, TLS handshakes and session expiry. The
    exclusive job of ``run_alone`` runs here too."""
    FOREGROUND = 1
    """Requests that were not served on arrival, for example because the slice had ended. Each job
    gets one step and then moves to BACKGROUND, so that short requests do not wait for long ones."""
    BACKGROUND = 2
    """Other work, such as long requests. The jobs take turns."""
    APPLY = 3
    """Applying the log and sending its watch events. Requests must never starve this work."""


END_SLICE: Final = 0
INLINE_MS: Final = 3
SLICES_MS: Final[tuple[int, ...]] = (2, 3, 1, 3)
"""The length of each priority's slice. Short slices cost a job little on an otherwise idle server,
because the loop's next iteration starts at once and gives the job a new slice."""
SLOW_SLICE_MS: Final = 100
SLOW_LOG_INTERVAL_MS: Final = 1_000
LAG_BOUNDS_S: Final[tuple[float, ...]] = (0.002, 0.005, 0.01, 0.025, 0.05, 0.1, 0.2, 0.4, 0.8, 2.0)
_NO_SLICE: Final = -1
_DONE: Final = -1


class Scheduler:
    """Runs the jobs of one server. ``stopwatch`` returns milliseconds and never goes back."""

    def __init__(self, loop: Loop, stopwatch: Callable[[], int]) -> None:
        self.lag_s = Histogram(LAG_BOUNDS_S)
        """How late the event loop has run its ticks."""
        self.slow_slices = 0
        self._loop = loop
        self._stopwatch = stopwatch
        self._queues: list[deque[_Entry]] = [deque() for _ in SLICES_MS]
        self._deadline_ms = _NO_SLICE
        self._is_exclusive = False
        self._is_turn_due = False
        self._quiet_until_ms = 0

    def has_time(self) -> bool:
        """Whether the current slice has time left and no exclusive job is active. If not, the
        caller should defer or skip its work.

        If neither a slice nor an exclusive job is active, the call starts the inline slice.
        """
        if self._is_exclusive:
            return False
        if self._deadline_ms != _NO_SLICE:
            return self._stopwatch() < self._deadline_ms
        self._deadline_ms = self._stopwatch() + INLINE_MS
        self._request_turn()
        return True

    def add(self, job: Job, describe: Describe, priority: Priority = Priority.BACKGROUND) -> None:
        self._queues[priority].append((job, describe))
        self._request_turn()

    def run(self, job: Steps[None], describe: Describe) -> None:
        """Run a job until the current slice ends, and queue it as BACKGROUND if it is
        unfinished."""
        while self.has_time():
            if not advance(job):
                return
        self.add(job, describe)

    def start(self, job: Job, describe: Describe, priority: Priority) -> None:
        """Run a job now in a new slice, and queue it if it is unfinished. While an exclusive job is
        active, a job that is not CONTROL is only queued."""
        if not self._may_run(priority):
            self.add(job, describe, priority)
            return
        outer_ms, self._deadline_ms = self._deadline_ms, self._stopwatch() + SLICES_MS[priority]
        try:
            self._continue((job, describe), priority)
        finally:
            self._deadline_ms = outer_ms

    def run_alone(self, job: Job, describe: Describe) -> None:
        """Queue an exclusive job. Until it ends, only CONTROL jobs run, and ``has_time`` returns
        False."""
        assert not self._is_exclusive, "apply waits for such a job, and only apply starts one"
        self._is_exclusive = True
        self.add(self._alone(job), describe, Priority.CONTROL)

    def take_over_slice(self) -> None:
        """Start a background slice for the calling asyncio task, which is not itself a job.

        The task must first wait for its turn by queuing a job. That job wakes the task and yields
        END_SLICE.
        """
        self._deadline_ms = self._stopwatch() + SLICES_MS[Priority.BACKGROUND]
        self._request_turn()

    def observe_lag(self, slept: int, late_ms: int) -> None:
        """Record how late a tick ran. ``slept`` is the number of ticks that the server skipped
        while idle. They count as on time, so that idling does not raise the share of late ticks."""
        self.lag_s.counts[0] += slept
        self.lag_s.observe(late_ms / 1_000)

    def waiting(self) -> int:
        return sum(map(len, self._queues))

    def _alone(self, job: Job) -> Job:
        yield from job
        self._is_exclusive = False

    def _may_run(self, priority: Priority) -> bool:
        return not self._is_exclusive or priority is Priority.CONTROL

    def _request_turn(self) -> None:
        if not self._is_turn_due:
            self._is_turn_due = True
            self._loop.call_soon(self._turn)

    def _turn(self) -> None:
        try:
            if any(self._queues):
                for priority in Priority:
                    self._serve(priority)
        finally:
            self._deadline_ms, self._is_turn_due = _NO_SLICE, False
            if any(self._queues):
                self._request_turn()

    def _serve(self, priority: Priority) -> None:
        queue = self._queues[priority]
        if queue:
            self._deadline_ms = self._stopwatch() + SLICES_MS[priority]
        while queue and self._may_run(priority) and self._continue(queue.popleft(), priority):
            pass

    def _continue(self, entry: _Entry, priority: Priority) -> bool:
        """Run a job for at least one step. Returns whether the next job may run in this slice."""
        job, describe = entry
        began_ms = self._stopwatch()
        is_one_step = priority is Priority.FOREGROUND
        while True:
            sleep_ms = next(job, _DONE)
            now_ms = self._stopwatch()
            has_time = now_ms < self._deadline_ms and self._may_run(priority)
            if sleep_ms is not None or is_one_step or not has_time:
                break
        if now_ms - began_ms >= SLOW_SLICE_MS:
            self._report(now_ms, now_ms - began_ms, describe)
        later = Priority.BACKGROUND if is_one_step else priority
        if sleep_ms is None or sleep_ms == END_SLICE:
            self.add(job, describe, later)
        elif sleep_ms != _DONE:
            self._loop.call_later(sleep_ms, partial(self.add, job, describe, later))
        return has_time and sleep_ms != END_SLICE

    def _report(self, now_ms: int, took_ms: int, describe: Describe) -> None:
        self.slow_slices += 1
        if now_ms >= self._quiet_until_ms:
            self._quiet_until_ms = now_ms + SLOW_LOG_INTERVAL_MS
            log.warning("slow time slice", extra={"duration_ms": took_ms, **describe()})


class JobQueue:
    """Runs jobs one after another, as one background job.

    This bounds the memory that the jobs use and their combined share of the time.
    """

    def __init__(self, scheduler: Scheduler) -> None:
        self._scheduler = scheduler
        self._jobs: deque[_Entry] = deque()
        self._describe: Describe = dict

    def add(self, job: Job, describe: Describe) -> None:
        if not self._jobs:
            self._scheduler.add(self._run(), self._describe_last)
        self._jobs.append((job, describe))

    def _describe_last(self) -> dict[str, object]:
        return self._describe()

    def _run(self) -> Job:
        while self._jobs:
            job, self._describe = self._jobs[0]
            yield from job
            yield None
            self._jobs.popleft()


def named(request: str) -> Describe:
    """Return a ``Describe`` that gives only a fixed name, without a client's details."""
    return lambda: {"request": request}


def one_step(call: Callable[[], object]) -> Steps[None]:
    call()
    yield from ()
