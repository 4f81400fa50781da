"""The workers of a queue's ``run_forever``, for both clients."""

from __future__ import annotations

import asyncio
import contextlib
import math
from collections.abc import Awaitable, Callable, Iterator
from typing import Final, Protocol

from coord.model.errors import CoordError, GuardError
from coord_client._api.client import Client
from coord_client._holds.work import Work
from coord_client._network.retry import TEMPORARY_ERRORS
from coord_client._runtime.log import log
from coord_client.recipes.directory import checked_int
from coord_client.recipes.job import Job
from coord_client.recipes.mistakes import WrongFunctionError
from coord_client.recipes.sequence import first_of

CONCURRENCY_MAX: Final = 4_096
"""A session is limited in its znodes and requests, and each running job needs some of both."""


class _Queue(Protocol):
    def get(self) -> Awaitable[Job]: ...

    def get_nowait(self, timeout_s: float) -> Awaitable[Job | None]: ...


class QueueWorkers:
    """Runs ``concurrency`` workers, each of which claims a job and passes it to ``work_on``.

    Only one idle worker waits for the queue, so an idle process costs the servers the same at any
    concurrency. The others are parked. Each claim wakes two of them, so a backlog soon has all.
    """

    def __init__(self, client: Client, queue: _Queue, concurrency: int) -> None:
        self._client = client
        self._queue = queue
        self._concurrency = checked_int("concurrency", concurrency, 1, CONCURRENCY_MAX)
        self._has_waiter = False
        self._parked = 0
        self._wakeups = asyncio.Semaphore(0)

    async def run(self, work_on: Callable[[Job], Awaitable[None]]) -> None:
        """Run until cancelled or the client closes. Both cancel the calls of ``work_on``.

        If a rejected credential closed the client, raise that error.
        """
        is_stopped = asyncio.Event()
        async with self._client.work.recipe() as track:
            with self._client.work.service(is_stopped.set):
                workers = (self._serve(work_on, track, n > 0) for n in range(self._concurrency))
                await first_of(*workers, is_stopped.wait())
        if self._client.failure is not None:
            raise self._client.failure

    async def _serve(
        self,
        work_on: Callable[[Job], Awaitable[None]],
        track: Callable[[Work], None],
        is_parked: bool,
    ) -> None:
        if is_parked:
            await self._park()
        while (job := await self._next_job()) is not None:
            for _ in range(min(2, self._parked)):
                self._parked -= 1
                self._wakeups.release()
            track(job.work)
            await work_on(job)
            await job.work.wait_over()  # An abandoned executor call still counts as a running job.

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

    async def _claim(self) -> Job:
        while self._has_waiter:
            if job := await self._queue.get_nowait(math.inf):
                return job
            if self._has_waiter:
                await self._park()
        self._has_waiter = True
        try:
            return await self._queue.get()
        finally:
            self._has_waiter = False

    async def _park(self) -> None:
        self._parked += 1
        await self._wakeups.acquire()

    async def settle(self, job: Job, handle: Callable[[], Awaitable[None]]) -> None:
        """Await ``handle()`` in the job's block, and log an Exception from either."""
        if self._client.is_closing():
            job.release_soon()
            return
        has_returned, job.work.is_supervised = False, True
        try:
            with self._delaying_close(job):
                async with job:
                    await handle()
                    has_returned = True
        except WrongFunctionError:
            raise  # Every job would fail, perhaps after its work has been done.
        except Exception as error:  # noqa: BLE001
            self._report(job, error, has_returned=has_returned)

    def _report(self, job: Job, error: Exception, *, has_returned: bool) -> None:
        is_ours = isinstance(error, CoordError)
        # A loss has its own warning, and a stopped job's block ends with GuardError.
        is_stopped = job.is_revoked and isinstance(error, GuardError)
        if has_returned and not is_stopped:
            text = "%r: job %s is done, but may be delivered again, because its ack failed: %s"
            log.warning(text, self._queue, job.id, error)
        elif not (is_ours and (is_stopped or job.is_lost or self._client.is_closing())):
            text, trace = "%r: job %s failed in attempt %d: %r", not is_ours and error
            log.error(text, self._queue, job.id, job.attempt, error, exc_info=trace)

    @contextlib.contextmanager
    def _delaying_close(self, job: Job) -> Iterator[None]:
        """Make a closing client wait for the block. The job's own work does that only until the
        job is settled, and a handler may go on after it has called ``ack``."""
        work = Work()
        work.is_block = work.is_supervised = True
        self._client.work.adopt(work, job)
        try:
            yield
        finally:
            self._client.work.remove(work)
