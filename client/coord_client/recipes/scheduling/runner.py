"""One host's part in a scheduled job: claim each due run, execute it and record the result.

A host claims a run with one transaction that updates ``history``, if it is unchanged, and creates
``run-TIME``. It starts the run only after that transaction is acknowledged. The hosts compete for
the runs, so there is no leader to replace when one of them leaves.
"""

from __future__ import annotations

import asyncio
import contextlib
import math
import re
from collections.abc import Awaitable, Callable
from dataclasses import asdict, dataclass, replace
from datetime import datetime
from typing import Final, Protocol
from weakref import WeakKeyDictionary

from coord.model.errors import (
    CompareError,
    CoordError,
    ListingExpiredError,
    MisuseError,
    NodeExistsError,
    NoNodeError,
    QuotaExceededError,
    ResultUnknownError,
)
from coord.model.events import ChangeKind
from coord_client._api.client import Client
from coord_client._holds.work import POLL_S, Drain, Work, finish, wait_despite_cancellation
from coord_client._network.retry import TEMPORARY_ERRORS
from coord_client._session.session import ConnectionState
from coord_client._session.values import Created
from coord_client.recipes.directory import Directory
from coord_client.recipes.hold import Hold
from coord_client.recipes.scheduling import store
from coord_client.recipes.scheduling.backoff import Backoff, window_s
from coord_client.recipes.scheduling.clock import CheckedClock
from coord_client.recipes.scheduling.history import History, RunRecord
from coord_client.recipes.scheduling.schedule import INTERVAL_MAX_S, Schedule
from coord_client.recipes.supervision import drain

AHEAD_S: Final = 60.0
"""A history that reaches this far into the future indicates a wrong clock."""
SLEEP_MAX_S: Final = 30.0
"""The longest single sleep, because timers do not follow changes of the wall clock."""
RETRY_S: Final = 1.0
_REQUEST_POLL_S: Final = 0.5
"""How often a host checks a pending ``run_now`` request that it cannot take yet."""
_REQUEST_WINDOW_S: Final = 3.0
"""A host whose last run failed waits for a fraction of this time before it takes a request. Even
the shortest wait, a third, must exceed _REQUEST_POLL_S, so that healthy hosts go first."""
_TICK_S: Final = 0.001
"""The resolution of the client's clock. A shorter wait could end with no time having passed."""
_RETRIED: Final = (
    *TEMPORARY_ERRORS,
    ListingExpiredError,
    NodeExistsError,
    QuotaExceededError,
    ResultUnknownError,
)
"""The errors that a runner outlasts. A claim gets NodeExistsError if the history was reset while
that run is active, and a quota frees up when other znodes below it are deleted."""

_paths: Final[WeakKeyDictionary[Client, set[str]]] = WeakKeyDictionary()
_claims: Final[WeakKeyDictionary[Client, set[str]]] = WeakKeyDictionary()
"""The paths of each client's unreleased ScheduledRun holds. A runner can stop while its
result is still being saved, and the next runner must not delete that run's znode."""
_abandoned: Final[set[asyncio.Future[RunRecord]]] = set()
"""Keeps the tasks of abandoned runs alive, because the event loop refers to them weakly."""


class ScheduledRun(Hold):
    """A hold on one run of a scheduled job. Its ``token`` is greater than that of earlier runs,
    unless a restore lowers the cluster's revision."""

    def __init__(self, client: Client, record: Created, due: datetime) -> None:
        super().__init__(client, record, record.path)
        self.due: Final = due
        """When the run was due, as a ``datetime`` in the schedule's time zone."""
        self.defer_release()


class Events(Protocol):
    """Where a runner reports what it does."""

    def __call__(self, name: str, message: str, /, **fields: object) -> None:
        """Report progress."""

    def warning(self, name: str, message: str, /, **fields: object) -> None:
        """Report a problem that the runner survives."""


@dataclass(frozen=True, slots=True, kw_only=True)
class JobSettings:
    """What to run, and when."""

    execute: Callable[[RunRecord, ScheduledRun], Awaitable[RunRecord]]
    """Runs the work and returns its entry. If cancelled, it must stop the work and wait for it."""
    schedule: Schedule
    identity: str
    allow_overlap: bool
    max_delay_s: float
    max_runtime_s: float | None
    keep: int
    drain_s: float
    """How long a stopping runner lets active runs continue before cancelling them."""
    stop_detail: str
    """The ``detail`` recorded for a run that a stopping runner cancels."""
    grace_s: float = 0.0
    """Extra time for timed-out work to stop, such as the delay between SIGTERM and SIGKILL."""


class Runner:
    """Claims and executes one job's runs on this host. It cannot be restarted.

    The runner registers with its client, so that closing the client waits for a claim in flight.
    Once a claim commits, no other host can start that run, unless the history is rewound or
    deleted.
    """

    def __init__(
        self,
        directory: Directory,
        settings: JobSettings,
        report: Events,
        clock: Callable[[], float],
    ) -> None:
        self._client = directory.client
        self._settings = settings
        self.schedule = settings.schedule
        self._report = report
        self._clock = CheckedClock(directory, clock)
        self._directory = directory
        self._record = self._directory / "history"
        self._claims = _claims.setdefault(self._client, set())
        self._backoff = Backoff()
        self._began = self._clock.monotonic()
        self._last_claimed = 0
        """The due time of the latest claim seen by ``_watch``. It survives a history reset."""
        self.has_joined = False
        self._requested_at = math.inf
        """When this host became able to take the pending ``run_now`` request, or infinity."""
        self._waits_until = 0.0
        self._jobs: dict[asyncio.Task[None], ScheduledRun] = {}
        self._around: set[Work] = set()
        self._wanted = settings
        self._woken = asyncio.Event()
        self._stopped = asyncio.Event()
        """Makes :meth:`run` stop the active runs after ``drain_s`` and return."""
        self._claiming = asyncio.Lock()
        self._executing: dict[int, float] = {}
        """Maps the due time of each run executing here to the delay of its start, in seconds."""
        self.problem: CoordError | None = None
        self.due = math.inf
        self.last: RunRecord | None = None

    @property
    def active(self) -> int:
        """How many runs this host is executing, without those that it has abandoned."""
        return len(self._executing)

    def reload(self, new: JobSettings) -> None:
        """Switch to new settings for later runs."""
        self._wanted = new
        self._woken.set()

    def _adopt(self) -> None:
        """Apply reloaded settings. Called between steps, so that each step sees one schedule."""
        self._woken.clear()
        self._settings = self._wanted
        if self.schedule != self._settings.schedule:
            self.schedule, self.has_joined = self._settings.schedule, False
            self._began = self._clock.monotonic()

    async def run(self) -> None:
        """Run until cancelled or stopped. Raises errors that rule out scheduling, such as
        NoAuthError."""
        paths, path = _paths.setdefault(self._client, set()), self._directory.path
        if path in paths:  # Two runners would delete each other's claims.
            raise MisuseError(f"this client already runs a schedule at {path}")
        self._around = (table := self._client.work).around_caller()
        with table.supervising(Work(), self._stopped.set), contextlib.ExitStack() as stack:
            paths.add(path)
            stack.callback(paths.remove, path)
            watching = self._client.spawn(self._watch(), "coord-schedule-watch")
            following = self._client.spawn(self._follow(), "coord-schedule")
            following.add_done_callback(lambda _: self._stopped.set())
            try:
                await self._stopped.wait()
            finally:
                watching.cancel()
                await finish(asyncio.create_task(self._wind_down(following)))
        if self._client.failure is not None:
            raise self._client.failure
        if not following.cancelled():
            following.result()

    async def _wind_down(self, following: asyncio.Task[None]) -> None:
        try:
            with contextlib.suppress(TimeoutError):  # Stop between two claims, if possible.
                async with asyncio.timeout(self._client.cleanup_wait_s), self._claiming:
                    following.cancel()
        finally:
            following.cancel()
            await drain(self._jobs, self._settings.drain_s, lambda task, _: task.cancel())
        await wait_despite_cancellation(following.done)

    async def _watch(self) -> None:
        """Wake the runner when a run is requested or the history is deleted. A deletion must be
        noticed promptly, because runs due before the history is recreated may never start."""
        request = self._directory / store.REQUEST
        while self._client.state is not ConnectionState.CLOSED:
            # Ignore errors: scheduling works without this watch, and _step's errors are reported.
            with contextlib.suppress(CoordError):
                async with self._client.watch(self._directory.path, recursive=True) as batches:
                    self._woken.set()
                    async for batch in batches:
                        for it in batch.changes:
                            name = re.search(r"/run-([0-9]+)$", it.path)
                            if name and it.kind is ChangeKind.CREATED:
                                self._last_claimed = int(name[1])
                        if batch.listing is not None or any(
                            it.path == request
                            or (it.path == self._record and it.kind is ChangeKind.DELETED)
                            for it in batch.changes
                        ):
                            self._woken.set()
            await asyncio.sleep(SLEEP_MAX_S)

    async def _follow(self) -> None:
        while True:
            self._adopt()
            try:
                wait_s, self.problem = await self._directory.run(self._step), None
            except CompareError:
                wait_s = 0
            except CoordError as error:
                if self._client.state is ConnectionState.CLOSED:
                    return
                if not isinstance(error, _RETRIED):
                    raise
                if type(self.problem) is not type(error):
                    text = f"cannot schedule {self._directory.path}: {error}; retrying"
                    self._report.warning("unavailable", text)
                wait_s, self.problem = RETRY_S, error
            with contextlib.suppress(TimeoutError):
                async with asyncio.timeout(min(max(wait_s, _TICK_S), SLEEP_MAX_S)):
                    await self._woken.wait()
            for job in [job for job in self._jobs if job.done()]:
                del self._jobs[job]
                job.result()

    async def _step(self) -> float:
        stored = await store.read_state(self._client, self._directory.path)
        # ``_rewind`` may drop entries that are far in the future, and some may be archived.
        if stored.history.settled >= self._clock.local() + AHEAD_S:
            stored = await store.read_state(self._client, self._directory.path, with_archive=True)
        if await self._remove_abandoned(stored.active):
            return 0
        self._backoff.observe(stored.history)
        now, settled = self._clock.local(), stored.history.settled
        self.due = self._next(settled)
        request_wait_s = self._request_wait_s(stored)
        takes_request = request_wait_s <= 0
        is_early = settled - AHEAD_S < now < self.due + self._lag_s(stored)
        if not (self.has_joined and is_early) or takes_request:
            await self._client.copies.wait_current()
            now = await self._account(stored, takes_request=takes_request)
        wait_s = self.due + self._lag_s(stored) - now
        if request_wait_s > 0:
            # Wake as soon as the backoff ends. Otherwise a host with a longer one could go first.
            wait_s = min(wait_s, request_wait_s)
        return min(wait_s, _REQUEST_POLL_S) if stored.is_requested else wait_s

    def _is_blocked(self, stored: store.JobState) -> bool:
        return (bool(stored.active) and not self._settings.allow_overlap) or self._is_stuck(stored)

    def _is_stuck(self, stored: store.JobState) -> bool:
        """Whether this host cannot start a run that another host could.

        Without ``allow_overlap``, that is the case during a pause after hung runs, and while this
        host still executes a run whose znode is gone, as after a session expiry.
        """
        is_stopping = bool(self._executing.keys() - stored.active)
        is_paused = self._backoff.is_paused(self._clock.monotonic())
        return (is_stopping or is_paused) and not self._settings.allow_overlap

    def _interval_s(self) -> float:
        following = self._next(self.due) if self.due < math.inf else math.inf
        return following - self.due if following < math.inf else INTERVAL_MAX_S

    def _lag_s(self, stored: store.JobState) -> float:
        """How long this host waits after the next due time before it handles that run."""
        max_delay_s = self._settings.max_delay_s
        window = window_s(self._interval_s(), max_delay_s)
        share = 1 if self._is_stuck(stored) else self._backoff.share
        # Add ``ahead_s``, so that a fast clock does not let a failing host claim first.
        lag_s = min(share * window + self._clock.ahead_s, max_delay_s / 2) if share else 0
        # If the active run began late, delay the next run too. The next run would be skipped if
        # the active one had not ended yet.
        late_s = 0 if self._settings.allow_overlap else max(self._executing.values(), default=0)
        return max(lag_s, min(late_s, window))

    def _request_wait_s(self, stored: store.JobState) -> float:
        """Seconds until this host takes the ``run_now`` request. Infinite if it cannot take one."""
        if not stored.is_requested or self._is_blocked(stored):
            self._requested_at = math.inf
            return math.inf
        now_s = self._clock.monotonic()
        self._requested_at = min(self._requested_at, now_s)
        return self._requested_at + self._backoff.share * _REQUEST_WINDOW_S - now_s

    async def _account(self, stored: store.JobState, *, takes_request: bool) -> float:
        """Record the due runs, and claim the last of them or a requested run if it can start.
        Returns the current wall time."""
        now, settings = await self._checked_time(), self._settings
        checked_at = self._clock.monotonic()
        if self.has_joined and not stored.history.schedule:
            # The history was deleted. Do not repeat the runs that were due before now.
            self._began = checked_at
        since = now - (checked_at - self._began)
        # Do not repeat a run that a host with a slightly faster clock has already claimed.
        if self._last_claimed < now + AHEAD_S:
            since = max(since, self._last_claimed)
        history = self._rewind(stored.history.adopt(self.schedule, since), now)
        self.due = self._next(history.settled)
        lag_s = 0 if takes_request else self._lag_s(stored)
        max_delay_s, is_blocked = settings.max_delay_s - lag_s, self._is_blocked(stored)
        runs = history.plan(self.schedule, now - lag_s, max_delay_s, is_blocked=is_blocked)
        is_paused = not stored.active and self._backoff.is_paused(checked_at)
        if is_paused and runs and runs[-1].status == "skipped":
            runs[-1] = replace(runs[-1], detail=f"{settings.identity} paused after its runs hung")
        is_due = bool(runs) and runs[-1].status == "running"
        # A run's id is its time in whole seconds, so a manual run needs an unused second.
        if takes_request and not (is_due or is_blocked) and int(now) > history.last:
            runs.append(RunRecord(int(now), "running", is_manual=True))
        if runs and runs[-1].status == "running":
            claim = runs[-1] = replace(runs[-1], host=settings.identity, started=round(now, 3))
            history = history.add(runs, settings.keep)
            due_at = checked_at - (0 if claim.is_manual else now - claim.scheduled)
            await self._claim(stored, history, claim, due_at)
        elif (history := history.add(runs, settings.keep)) != stored.history:
            await store.write_history(self._directory, stored, history)
        self._announce(stored.history, history, runs)
        self.due = self._next(history.settled)
        return now + self._clock.monotonic() - checked_at

    async def _claim(
        self, stored: store.JobState, history: History, claim: RunRecord, due_at: float
    ) -> None:
        name = f"run-{claim.scheduled}"
        write = await store.claim_operations(self._directory, stored, history)
        async with self._claiming, self._directory.ephemeral(name, before=write) as created:
            due = datetime.fromtimestamp(claim.scheduled, self.schedule.zone)
            hold = ScheduledRun(self._client, created, due)
            hold.work.drain = Drain({it for it in self._around if it.is_lost or not it.is_left})
            self._claims.add(hold.path)
            job = self._job(self._settings, claim, hold, due_at)
            self._jobs[asyncio.create_task(job, name=f"coord-{name}")] = hold

    def _rewind(self, history: History, now: float) -> History:
        """Try to drop entries that lie far in the future, unless this host's clock is skewed. Such
        entries are written when both a host's clock and the Raft leader's clock jump ahead."""
        if self._clock.is_skewed or history.settled < now + AHEAD_S:
            return history
        rewound, path = history.rewind(self.schedule, now), self._directory.path
        text = f"the history of {path} reaches {self.schedule.show(history.settled)}"
        if rewound.settled <= now:
            self._report.warning("clock_jump", f"{text}, because a clock was ahead; resuming now")
        elif self._waits_until != rewound.settled:
            self._waits_until = rewound.settled
            advice = f"if the clock is right, delete {self._record} to resume earlier"
            self._report.warning("clock_jump", f"{text}, and no run starts before that; {advice}")
        return rewound

    async def _remove_abandoned(self, active: frozenset[int]) -> bool:
        """Delete a leftover run znode of this session, e.g. from a claim with an unknown outcome.
        Return whether there was one. Without ``allow_overlap``, it would block later runs."""
        for path in sorted({self._directory / f"run-{due}" for due in active} - self._claims):
            stat = await self._client.exists(path)
            if stat is not None and stat.ephemeral_owner == self._client.session_id:
                with contextlib.suppress(NoNodeError):
                    await self._client.delete(path)
                return True
        return False

    def _next(self, after: float) -> float:
        return next(self.schedule.after(after), math.inf)

    async def _checked_time(self) -> float:
        was_skewed, now = self._clock.is_skewed, await self._clock.now()
        if self._clock.is_skewed and not was_skewed:
            skew_s = self._clock.skew_s
            side = "ahead of" if skew_s > 0 else "behind"
            text = f"this host's clock is {abs(skew_s):.0f} s {side} the cluster's; check NTP"
            self._report.warning("clock_skew", text, skew_s=round(skew_s, 3))
        return now

    def _announce(self, stored: History, history: History, runs: list[RunRecord]) -> None:
        path, show = self._directory.path, self.schedule.show
        if stored.schedule and not stored.uses(self.schedule):
            text = (
                f"the schedule of {path} changed from {stored.schedule!r} ({stored.timezone});"
                " use the same schedule on every host"
            )
            self._report.warning("schedule_changed", text, previous=stored.schedule)
        for run in runs:
            if run.status != "running":
                self._report_run(run)
        if not self.has_joined:
            self.has_joined, due = True, self._next(history.settled)
            self._report("scheduled", f"next run of {path}: {show(due)}", path=path, next=due)

    async def _job(
        self, settings: JobSettings, claim: RunRecord, hold: ScheduledRun, due_at: float
    ) -> None:
        """Execute the run, try to record the result, and only then release the claim."""
        began, run = self._clock.monotonic(), RunRecord(claim.scheduled, "missed")
        start_by = due_at + settings.max_delay_s
        try:
            with self._client.work.supervising(hold.work, self._stopped.set):
                # Limit the wait for the client's caches, because the claim blocks other hosts.
                with contextlib.suppress(TimeoutError):
                    async with asyncio.timeout(start_by - began + _TICK_S):
                        await self._client.copies.wait_current()
                if self._clock.monotonic() <= start_by and hold.is_held:
                    self._report_run(claim)
                    run = replace(claim, status="stopped", detail=settings.stop_detail)
                    self._executing[claim.scheduled] = began - due_at
                    run = await self._execute(settings, claim, hold)
        finally:
            self._executing.pop(claim.scheduled, None)
            if run.detail == settings.stop_detail and (it := hold.work.drain) and it.is_outlived:
                run = replace(run, detail="a hold around the scheduler ended")
            if run.started is not None:
                run = replace(run, duration_s=round(self._clock.monotonic() - began, 3))
            self._report_run(run)
            self._backoff.note_result(run)
            self.last = run
            # The client owns this task, so that saving continues if the runner stops in an outage.
            with contextlib.suppress(CoordError):
                saving = self._client.spawn(self._save(run, hold), "coord-cron-result")
                wait = asyncio.wait([saving], timeout=self._client.cleanup_wait_s)
                await finish(asyncio.create_task(wait))

    async def _execute(
        self, settings: JobSettings, claim: RunRecord, hold: ScheduledRun
    ) -> RunRecord:
        """Run the work and wait for it, even if cancelled, unless it hangs past
        ``max_runtime_s``."""
        loop = asyncio.get_running_loop()
        work = asyncio.ensure_future(settings.execute(claim, hold))
        over: asyncio.Future[None] = loop.create_future()
        # How long timed-out work may take to stop before it counts as hung. The minimum of POLL_S
        # leaves time for work that stops at once.
        patience_s = settings.grace_s + max(self._client.work.stop_timeout_s, POLL_S)
        is_timed_out = False

        def end_wait(_: object = None) -> None:
            if not over.done():
                over.set_result(None)

        def may_abandon() -> bool:
            # In a shutdown, keep the run's hold until the work ends or the process is killed.
            table = self._client.work
            return is_timed_out and not (table.is_stopping or table.has_signal())

        def abandon() -> None:
            if may_abandon():
                end_wait()

        def time_out() -> None:
            nonlocal is_timed_out
            is_timed_out = work.cancel()
            if patience_s < math.inf:
                timers.append(loop.call_later(patience_s, abandon))

        hold.work.has_own_warning = may_abandon
        work.add_done_callback(end_wait)
        work.add_done_callback(lambda _: _after_calls(hold.work, self._backoff.note_ended))
        timers: list[asyncio.TimerHandle] = []
        if settings.max_runtime_s is not None:
            timers.append(loop.call_later(settings.max_runtime_s, time_out))
        try:
            await finish(over, on_cancel=work.cancel)
        finally:
            for timer in timers:
                timer.cancel()
            if is_hung := not work.done() or (hold.work.has_own_calls and may_abandon()):
                self._abandon(work, claim, patience_s, hold.work.describe())
        if is_hung:
            detail = "it did not stop, and may still be running"
            return replace(claim, status="timed_out", detail=detail)
        return replace(claim, status="timed_out") if work.cancelled() else work.result()

    def _abandon(
        self, work: asyncio.Future[RunRecord], claim: RunRecord, after_s: float, what: str
    ) -> None:
        self._backoff.note_hung(self._clock.monotonic())
        _abandoned.add(work)
        work.add_done_callback(_abandoned.remove)
        path = self._directory.path
        text = (
            f"run of {path} due {self.schedule.show(claim.scheduled)} has not stopped {after_s:g} s"
            f" after its time limit ({what}); later runs may overlap it, and its guarded writes"
            " will fail"
        )
        self._report.warning("run_abandoned", text, path=path, scheduled=claim.scheduled)

    async def _save(self, result: RunRecord, hold: Hold) -> None:
        try:
            while True:
                try:
                    await store.record_result(self._directory, result)
                    break
                except CoordError as error:
                    if isinstance(error, NoNodeError) or not isinstance(error, _RETRIED):
                        self._report.warning("not_recorded", f"cannot record the result: {error}")
                        break
                    await asyncio.sleep(RETRY_S)
            await hold.release(math.inf)
        finally:
            # Abandoned work delays the release of the znode, so keep its path until then.
            hold.work.after(lambda: self._claims.discard(hold.path))
            self._woken.set()  # The result can change the delay before the next claim.

    def _report_run(self, run: RunRecord) -> None:
        path, is_good = self._directory.path, run.status in {"running", "succeeded"}
        status = "started" if run.status == "running" else run.status
        text = f"run of {path} due {self.schedule.show(run.scheduled)} {status.replace('_', ' ')}"
        if details := run.describe(self.schedule):
            text += f": {details}"
        report = self._report if is_good else self._report.warning
        report(f"run_{status}", text, path=path, **asdict(run))


def _after_calls(work: Work, callback: Callable[[], None]) -> None:
    """Call ``callback``, on any thread, once the executor calls of ``work`` have returned."""
    if running := [call.execution for call in work.calls.copy() if not call.execution.done()]:
        running[0].add_done_callback(lambda _: _after_calls(work, callback))
    else:
        callback()
