"""Finds what runs on other threads: the calls of executors, and the threads that are busy.

Cancelling the future of a call does not stop its thread, and asyncio keeps no record of it.
Replacing the default executor would miss other executors and override the program's choice, so
this module wraps one loop's ``run_in_executor``. Results and cancellation stay as they are.
"""

from __future__ import annotations

import asyncio
import contextlib
import gc
import sys
import threading
import traceback
from collections import Counter
from collections.abc import Callable, Iterator
from concurrent.futures import Executor, Future
from functools import partial
from types import FrameType
from typing import Any, Final, NamedTuple, cast
from weakref import WeakSet

from coord_client._runtime.threads import original

_SECOND_LOOK_S: Final = 0.000_2
_THREAD_POOLS: Final = "concurrent.futures.thread"
_PROCESS_POOLS: Final = "concurrent.futures.process"
_observed: Final[WeakSet[asyncio.AbstractEventLoop]] = WeakSet()


class ExecutorCall(NamedTuple):
    """One call of ``run_in_executor``."""

    name: str
    execution: Future[Any]
    """Done once the function has returned, or can no longer start."""
    awaited: asyncio.Future[Any]
    """What the caller was given."""


Observers = Callable[[], list[Callable[[ExecutorCall], None]]]
Activities = dict[threading.Thread, set[object]]
"""What each busy thread is doing: its pool's call and backlog, or else the thread itself."""


def live_threads() -> list[threading.Thread]:
    """Like ``threading.enumerate``, whose lock belongs to another thread under gevent."""
    return list(vars(threading)["_active"].values())


def busy_threads() -> Activities:
    """The threads of pools that have calls, and all other non-daemon threads."""
    first = _activities()
    # A worker that has just taken a call from its queue still looks idle.
    original("time", "sleep")(_SECOND_LOOK_S)
    return first | _activities()


def abandoned_workers(error: BaseException | None) -> set[threading.Thread]:
    """The threads of AnyIO that a task was awaiting when it was cancelled or timed out.

    AnyIO, and with it FastAPI's ``run_in_threadpool``, does not use ``run_in_executor``. But the
    cancellation has passed through the function of AnyIO that was waiting for the thread.
    """
    if isinstance(error, TimeoutError):
        error = error.__cause__ or error.__context__
    if "anyio" not in sys.modules or not isinstance(error, asyncio.CancelledError):
        return set()
    return {
        value
        for frame, _ in traceback.walk_tb(error.__traceback__)
        if frame.f_globals.get("__name__", "").startswith("anyio.")
        for value in frame.f_locals.values()
        if isinstance(value, threading.Thread)
    }


def running_calls() -> set[object]:
    """The present calls of the standard pools, as :func:`busy_threads` would name them."""
    frames = _worker_calls()
    calls: set[object] = {
        (call, queued)
        for thread in live_threads()
        if (call := frames.get(thread.ident)) and (queue := _queues().get(thread)) is not None
        for queued in (0, queue.qsize())
    }
    if _PROCESS_POOLS in sys.modules:
        calls.update(*(_process_calls(it) for it in live_threads() if _is_process_pool(it)))
    return calls


def _activities() -> Activities:
    """An idle worker lives until the exit, and no pool has a public way to say that it is idle."""
    own, calls = (threading.current_thread(), threading.main_thread()), _worker_calls()
    queues = {it: _queues().get(it) for it in live_threads() if "coord-client" not in it.name}
    sizes = Counter(queues.values())

    def of(thread: threading.Thread) -> set[object]:
        if (queue := queues[thread]) is not None:
            # A queue counts only once its length has changed. It may hold older calls, and that of
            # a pool that was shut down or dropped is never empty again.
            if call := calls.get(thread.ident):
                return {(call, queue.qsize())}
            if not queue.empty():
                return {object()}
            if thread.ident in calls:
                return set()
            # A greenlet has no frame here, but gevent's queue shows how many are waiting.
            return set() if f"getters[{sizes[queue]}]" in repr(queue) else {object()}
        if _is_process_pool(thread):
            return _process_calls(thread)
        if type(thread).__module__.startswith("anyio."):
            is_busy = getattr(getattr(thread, "queue", None), "unfinished_tasks", True)
            return {object()} if is_busy else set()
        return set() if thread.daemon else {thread}

    return {it: doing for it in queues if it not in own and (doing := of(it))}


def _queues() -> Any:
    return getattr(sys.modules.get(_THREAD_POOLS), "_threads_queues", {})


def _worker_calls() -> dict[int | None, FrameType | None]:
    """By thread id, the frame that each worker has entered for its call. None means idle."""
    calls: dict[int | None, FrameType | None] = {}
    if _queues():
        loop = vars(sys.modules[_THREAD_POOLS])["_worker"].__code__
        with _without_collection():
            for ident, innermost in sys._current_frames().items():
                call, frame = None, cast("FrameType | None", innermost)
                while frame is not None and frame.f_code is not loop:
                    call, frame = frame, frame.f_back
                if frame is not None:
                    calls[ident] = call
    return calls


def _is_process_pool(thread: threading.Thread) -> bool:
    return type(thread).__module__ == _PROCESS_POOLS


def _process_calls(manager: threading.Thread) -> set[object]:
    return set(getattr(manager, "pending_work_items", {0: object()}).copy().values())


@contextlib.contextmanager
def _without_collection() -> Iterator[None]:
    """Python 3.11 can deadlock if it collects garbage while it lists the states of threads."""
    if is_paused := sys.version_info < (3, 12) and gc.isenabled():
        gc.disable()
    try:
        yield
    finally:
        if is_paused:
            gc.enable()


def is_main_thread_ending() -> bool:
    """Whether it has ended, or is still handling an exception that would end it."""
    with _without_collection():
        handled: object = sys._current_exceptions().get(threading.main_thread().ident or 0)
    error = handled[1] if isinstance(handled, tuple) else handled  # A tuple before Python 3.12.
    while isinstance(error, Exception):
        error = error.__context__
    return isinstance(error, SystemExit | KeyboardInterrupt) or vars(threading)["_SHUTTING_DOWN"]


def observe_calls(observers: Observers) -> None:
    """Report each later call on the running loop to the ``observers()`` of the calling task."""
    loop = asyncio.get_running_loop()
    if loop in _observed:
        return
    _observed.add(loop)
    run = loop.run_in_executor

    def run_in_executor(executor: Any, func: Callable[..., Any], *args: Any) -> Any:
        if not (notified := observers()):
            return run(executor, func, *args)
        if executor is None:  # The loop does not reveal its default executor.
            execution: Future[Any] = Future()
            awaited = run(None, partial(_execute, execution, func), *args)
            awaited.add_done_callback(lambda _: execution.cancel())
        else:  # A process pool could not pickle a wrapped function.
            recorder = _Recorder(executor)
            awaited = run(recorder, func, *args)
            execution = recorder.execution
        for notify in notified:
            notify(ExecutorCall(_name_of(func), execution, awaited))
        return awaited

    with contextlib.suppress(AttributeError):  # A loop that is written in C may refuse this.
        loop.run_in_executor = run_in_executor  # type: ignore[method-assign, assignment]


def _execute(execution: Future[Any], function: Callable[..., Any], *args: Any) -> Any:
    if not execution.set_running_or_notify_cancel():
        return None
    try:
        return function(*args)
    finally:
        execution.set_result(None)


class _Recorder(Executor):
    """Submits one call to ``executor``, and keeps its future."""

    def __init__(self, executor: Executor) -> None:
        self._executor = executor

    def submit(self, fn: Callable[..., Any], /, *args: Any, **kwargs: Any) -> Future[Any]:
        self.execution = self._executor.submit(fn, *args, **kwargs)
        return self.execution


def _name_of(function: object) -> str:
    while isinstance(function, partial):
        is_from_to_thread = getattr(function.func, "__qualname__", "") == "Context.run"
        function = function.args[0] if is_from_to_thread and function.args else function.func
    return getattr(function, "__qualname__", type(function).__name__)
