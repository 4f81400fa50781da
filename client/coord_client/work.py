"""Tracks the work under each hold of a client, so that the work ends before the hold does.

Work belongs to the task or thread that acquired the hold or entered its block, and includes the
executor calls that it makes. Every orderly end has the same three steps: revoke the hold, which
tells the work to stop, wait until it has stopped, and only then release or close. Everything here
runs on the client's event loop. ``ending.py`` does the waiting for the blocking client.
"""

from __future__ import annotations

import asyncio
import contextlib
import itertools
import threading
from collections.abc import Awaitable, Callable, Iterator
from contextvars import ContextVar
from typing import Any, Final, Protocol, TypeVar

from coord.model.errors import ConnectionLostError
from coord_client.executors import ExecutorCall, observe_calls, observe_submissions

T = TypeVar("T")
Owner = asyncio.Task[Any] | threading.Thread | None

POLL_S: Final = 0.02
"""The end of a thread cannot be awaited, so an orderly end polls."""
_GRACE_S: Final = 1.0
"""How long a task may take to notice that its hold is revoked, before it is cancelled."""
_INHERITED_MAX: Final = 256
"""Bounds the cost of an acquisition for a task that holds thousands of locks."""

calling_thread: Final[ContextVar[threading.Thread | None]] = ContextVar(
    "coord_calling_thread", default=None
)
"""The thread for which a task of the blocking client acts."""
signal_check: Final[ContextVar[Callable[[], bool]]] = ContextVar("coord_signal_check")
"""Under ``run`` or ``exit_on_sigterm``, tells a task whether a signal has begun the shutdown."""
_enclosing: Final[ContextVar[tuple[Work, ...]]] = ContextVar("coord_work", default=())
"""The work that the current task is part of. The tasks that it starts inherit this."""
_main_blocks: Final[set[Work]] = set()
"""The blocks of the main thread, which is the only one that a signal can interrupt."""
_block_numbers: Final = itertools.count(1)
_client_block: Final = ContextVar("coord_client_block", default=0)
"""The number of the latest client's block that this task entered, or was started in."""


def is_shutdown(error: BaseException | None) -> bool:
    """Whether ``error`` asks the program to stop, as opposed to reporting a failure."""
    if isinstance(error, SystemExit):
        return not error.code
    return isinstance(error, asyncio.CancelledError | KeyboardInterrupt)


def is_signal(error: BaseException | None) -> bool:
    """Whether ``error`` is one that SIGTERM or Ctrl-C raises in the main thread."""
    return isinstance(error, SystemExit | KeyboardInterrupt)


def closing_error() -> ConnectionLostError:
    """The error for work that would start while its client waits for other work to end."""
    return ConnectionLostError("the client is being closed", definite=True)


async def wait_despite_cancellation(is_done: Callable[[], bool]) -> None:
    """Wait until ``is_done()``. A cancellation in the meantime is raised afterwards."""
    cancelled = None
    while not is_done():
        try:
            await asyncio.sleep(POLL_S)
        except asyncio.CancelledError as error:
            cancelled = error
    if cancelled is not None:
        raise cancelled


async def finish(task: asyncio.Future[T], on_cancel: Callable[[], object] = lambda: None) -> T:
    """Wait for ``task``. Cancellation of the caller takes effect only when ``task`` is done."""
    cancelled: asyncio.CancelledError | None = None
    while not task.done():
        try:
            await asyncio.wait([task])
        except asyncio.CancelledError as error:
            cancelled = error
            on_cancel()
    if cancelled is not None:
        raise cancelled from (None if task.cancelled() else task.exception())
    return task.result()


def _current_owner() -> Owner:
    return calling_thread.get() or asyncio.current_task()


def _call_observers() -> list[Callable[[ExecutorCall], None]]:
    return [each.add_call for each in _enclosing.get() if each.owner is not None]


def _submission_observers() -> list[Callable[[ExecutorCall], None]]:
    is_main = _main_blocks and threading.current_thread() is threading.main_thread()
    return [each.add_call for each in _main_blocks.copy()] if is_main else []


class Work:
    """What runs under one hold."""

    def __init__(self) -> None:
        self.owner: Owner = None
        """Invariant: None unless the work is in its client's table."""
        self.is_block = False
        """A block or a recipe's function encloses the work, so its end will be reported."""
        self.is_supervised = False
        """The owner runs a recipe, which stops the work by itself once the hold is revoked."""
        self.is_inside = False
        """The owner was started in the client's block, and so is not the task that waits for it."""
        self.cancellations = 0
        """Those that the owner had before the work began, and may have ignored."""
        self._calls: set[ExecutorCall] = set()

    @property
    def thread(self) -> threading.Thread | None:
        """The owner, unless it is a task. What stands for a greenlet is no instance of Thread."""
        return None if isinstance(self.owner, asyncio.Task) else self.owner

    def add_call(self, call: ExecutorCall) -> None:
        """Count an executor call as part of this work."""
        calls = self._calls
        calls.add(call)
        call.execution.add_done_callback(lambda _: calls.discard(call))

    def stop_observing(self) -> None:
        """The main thread's later calls are no part of this work."""
        _main_blocks.discard(self)

    def calls(self, *, only_abandoned: bool = False) -> list[ExecutorCall]:
        """The executor calls that have not ended. An abandoned one has lost its caller."""
        return [it for it in self._calls.copy() if not only_abandoned or it.awaited.cancelled()]

    def describe(self) -> str:
        """Name what is running, for a warning."""
        if names := sorted({f"{call.name}()" for call in self.calls()}):
            return f"{', '.join(names)} in an executor"
        if (owner := self.owner) is None:
            return ""
        name = (
            f"task {owner.get_name()}"
            if isinstance(owner, asyncio.Task)
            else f"thread {owner.name}"
        )
        return name if self.is_block else f"{name}, or wherever it has passed the hold"


class Waits:
    """The calls of a blocking client that wait for other clients, such as a watch's ``next``.

    Closing the client ends them. If the close has to wait for their threads, they must end first.
    """

    def __init__(self) -> None:
        self.is_ended = False
        self._limits: dict[asyncio.Timeout, Callable[[], bool]] = {}

    async def run(
        self, start: Callable[[], Awaitable[T]], is_exempt: Callable[[], bool] = lambda: False
    ) -> T:
        """Await ``start()``. Raises ConnectionLostError if it has to wait after :meth:`end`."""
        limit = asyncio.timeout(0 if self.is_ended and not is_exempt() else None)
        self._limits[limit] = is_exempt
        try:
            async with limit:
                return await start()
        except TimeoutError:
            if limit.expired():
                raise closing_error() from None
            raise
        finally:
            del self._limits[limit]

    def end(self) -> None:
        """End the current waits and all later ones."""
        self.is_ended = True
        for limit, is_exempt in self._limits.items():
            if limit.when() is None and not is_exempt():
                limit.reschedule(0)


class Stoppable(Protocol):
    """The part of a hold that an orderly end needs."""

    def tell_to_stop(self) -> None:
        """Revoke the hold, and warn unless it is released soon."""

    async def give_up(self, *, is_shutdown: bool) -> None:
        """Prepare a hold that nothing uses any more for the end of its session."""


class WorkTable:
    """The work under all holds of one client."""

    def __init__(self) -> None:
        self._holds: dict[Work, Stoppable] = {}
        self._services: set[Callable[[], None]] = set()
        self._stopper: Owner = None
        self._block = 0
        self.is_signalled = False
        """A signal has begun the stop, rather than the end of the client's block."""
        self.is_stopping = False
        """The work has been told to stop."""
        self.is_closing = False
        """Only the stopper, and work that has begun, may acquire more. Implies ``is_stopping``."""

    def __iter__(self) -> Iterator[Work]:
        """Any thread may iterate."""
        return iter(self._holds.copy())

    def enter_block(self) -> None:
        """Note that the current task enters the client's ``async with`` block."""
        self._block = next(_block_numbers)
        _client_block.set(self._block)

    def check_admitted(self) -> None:
        """Raise ConnectionLostError if the caller may not begin new work."""
        if not self.admission()():
            raise closing_error()

    def admission(self) -> Callable[[], bool]:
        """Return a function that tells whether the caller may begin new work at that time."""
        owner, enclosing = _current_owner(), _enclosing.get()
        return lambda: (
            not self.is_closing
            or owner is self._stopper
            or any(each.owner is owner or each in enclosing for each in self._holds)
        )

    def adopt(self, work: Work, hold: Stoppable) -> None:
        """Make the caller the owner of ``work``."""
        work.owner = owner = _current_owner()
        if self.is_stopping and owner is not self._stopper:
            # The owner may have been told through another hold, but may look only at this one.
            hold.tell_to_stop()
        work.is_inside = _client_block.get() >= self._block
        work.cancellations = owner.cancelling() if isinstance(owner, asyncio.Task) else 0
        self._holds[work] = hold
        if calling_thread.get() is None:
            observe_calls(_call_observers)
        elif work.is_block and owner is threading.main_thread():
            observe_submissions(_submission_observers)
            _main_blocks.add(work)
        if work not in (enclosing := _enclosing.get()):
            old, recent = enclosing[:-_INHERITED_MAX], enclosing[-_INHERITED_MAX:]
            kept = (*(each for each in old if each.is_block), *recent, work)
            _enclosing.set(tuple(each for each in kept if each.owner is not None))

    def remove(self, work: Work) -> None:
        """Forget work that has ended."""
        self._holds.pop(work, None)
        work.owner = None

    @contextlib.contextmanager
    def service(self, cancel: Callable[[], None]) -> Iterator[None]:
        """Enclose a wait for more work. A stop calls ``cancel``, even if it came earlier."""
        if self.is_stopping and _current_owner() is not self._stopper:
            cancel()
        self._services.add(cancel)
        try:
            yield
        finally:
            self._services.discard(cancel)

    def stop(self, stopper: Owner, *, is_closing: bool) -> None:
        """Tell the work to stop. Until ``is_closing``, what ``stopper`` runs itself is spared."""
        is_news = not self.is_stopping or (is_closing and not self.is_closing)
        self.is_stopping, self._stopper = True, stopper
        self.is_closing |= is_closing
        if is_news:
            for cancel in self._services.copy():
                cancel()
            for work, hold in self._holds.copy().items():
                if is_closing or work.owner is not stopper or work.calls():
                    hold.tell_to_stop()

    async def give_up(self, *, is_shutdown: bool) -> None:
        """Prepare the remaining holds for the end of the session."""
        if holds := list(self._holds.values()):
            await asyncio.gather(*(hold.give_up(is_shutdown=is_shutdown) for hold in holds))

    async def wind_down(self, error: BaseException | None) -> None:
        """Stop the work of other tasks and wait for it. ``error`` ended the client's block."""
        me, now = asyncio.current_task(), asyncio.get_running_loop().time
        is_interrupted = error is not None and not isinstance(error, Exception)
        cancel_at = now() + (0 if is_interrupted else _GRACE_S)
        cancelled: set[Owner] = set()

        def has_stopped() -> bool:
            is_running = False
            for work, hold in self._holds.copy().items():
                # Without a block, a task may have passed its hold on and be doing something else.
                if not (work.is_block or (is_interrupted and work.is_inside)):
                    continue
                task = work.owner
                if isinstance(task, asyncio.Task) and task is not me and not task.done():
                    if task.cancelling() > work.cancellations:
                        cancelled.add(task)
                    if not (work.is_supervised or task in cancelled) and now() >= cancel_at:
                        cancelled.add(task)
                        task.cancel()
                elif not work.calls():
                    continue
                hold.tell_to_stop()
                is_running = True
            return not is_running

        if is_interrupted or any(work.is_block for work in self._holds):
            self.stop(me, is_closing=True)
            await wait_despite_cancellation(has_stopped)
            await self.give_up(is_shutdown=is_shutdown(error))
