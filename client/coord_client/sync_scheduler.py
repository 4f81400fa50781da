"""The blocking scheduler, created through ``SyncClient``."""

from __future__ import annotations

import asyncio
import contextlib
from collections.abc import Callable
from functools import partial
from typing import Final

from coord_client.arguments import check_function
from coord_client.background import Background, on_new_thread
from coord_client.cancellation import Cancellable
from coord_client.client import Client
from coord_client.operations import OperationCancelledError
from coord_client.recipes import RunRecord, ScheduledRun, Scheduler
from coord_client.recipes.mistakes import call_work
from coord_client.session import ConnectionState
from coord_client.sync_recipes import SyncHold, for_this_thread
from coord_client.work import wait_despite_cancellation


class SyncScheduledRun(SyncHold):
    """A hold on one run. ``due`` is when it was due, as a ``datetime`` in the schedule's zone."""

    def __init__(self, background: Background, inner: ScheduledRun) -> None:
        super().__init__(background, inner)
        self.due: Final = inner.due
        """When the run was due."""


class SyncScheduler(Cancellable):
    """Starts each run of a job in at most one of the processes that use its path.

    :meth:`cancel` makes ``run_forever`` return once the active runs have ended.
    """

    def __init__(self, background: Background, client: Client, inner: Scheduler) -> None:
        super().__init__(background)
        self._client = client
        self._inner = inner

    def run_forever(self, work: Callable[[SyncScheduledRun], object]) -> None:
        """Call ``work(run)`` for each run that this process gets, until cancelled or closed.

        Each run has a thread of its own, which a signal does not interrupt. A long run must return
        once ``is_held`` is False. If ``work`` raises, that is logged and recorded, and the schedule
        goes on. Only errors that rule out scheduling are raised, such as NoAuthError.
        """
        check_function("work", work)
        started: list[asyncio.Task[None]] = []

        async def run() -> None:
            running = self._inner.run_forever(partial(self._on_thread, work))
            started.append(asyncio.create_task(running))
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

    async def _on_thread(
        self, work: Callable[[SyncScheduledRun], object], run: ScheduledRun
    ) -> None:
        call = partial(_call, work, SyncScheduledRun(self._background, run))
        finished = on_new_thread(call, "coord-scheduled-run")
        try:
            await asyncio.wait([finished])
        finally:
            await wait_despite_cancellation(
                lambda: finished.done() or self._client.state is ConnectionState.CLOSED
            )
            if not finished.cancel():
                finished.result()


def _call(work: Callable[[SyncScheduledRun], object], run: SyncScheduledRun) -> None:
    """A script's ``main`` often ends with ``sys.exit``, which must end only this run."""
    try:
        call_work(work, run)
    except SystemExit as error:
        if error.code:
            raise RuntimeError(f"work called sys.exit({error.code!r})") from error
