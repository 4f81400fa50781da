"""An asyncio event loop that lets the client library and its recipes run unchanged in a simulation.

The loop belongs to one simulated process, and each iteration is an event of that process. It uses
the process's virtual clock, and does not run while the process is paused or dead. It has no support
for sockets, threads or signals, which a simulation must not use.
"""

from __future__ import annotations

import asyncio
from asyncio import events
from collections import deque
from collections.abc import Callable, Coroutine, Generator, Iterator
from contextlib import contextmanager
from contextvars import Context
from typing import Any, Final, TypeVar, TypeVarTuple

from tests.system.sim.engine.process import Process

T = TypeVar("T")
Ts = TypeVarTuple("Ts")

LAST_TURNS_MAX: Final = 1_000
"""The number of iterations within which a dead process's cancelled tasks must end."""


class VirtualLoop(asyncio.AbstractEventLoop):
    """The event loop of a process, from one start until it dies.

    Invariant: until the loop is closed, an iteration is scheduled whenever ``_ready`` is not empty.
    """

    def __init__(self, process: Process) -> None:
        self._process = process
        self._epoch = process.epoch
        self._ready: deque[asyncio.Handle] = deque()
        self._turn_is_due = False
        self._tasks: dict[asyncio.Task[Any], None] = {}
        self._is_closed = False
        self.error: BaseException | None = None
        """The first unhandled exception from a callback or task."""

    # --- AbstractEventLoop ----------------------------------------------------------------------

    def time(self) -> float:
        return self._process.clock.monotonic_ms() / 1_000

    def call_soon(
        self, callback: Callable[[*Ts], object], *args: *Ts, context: Context | None = None
    ) -> asyncio.Handle:
        handle = asyncio.Handle(callback, list(args), self, context)
        self._ready.append(handle)
        if not self._turn_is_due and not self._is_closed:
            self._turn_is_due = True
            self._process.call_soon(self._turn)
        return handle

    def call_later(
        self,
        delay: float,
        callback: Callable[[*Ts], object],
        *args: *Ts,
        context: Context | None = None,
    ) -> asyncio.TimerHandle:
        """Run in ``delay`` seconds, rounded up to milliseconds."""
        return self.call_at(self.time() + delay, callback, *args, context=context)

    def call_at(
        self,
        when: float,
        callback: Callable[[*Ts], object],
        *args: *Ts,
        context: Context | None = None,
    ) -> asyncio.TimerHandle:
        handle = asyncio.TimerHandle(when, callback, list(args), self, context)
        if not self._is_closed:
            delay_ms = max(0, -int((self.time() - when) * 1_000 // 1))
            self._process.call_later(delay_ms, lambda: self._run_one(handle))
        return handle

    def create_future(self) -> asyncio.Future[Any]:
        return asyncio.Future(loop=self)

    def create_task(
        self,
        coro: Generator[Any, None, T] | Coroutine[Any, Any, T],
        *,
        name: str | None = None,
        context: Context | None = None,
    ) -> asyncio.Task[T]:
        """Create a task that is cancelled when the process dies."""
        task: asyncio.Task[T] = asyncio.Task(coro, loop=self, name=name, context=context)
        self._tasks[task] = None
        task.add_done_callback(self._tasks.pop)
        return task

    def get_debug(self) -> bool:
        return False

    def is_running(self) -> bool:
        return events._get_running_loop() is self

    def is_closed(self) -> bool:
        return self._is_closed

    def call_exception_handler(self, context: dict[str, Any]) -> None:
        """Save an unhandled exception, which ``turn`` then raises."""
        self.error = self.error or context.get("exception") or AssertionError(context["message"])

    def _timer_handle_cancelled(self, handle: asyncio.TimerHandle) -> None:
        """Do nothing when asyncio reports a cancelled timer. ``_run_one`` skips such timers."""

    # --- turns ----------------------------------------------------------------------------------

    @contextmanager
    def turn(self) -> Iterator[None]:
        """Make this the running loop inside a ``with`` block, for example to deliver received
        bytes.

        Raises AssertionError if a callback has raised an exception. A bug in the client could
        otherwise be mistaken for an outage of the cluster.
        """
        before = events._get_running_loop()
        events._set_running_loop(self)
        try:
            yield
        finally:
            events._set_running_loop(before)
        if self.error is not None and not self._is_closed:
            raise AssertionError(f"{self._process.name}: {self.error!r}") from self.error

    def _turn(self) -> None:
        self._turn_is_due = False
        with self.turn():
            self._run_ready()

    def _run_ready(self) -> None:
        for _ in range(len(self._ready)):
            handle = self._ready.popleft()
            if not handle.cancelled():
                handle._run()

    def _run_one(self, handle: asyncio.TimerHandle) -> None:
        if not handle.cancelled():
            with self.turn():
                handle._run()

    def close(self) -> None:
        """Cancel all tasks and run them to their end, because the process has died."""
        if self._is_closed:
            return
        self._is_closed = True
        with self.turn():
            for _ in range(LAST_TURNS_MAX):
                for task in tuple(self._tasks):
                    task.cancel()
                self._run_ready()
                if not self._tasks and not self._ready:
                    return
        raise AssertionError(f"{self._process.name}: tasks that cannot be cancelled: {self._tasks}")
