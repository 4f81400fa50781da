"""Detects event loop problems: a call from the wrong loop, an ended loop, or a frozen clock."""

from __future__ import annotations

import asyncio
import inspect
import signal
import time
from collections.abc import AsyncGenerator, Awaitable, Callable
from functools import partial
from typing import Final

from coord.clocks import loop_clock_s
from coord.model.errors import MisuseError
from coord_client._runtime.private import private

FROZEN_CLOCK: Final = (
    "the clock of this event loop is frozen, so its timeouts and sleeps never end; "
    "with freezegun, pass real_asyncio=True to freeze_time"
)


def use_real_clock(loop: asyncio.AbstractEventLoop) -> None:
    """Keep the timers of coord's own ``loop`` running while a test replaces ``time.monotonic``."""
    if isinstance(loop, asyncio.BaseEventLoop):  # uvloop's timers use libuv's clock.
        vars(loop)["time"] = loop_clock_s


def is_frozen(loop: asyncio.AbstractEventLoop) -> bool:
    """Whether ``loop`` reads a replacement of ``time.monotonic`` that stands still."""
    return not inspect.isbuiltin(time.monotonic) and loop.time() == time.monotonic()


def running_loop() -> asyncio.AbstractEventLoop | None:
    try:
        return asyncio.get_running_loop()
    except RuntimeError:
        return None


def is_ended_by_ctrl_c() -> bool:
    """Whether ``asyncio.run`` has received Ctrl-C and its main task is being cancelled."""
    handler = signal.getsignal(signal.SIGINT)
    if not isinstance(handler, partial) or not (task := handler.keywords.get("main_task")):
        return False
    runner = getattr(handler.func, "__self__", None)
    return bool(task.cancelling() and private(runner, "_interrupt_count", 1))


def check_loop(own: asyncio.AbstractEventLoop) -> None:
    """Raise MisuseError unless the caller may use a client of the loop ``own``.

    A request from elsewhere could wait for ever, because its timeout also runs on ``own``.
    """
    running = running_loop()
    if running is own:
        return
    if running is None and not own.is_running() and not own.is_closed():
        return  # The loop may run again, as between two calls of run_until_complete.
    if own.is_closed():
        raise MisuseError(
            "the event loop that started this client has ended; connect and use the client within "
            "one asyncio.run(), or use coord_client.sync.connect"
        )
    raise MisuseError(
        "this client belongs to another event loop or thread; connect once in each loop, pass the "
        "call to asyncio.run_coroutine_threadsafe, or use coord_client.sync.connect"
    )


async def at_loop_end(hook: Callable[[], Awaitable[None]]) -> AsyncGenerator[None, None]:
    """Await ``hook()`` when the running loop shuts down. Keep the returned generator alive.

    An event loop has no shutdown hook, but ``asyncio.run`` closes its asynchronous generators
    after the last task has ended.
    """

    async def suspended() -> AsyncGenerator[None, None]:
        try:
            yield
        finally:
            await hook()

    generator = suspended()
    await anext(generator)
    return generator
