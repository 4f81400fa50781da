"""Runs and stops the functions of leaders, partitions, scheduled runs and jobs."""

from __future__ import annotations

import asyncio
import inspect
from collections.abc import Awaitable, Callable, Mapping
from functools import partial
from typing import TypeVar

from coord.model.errors import CoordError, MisuseError
from coord_client._holds.work import finish, wait_despite_cancellation
from coord_client._runtime.log import log
from coord_client._runtime.loops import running_loop
from coord_client.recipes.hold import Hold
from coord_client.recipes.mistakes import WrongFunctionError

H = TypeVar("H", bound=Hold)
Absorbs = Callable[[BaseException, bool], bool]
"""Gets the work's error and whether the work was being stopped. Returns False to have it raised."""


class StrayCancellationError(MisuseError):
    """Replaces the work's own CancelledError, which would look like the caller's cancellation."""


async def await_work(work: Callable[[H], Awaitable[object]], hold: H) -> None:
    """Run the ``work`` of an asyncio recipe."""
    result: object = work(hold)
    if not inspect.isawaitable(result):
        raise WrongFunctionError(
            f"work must be an `async def` function without `yield`, but it returned "
            f"{type(result).__name__}; run blocking code with asyncio.to_thread"
        )
    try:
        await result
    except (asyncio.CancelledError, TimeoutError) as error:
        # The traceback shows which AnyIO threads the work was awaiting. Record them here, because
        # the error may not reach the recipe's task.
        hold.work.note_error(error)
        raise


async def supervise(work: Callable[[H], Awaitable[object]], hold: H, absorbs: Absorbs) -> bool:
    """Run ``work`` in a task until it ends, the hold ends or is revoked, or the caller is
    cancelled. Then tell the work to stop, cancel it once, and wait for it even if cancelled.
    Return whether anyone has cancelled the task."""
    task = asyncio.create_task(await_work(work, hold))
    told = asyncio.create_task(hold.wait_stop())
    state, is_stopping = hold.work, True
    state.stop_task = partial(_stop, hold, task, told)
    try:
        await asyncio.wait([task, told], return_when=asyncio.FIRST_COMPLETED)
        is_stopping = not task.done() or state.is_cancelled_by_recipe
        if (it := state.drain) is not None:  # Work that has returned may have done so early.
            is_stopping |= it.is_cut_short or it.may_have_seen_end
    finally:
        if is_stopping:
            hold.tell_to_stop()
            state.is_cancelled_by_recipe = state.has_seen_stop = True
        state.stop_task = None
        told.cancel()
        try:
            if is_stopping:
                await finish(asyncio.gather(task, told, return_exceptions=True))
            was_cancelled = task.cancelling() > 0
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
    return was_cancelled


def _stop(hold: Hold, task: asyncio.Task[None], told: asyncio.Task[None]) -> None:
    """Revoke the hold and cancel its task in one step. Otherwise a task that waits for the hold
    would begin its cleanup first, and a thread that a cancelled task awaits would go on."""
    if running_loop() is not task.get_loop() or task.done() or task is asyncio.current_task():
        return
    hold.work.stop_task, hold.work.is_cancelled_by_recipe = None, True
    hold.tell_to_stop()
    if not (told.cancelling() and task.cancelling()):  # The program may have cancelled all tasks.
        task.cancel()


def log_if_stopping(subject: str, error: BaseException, is_stopping: bool) -> bool:
    """Absorb and log an error of work that was being stopped."""
    # A CoordError is often caused by the loss of the hold, which has its own warning.
    if is_stopping and isinstance(error, Exception) and not isinstance(error, CoordError):
        log.error("%s failed while stopping: %r", subject, error, exc_info=error)
    return is_stopping


async def drain(
    tasks: Mapping[asyncio.Task[None], H],
    drain_s: float,
    stop: Callable[[asyncio.Task[None], H], object],
) -> None:
    """Wait for the tasks, even if cancelled, and ``stop`` those that outlast ``drain_s``.

    A task's drain ends early if a hold inside its work is told to stop, or one around the recipe
    ends. This polls, because those holds may belong to a client on another thread.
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
