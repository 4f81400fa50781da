"""The workers of a queue's ``run_forever``, for both clients."""

from __future__ import annotations

import asyncio
from collections.abc import Awaitable, Callable
from functools import partial
from typing import Final, Protocol

from coord.model.errors import CoordError, GuardError
from coord_client._api.arguments import checked_seconds
from coord_client._api.client import Client
from coord_client._holds.work import Drain, Work
from coord_client._network.retry import TEMPORARY_ERRORS
from coord_client._runtime.log import log
from coord_client._runtime.threads import mark_retrieved
from coord_client.recipes.directory import checked_int
from coord_client.recipes.hold import first_of
from coord_client.recipes.job import Job
from coord_client.recipes.mistakes import WrongFunctionError
from coord_client.recipes.supervision import drain
from coord_client.recipes.suspects import SuspectGate, gate_of

CONCURRENCY_MAX: Final = 4_096
"""A session is limited in its znodes and requests, and each running job needs some of both."""


class _Queue(Protocol):
    def claim(self, gate: SuspectGate, *, waits: bool) -> Awaitable[Job | None]: ...


class QueueWorkers:
    """Runs ``concurrency`` workers, each of which claims a job and passes it to ``handle``.

    Only one idle worker waits for the queue, so an idle process costs the servers the same at any
    concurrency. The others are parked. Each claim wakes two of them, so a backlog soon has all.
    """

    def __init__(
        self,
        client: Client,
        queue: _Queue,
        handle: Callable[[Job], Awaitable[None]],
        concurrency: int,
        drain_s: float,
    ) -> None:
        self._client = client
        self._queue = queue
        self._handle = handle
        self._concurrency = checked_int("concurrency", concurrency, 1, CONCURRENCY_MAX)
        self._drain_s = checked_seconds("drain_s", drain_s, 0)
        self._running: dict[asyncio.Task[None], Job] = {}
        self._has_waiter = self._has_warned = False
        self._stopped = asyncio.Event()
        self._gate = gate_of(client)
        self._parked = 0
        self._wakeups = asyncio.Semaphore(0)

    async def run(self) -> None:
        """Run until cancelled or the client closes, and then let the running jobs drain.

        Also stop once a job is returned because its handler has seen a hold around this call end.
        Every later handler would see the same, so no job could be acknowledged again.

        If a rejected credential closed the client, raise that error.
        """
        around = self._client.work.around_caller()
        async with self._client.work.recipe() as track:
            with self._client.work.service(self._stopped.set):
                workers = (self._serve(track, around, n > 0) for n in range(self._concurrency))
                await first_of(*workers, self._stopped.wait(), self._drain_once_cancelled())
        if self._client.failure is not None:
            raise self._client.failure

    async def _serve(
        self, track: Callable[[Work], None], around: set[Work], is_parked: bool
    ) -> None:
        if is_parked:
            await self._park()
        while (job := await self._next_job()) is not None:
            for _ in range(min(2, self._parked)):
                self._parked -= 1
                self._wakeups.release()
            track(job.work)
            job.work.drain = Drain(around)
            # The job has a task of its own, so that cancelling the worker does not stop it.
            self._running[task := asyncio.create_task(self._settle(job))] = job
            task.add_done_callback(self._forget)
            try:
                await asyncio.wait([task])
                task.result()
                await job.work.wait_over()  # An abandoned executor call still counts as running.
            finally:
                # A cancelled worker's job may still drain, while other queues use the gate.
                task.add_done_callback(partial(self._leave_gate, job))

    def _leave_gate(self, job: Job, _: object) -> None:
        self._gate.leave(job)

    def _forget(self, task: asyncio.Task[None]) -> None:
        mark_retrieved(task)
        if not (job := self._running.pop(task)).work.is_block and task.cancelled():
            job.release_soon()  # The program has cancelled all tasks before this one's start.

    async def _drain_once_cancelled(self) -> None:
        try:
            await asyncio.Event().wait()
        finally:
            for job in self._running.values():
                job.limit_ack()
            await drain(self._running, self._drain_s, lambda _, job: job.tell_to_stop())

    async def _next_job(self) -> Job | None:
        """Claim a job, through any outage. Return None if the client closes."""
        failures = 0
        while not self._client.is_closing():
            try:
                return await self._claim()
            except CoordError as error:
                if self._client.is_closing():
                    break
                if not isinstance(error, TEMPORARY_ERRORS):
                    raise
                failures += 1
                if failures == 1:
                    log.warning("%r: taking a job failed, retrying: %s", self._queue, error)
            await self._client.back_off(failures)
        return None

    async def _claim(self) -> Job | None:
        while self._has_waiter:
            if job := await self._queue.claim(self._gate, waits=False):
                return job
            if self._has_waiter:
                await self._park()
        self._has_waiter = True
        try:
            return await self._queue.claim(self._gate, waits=True)
        finally:
            self._has_waiter = False

    async def _park(self) -> None:
        self._parked += 1
        await self._wakeups.acquire()

    async def _settle(self, job: Job) -> None:
        """Handle the job in its block, and log an Exception from either."""
        if self._client.is_closing() or job.is_revoked or job.work.is_draining:
            job.release_soon()  # Now, because the close could overtake the task's callbacks.
            return
        has_returned, block = False, Work()
        job.work.is_supervised, block.drain = True, job.work.drain
        try:
            # The job's own work ends with its ack, after which a handler may go on.
            with self._client.work.supervising(block, job.tell_to_stop):
                async with job:
                    try:
                        await self._handle(job)
                    finally:
                        self._stop_if_outlived(job)
                    has_returned = True
        except WrongFunctionError:
            raise  # Every job would fail, perhaps after its work has been done.
        except Exception as error:  # noqa: BLE001
            self._report(job, error, has_returned=has_returned)
        finally:
            self._warn_if_stopped(job)

    def _stop_if_outlived(self, job: Job) -> None:
        it = job.work.drain
        if it and it.may_have_seen_end and not (job.has_tried_ack or job.is_lost or it.has_begun):
            if not self._stopped.is_set():
                text = "%r: stopping after job %s, because a hold around run_forever is not held"
                log.warning(text, self._queue, job.id)
            self._has_warned = True  # The drain that follows is not the reason.
            self._stopped.set()

    def _warn_if_stopped(self, job: Job) -> None:
        is_stopped = job.work.is_draining and job.work.has_seen_stop and not job.is_lost
        if is_stopped and not self._has_warned:
            self._has_warned = True
            text = "%r: job %s was stopped, as drain_s (%g s) passed or another hold had to end"
            log.warning(text, self._queue, job.id, self._drain_s)

    def _report(self, job: Job, error: Exception, *, has_returned: bool) -> None:
        is_ours = isinstance(error, CoordError)
        # A loss has its own warning, and a stopped job's block ends with GuardError.
        is_stopped = job.is_revoked and isinstance(error, GuardError)
        if has_returned and not is_stopped:
            text = "%r: job %s has ended, but may be delivered again, because its ack failed: %s"
            log.warning(text, self._queue, job.id, error)
        elif not (is_ours and (is_stopped or job.is_lost or self._client.is_closing())):
            text, trace = "%r: job %s failed in attempt %d: %r", not is_ours and error
            log.error(text, self._queue, job.id, job.attempt, error, exc_info=trace)
