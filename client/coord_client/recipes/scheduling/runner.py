"""One host's part in a scheduled job: claim each due run, execute it and record the result.

Below the job's path are ``history``, ``clock`` and an ephemeral ``run-TIME`` for each active run.
A host claims a run with one transaction that updates ``history``, if it is unchanged, and creates
``run-TIME``. It starts the run only after that transaction is acknowledged. Every host tries for
every run, so there is no leader to replace when one of them leaves.
"""

from __future__ import annotations

import asyncio
import contextlib
import math
import re
from collections.abc import Awaitable, Callable, Iterable, Iterator
from dataclasses import asdict, dataclass, replace
from datetime import datetime
from typing import Final, Protocol
from weakref import WeakKeyDictionary

from coord.model.acl import Acl
from coord.model.errors import (
    CompareError,
    ConfigError,
    CoordError,
    MisuseError,
    NoAuthError,
    NoNodeError,
    TransactionError,
)
from coord.model.paths import join
from coord.model.recipe_steps import cause_of
from coord.model.recipes import ForeignPathError
from coord.model.requests import Compare, Set
from coord_client.client import Client
from coord_client.recipes.directory import Directory
from coord_client.recipes.hold import Hold, release_on_exit
from coord_client.recipes.scheduling.history import History, RunRecord
from coord_client.recipes.scheduling.schedule import Schedule
from coord_client.session import ConnectionState
from coord_client.values import Created
from coord_client.work import Work, finish, wait_despite_cancellation

SKEW_S: Final = 5.0
"""How far a host's clock may be ahead of the cluster's before the host waits for the cluster."""
AHEAD_S: Final = 60.0
"""A history that reaches this far into the future was written with a wrong clock."""
SLEEP_MAX_S: Final = 30.0
"""Timers do not follow changes of the wall clock, so long waits are split."""
RETRY_S: Final = 1.0
_TICK_S: Final = 0.001
"""The resolution of the client's clock. A shorter wait could end with no time having passed."""

_paths: Final[WeakKeyDictionary[Client, set[str]]] = WeakKeyDictionary()
"""The jobs in which each client takes part."""


class ScheduledRun(Hold):
    """A hold on one run of a scheduled job. Its ``token`` is greater than that of earlier runs."""

    def __init__(self, client: Client, record: Created, due: datetime) -> None:
        super().__init__(client, record, record.path)
        self.due: Final = due
        """When the run was due, as a ``datetime`` in the schedule's time zone."""
        self.defer_release()


class Events(Protocol):
    """Where a runner reports what it does."""

    def __call__(self, name: str, message: str, /, **fields: object) -> None:
        """Report normal progress."""

    def warning(self, name: str, message: str, /, **fields: object) -> None:
        """Report a problem that the runner survives."""


@dataclass(frozen=True, slots=True, kw_only=True)
class JobSettings:
    """What to run, and when."""

    execute: Callable[[RunRecord, ScheduledRun], Awaitable[RunRecord]]
    """Returns the entry with its result. If cancelled, it must stop the work and wait for it."""
    schedule: Schedule
    identity: str
    allow_overlap: bool
    max_delay_s: float
    max_runtime_s: float | None
    keep: int
    drain_s: float
    """How long a stop lets active runs continue before it cancels them."""
    stop_detail: str
    """What the history says about a run that a stop has cancelled."""


def directory_of(client: Client, path: str, acl: Iterable[Acl] | None = None) -> Directory:
    """The znodes of the job at ``path``."""
    return Directory(client, path, "cron", acl, "history", "clock")


async def read_history(client: Client, path: str) -> tuple[History, int, set[int]]:
    """A job's history, its mzxid and the due times of the active runs. Raises NoNodeError."""
    record = join(path, "history")
    while True:
        node = await client.get(record)
        names = await client.children(path)
        # A run that finished between the two reads would look lost.
        stat = await client.exists(record)
        if stat is not None and stat.mzxid == node.stat.mzxid:
            active = {int(name[4:]) for name in names if re.fullmatch(r"run-[0-9]+", name)}
            return History.decode(node.data, record).mark_lost(active), stat.mzxid, active


class Runner:
    """Takes part in a job, once.

    The runner itself counts as work of its client. An orderly end therefore also waits for a claim
    that is on its way, whose run no other host could start.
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
        self._clock = clock
        self._directory = directory
        self._record = self._directory / "history"
        self._began = self._monotonic()
        self.has_joined = False
        self._is_skewed = False
        self._waits_until = 0.0
        self._jobs: set[asyncio.Task[None]] = set()
        self._wanted = settings
        self._reloaded = asyncio.Event()
        self._stopped = asyncio.Event()
        self._claiming = asyncio.Lock()
        self.active = 0
        """The runs that this host is executing."""
        self.problem: CoordError | None = None
        self.due = math.inf
        self.last: RunRecord | None = None
        """The last run that ended on this host."""

    def reload(self, new: JobSettings) -> None:
        """An active run continues with the settings that it started with."""
        self._wanted = new
        self._reloaded.set()

    def tell_to_stop(self) -> None:
        """Make :meth:`run` return once the active runs have ended."""
        self._stopped.set()

    async def give_up(self, *, is_shutdown: bool) -> None:
        """Nothing needs preparing for the end of the session."""

    def _adopt(self) -> None:
        """Between steps, so that each step sees one schedule."""
        self._reloaded.clear()
        self._settings = self._wanted
        if self.schedule != self._settings.schedule:
            self.schedule, self.has_joined = self._settings.schedule, False
            self._began = self._monotonic()

    async def run(self) -> None:
        """Run until cancelled or stopped. Raises NoAuthError, ForeignPathError or ConfigError."""
        with self._registered():
            following = self._client.spawn(self._follow(), "coord-schedule")
            following.add_done_callback(lambda _: self.tell_to_stop())
            try:
                await self._stopped.wait()
            finally:
                await finish(asyncio.create_task(self._wind_down(following)))
        if self._client.failure is not None:
            raise self._client.failure
        if not following.cancelled():
            following.result()

    @contextlib.contextmanager
    def _registered(self) -> Iterator[None]:
        paths, path = _paths.setdefault(self._client, set()), self._directory.path
        if path in paths:  # Each would remove the other's claims as abandoned.
            raise MisuseError(f"this client already runs a schedule at {path}")
        paths.add(path)
        self._supervise(work := Work())
        try:
            yield
        finally:
            paths.remove(path)
            self._client.work.remove(work)

    def _supervise(self, work: Work) -> None:
        """An orderly end tells the runner to stop, which decides when to tell its runs."""
        work.is_block = work.is_supervised = True
        self._client.work.adopt(work, self)
        work.stop_observing()  # Nothing of it runs on a blocking client's main thread.

    async def _wind_down(self, following: asyncio.Task[None]) -> None:
        async def stop_between_claims() -> None:
            async with self._claiming:
                following.cancel()

        try:
            await release_on_exit(self._client, stop_between_claims())
            following.cancel()
            if self._jobs:
                await asyncio.wait(self._jobs, timeout=self._settings.drain_s)
        finally:
            tasks = [following, *self._jobs]
            for task in tasks:
                task.cancel()
            await wait_despite_cancellation(lambda: all(task.done() for task in tasks))

    async def _follow(self) -> None:
        while True:
            self._adopt()
            try:
                wait_s, self.problem = await self._directory.run(self._step), None
            except CompareError:
                wait_s = 0  # Another host wrote first.
            except (NoAuthError, ForeignPathError, ConfigError):
                raise
            except CoordError as error:
                if self._client.state is ConnectionState.CLOSED:
                    return
                if type(self.problem) is not type(error):
                    text = f"cannot schedule {self._directory.path}: {error}; retrying"
                    self._report.warning("unavailable", text)
                wait_s, self.problem = RETRY_S, error
            with contextlib.suppress(TimeoutError):
                async with asyncio.timeout(min(max(wait_s, _TICK_S), SLEEP_MAX_S)):
                    await self._reloaded.wait()
            for job in [job for job in self._jobs if job.done()]:
                self._jobs.remove(job)
                job.result()

    async def _step(self) -> float:
        """Account for what is due. Returns the seconds until the next due time."""
        stored, mzxid, active = await read_history(self._client, self._directory.path)
        if await self._remove_abandoned(active):
            return 0
        now, settings = self._clock(), self._settings
        self.due = self._next(stored.settled)
        if self.has_joined and stored.settled - AHEAD_S < now < self.due:
            return self.due - now
        await self._client.copies.wait_current()  # Leave the run to a host that can start it now.
        now = await self._checked_time()
        checked_at = self._monotonic()
        if self.has_joined and not stored.schedule:
            self._began = checked_at  # The history was deleted; earlier runs must not start again.
        history = stored.adopt(self.schedule, now - (checked_at - self._began))
        history = self._rewind(history, now)
        # After a session expiry, no znode stands for a run that is still stopping here.
        is_blocked = bool(active or self.active) and not settings.allow_overlap
        runs = history.plan(self.schedule, now, settings.max_delay_s, is_blocked=is_blocked)
        claim = None
        if runs and runs[-1].status == "running":
            claim = runs[-1] = replace(runs[-1], host=settings.identity, started=round(now, 3))
        history = history.add(runs, settings.keep)
        write = (
            Compare(self._record, "mzxid", "=", mzxid),
            Set(self._record, history.encode(), -1),
        )
        if claim is not None:
            name = f"run-{claim.scheduled}"
            async with self._claiming, self._directory.ephemeral(name, before=write) as created:
                due = datetime.fromtimestamp(claim.scheduled, self.schedule.zone)
                hold = ScheduledRun(self._client, created, due)
                start_by = checked_at + claim.scheduled + settings.max_delay_s - now
                job = self._job(settings, claim, hold, start_by)
                self._jobs.add(asyncio.create_task(job, name=f"coord-{name}"))
        elif history != stored:
            try:
                await self._client.transaction().add(write[0]).add(write[1]).commit()
            except TransactionError as error:
                raise cause_of(error) from None
        self._announce(stored, history, runs)
        self.due = self._next(history.settled)
        return self.due - now - (self._monotonic() - checked_at)

    def _rewind(self, history: History, now: float) -> History:
        """Undo a jump of this host's and the leader's clocks, once both have been corrected."""
        if self._is_skewed or history.settled < now + AHEAD_S:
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

    async def _remove_abandoned(self, active: set[int]) -> bool:
        """A claim whose outcome was unknown may have left a znode that blocks every later run."""
        for due in () if self._jobs else active:
            stat = await self._client.exists(path := self._directory / f"run-{due}")
            if stat is not None and stat.ephemeral_owner == self._client.session_id:
                await self._client.delete(path)
                return True
        return False

    def _monotonic(self) -> float:
        return self._client.clock_ms() / 1_000

    def _next(self, after: float) -> float:
        return next(self.schedule.after(after), math.inf)

    async def _checked_time(self) -> float:
        """The local time, but at most SKEW_S ahead of the cluster's.

        A host whose clock is a day ahead would otherwise claim tomorrow's run, and no host could
        start the runs before it.
        """
        before = self._clock()
        cluster = (await self._client.set(self._directory / "clock", b"")).mtime_ms / 1_000
        after = self._clock()
        skew_s = max(before - cluster, 0) or min(after - cluster, 0)
        was_skewed, self._is_skewed = self._is_skewed, abs(skew_s) > SKEW_S
        if self._is_skewed and not was_skewed:
            side = "ahead of" if skew_s > 0 else "behind"
            text = f"this host's clock is {abs(skew_s):.0f} s {side} the cluster's; check NTP"
            self._report.warning("clock_skew", text, skew_s=round(skew_s, 3))
        return min(after, cluster + SKEW_S)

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
        self, settings: JobSettings, claim: RunRecord, hold: ScheduledRun, start_by: float
    ) -> None:
        """Execute the run, record the result, and only then let the next run start."""
        began, run = self._monotonic(), RunRecord(claim.scheduled, "missed")
        self._supervise(hold.work)
        try:
            await self._client.copies.wait_current()
            if self._monotonic() <= start_by and hold.is_held:  # An outage can delay the claim.
                self._report_run(claim)
                run = replace(claim, status="stopped", detail=settings.stop_detail)
                run = await self._execute(settings, claim, hold)
        finally:
            self._client.work.remove(hold.work)
            if run.started is not None:
                run = replace(run, duration_s=round(self._monotonic() - began, 3))
            self._report_run(run)
            self.last = run
            # The client owns this task, so that a result survives an outage followed by a reload.
            with contextlib.suppress(CoordError):
                saving = self._client.spawn(self._save(run, hold), "coord-cron-result")
                await finish(asyncio.create_task(release_on_exit(self._client, _wait(saving))))

    async def _execute(
        self, settings: JobSettings, claim: RunRecord, hold: ScheduledRun
    ) -> RunRecord:
        self.active += 1
        try:
            async with asyncio.timeout(settings.max_runtime_s):
                return await settings.execute(claim, hold)
        except TimeoutError:
            return replace(claim, status="timed_out")
        finally:
            self.active -= 1

    async def _save(self, result: RunRecord, hold: Hold) -> None:
        def finished(data: bytes) -> bytes:
            return History.decode(data, self._record).finish(result).encode()

        while True:
            try:
                _ = await self._client.update(self._record, finished)
                break
            except (NoNodeError, NoAuthError, ConfigError) as error:
                self._report.warning("not_recorded", f"cannot record the result: {error}")
                break
            except CoordError:
                await asyncio.sleep(RETRY_S)
        await hold.release(math.inf)

    def _report_run(self, run: RunRecord) -> None:
        path, is_good = self._directory.path, run.status in {"running", "succeeded"}
        status = "started" if run.status == "running" else run.status
        text = f"run of {path} due {self.schedule.show(run.scheduled)} {status.replace('_', ' ')}"
        if details := run.describe(self.schedule):
            text += f": {details}"
        report = self._report if is_good else self._report.warning
        report(f"run_{status}", text, path=path, **asdict(run))


async def _wait(task: asyncio.Task[None]) -> None:
    """Wait for ``task`` without cancelling it if the caller is cancelled."""
    _ = await asyncio.wait([task])
