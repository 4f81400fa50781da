"""Runs and stops the functions of leaders, partitions, scheduled runs and jobs."""

from __future__ import annotations

import asyncio
from collections.abc import Awaitable, Callable, Mapping
from typing import TypeVar

from coord.model.errors import CoordError, MisuseError
from coord_client._holds.work import finish, wait_despite_cancellation
from coord_client._runtime.log import log
from coord_client.recipes.hold import Hold
from coord_client.recipes.mistakes import await_work

H = TypeVar("H", bound=Hold)
Absorbs = Callable[[BaseException, bool], bool]
"""Gets the work's error and whether the work was being stopped. Returns False to have it raised."""


class StrayCancellationError(MisuseError):
    """Replaces the work's own CancelledError, which would look like the caller's cancellation."""


async def supervise(work: Callable[[H], Awaitable[object]], hold: H, absorbs: Absorbs) -> None:
    """Run ``work`` in a task until it ends, the hold ends or is revoked, or the caller is
    cancelled. Then tell the work to stop, cancel it once, and wait for it even if cancelled."""
    task = asyncio.create_task(await_work(work, hold))
    stop = asyncio.create_task(hold.wait_stop())
    is_stopping = True
    try:
        await asyncio.wait([task, stop], return_when=asyncio.FIRST_COMPLETED)
        # During a drain, work that the program has cancelled may have returned early.
        is_stopping = not task.done() or (hold.work.is_draining and task.cancelling() > 0)
    finally:
        # A program that cancels all tasks has already cancelled both.
        is_cancelled = stop.cancelling() and task.cancelling()
        stop.cancel()
        try:
            if is_stopping:
                # Tell first, because a cancelled task may wait for a thread that reads ``is_held``.
                hold.tell_to_stop()
                hold.work.is_cancelled_by_recipe = hold.work.has_seen_stop = True
                if not is_cancelled:
                    task.cancel()
                await finish(asyncio.gather(task, stop, return_exceptions=True))
        finally:
            error = None if task.cancelled() else task.exception()
            if task.cancelled() and not (is_stopping or hold.is_revoked):
                text = "work raised CancelledError, although the recipe did not cancel it"
                error = StrayCancellationError(text)
            try:
                if error is not None and not absorbs(error, is_stopping):
                    raise error
            finally:
                del error, task  # A reference cycle would keep the work's variables in memory.


def logging_stop_errors(subject: str) -> Absorbs:
    """Log an error of work that was being stopped, and have any other raised."""

    def absorbs(error: BaseException, is_stopping: bool) -> bool:
        # A CoordError is often caused by the loss of the hold, which has its own warning.
        if is_stopping and isinstance(error, Exception) and not isinstance(error, CoordError):
            log.error("%s failed while stopping: %r", subject, error, exc_info=error)
        return is_stopping

    return absorbs


async def drain(
    tasks: Mapping[asyncio.Task[None], H],
    drain_s: float,
    stop: Callable[[asyncio.Task[None], H], object],
) -> None:
    """Wait for the tasks, even if cancelled, and ``stop`` those that outlast ``drain_s``.

    A task's drain ends early if a hold inside its work is told to stop, or one around the recipe is
    lost. This polls, because those holds may belong to a client on another thread.
    """
    now, draining = asyncio.get_running_loop().time, dict(tasks)
    deadline = now() + drain_s

    def is_over() -> bool:
        for task, hold in draining.copy().items():
            assert hold.work.drain is not None
            hold.work.drain.has_begun = True
            if not task.done() and (hold.work.drain.is_cut_short or now() >= deadline):
                stop(task, draining.pop(task))
        return all(task.done() for task in tasks)

    await wait_despite_cancellation(is_over)
