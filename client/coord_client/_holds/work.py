"""Tracks the work under each hold of a client, and decides when a hold may end.

Work is the task or thread that acquired the hold or entered its block. A block always ends at once.
What it leaves running on other threads is abandoned work, for which the hold stays: until that has
ended in a shutdown, and otherwise for at most the client's ``stop_timeout_s``.

Everything here runs on the client's event loop, for the blocking client too. One timer makes all
decisions, because the end of a thread cannot be awaited, and a program may cancel all tasks.
"""

from __future__ import annotations

import asyncio
import contextlib
import functools
import itertools
import math
import threading
from collections.abc import Awaitable, Callable, Iterator
from contextvars import ContextVar
from typing import Any, Final, Protocol, TypeVar

from coord.model.errors import ConnectionLostError, MisuseError
from coord_client._holds.executors import (
    Activities,
    ExecutorCall,
    abandoned_workers,
    busy_threads,
    is_main_thread_ending,
    live_threads,
    observe_calls,
    running_calls,
)
from coord_client._runtime.log import log
from coord_client._runtime.loops import is_ended_by_ctrl_c

T = TypeVar("T")
Owner = asyncio.Task[Any] | threading.Thread | None

STOP_TIMEOUT_S: Final = 5.0
POLL_S: Final = 0.02
_NOTICE_S: Final = 1.0
"""How long a task may take to notice an ordinary end of its client, before it is cancelled."""
_INHERITED_MAX: Final = 256
"""Bounds the cost of an acquisition for a task that holds thousands of locks."""

calling_thread: Final[ContextVar[threading.Thread | None]] = ContextVar(
    "coord_calling_thread", default=None
)
"""The thread for which a task of the blocking client acts."""
signal_check: Final[ContextVar[Callable[[], bool]]] = ContextVar("coord_signal_check")
"""Under ``run`` or ``exit_on_sigterm``, tells a task whether a signal has begun the shutdown."""
is_teardown: Final = ContextVar("coord_is_teardown", default=False)
"""Set while the exit runs the cleanup of ``per_process``, whose requests are never refused."""
_enclosing: Final[ContextVar[tuple[Work, ...]]] = ContextVar("coord_work", default=())
"""The work that the current task is part of. The tasks that it starts inherit this."""
_block_numbers: Final = itertools.count(1)
_client_block: Final = ContextVar("coord_client_block", default=0)
"""The number of the latest client's block that this task entered, or was started in."""


def is_shutdown(error: BaseException | None) -> bool:
    """Whether ``error`` asks the program to stop, as opposed to reporting a failure."""
    if isinstance(error, SystemExit):
        return not error.code
    return isinstance(error, asyncio.CancelledError | KeyboardInterrupt)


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
    return [it.add_call for it in _enclosing.get() if it.owner is not None and not it.is_left]


class Work:
    """What runs under one hold."""

    def __init__(self, path: str = "") -> None:
        self.path = self.subject = path
        self.owner: Owner = None
        """Invariant: None unless the work is in its client's table."""
        self.place = ""
        """Where the work runs, if the owner only waits for it."""
        self.is_block = False
        """A block or a recipe's function encloses the work, so its end will be reported."""
        self.is_supervised = False
        """The owner runs a recipe, which stops the work by itself once the hold is revoked."""
        self.is_inside = False
        """The owner was started in the client's block, and so is not the task that waits for it."""
        self.is_held = bool(path)
        """The work has a hold, and has not been told to stop."""
        self.is_overdue = False
        self.has_own_warning: Callable[[], bool] = lambda: False
        """Whether the recipe reports it if the work does not stop in time."""
        self.is_left = False
        """The owner is done with the work."""
        self.was_closed = False
        """The owner left while the client was closing."""
        self.is_abandoned = False
        """The owner has left something running, for which the hold stays."""
        self.is_interrupted = False
        """The owner left by an exception that ends the process, unless the program catches it."""
        self.waits_for_threads = False
        """The owner may have been waiting for a thread other than through ``calls``."""
        self.older: set[object] = set()
        """The threads and calls that were running before the work began."""
        self.workers: set[threading.Thread] | None = None
        """The only threads that count, if they are known."""
        self.cancellations = 0
        """Those that the owner had before the work began, and may have ignored."""
        self.calls: set[ExecutorCall] = set()
        self.release: asyncio.Task[None] | None = None
        self._callbacks: list[Callable[[], object]] = []

    @property
    def thread(self) -> threading.Thread | None:
        """The owner, unless it is a task. What stands for a greenlet is no instance of Thread."""
        return None if isinstance(self.owner, asyncio.Task) else self.owner

    @property
    def is_cancelled(self) -> bool:
        """Whether the owner has been cancelled. A timeout takes its cancellation back."""
        if not isinstance(task := self.owner, asyncio.Task):
            return False
        return task.cancelled() or task.cancelling() > self.cancellations

    def add_call(self, call: ExecutorCall) -> None:
        """Count an executor call as part of this work."""
        self.calls.add(call)
        call.execution.add_done_callback(lambda _: self.calls.discard(call))

    def threads(self, look: Callable[[], Activities] = busy_threads) -> Activities:
        """The threads that may be doing this work, because they are busy with something newer."""
        busy = (it for it in look().items() if self.workers is None or it[0] in self.workers)
        return {thread: newer for thread, doing in busy if (newer := doing - self.older)}

    def remains(self, look: Callable[[], Activities] = busy_threads) -> list[str]:
        """Name what is running apart from the owner."""
        if names := sorted({f"{call.name}() in an executor" for call in self.calls.copy()}):
            return names
        threads = self.threads(look) if self.waits_for_threads else {}
        return [f"thread {each.name}" for each in threads]

    def narrow(self, look: Callable[[], Activities]) -> None:
        """The program seems to carry on, so stay only for calls that it may still be awaiting.

        A worker that has been idle is done with those, whatever it does later.
        """
        busy = self.threads(look) if self.thread is not None else {}
        if workers := {thread for thread, doing in busy.items() if thread not in doing}:
            self.workers = workers
        self.is_interrupted = bool(workers or self.calls)

    def describe(self) -> str:
        """Name what is running, for a warning."""
        if (names := ", ".join(self.remains()) or self.place) or (owner := self.owner) is None:
            return names
        if isinstance(owner, asyncio.Task):
            return f"task {owner.get_name()}"
        return f"thread {owner.name}"

    def after(self, callback: Callable[[], object]) -> None:
        """Call ``callback`` once the hold no longer stays for abandoned work, which may be now."""
        if self.is_abandoned:
            self._callbacks.append(callback)
        else:
            callback()

    async def wait_over(self) -> None:
        """Wait until the hold no longer stays for abandoned work."""
        is_over = asyncio.Event()
        self.after(is_over.set)
        await is_over.wait()

    def let_go(self) -> None:
        """Stop waiting for abandoned work."""
        self.is_abandoned = False
        while self._callbacks:
            self._callbacks.pop()()


class Waits:
    """The calls that wait for other clients, such as a watch's ``next``.

    Closing the client ends them. If the close has to wait for their threads, they must end first.
    """

    def __init__(self) -> None:
        self.is_ended = False
        """The client is closing, and is waiting for work."""
        self.is_refusing = False
        """It has waited for ``stop_timeout_s``, and now acts as if it were closed."""
        self._limits: dict[asyncio.Timeout, Callable[[], bool]] = {}

    def check_served(self) -> None:
        """Raise MisuseError, as a closed client would, so that no loop takes it for an outage."""
        if self.is_refusing and not is_teardown.get():
            raise MisuseError("the client is closed: its work did not end within stop_timeout_s")

    async def run(
        self, start: Callable[[], Awaitable[T]], must_end: Callable[[], bool] | None = None
    ) -> T:
        """Await ``start()``. Raises ConnectionLostError if it has to wait once it ``must_end``."""
        self.check_served()
        must_end = must_end or (lambda: self.is_ended)
        limit = asyncio.timeout(0 if must_end() else None)
        self._limits[limit] = must_end
        try:
            async with limit:
                return await start()
        except TimeoutError:
            if limit.expired():
                raise closing_error() from None
            raise
        finally:
            del self._limits[limit]

    def check(self) -> None:
        """End the waits that must end."""
        for limit, must_end in self._limits.items():
            if limit.when() is None and must_end():
                limit.reschedule(0)


class Stoppable(Protocol):
    """The part of a hold that an orderly end needs."""

    def tell_to_stop(self) -> None:
        """Revoke the hold, and warn unless it is released soon."""

    async def give_up(self, *, is_shutdown: bool) -> None:
        """Prepare a hold that nothing uses any more for the end of its session."""


class WorkTable:
    """The work under all holds of one client."""

    def __init__(self, stop_timeout_s: float) -> None:
        self.stop_timeout_s: Final = stop_timeout_s
        self.waits: Final = Waits()
        self._holds: dict[Work, Stoppable] = {}
        self._deadlines: dict[Work, float] = {}
        """For work that was told to stop."""
        self._outlasting: Final = Work()
        """Collects the executor calls that have outlasted their holds."""
        self._services: set[Callable[[], None]] = set()
        self._stopper: Owner = None
        self._block = 0
        self._timer: asyncio.TimerHandle | None = None
        self._signal_check: Callable[[], bool] = lambda: False
        self._is_shutdown = self._is_interrupted = self._has_loop_ended = False
        self._closing_since = math.inf
        self.is_signalled = False
        """A signal has begun the stop, rather than the end of the client's block."""
        self.is_stopping = False
        """The work has been told to stop."""
        self.is_closing = False
        """Only the stopper, and work that has begun, may acquire more. Implies ``is_stopping``."""
        self.on_refusal: Callable[[], object] = lambda: None
        self.on_stopped: Callable[[], object] | None = None
        """Closes the client if the work has outlasted the caller that began to close it."""

    # --- beginning work --------------------------------------------------------------------------

    def enter_block(self) -> None:
        """Note that the current task enters the client's ``async with`` block."""
        self._block = next(_block_numbers)
        _client_block.set(self._block)

    def check_admitted(self) -> None:
        """Raise ConnectionLostError if the caller may not begin new work."""
        if not self._is_admitted(_current_owner(), _enclosing.get()):
            raise closing_error()

    def _is_admitted(self, owner: Owner, enclosing: tuple[Work, ...]) -> bool:
        return (
            not self.is_closing
            or owner is self._stopper
            or any(each.owner is owner or each in enclosing for each in self._holds)
        )

    async def wait_in_line(self, path: str, start: Callable[[], Awaitable[T]]) -> T:
        """Await ``start()``, a wait for the lock at ``path``, which must not outlast a shutdown."""
        owner, enclosing = _current_owner(), _enclosing.get()

        def ahead() -> list[Work]:
            kept = (each for each in self._deadlines if each.is_abandoned)
            return [each for each in kept if each.path.rpartition("/")[0] == path]

        def must_end() -> bool:
            # A hold that is overdue may be staying for the very thread that waits here.
            return (
                (self.waits.is_refusing and not is_teardown.get())
                or (self.waits.is_ended and not self._is_admitted(owner, enclosing))
                or any(it.is_overdue and self._stays(it) for it in ahead())
            )

        for work in ahead():
            work.is_interrupted &= work.owner is not owner  # The program has carried on.
        return await self.waits.run(start, must_end)

    def adopt(self, work: Work, hold: Stoppable) -> None:
        """Make the caller the owner of ``work``."""
        work.owner = owner = _current_owner()
        if self.is_stopping and owner is not self._stopper:
            # The owner may have been told through another hold, but may look only at this one.
            hold.tell_to_stop()
        work.is_inside = _client_block.get() >= self._block
        work.cancellations = owner.cancelling() if isinstance(owner, asyncio.Task) else 0
        work.older = set(live_threads() if work.is_block or work.thread is None else ())
        is_under_run = work.thread is None and signal_check.get(None) is not None
        if work.is_block and (is_under_run or owner is threading.main_thread()):
            work.older |= running_calls()  # Only these blocks can learn of a signal.
        self._holds[work] = hold
        self._signal_check = signal_check.get(self._signal_check)
        if calling_thread.get() is None:
            observe_calls(_call_observers)
        if work not in (enclosing := _enclosing.get()):
            old, recent = enclosing[:-_INHERITED_MAX], enclosing[-_INHERITED_MAX:]
            kept = (*(each for each in old if each.is_block), *recent, work)
            _enclosing.set(tuple(each for each in kept if each.owner is not None))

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

    # --- ending work -----------------------------------------------------------------------------

    def has_signal(self) -> bool:
        """Whether a signal has begun the shutdown of the process."""
        return self.is_signalled or self._signal_check()

    def expect_end(self, work: Work) -> None:
        """Start the time of work that has been told to stop."""
        if work.owner is not None:
            self._deadlines.setdefault(work, _now() + self.stop_timeout_s)
            self._check_later()

    def leave(self, work: Work, error: BaseException | None, *, is_ordinary: bool) -> None:
        """Note that the owner is done with ``work``, and keep the hold for what it has abandoned.

        After an ordinary end, a call that something still awaits was meant to outlive the block.
        """
        if work.is_left or work not in self._holds:
            return
        work.is_left, work.was_closed = True, self.is_closing
        if is_ordinary:
            work.calls -= {it for it in work.calls.copy() if not it.awaited.cancelled()}
        elif work.thread in (None, threading.main_thread()):
            work.is_interrupted = isinstance(error, SystemExit | KeyboardInterrupt)
            work.waits_for_threads = work.thread is None and self.has_signal()
        work.waits_for_threads |= work.is_interrupted or (not work.is_block and self.has_signal())
        if not work.waits_for_threads and (workers := abandoned_workers(error)):
            work.workers, work.waits_for_threads = workers, True
        if work.remains():
            work.is_abandoned = True
            self.expect_end(work)

    def remove(self, work: Work) -> None:
        """Forget work, unless its hold stays for what it has abandoned."""
        if not work.is_abandoned:
            self._holds.pop(work, None)
            self._deadlines.pop(work, None)
            work.owner = None
            work.older.clear()

    def _stays(self, work: Work) -> bool:
        """Whether abandoned work is part of a shutdown, and so keeps its hold without a limit.

        A program with a signal handler of its own cancels its tasks, closes the client and ends
        its event loop. Only the last step tells it from one that goes on, so it gets time for that.
        """
        is_ending = self.is_closing and _now() < self._closing_since + 2 * self.stop_timeout_s
        is_ending = is_ending or self._has_loop_ended or is_ended_by_ctrl_c()
        if is_ending and (work.is_cancelled or work.was_closed):
            return True
        return self.has_signal() or work.is_interrupted

    def _is_process_ending(self) -> bool:
        return self.has_signal() or self.is_closing or is_main_thread_ending()

    def _check_later(self) -> None:
        if self._timer is None:
            self._timer = asyncio.get_running_loop().call_later(POLL_S, self._check)

    def _check(self) -> None:
        self.pause()
        look = functools.cache(busy_threads)
        for work, deadline in self._deadlines.copy().items():
            if work.is_abandoned and not work.remains(look):
                work.let_go()
                self._deadlines.pop(work, None)
            elif _now() >= deadline:
                if work.is_interrupted and not self._is_process_ending():
                    work.narrow(look)
                self._overdue(work)
        if self.is_closing:
            self._check_closing()
        self.waits.check()
        if self.on_stopped is not None and not self.running():
            close, self.on_stopped = self.on_stopped, None
            close()
        elif self._deadlines or (self.is_closing and self.running()):
            self._check_later()

    def _overdue(self, work: Work) -> None:
        text = "the work for %s (%s) is still running %g s after it was told to stop; %s"
        if work.is_abandoned and not self._stays(work):
            advice = "releasing its hold, so only the fencing token protects against it"
            if not work.has_own_warning():
                log.warning(text, work.subject, work.describe(), self.stop_timeout_s, advice)
            for call in work.calls.copy():
                self._outlasting.add_call(call)
            work.let_go()
            self._deadlines.pop(work, None)
        elif not (work.is_overdue or work.has_own_warning()):
            advice = "a task must let CancelledError through, and a thread must check is_held"
            log.warning(text, work.subject, work.describe(), self.stop_timeout_s, advice)
            work.is_overdue = True

    # --- closing the client ----------------------------------------------------------------------

    def stop(self, stopper: Owner, *, is_closing: bool) -> None:
        """Tell the work to stop. Until ``is_closing``, what ``stopper`` runs itself is spared."""
        is_news = not self.is_stopping or (is_closing and not self.is_closing)
        self.is_stopping, self._stopper = True, stopper
        self.is_closing |= is_closing
        if is_news:
            for cancel in self._services.copy():
                cancel()
            for work, hold in self._holds.copy().items():
                # The stopper may be waiting for a pool that works under its hold.
                if is_closing or work.owner is not stopper or work.threads():
                    hold.tell_to_stop()

    def begin_close(self, stopper: Owner, error: BaseException | None, *, is_exit: bool) -> None:
        """Stop all work, because ``error`` has ended the client's block or the process exits."""
        if not self.is_closing and (names := self._outlasting.describe()):
            log.warning("Python cannot exit until these abandoned calls have returned: %s", names)
        self._is_shutdown |= is_shutdown(error)
        self._is_interrupted |= is_exit or not isinstance(error, Exception | None)
        self.is_signalled |= isinstance(error, KeyboardInterrupt)
        self._closing_since = min(self._closing_since, _now())
        self.stop(stopper, is_closing=True)
        self._check()

    def _check_closing(self) -> None:
        waited_s = _now() - self._closing_since
        is_noticed = self._is_interrupted or waited_s >= min(_NOTICE_S, self.stop_timeout_s / 2)
        for work in self._counted():
            is_stopping = work.is_left or work.is_cancelled
            if not self.is_at_work(work):
                self.leave(work, None, is_ordinary=False)
            elif work.is_supervised:
                if work.is_held:  # A scheduler is draining, and the time begins after that.
                    self._closing_since, waited_s = _now(), 0
            elif isinstance(work.owner, asyncio.Task) and is_noticed and not is_stopping:
                work.owner.cancel()
        if self.running():
            self.waits.is_ended = True
            if waited_s >= self.stop_timeout_s and not self.waits.is_refusing:
                self.waits.is_refusing = True
                self.on_refusal()

    def _counted(self) -> list[Work]:
        """Without a block, an owner may have passed its hold on and be doing something else."""
        return [
            work
            for work in self._holds.copy()
            if work.is_block or work.is_abandoned or (self._is_interrupted and work.is_inside)
        ]

    def is_at_work(self, work: Work) -> bool:
        """Whether the owner, or the release that follows it, has yet to finish."""
        if work.is_abandoned or work.release is not None:
            return work.release is not None and not work.release.done()
        if isinstance(owner := work.owner, asyncio.Task):
            return not (owner is self._stopper or owner.done() or self._has_loop_ended)
        if work.is_supervised:  # A partitioner's threads can outlive the call of its owner.
            return True
        return owner is not None and owner is not self._stopper and _is_alive(owner, work.is_block)

    def running(self) -> list[Work]:
        """The work for which the session must stay open. Any thread may ask."""
        counted = self._counted()
        return [it for it in counted if not it.is_left or it.is_abandoned or self.is_at_work(it)]

    def has_abandoned(self) -> bool:
        """Whether a hold stays for abandoned work. Any thread may ask."""
        return any(work.is_abandoned for work in self._deadlines.copy())

    async def wait_stopped(self, *, for_all_threads: bool = False) -> None:
        """After :meth:`begin_close`, wait for the work until the client refuses requests.

        A thread that only may be part of the work is often one that the program stops afterwards.
        """

        def is_awaited(work: Work) -> bool:
            is_certain = for_all_threads or work.calls or work.workers or not work.is_abandoned
            return work.release is not None or bool(is_certain and not self.waits.is_refusing)

        while any(map(is_awaited, self.running())):
            self._check_later()
            await asyncio.sleep(POLL_S)

    def when_stopped(self, close: Callable[[], object]) -> None:
        """Call ``close`` once no work is running."""
        self.on_stopped = close
        self._check_later()

    async def give_up(self) -> None:
        """Prepare the remaining holds for the end of the session."""
        if self.is_closing and (holds := list(self._holds.values())):
            is_shutdown = self._is_shutdown or self.is_signalled
            await asyncio.gather(*(hold.give_up(is_shutdown=is_shutdown) for hold in holds))

    def pause(self, *, has_loop_ended: bool = False) -> None:
        """Stop the timer."""
        self._has_loop_ended |= has_loop_ended
        if self._timer is not None:
            self._timer.cancel()
            self._timer = None

    def clear(self) -> None:
        """Forget all work, because the client is closed."""
        for work in self._holds.copy():
            work.let_go()
            self.remove(work)
        self.pause()


def _now() -> float:
    return asyncio.get_running_loop().time()


def _is_alive(thread: threading.Thread, is_block: bool) -> bool:
    """Python has no one reliable test of whether a thread is running.

    Before 3.13, a signal that interrupts ``join`` makes ``is_alive`` False for good, while it stays
    True for a greenlet that has ended. The list of threads keeps the main one after its end, and
    omits the greenlets of eventlet.
    """
    if thread is threading.main_thread():
        return thread.is_alive()
    with contextlib.suppress(RuntimeError):  # The stand-in for a greenlet that has ended.
        return thread in live_threads() or (is_block and thread.is_alive())
    return False
