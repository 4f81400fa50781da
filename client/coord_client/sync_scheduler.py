"""The blocking scheduler, created through ``SyncClient``."""

from __future__ import annotations

import asyncio
import contextlib
from collections.abc import Callable
from functools import partial
from typing import Final

from coord_client._blocking.cancellation import Cancellable
from coord_client._blocking.loop_thread import Background, Worker
from coord_client._holds.work import finish
from coord_client._runtime.log import repr_like
from coord_client.arguments import check_function
from coord_client.client import Client
from coord_client.operations import OperationCancelledError
from coord_client.recipes import RunRecord, ScheduledRun, Scheduler
from coord_client.recipes.mistakes import call_work
from coord_client.session import ConnectionState
from coord_client.sync_recipes import SyncHold, for_this_thread

_THREAD_NAME: Final = "coord-scheduled-run"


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
        started: list[asyncio.Task[None]] = []

        async def schedule() -> None:
            with contextlib.closing(_Threads(self._client)) as threads:
                await self._inner.run_forever(partial(self._on_thread, threads, work))

        async def run() -> None:
            started.append(asyncio.create_task(schedule()))
            await started[0]

        try:
            with self._call() as call, contextlib.suppress(OperationCancelledError):
                self._background.run_or(call.guard(for_this_thread(run)), None)
        finally:
            if started:  # After a signal, the threads must finish before the session is closed.
                self._background.run_or(asyncio.wait(started), None)

    def history(self, timeout_s: float | None = None) -> list[RunRecord]:
        """Return the recorded runs of all processes, oldest first."""
        return self._background.run(self._inner.history(timeout_s))

    def run_now(self, timeout_s: float | None = None) -> RunRecord:
        """Have one of the job's processes start a run, and return the run's history entry.

        See :meth:`coord_client.Scheduler.run_now`.
        """
        return self._wait(partial(self._inner.run_now, timeout_s))

    async def _on_thread(
        self, threads: _Threads, work: Callable[[SyncScheduledRun], object], run: ScheduledRun
    ) -> None:
        run.work.place = f"thread {_THREAD_NAME}"
        await threads.call(partial(_call, work, SyncScheduledRun(self._background, run)))


class _Threads:
    """The threads of one ``run_forever``.

    Idle threads are reused, because libraries such as Django leak a connection for each thread that
    ends.
    """

    def __init__(self, client: Client) -> None:
        self._client = client
        self._idle: list[Worker] = []
        self._is_closed = False

    async def call(self, function: Callable[[], None]) -> None:
        """Run ``function`` on a thread. Wait for it even if cancelled, until the client closes."""
        worker = self._idle.pop() if self._idle else Worker(_THREAD_NAME)
        finished = worker.run(function)

        def on_state(state: ConnectionState) -> None:
            if state is ConnectionState.CLOSED:
                finished.cancel()

        stop_listening = self._client.on_state(on_state)
        try:
            await finish(asyncio.create_task(asyncio.wait([finished])))
        finally:
            stop_listening()
            # If the future was cancelled, the thread may have died, so do not reuse it.
            if self._is_closed or not finished.done() or finished.cancelled():
                worker.stop()
            else:
                self._idle.append(worker)
            if not finished.cancel():
                finished.result()

    def close(self) -> None:
        self._is_closed = True
        while self._idle:
            self._idle.pop().stop()


def _call(work: Callable[[SyncScheduledRun], object], run: SyncScheduledRun) -> None:
    """Call ``work(run)``. A ``sys.exit`` in it ends only this run."""
    try:
        call_work(work, run)
    except SystemExit as error:
        if error.code:
            raise RuntimeError(f"work called sys.exit({error.code!r})") from error
