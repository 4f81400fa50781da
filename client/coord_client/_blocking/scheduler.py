"""The blocking scheduler, created through ``SyncClient``."""

from __future__ import annotations

from collections.abc import Callable
from functools import partial
from typing import Final

from coord_client._api.arguments import check_function
from coord_client._api.client import Client
from coord_client._blocking.cancellation import Cancellable
from coord_client._blocking.loop_thread import Background
from coord_client._blocking.recipes import SyncHold
from coord_client._blocking.work_threads import WorkThreads, serve
from coord_client._runtime.log import repr_like
from coord_client.recipes import RunRecord, ScheduledRun, Scheduler


class SyncScheduledRun(SyncHold):
    """A hold on one run of a scheduled job."""

    def __init__(self, background: Background, inner: ScheduledRun) -> None:
        super().__init__(background, inner)
        self.due: Final = inner.due
        """When the run was due, in the schedule's time zone."""


class SyncScheduler(Cancellable):
    """Starts each run of a job in at most one process that uses its path, unless the history is
    rewound or deleted.

    :meth:`cancel` makes ``run_forever`` return once the active runs have ended. A run that hangs
    past ``max_runtime_s`` may be abandoned instead.
    """

    def __init__(self, background: Background, client: Client, inner: Scheduler) -> None:
        super().__init__(background)
        self._client = client
        self._inner = inner

    def __repr__(self) -> str:
        return repr_like(self, self._inner)

    def run_forever(self, work: Callable[[SyncScheduledRun], object]) -> None:
        """Call ``work(run)`` for each run this process gets, until cancelled or the client closes.

        Runs execute on reused worker threads, so signals do not interrupt them. A long run must
        return once ``is_held`` is False. Exceptions from ``work`` are logged and recorded,
        and the schedule goes on. Scheduling retries after temporary errors, such as a lost
        connection or a full quota. It raises all others, such as NoAuthError and ForeignPathError.
        """
        check_function("work", work)
        threads = WorkThreads(self._client, "coord-scheduled-run")

        async def on_thread(run: ScheduledRun) -> None:
            run.work.place = f"thread {threads.name}"
            await threads.call(work, SyncScheduledRun(self._background, run))

        with self._call() as call:
            serve(self._background, call, partial(self._inner.run_forever, on_thread), threads)

    def history(self, timeout_s: float | None = None) -> list[RunRecord]:
        """Return the recorded runs of all processes, oldest first."""
        return self._background.run(self._inner.history(timeout_s))

    def run_now(self, timeout_s: float | None = None) -> RunRecord:
        """Have one of the job's processes start a run, and return the run's history entry.

        See :meth:`coord_client.Scheduler.run_now`.
        """
        return self._wait(partial(self._inner.run_now, timeout_s))
