"""Shares the event loop between Raft and all work whose size depends on user data.

Raft, apply and session expiry are not scheduled here: they run in every iteration of the loop.
Everything else draws on a budget that is renewed once per iteration. Work that finds the budget
spent, or that is known to be long, becomes a job, and jobs take turns one slice at a time.

Work is counted in units of about a microsecond, estimated from items and bytes. Counting instead
of timing keeps the simulator deterministic and lets tests assert the size of a slice.
"""

from __future__ import annotations

import logging
from collections import deque
from collections.abc import Callable
from typing import TYPE_CHECKING, Final

from coord.model.histogram import Histogram
from coord.model.limits import TICK_MS
from coord.node.commit_priority import RETRY_MS, CommitPriority

if TYPE_CHECKING:
    from coord.node.ports import Clock, Scheduler

log = logging.getLogger(__name__)

INLINE_WORK: Final = 12_000
"""Budget for the work that is done on arrival, in one iteration."""
RENEWAL_WORK: Final = INLINE_WORK // 2
"""Below this, the budget is renewed in the next iteration instead of at the next tick."""
CROWD_RESERVE_WORK: Final = 11_000
"""The part of ``INLINE_WORK`` that a crowd may not use."""
TURN_WORK: Final = 4_000
"""Budget for each queue, in one iteration. The crowd and the long jobs share one."""
FIRST_SLICE_WORK: Final = 200
"""Budget for the first slice of deferred work: enough for a few small requests."""
ARRIVAL_WORK: Final = 40
"""What a crowd's request costs before it is served. The loop reads every ready socket, so this is
taken from the next turn: the longer an iteration, the more requests the next one has to read."""
CROWD_WRITE_WORK: Final = 150
"""Applying and answering a write. Single ones pass the write window, so they are paced here."""
CROWD_WRITES_PER_MS: Final = 2
"""While earlier writes have a backlog."""
HEARTBEATS_AT_ONCE: Final = 256
"""Reads as short as a heartbeat that pass a spent budget in one iteration. More are a crowd."""
JOB_WORK: Final = 20
"""The cost of running a job at all."""
TURN_MS: Final = 5
"""A turn also ends after this long, in case the estimates are too low for this machine."""
REST_MS: Final = 15
"""After a slice this long, long jobs rest for as long. A write needs several iterations of the
loop, and would otherwise wait for such a slice in each."""
REPORT_WORK: Final = TURN_WORK
REPORT_INTERVAL: Final = 3
"""A report also waits if it comes within this many times the duration of the one before."""
SLOW_SLICE_MS: Final = 100
SLOW_LOG_INTERVAL_MS: Final = 1_000
LAG_BOUNDS_S: Final[tuple[float, ...]] = (0.002, 0.005, 0.01, 0.025, 0.05, 0.1, 0.2, 0.4, 0.8, 2.0)

Job = Callable[[], bool]
"""Runs one slice, and returns True if that was the last."""
Describe = Callable[[], dict[str, object]]
"""Returns the log fields that name a job's request. Called only after a slow slice."""


class TimeSlices:
    """The budget and the jobs of one server.

    Deferred work first gets a short slice ahead of the long jobs, as in the FQ-CoDel packet
    scheduler. A session that asks for little therefore never waits for those that ask for much.

    Connections that have just opened, or were notified with many others, form a crowd: thousands of
    them send small requests at once. They have a queue of their own, so others do not wait for it.
    """

    def __init__(self, scheduler: Scheduler, clock: Clock) -> None:
        self.left = INLINE_WORK
        """The remaining budget. Start no work that can wait unless it is positive."""
        self.lag_s = Histogram(LAG_BOUNDS_S)
        """How late the event loop has run its ticks."""
        self.slow_slices = 0
        self.scheduler = scheduler
        self.before_turn: Callable[[], None] = lambda: None
        """Lets Raft send first, so that its peers and its disk work during the turn."""
        self.priority = CommitPriority(clock, lambda _count_max: [])
        self._clock = clock
        self._new: deque[tuple[Job, Describe]] = deque()
        self._crowd: deque[tuple[Job, Describe]] = deque()
        self._long: deque[tuple[Job, Describe]] = deque()
        self._exclusive: tuple[Job, Describe] | None = None
        self._is_turn_due = False
        self._is_in_turn = False
        self._is_resting = False
        self._is_crowd_resting = False
        self._backlog_writes = 0
        self._heartbeats = 0
        self._arrivals = 0
        """The jobs that have joined the crowd since the last turn."""
        self._reports: deque[tuple[Job, Describe]] = deque()
        self._describe_report: Describe = dict
        self._next_report_ms = 0
        self._ticked_ms = -1
        self._quiet_until_ms = 0

    def charge(self, work: int) -> None:
        """Count work that was done."""
        self.left -= work
        if self.left < RENEWAL_WORK and not self._is_turn_due:
            self._request_turn()

    def charge_crowd_write(self, is_backlogged: bool) -> None:
        """Count a crowd's write. ``is_backlogged``: many earlier writes are still unanswered."""
        self.charge(CROWD_WRITE_WORK)
        self._backlog_writes += is_backlogged and self._is_in_turn

    def add(self, job: Job, describe: Describe) -> None:
        """Queue a long job."""
        self._long.append((job, describe))
        self._request_turn()

    def defer(self, job: Job, describe: Describe, is_crowd: bool = False) -> None:
        """Queue work that found the budget spent. What a job leaves over counts as long."""
        first = self._crowd if is_crowd else self._new
        self._arrivals += is_crowd and not self._is_in_turn
        (self._long if self._is_in_turn else first).append((job, describe))
        self._request_turn()

    def run_report(self, job: Job, describe: Describe) -> None:
        """Run a monitoring request, whose slices pass over all connections or sessions.

        A single one begins at once, so that a busy server can be observed. Others wait in line,
        and together they count as one long job.
        """
        is_first = not self._reports
        self._reports.append((job, describe))
        if not is_first:
            return
        began_ms, is_done = self._clock.monotonic_ms(), False
        if began_ms >= self._next_report_ms:
            is_done = self._continue_reports()
            self.report(self._clock.monotonic_ms() - began_ms, describe)
        if not is_done:
            self.add(self._continue_reports, self._describe_last_report)

    def _describe_last_report(self) -> dict[str, object]:
        return self._describe_report()

    def _continue_reports(self) -> bool:
        job, self._describe_report = entry = self._reports.popleft()
        began_ms = self._clock.monotonic_ms()
        if not job():
            self._reports.appendleft(entry)
        took_ms = self._clock.monotonic_ms() - began_ms
        self._next_report_ms = began_ms + REPORT_INTERVAL * took_ms
        self.charge(REPORT_WORK)
        return not self._reports

    def run_alone(self, job: Job, describe: Describe) -> None:
        """Queue a job that has the whole budget until it ends: no other job or read runs."""
        assert self._exclusive is None
        assert not self._is_in_turn
        self._exclusive = (job, describe)
        self.left = 0
        self._request_turn()

    @property
    def crowd(self) -> int:
        """How many jobs wait in the crowd's queue."""
        return len(self._crowd)

    @property
    def is_exclusive(self) -> bool:
        """Whether a job is running alone."""
        return self._exclusive is not None

    @property
    def takes_writes(self) -> bool:
        """Whether a little input may be decoded although a job is running alone. Writes are then
        proposed, and other requests find the budget spent."""
        return self._exclusive is not None and self.left > -TURN_WORK

    def takes_heartbeat(self) -> bool:
        """Count a very short read that has found the budget spent. Returns whether it may pass."""
        self._heartbeats += 1
        return self._heartbeats <= HEARTBEATS_AT_ONCE

    def tick(self, now_ms: int) -> None:
        """Measure the loop's lag. Called on every tick."""
        if 0 <= self._ticked_ms < now_ms:
            self.lag_s.observe(max(0, now_ms - self._ticked_ms - TICK_MS) / 1_000)
        self._ticked_ms, self._heartbeats = now_ms, 0
        if not self._is_turn_due:
            self.left = INLINE_WORK

    def report(self, took_ms: int, describe: Describe) -> None:
        """Count and log a slice that was slow."""
        if took_ms < SLOW_SLICE_MS:
            return
        self.slow_slices += 1
        now_ms = self._clock.monotonic_ms()
        if now_ms >= self._quiet_until_ms:
            self._quiet_until_ms = now_ms + SLOW_LOG_INTERVAL_MS
            log.warning("slow time slice", extra={"duration_ms": took_ms, **describe()})

    def _request_turn(self) -> None:
        if not self._is_turn_due:
            self._is_turn_due = True
            self.scheduler.call_soon(self._turn)

    def _turn(self) -> None:
        self._heartbeats = 0
        self.before_turn()
        if self._exclusive is not None:
            job, describe = self._exclusive
            began_ms, self.left = self._clock.monotonic_ms(), 0
            is_done = job()
            self.left = 0
            self.report(self._clock.monotonic_ms() - began_ms, describe)
            if not is_done:
                self.scheduler.call_soon(self._turn)
                return
            self._exclusive = None
        self._is_in_turn = True
        self._serve(self._new, FIRST_SLICE_WORK, TURN_WORK)
        work = max(FIRST_SLICE_WORK, TURN_WORK - ARRIVAL_WORK * self._arrivals)
        room, self._arrivals = work // 2 if self._crowd and self._long else work, 0
        if self._crowd and not self._is_crowd_resting:
            self._serve_crowd(room)
        if self._long and not self._is_resting:
            self._serve_long(work, room)
        self._is_in_turn = self._is_turn_due = False
        self.left = INLINE_WORK
        has_crowd = bool(self._crowd) and not self._is_crowd_resting
        if self._new or has_crowd or (self._long and not self._is_resting):
            self._request_turn()

    def _serve_crowd(self, room: int) -> None:
        self._backlog_writes = 0
        self._serve(self._crowd, FIRST_SLICE_WORK, room)
        if self._crowd and self._backlog_writes >= CROWD_WRITES_PER_MS:
            self._is_crowd_resting = True
            rest_ms = self._backlog_writes // CROWD_WRITES_PER_MS
            self.scheduler.call_later(rest_ms, self._end_crowd_rest)

    def _end_crowd_rest(self) -> None:
        self._is_crowd_resting = False
        self._request_turn()

    def _serve_long(self, slice_work: int, room: int) -> None:
        if self.priority.must_wait():
            self._rest(RETRY_MS)
            return
        took_ms = self._serve(self._long, slice_work, room)
        self.priority.has_run(took_ms)
        if took_ms >= REST_MS and self._long:
            self._rest(REST_MS)

    def _rest(self, rest_ms: int) -> None:
        self._is_resting = True
        self.scheduler.call_later(rest_ms, self._end_rest)

    def _end_rest(self) -> None:
        self._is_resting = False
        self._request_turn()

    def _serve(self, jobs: deque[tuple[Job, Describe]], slice_work: int, room: int) -> int:
        """Give jobs one slice each until ``room`` is spent. Returns the milliseconds."""
        if not jobs:
            return 0
        began_ms = now_ms = self._clock.monotonic_ms()
        for _ in range(len(jobs)):
            job, describe = entry = jobs.popleft()
            self.left = slice_work
            if not job():
                self._long.append(entry)
                self.left = min(self.left, 0)  # An unfinished job has used its whole slice.
            room -= JOB_WORK + slice_work - self.left
            before_ms, now_ms = now_ms, self._clock.monotonic_ms()
            self.report(now_ms - before_ms, describe)
            if room <= 0 or now_ms - began_ms >= TURN_MS:
                break
        return now_ms - began_ms
