"""Tracks the work under each hold of a client, and decides when a hold may end.

Work is the code that runs under a hold, such as a lock. Its owner is the task or thread
that acquired the hold or entered its ``with`` block. Unless the hold is lost or explicitly given
up, the goals are, by priority:

  1. Work that ends within ``stop_timeout_s`` of being told to stop can save its result, and does
     not overlap the next holder's work.
  2. Work that hangs after its block has ended loses the hold after that time. However, it keeps the
     hold for as long as the process seems to be shutting down (see ``_stays``).
  3. The hold passes on as soon as the work has ended.

Work is always told to stop before anything waits for it: its hold is revoked, and only then is its
task cancelled. A cancelled task may wait for a thread that runs until ``is_held`` is False.

A :class:`Work` is in one of these states, and only ever moves down the list:

  new        It has no ``owner``. ``adopt`` makes it running.
  running    It is in a WorkTable. ``expect_end`` makes it stopping. ``leave`` makes it abandoned if
             the owner has left something running on other threads, and otherwise releasing.
  stopping   It has been told to stop, and has a deadline. ``leave`` acts as above. At the deadline
             the client warns (``is_overdue``) but keeps the hold, as the owner is still
             at work.
  abandoned  ``is_left`` and ``is_abandoned`` are set, it has a deadline, and a release is put off.
             ``let_go`` makes it releasing once nothing ``remains``, or at the deadline unless it
             ``_stays`` for a shutdown. The owner's block does not wait for this, but a recipe
             may, in ``wait_own_calls``.
  releasing  ``is_left`` is set but not ``is_abandoned``, so the hold can be released.
  ended      ``remove`` has taken it out of the table, and it has no ``owner`` again. This can skip
             the states in between, for example after an explicit release or a loss.

The :class:`WorkTable` uses the client's event loop, for the blocking client too. A timer polls
the work, because the end of a thread cannot be awaited, and a program may cancel all tasks.
"""

from __future__ import annotations

import asyncio
import contextlib
import functools
import itertools
import math
import threading
import time
from collections.abc import AsyncIterator, Awaitable, Callable, Iterable, Iterator
from contextvars import ContextVar
from dataclasses import dataclass, field
from typing import Any, Final, TypeVar
from weakref import WeakKeyDictionary, WeakSet

from coord.model.errors import ConnectionLostError, MisuseError
from coord_client._holds.cleanups import Cleanups
from coord_client._holds.executors import (
    Activities,
    ExecutorCall,
    abandoned_workers,
    awaited_workers,
    busy_threads,
    calling_context,
    is_anyio,
    is_main_thread_ending,
    live_threads,
    observe_calls,
    running_calls,
    sole_caller,
)
from coord_client._runtime.log import log
from coord_client._runtime.loops import is_ended_by_ctrl_c, running_loop

T = TypeVar("T")
Owner = asyncio.Task[Any] | threading.Thread | None

STOP_TIMEOUT_S: Final = 30.0
"""The default ``stop_timeout_s``: the usual grace period of Kubernetes and gunicorn."""
POLL_S: Final = 0.02
_NOTICE_S: Final = 1.0
"""How long a closing client lets a task stop by itself before cancelling it."""
_SLOW_S: Final = 5.0
"""The delay before warning of slow work. It is short, as the process may be killed before the
deadline."""
_CLEANUP_S: Final = 5.0
"""How long a program may take from one step of its shutdown to the next. See ``_stays``."""
_UNWINDING_S: Final = 1.0
"""How long the main thread can appear to run normally while an exception unwinds it."""
_INHERITED_MAX: Final = 256
"""How many recent entries ``_enclosing`` keeps, so that acquiring many locks stays cheap. Older
entries are kept only if their ``is_block`` is set."""

calling_thread: Final[ContextVar[threading.Thread | None]] = ContextVar(
    "coord_calling_thread", default=None
)
"""The thread for which a task of the blocking client acts."""
signal_check: Final[ContextVar[Callable[[], bool]]] = ContextVar("coord_signal_check")
"""Returns whether a signal has begun the shutdown. Set by ``run`` and ``exit_on_sigterm``."""
is_teardown: Final = ContextVar("coord_is_teardown", default=False)
"""Set while ``close_all`` runs the cleanup at exit. A closing client accepts requests from that
cleanup."""
_enclosing: Final[ContextVar[tuple[Work, ...]]] = ContextVar("coord_work", default=())
"""The work that the current task is or was part of. The tasks that it starts inherit this."""
_recipe_waits: Final[WeakKeyDictionary[asyncio.AbstractEventLoop, float]] = WeakKeyDictionary()
"""For each loop, the last time at which a cancelled or interrupted recipe was waiting for its
executor calls. Such a wait can delay the shutdown of all the loop's clients."""
_block_numbers: Final = itertools.count(1)
_client_block: Final = ContextVar("coord_client_block", default=0)
"""Identifies the latest ``async with client`` block that this task entered or was started in."""


def is_shutdown(error: BaseException | None) -> bool:
    """Whether ``error`` is treated as a request to stop rather than a failure."""
    if isinstance(error, SystemExit):
        return not error.code or signal_check.get(lambda: False)()
    return isinstance(error, asyncio.CancelledError | KeyboardInterrupt)


def closing_error() -> ConnectionLostError:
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


def _call_observers() -> list[Callable[[ExecutorCall], None]] | None:
    """Return the listeners for this task's executor calls, or None to leave them untracked.

    If coord handles signals, a task outside any work gets an empty list. Its calls can then be
    recognized as unrelated, and do not keep a hold during a shutdown.
    """
    observers: list[Callable[[ExecutorCall], None]]
    observers = [it.add_call for it in _enclosing.get() if it.owner is not None and not it.is_left]
    return observers if observers or signal_check.get(None) is not None else None


@dataclass
class Drain:
    """The time for which a stopping recipe lets a job or run go on."""

    around: set[Work]
    """The work inside which the recipe was started."""
    has_begun: bool = False
    has_stopped_part: bool = False
    """Whether a hold inside the work has been told to stop since the drain began."""
    has_seen_end: bool = False
    """Whether the work has found ``is_held`` False on a hold around the recipe."""

    def __post_init__(self) -> None:
        self._open = {it for it in self.around if not it.is_left}

    @property
    def is_cut_short(self) -> bool:
        return self.has_stopped_part or (self.has_begun and any(w.ends_drains for w in self._open))

    @property
    def may_have_seen_end(self) -> bool:
        """Like ``has_seen_end``, but also True if any thread has seen a request to stop."""
        return self.has_seen_end or any(it.is_seen_by_thread for it in self._open)

    @property
    def is_outlived(self) -> bool:
        """Whether the end of a hold around the recipe, and not a shutdown, has stopped the work."""
        is_lost = any(it.is_lost for it in self._open)
        return is_lost or (self.may_have_seen_end and not self.has_begun)


@dataclass(eq=False, repr=False, slots=True, weakref_slot=True)
class Work:
    """The code that runs under one hold: its owner and the calls and threads that it starts.

    An instance without a ``path``, such as that of a scheduler's runner, has no hold.
    """

    path: str = ""
    subject: str = ""
    is_held: bool = False
    """Whether the work has a hold that has neither ended nor been revoked."""
    wake: Callable[[], None] = lambda: None
    owner: Owner = None
    """The task or thread responsible for the work. None unless the work is in a WorkTable."""
    place: str = ""
    """The thread to name in warnings, if the work runs on a thread other than its owner."""
    is_block: bool = False
    """Whether a ``with`` block or recipe encloses the work, and so reports its end."""
    is_supervised: bool = False
    """Whether a recipe stops the work on request, so closing need not cancel the owner."""
    is_inside: bool = False
    """Whether the owner entered, or was started in, the client's ``async with`` block or a later
    client's. Also True if the client has no such block. An owner outside may be awaiting the close,
    so waiting for that owner could deadlock."""
    is_lost: bool = False
    """Whether the hold has ended other than by a release or the client's close."""
    parts: tuple[Work, ...] = ()
    """The work under each hold that the block entered at once, as that of a multi-lock does."""
    is_partly_lost: bool = False
    """Whether one of ``parts`` was lost before an explicit close. That close does not wait for the
    work, but the intact hold stays until the work ends."""
    supervisors: tuple[Work, ...] = ()
    """The supervised work inside which this work began."""
    # The request to stop.
    stop_task: Callable[[], None] | None = None
    """Set while a recipe runs the work in a task that it has not cancelled yet."""
    is_cancelled_by_recipe: bool = False
    """Whether the recipe has cancelled the task that runs this supervised work."""
    is_cleanup: bool = False
    """Whether this work began in the cleanup of a function that a recipe is still waiting for."""
    cancellations: int = 0
    """The owner task's ``cancelling()`` count when the work began. The task may have ignored those
    cancellations, so ``is_cancelled`` counts only later ones while the task runs."""
    cancelled_at: float = math.inf
    """Since when each check has found the owner cancelled, by ``time.monotonic``."""
    pending_cancel: asyncio.TimerHandle | None = None
    """Cancels the task of a block that a close has dropped, unless the block ends first."""
    has_seen_stop: bool = False
    """Whether a request to stop has reached the work, which may therefore have ended early."""
    is_seen_by_thread: bool = False
    """Whether it has reached a thread, which may work for any job of the recipes inside."""
    drain: Drain | None = None
    """Set if a shutdown leaves it to the recipe when to tell the work to stop."""
    ends_drains: bool = False
    """Whether the hold has ended under the recipes inside."""
    slow_at: float = math.inf
    """When to report that the work is slow to stop."""
    is_overdue: bool = False
    has_own_warning: Callable[[], bool] = lambda: False
    """Whether the recipe itself warns if the work does not stop in time."""
    # The end of the work, and what its owner leaves running.
    is_left: bool = False
    """Whether the owner is done with the work."""
    was_closed: bool = False
    """Whether the owner left the work while the client was closing."""
    is_abandoned: bool = False
    """Whether the release is put off because the owner left a call or thread running."""
    is_interrupted: bool = False
    """Whether the owner left by a SystemExit or KeyboardInterrupt that may end the process."""
    waits_for_threads: bool = False
    """Whether to keep the hold for busy threads that merely might be doing the work."""
    older: set[object] = field(default_factory=set)
    """Threads and calls that are known to have begun before the work."""
    workers: set[threading.Thread] | None = None
    """If set by :meth:`narrow`, the only threads that :meth:`threads` can return."""
    own_workers: set[threading.Thread] = field(default_factory=set)
    """The pool threads that the work was awaiting, without ``run_in_executor``, when an exception
    ended it."""
    calls: set[ExecutorCall] = field(default_factory=set)
    release: asyncio.Task[None] | None = None
    give_up: Callable[[], Awaitable[None]] | None = None
    """Set only for a job. Returns its item before a shutdown ends the session."""
    _callbacks: list[Callable[[], object]] = field(default_factory=list)

    @property
    def thread(self) -> threading.Thread | None:
        """The owner, unless it is a task. Under eventlet, it may not be an instance of Thread."""
        return None if isinstance(self.owner, asyncio.Task) else self.owner

    @property
    def is_draining(self) -> bool:
        return self.drain is not None and self.drain.has_begun

    @property
    def is_cancelled(self) -> bool:
        """Whether the owner task was cancelled. A cancellation that ``asyncio.timeout`` has undone
        does not count."""
        if not isinstance(task := self.owner, asyncio.Task):
            return False
        is_drained = self.is_draining and not self.is_held  # A drain puts the cancellation off.
        return is_drained or task.cancelled() or task.cancelling() > self.cancellations

    @property
    def is_in_cancelled_function(self) -> bool:
        return any(it.is_cancelled_by_recipe and it.owner for it in self.supervisors)

    def note_cancellation(self) -> bool:
        """Update ``cancelled_at``, and return ``is_cancelled``."""
        is_cancelled = self.is_cancelled
        self.cancelled_at = min(self.cancelled_at, time.monotonic()) if is_cancelled else math.inf
        return is_cancelled

    def note_stop_seen(self, *, is_request: bool) -> None:
        """Record that the caller has found ``is_held`` False, because of a request to stop or the
        hold's end. A job or run in which that happens may end early too, unless it is the cause."""
        if is_request and self.owner and not running_loop():
            self.is_seen_by_thread = True
        for it in (*self.supervisors, *_enclosing.get(), *calling_context().get(_enclosing, ())):
            if it.drain and self in it.drain.around:
                it.has_seen_stop = it.drain.has_seen_end = True
            elif is_request and it.is_draining:
                it.has_seen_stop = True

    @property
    def has_own_calls(self) -> bool:
        """Whether any unfinished pool call is attributed to this work."""
        return bool(self.calls or self.own_workers)

    def note_error(self, error: BaseException | None) -> None:
        self.own_workers |= abandoned_workers(error)
        if error is not None and self.is_interrupted:
            self.own_workers |= awaited_workers(error, lambda: self._busy_workers(busy_threads))

    def add_call(self, call: ExecutorCall) -> None:
        self.calls.add(call)
        call.execution.add_done_callback(lambda _: self.calls.discard(call))

    def threads(self, look: Callable[[], Activities] = busy_threads) -> Activities:
        """The busy threads that may be doing this work."""
        return {
            thread: newer
            for thread, doing in look().items()
            if (self.workers is None or thread in self.workers)
            and (newer := doing - self.older)
            and not self._is_for_another_task(thread)
        }

    def _is_for_another_task(self, thread: threading.Thread) -> bool:
        """Whether ``thread`` works for an unrelated task. False if the hold has no block, because
        the owner may have passed the hold to any task."""
        caller = sole_caller(thread) if self.is_block and self.thread is None else None
        return caller is not None and self not in caller.get(_enclosing, ())

    def _busy_workers(self, look: Callable[[], Activities]) -> set[threading.Thread]:
        return {thread for thread, doing in self.threads(look).items() if thread not in doing}

    def remains(self, look: Callable[[], Activities] = busy_threads) -> list[str]:
        """Name the work's unfinished executor calls or, if there are none, its other threads."""
        if self.own_workers:  # Once a worker has been idle, its later calls are unrelated.
            self.own_workers = self.own_workers & self.threads(look).keys()
        if names := sorted({f"{call.name}() in an executor" for call in self.calls.copy()}):
            return names
        threads = self.threads(look) if self.waits_for_threads else self.own_workers
        return [f"thread {each.name}" for each in threads]

    def narrow(self, look: Callable[[], Activities]) -> None:
        """If pool workers are busy now, let no other threads keep the hold.

        This is for an owner thread that caught SystemExit or KeyboardInterrupt and continues. Its
        later, unrelated threads and calls would otherwise keep the hold for ever.
        """
        if workers := self._busy_workers(look) if self.thread is not None else set():
            self.workers = workers
        self.is_interrupted = bool(workers or self.calls)

    def describe(self) -> str:
        if (names := ", ".join(self.remains()) or self.place) or (owner := self.owner) is None:
            return names
        if isinstance(owner, asyncio.Task):
            return f"task {owner.get_name()}"
        return f"thread {owner.name}"

    def after(self, callback: Callable[[], object]) -> None:
        if self.is_abandoned:
            self._callbacks.append(callback)
        else:
            callback()

    async def wait_over(self) -> None:
        is_over = asyncio.Event()
        self.after(is_over.set)
        await is_over.wait()

    def let_go(self) -> None:
        self.is_abandoned = False
        while self._callbacks:
            self._callbacks.pop()()


class Waits:
    """Long waits that a closing client can interrupt, such as a blocking watch's ``next``.

    The work that the client is waiting for may be blocked in one of them.
    """

    def __init__(self) -> None:
        self.is_ended = False
        """Set once the closing client has to wait for work under its holds."""
        self.is_refusing = False
        """Whether the closing client waited too long for its work and now rejects most requests."""
        self._limits: dict[asyncio.Timeout, Callable[[], bool]] = {}

    def check_served(self) -> None:
        """Raise MisuseError if the client rejects the caller's requests. A connection error would
        look like an outage, and the caller might retry for ever."""
        if self.is_refusing and not is_teardown.get():
            raise MisuseError("the client is closed: its work did not end within stop_timeout_s")

    async def run(
        self, start: Callable[[], Awaitable[T]], must_end: Callable[[], bool] | None = None
    ) -> T:
        if self.is_refusing:
            await asyncio.sleep(0)  # See Client.yield_if_closing.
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
        for limit, must_end in self._limits.items():
            if limit.when() is None and must_end():
                limit.reschedule(0)


class WorkTable:
    """The work under all holds of one client."""

    def __init__(self, stop_timeout_s: float) -> None:
        self.stop_timeout_s: Final = stop_timeout_s
        self.waits: Final = Waits()
        self.cleanups: Final = Cleanups()
        self._holds: dict[Work, Callable[[], None]] = {}
        """Maps the work to the function that tells it to stop."""
        self._deadlines: dict[Work, float] = {}
        self._outlasting: Final = Work()
        """Collects the executor calls that have outlasted their holds."""
        self._services: set[Callable[[], None]] = set()
        self._stopper: Owner = None
        self._closers: set[Owner] = set()
        """Every task or thread that has begun to close. They must not wait for each other."""
        self._block = 0
        self._timer: asyncio.TimerHandle | None = None
        self._signal_check: Callable[[], bool] = lambda: False
        self._is_shutdown = self._is_interrupted = self._has_loop_ended = False
        self._closing_since = self._refusing_since = math.inf
        self._cleanup_s: Final = min(_CLEANUP_S, stop_timeout_s)
        self._seemed_ending_at = -math.inf
        self.is_signalled = False
        """Whether Ctrl-C ended the client's block, or a shutdown interrupted a blocking client."""
        self.is_stopping = False
        self.is_closing = False
        """Whether closing has told all work to stop. This restricts new work, and implies
        ``is_stopping``."""
        self.on_refusal: Callable[[], object] = lambda: None
        self.on_stopped: Callable[[], object] | None = None
        """Called once no work is running, to finish a close that stopped waiting for the work."""

    # --- beginning work --------------------------------------------------------------------------

    def enter_block(self) -> None:
        self._block = next(_block_numbers)
        _client_block.set(self._block)

    def check_admitted(self) -> None:
        if not self._is_admitted(_current_owner(), _enclosing.get()):
            raise closing_error()

    def _is_admitted(self, owner: Owner, enclosing: tuple[Work, ...]) -> bool:
        return (
            not self.is_closing
            or owner is self._stopper
            or any(each.owner is owner or each in enclosing for each in self._holds)
        )

    async def wait_in_line(self, path: str, start: Callable[[], Awaitable[T]]) -> T:
        """Await ``start()``, which waits for the lock at ``path``. A shutdown can end the wait."""
        owner, enclosing = _current_owner(), _enclosing.get()

        def ahead() -> list[Work]:
            kept = (each for each in self._deadlines if each.is_abandoned)
            return [each for each in kept if each.path.rpartition("/")[0] == path]

        def must_end() -> bool:
            # Also give up if a shutdown keeps a hold on this lock past its deadline. The client may
            # be keeping that hold until the calling thread ends, so waiting could deadlock.
            return (
                (self.waits.is_refusing and not is_teardown.get())
                or (self.waits.is_ended and not self._is_admitted(owner, enclosing))
                or any(it.is_overdue and self._stays(it) for it in ahead())
            )

        for work in ahead():
            # Assume that an interrupted owner that asks for the lock again is not exiting.
            work.is_interrupted &= work.owner is not owner
        return await self.waits.run(start, must_end)

    def adopt(self, work: Work, tell_to_stop: Callable[[], None]) -> None:
        work.owner = owner = _current_owner()
        work.is_inside = _client_block.get() >= self._block
        work.cancellations = owner.cancelling() if isinstance(owner, asyncio.Task) else 0
        work.older = set(live_threads() if work.is_block or work.thread is None else ())
        is_under_run = work.thread is None and signal_check.get(None) is not None
        if work.is_block and (is_under_run or owner is threading.main_thread()):
            # If a signal ends the block, calls that were already running must not keep the hold.
            work.older |= running_calls()
        enclosing = _enclosing.get()
        work.supervisors = tuple(it for it in enclosing if it.is_supervised and it is not work)
        work.is_cleanup = work.is_in_cancelled_function
        self._holds[work] = tell_to_stop
        if self.is_stopping and owner is not self._stopper:
            # The older holds were told to stop, but the owner might check only this new hold.
            self._ask_to_stop(work, tell_to_stop)
        self._signal_check = signal_check.get(self._signal_check)
        if calling_thread.get() is None:
            observe_calls(_call_observers)
        if work not in enclosing:
            old, recent = enclosing[:-_INHERITED_MAX], enclosing[-_INHERITED_MAX:]
            kept = (*(each for each in old if each.is_block), *recent, work)
            _enclosing.set(tuple(each for each in kept if each.owner is not None))

    @contextlib.contextmanager
    def supervising(self, work: Work, tell_to_stop: Callable[[], None]) -> Iterator[None]:
        """Register a recipe's block, so that a shutdown tells it to stop and waits for it."""
        work.is_block = work.is_supervised = True
        self.adopt(work, tell_to_stop)
        try:
            yield
        finally:
            self.remove(work)

    def around_caller(self) -> set[Work]:
        """The work that the calling task or thread is part of."""
        thread = calling_thread.get()
        own = (it for it in self._holds if thread and it.owner is thread and not it.is_supervised)
        return {it for it in (*_enclosing.get(), *own) if it.owner is not None}

    @contextlib.contextmanager
    def service(self, cancel: Callable[[], None]) -> Iterator[None]:
        """Call ``cancel`` if the client begins to stop or close during this block. Call it at once
        if the client is already stopping for another task or thread."""
        if self.is_stopping and _current_owner() is not self._stopper:
            cancel()
        self._services.add(cancel)
        try:
            yield
        finally:
            self._services.discard(cancel)

    # --- ending work -----------------------------------------------------------------------------

    def has_signal(self) -> bool:
        return self.is_signalled or self._signal_check()

    def is_cancelled_to_stop(self, work: Work) -> bool:
        """Whether the owner's cancellation is a request to stop. Any thread may ask.

        It is if a signal or an enclosing recipe has caused it. Any other may come from a timeout
        inside the block, and counts only if the block cannot end otherwise.
        """
        if not work.note_cancellation():
            return False
        is_recent = time.monotonic() < work.cancelled_at + _NOTICE_S
        if is_recent and work.stop_task and running_loop():
            return False  # Unless the loop is blocked, the recipe tells and cancels its task.
        if self.has_signal() or is_ended_by_ctrl_c() or work.is_in_cancelled_function:
            return True
        # From AnyIO 4.17, a cancelled task waits for its thread.
        owners = (it.owner for it in _enclosing.get())
        if is_recent or not (is_anyio(threading.current_thread()) and work.owner in owners):
            return False
        work.has_seen_stop = True  # Before the warning, because a log handler may ask too.
        text = "stopping the work for %s, because its task has stayed cancelled for %g s"
        log.warning(text + " while a thread of AnyIO works for it", work.subject, _NOTICE_S)
        return True

    def note_cancellations(self) -> None:
        """Record since when each owner has been cancelled, and wake its hold's ``wait_lost``."""
        for work in self._holds:
            if work.is_held and not work.is_supervised and work.note_cancellation():
                work.wake()

    def expect_end(self, work: Work) -> None:
        if work.owner is not None:
            if work not in self._deadlines:
                self._deadlines[work], work.slow_at = _now() + self.stop_timeout_s, _now() + _SLOW_S
            self._check_later()

    def leave(self, work: Work, error: BaseException | None, *, is_ordinary: bool) -> None:
        """Note that the owner is done with ``work``, and keep the hold for what it has abandoned.

        ``is_ordinary`` means that the block ended normally with its hold intact. Uncancelled
        executor calls are then ignored, because they were meant to outlive the block.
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
        work.note_error(error)
        if work.remains():
            work.is_abandoned = True
            self.expect_end(work)

    @contextlib.asynccontextmanager
    async def recipe(self) -> AsyncIterator[Callable[[Work], None]]:
        """On exit, wait for a recipe's abandoned calls if it was cancelled or the client is
        closing. The recipe passes each hold's work to the yielded function."""
        if self.is_closing:
            await asyncio.sleep(0)  # The recipe ends at once, and its caller may start it again.
        works: WeakSet[Work] = WeakSet()
        try:
            yield works.add
        finally:
            await self.wait_own_calls(it for it in works if it.is_cancelled or self.is_closing)

    async def wait_own_calls(self, works: Iterable[Work]) -> None:
        """Wait for the executor calls that a recipe has abandoned, at most until their deadline.

        The code after a recipe often closes what those calls use. It may also block the event loop,
        which would let the session expire while the calls run. Cancellation does not end the wait,
        because a shutdown may cancel a task several times. Threads that may be unrelated are not
        awaited, because the later code may stop them.
        """
        if not (awaited := [it for it in works if it.is_abandoned and it.has_own_calls]):
            return

        def is_over() -> bool:
            if any(it.is_cancelled or it.is_interrupted for it in awaited):
                _recipe_waits[asyncio.get_running_loop()] = _now()
            return not any(it.has_own_calls and not self._is_late(it) for it in awaited)

        try:
            await wait_despite_cancellation(is_over)
        finally:
            self._check()
            releases = [it.release for it in awaited if it.release is not None]
            await wait_despite_cancellation(lambda: all(it.done() for it in releases))

    def _is_late(self, work: Work) -> bool:
        return _now() >= self._deadlines.get(work, -math.inf)

    def _was_awaited(self, work: Work) -> bool:
        """Whether a cancelled or interrupted recipe was still waiting for executor calls shortly
        before the deadline of ``work``, or later."""
        return _recipe_waited_at() >= self._deadlines.get(work, math.inf) - self._cleanup_s

    def remove(self, work: Work) -> None:
        """Remove work from the table, unless it is abandoned and so still needs its hold."""
        if work.pending_cancel is not None:
            work.pending_cancel.cancel()
        if not work.is_abandoned:
            self._holds.pop(work, None)
            self._deadlines.pop(work, None)
            work.owner, work.parts, work.supervisors, work.is_seen_by_thread = None, (), (), False
            work.older.clear()
            work.give_up = None  # Contexts keep the work, and must not keep its job's data.

    def _stays(self, work: Work) -> bool:
        """Whether abandoned work seems part of a shutdown, and so keeps its hold past its deadline.

        A program with its own signal handler shuts down in three steps: it cancels its tasks,
        closes the client and ends its event loop. A program that continues may also take the first
        two steps, each of which can wait for the work. After each such wait, a shutdown is assumed
        for ``_cleanup_s``, to give the program time for its next step.
        """
        resumed_at = self._refusing_since if self.is_closing else -math.inf
        if self._was_awaited(work):
            deadline = self._deadlines[work]  # A recipe may have waited beyond this deadline.
            waited_at = min(_recipe_waited_at(), deadline + self.stop_timeout_s)
            resumed_at = max(resumed_at, deadline, waited_at)
        is_ending = _now() < resumed_at + self._cleanup_s
        is_ending = is_ending or self._has_loop_ended or is_ended_by_ctrl_c()
        if is_ending and (work.is_cancelled or work.was_closed):
            return True
        return self.has_signal() or work.is_interrupted

    def _is_process_ending(self) -> bool:
        """Whether the process has recently seemed to be ending. A single check can miss a
        SystemExit that is propagating between handlers."""
        if self.has_signal() or self.is_closing or is_main_thread_ending():
            self._seemed_ending_at = _now()
        return _now() < self._seemed_ending_at + _UNWINDING_S

    def _check_later(self) -> None:
        if self._timer is None:
            self._timer = asyncio.get_running_loop().call_later(POLL_S, self._check)

    def _check(self) -> None:
        self.pause()
        look, is_ending = functools.cache(busy_threads), functools.cache(self._is_process_ending)
        for work, deadline in self._deadlines.copy().items():
            carries_on = work.is_interrupted and not is_ending()
            if work.is_abandoned and not work.remains(look):
                work.let_go()
                self._deadlines.pop(work, None)
            elif _now() >= deadline:
                if carries_on:
                    work.narrow(look)
                self._overdue(work)
            elif _now() >= work.slow_at and not work.has_own_warning():
                work.slow_at = math.inf
                text = "waiting for the work for %s (%s), which was told to stop %g s ago"
                if work.calls:
                    text += (
                        "; if a thread is waiting for input, wake it in a `finally` inside the "
                        "leader's or worker's function, because cleanup after the recipe runs "
                        "only after this wait"
                    )
                log.warning(text, work.subject, work.describe(), _SLOW_S)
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
            advice = (
                "its hold stays until it ends or the process is killed; "
                "a task must let CancelledError through, and a thread must check is_held"
            )
            log.warning(text, work.subject, work.describe(), self.stop_timeout_s, advice)
            work.is_overdue = True

    # --- closing the client ----------------------------------------------------------------------

    def stop(self, stopper: Owner, *, is_closing: bool) -> None:
        """Tell the work to stop, on behalf of the task or thread ``stopper``. The holds that the
        stopper acquires later, for its cleanup, are exempt."""
        is_news = not self.is_stopping or (is_closing and not self.is_closing)
        self.is_stopping, self._stopper = True, stopper
        self.is_closing |= is_closing
        if is_news:
            for cancel in self._services.copy():
                cancel()
            # Work precedes the holds inside it, so its drain begins before they are told to stop.
            for work, tell_to_stop in list(self._holds.items()):
                self._ask_to_stop(work, tell_to_stop)

    def _ask_to_stop(self, work: Work, tell_to_stop: Callable[[], None]) -> None:
        if work.drain is not None:
            work.drain.has_begun = True
        else:
            tell_to_stop()

    def begin_close(self, stopper: Owner, error: BaseException | None, *, is_exit: bool) -> None:
        """Tell all work to stop, as the first step of closing the client."""
        if not self.is_closing and (names := self._outlasting.describe()):
            log.warning("Python cannot exit until these abandoned calls have returned: %s", names)
        self._is_shutdown |= is_shutdown(error)
        self._is_interrupted |= is_exit or not isinstance(error, Exception | None)
        self.is_signalled |= isinstance(error, KeyboardInterrupt)
        self._closing_since = min(self._closing_since, _now())
        self._closers.add(stopper)
        self.stop(stopper, is_closing=True)
        self._check()

    def drop_lost(self) -> None:
        """Tell the work whose hold is lost to stop, and forget it, for an explicit close.

        The next holder may be at work already, and the program may be closing in order to exit.
        Another task's block is still cancelled, as it would be if its hold were intact.
        """
        for work in self._holds:
            work.is_partly_lost = any(it.is_lost for it in work.parts)
        for work in [it for it in self._holds if self._has_lost(it)]:
            owner = work.owner
            self._holds[work]()
            work.let_go()
            self.remove(work)
            is_plain = not (work.is_supervised or work.is_left)
            if is_plain and isinstance(owner, asyncio.Task) and owner is not _current_owner():
                cancel = functools.partial(_cancel_once, owner, work.cancellations)
                work.pending_cancel = owner.get_loop().call_later(_NOTICE_S, cancel)

    def _has_lost(self, work: Work) -> bool:
        if work.path:
            return work.is_lost
        runs = [it for it in self._holds if it.is_supervised and work in it.supervisors]
        return bool(runs) and all(it.is_lost for it in runs)

    def is_in_block(self, thread: threading.Thread) -> bool:
        """Whether ``thread`` itself is running a hold's block, or a leader's function."""
        return any(
            it.is_block and not (it.is_supervised or it.is_abandoned or it.release)
            for it in self._holds
            if it.thread is thread
        )

    def _check_closing(self) -> None:
        waited_s = _now() - self._closing_since
        is_late = waited_s >= min(_NOTICE_S, self.stop_timeout_s / 2)
        for work in self._counted():
            # A recipe cancels its own work, and a second cancellation would end the cleanup.
            work.is_cleanup &= work.is_in_cancelled_function
            is_stopping = work.is_left or work.is_cancelled or work.is_cleanup
            is_noticed = is_late or (self._is_interrupted and not work.supervisors)
            if not self.is_at_work(work):
                self.leave(work, None, is_ordinary=False)
            elif work.is_supervised:
                if work.is_held:  # Do not time out during a drain.
                    self._closing_since, waited_s = _now(), 0
            elif isinstance(work.owner, asyncio.Task) and is_noticed and not is_stopping:
                work.owner.cancel()
        if running := self.running():
            self.waits.is_ended = True
            # If a recipe has already waited until the deadlines, do not wait that long again. A
            # brief wait remains for threads that were told to stop after the recipe's wait.
            is_spent = all(self._was_awaited(it) and self._is_late(it) for it in running)
            limit_s = self._cleanup_s if is_spent else self.stop_timeout_s
            if waited_s >= limit_s and not self.waits.is_refusing:
                self.waits.is_refusing, self._refusing_since = True, _now()
                self.on_refusal()

    def _counted(self) -> list[Work]:
        """Return the work that closing waits for. Work without a block counts only after an
        interruption or once it is abandoned, because its owner may have passed the hold on."""
        return [
            work
            for work in self._holds.copy()
            if work.is_block or work.is_abandoned or (self._is_interrupted and work.is_inside)
        ]

    def is_at_work(self, work: Work) -> bool:
        """Whether the owner or its recipe is still working, or a deferred release is in progress.
        An owner that is closing the client counts as finished."""
        if work.is_abandoned or work.release is not None:
            return work.release is not None and not work.release.done()
        is_closer = (owner := work.owner) in self._closers
        if isinstance(owner, asyncio.Task):
            return not (is_closer or owner.done() or self._has_loop_ended)
        if work.is_supervised:  # A partitioner's threads can outlive the call of its owner.
            return True
        return owner is not None and not is_closer and _is_alive(owner, work.is_block)

    def running(self) -> list[Work]:
        """The work for which the session must stay open. Any thread may ask."""
        counted = self._counted()
        return [it for it in counted if not it.is_left or it.is_abandoned or self.is_at_work(it)]

    def has_stopped(self) -> bool:
        """Whether closing has begun, and no work is left to wait for. Any thread may ask."""
        return self.is_closing and not self.running()

    def has_abandoned(self) -> bool:
        """Whether a hold stays for abandoned work. Any thread may ask."""
        return any(work.is_abandoned for work in self._deadlines.copy())

    async def wait_stopped(self, *, for_all_threads: bool = False) -> None:
        """After :meth:`begin_close`, wait until the work ends or the client refuses requests.

        A deferred release in progress is awaited even then. Threads that may be unrelated are
        awaited only with ``for_all_threads``, because programs often stop them after
        closing the client. A caller that a recipe runs does not wait, as it would wait for itself.
        """
        own = (work for work in _enclosing.get() if work in self._holds)
        if any(work.is_supervised and not work.is_left for work in own):
            return

        def is_awaited(work: Work) -> bool:
            is_certain = work.has_own_calls or bool(work.workers) or not work.is_abandoned
            is_certain &= not work.is_partly_lost
            has_time = (is_certain or for_all_threads) and not self.waits.is_refusing
            return has_time or work.release is not None

        while True:
            is_over = not any(map(is_awaited, self.running()))
            # An executor call may have ended since the last check. Release its hold before
            # returning, because a web server may end the process right after the client's block.
            self._check()
            if is_over and not any(map(is_awaited, self.running())):
                return
            await asyncio.sleep(POLL_S)

    def when_stopped(self, close: Callable[[], object]) -> None:
        self.on_stopped = close
        self._check_later()

    async def give_up(self) -> None:
        if self.is_closing and (self._is_shutdown or self.is_signalled):
            await asyncio.gather(*(it.give_up() for it in self._holds if it.give_up))

    def pause(self, *, has_loop_ended: bool = False) -> None:
        self._has_loop_ended |= has_loop_ended
        if self._timer is not None:
            self._timer.cancel()
            self._timer = None

    def clear(self) -> None:
        for work in self._holds.copy():
            work.let_go()
            self.remove(work)
        self.pause()


def _now() -> float:
    return asyncio.get_running_loop().time()


def _cancel_once(task: asyncio.Task[Any], earlier: int) -> None:
    """Cancel ``task``, unless it has had more than ``earlier`` cancellations."""
    if task.cancelling() <= earlier:
        task.cancel()


def _recipe_waited_at() -> float:
    return _recipe_waits.get(asyncio.get_running_loop(), -math.inf)


def _is_alive(thread: threading.Thread, is_block: bool) -> bool:
    """Whether a thread is running. Python has no single reliable test for this.

    Before 3.13, a signal that interrupts ``join`` can make ``is_alive`` permanently False. For an
    ended greenlet, ``is_alive`` can stay True. ``live_threads`` includes the main thread after its
    end, and omits the greenlets of eventlet.
    """
    if thread is threading.main_thread():
        return thread.is_alive()
    with contextlib.suppress(RuntimeError):  # Raised by an ended greenlet's dummy thread.
        return thread in live_threads() or (is_block and thread.is_alive())
    return False
