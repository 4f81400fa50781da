"""Finds what runs on other threads: the calls of executors, and the threads that are busy.

Cancelling the future of a call does not stop its thread, and asyncio keeps no record of the call.
Replacing the default executor would miss other executors and override the program's choice, so
this module wraps the loop's ``run_in_executor``. Results and cancellation stay as they are.
"""

from __future__ import annotations

import asyncio
import contextlib
import gc
import sys
import threading
import time
import traceback
from collections import Counter
from collections.abc import Callable, Iterator
from concurrent.futures import Executor, Future
from contextvars import Context, copy_context
from dataclasses import dataclass
from functools import partial
from types import FrameType
from typing import Any, Final, NamedTuple, cast
from weakref import WeakKeyDictionary, WeakSet

from coord_client._runtime.private import private, warn_of_unknown_version
from coord_client._runtime.threads import original

_SECOND_LOOK_S: Final = 0.000_2
_HANDS_OFF: Final = sys.version_info >= (3, 13)
_WAKING_S: Final = 1.0
"""How long a worker may need to get a processor after it has been given a call."""
_THREAD_POOLS: Final = "concurrent.futures.thread"
_PROCESS_POOLS: Final = "concurrent.futures.process"
_UNKNOWN_VERSION: Final = (AttributeError, TypeError)
"""The errors from reading a pool's private state if a new Python or AnyIO has changed it."""
_observed: Final[WeakSet[asyncio.AbstractEventLoop]] = WeakSet()
_claimed_at: Final[WeakKeyDictionary[Any, tuple[float, list[float]]]] = WeakKeyDictionary()
"""For each pool's queue, the time of the last :func:`_is_waking` check, and a list with one time
per waking worker. Entry n is the time at which n + 1 workers were first seen waking."""


class ExecutorCall(NamedTuple):
    name: str
    execution: Future[Any]
    """Done once the function has ended, or can no longer start."""
    awaited: asyncio.Future[Any]
    """The future that ``run_in_executor`` returned."""


@dataclass(frozen=True, slots=True, repr=False)
class _Caller:
    """Calls ``function``. During the call, ``_callers`` records which task the thread works for."""

    function: Callable[..., Any]
    context: Context
    is_default_executor: bool

    def __call__(self, *args: Any) -> Any:
        _callers[thread := threading.current_thread()] = self
        try:
            return self.function(*args)
        finally:
            del _callers[thread]

    def __reduce__(self) -> tuple[Any, ...]:
        # The default executor may be a pool of interpreters, which pickles its calls.
        return partial, (self.function,)


_callers: Final[dict[threading.Thread, _Caller]] = {}

Observers = Callable[[], list[Callable[[ExecutorCall], None]] | None]
"""Returns the listeners for the current task's executor calls, or None to record nothing."""
Activities = dict[threading.Thread, set[object]]
"""Maps each busy thread to markers: opaque objects for telling new activity from old. A
thread outside a pool can be its own marker."""


def live_threads() -> list[threading.Thread]:
    """Like ``threading.enumerate``, but tries to avoid its lock, which gevent ties to a thread."""
    active = private(threading, "_active", None)
    return threading.enumerate() if active is None else list(active.values())


def busy_threads() -> Activities:
    """Return the busy threads of pools, and the non-daemon threads outside pools.

    The pools of ``concurrent.futures`` and AnyIO are recognized. The main thread, the calling
    thread and the ``coord-client`` threads are left out.
    """
    try:
        first = _activities()
        # Sample twice, because a worker that has just taken a call still looks idle.
        original("time", "sleep")(_SECOND_LOOK_S)
        return first | _activities()
    except _UNKNOWN_VERSION as error:
        warn_of_unknown_version(str(error))
        return {it: {object()} for it in _program_threads() if not it.daemon or is_anyio(it)}


def calling_context() -> Context:
    """The context of the task whose executor call this thread is running, or an empty one."""
    caller = _callers.get(threading.current_thread()) if _callers else None
    return Context() if caller is None else caller.context


def sole_caller(thread: threading.Thread) -> Context | None:
    """Return the context of the task whose call ``thread`` is executing, or None if unknown.

    Also return None if the task explicitly chose a pool that has queued calls, because other
    tasks may have submitted those calls.
    """
    if (caller := _callers.get(thread)) is not None:
        with contextlib.suppress(KeyError, *_UNKNOWN_VERSION):
            if caller.is_default_executor or _queues()[thread].empty():
                return caller.context
    return None


def abandoned_workers(error: BaseException | None) -> set[threading.Thread]:
    """The threads of AnyIO that a task may have left running when it was cancelled or timed out.

    AnyIO, and with it FastAPI's ``run_in_threadpool``, does not use ``run_in_executor``. Before
    4.17, a cancelled task leaves its thread running, and the thread is a local variable of AnyIO's
    frames in the traceback. From 4.17, the task waits unless it passed ``abandon_on_cancel``. The
    traceback does not show which thread such a call has, so all of AnyIO's threads count.
    """
    if isinstance(error, TimeoutError):
        error = error.__cause__ or error.__context__
    if "anyio" not in sys.modules or not isinstance(error, asyncio.CancelledError):
        return set()
    frames = _frames_in("anyio.", error)
    values = (value for frame in frames for value in frame.f_locals.values())
    if workers := {it for it in values if isinstance(it, threading.Thread)}:
        return workers
    # If AnyIO's innermost frame was called by anyio.to_thread, the task had a thread. A task still
    # waiting for a free thread has deeper frames.
    if len(frames) > 1 and frames[-2].f_globals["__name__"] == "anyio.to_thread":
        is_abandoned = frames[-2].f_locals.get("abandon_on_cancel")
        return set(filter(is_anyio, live_threads())) if is_abandoned else set()
    return set()


def awaited_workers(
    error: BaseException, busy: Callable[[], set[threading.Thread]]
) -> set[threading.Thread]:
    """Return the pool workers that the program was waiting for when ``error`` interrupted it.

    If several pools are busy, some calls are probably unrelated. If calls are queued, the program
    may be about to cancel them. In both cases the result is empty.
    """
    if _frames_in("concurrent.futures.", error):
        with contextlib.suppress(KeyError, *_UNKNOWN_VERSION):
            workers = busy()
            queues = {_queues()[it] for it in workers}
            if len(queues) == 1 and queues.pop().empty():
                return workers
    return set()


def _frames_in(package: str, error: BaseException) -> list[FrameType]:
    frames = (frame for frame, _ in traceback.walk_tb(error.__traceback__))
    return [it for it in frames if str(it.f_globals.get("__name__")).startswith(package)]


def running_calls() -> set[object]:
    """Markers of the calls that standard thread pools are running or process pools have pending."""
    calls: set[object] = set()
    # A new Python may change the pools' private state. ``busy_threads`` logs the warning for that.
    with contextlib.suppress(*_UNKNOWN_VERSION):
        frames = _worker_calls()
        for thread in live_threads():
            if (call := frames.get(thread.ident)) and (queue := _queues().get(thread)) is not None:
                calls |= {(call, 0), (call, queue.qsize())}
            elif _is_process_pool(thread):
                calls |= _process_calls(thread)
    return calls


def _program_threads() -> list[threading.Thread]:
    own = threading.current_thread(), threading.main_thread()
    return [it for it in live_threads() if it not in own and "coord-client" not in it.name]


def _activities() -> Activities:
    """Sample what each thread is doing. The pools have no public way to report idle workers."""
    calls = _worker_calls()
    queues = {it: _queues().get(it) for it in _program_threads()}
    sizes = Counter(queues.values())
    idle: dict[Any, list[threading.Thread]] = {it: [] for it in sizes if it is not None}
    for thread, queue in queues.items():
        if queue is not None and thread.ident in calls and calls[thread.ident] is None:
            idle[queue].append(thread)
    waking = {queue for queue, workers in idle.items() if _is_waking(queue, workers)}

    def of(thread: threading.Thread) -> set[object]:
        if (queue := queues[thread]) is not None:
            # The marker includes the queue's length, so that newly queued calls can count as new
            # activity. A queue that is merely non-empty may hold only older calls, or the sentinel
            # of a pool that is shut down.
            if call := calls.get(thread.ident):
                return {(call, queue.qsize())}
            if not queue.empty() or queue in waking:
                return {object()}
            if thread.ident in calls:
                return set()
            # A greenlet has no frame here, but the repr of gevent's queue counts idle workers.
            return set() if f"getters[{sizes[queue]}]" in repr(queue) else {object()}
        if _is_process_pool(thread):
            return _process_calls(thread)
        if is_anyio(thread):
            return {object()} if cast("Any", thread).queue.unfinished_tasks else set()
        return set() if thread.daemon else {thread}

    return {it: doing for it in queues if (doing := of(it))}


def _is_waking(queue: Any, idle: list[threading.Thread]) -> bool:
    """Whether one of a pool's seemingly ``idle`` workers has been given a call.

    From Python 3.13, a queue passes an item straight to a waiting thread. The call is then neither
    in the queue nor in a frame until that thread runs, which can take long on a busy machine.
    Meanwhile, the pool's own count of idle workers is below ``len(idle)``. A race in the pool can
    also leave that count permanently too low, so the difference is trusted for only ``_WAKING_S``.
    """
    if not _HANDS_OFF or type(queue).__module__ != "_queue":  # gevent has queues of its own.
        return False
    arguments = idle and getattr(idle[0], "_args", None)  # An ended thread has no _args.
    pool = arguments[0]() if arguments else None
    claimed = max(0, len(idle) - (0 if pool is None else pool._idle_semaphore._value))
    now = time.monotonic()
    looked_at, earlier = _claimed_at.get(queue, (now, []))
    times = [*(earlier if now < looked_at + _WAKING_S else ()), *[now] * claimed][:claimed]
    _claimed_at[queue] = now, times
    return bool(times) and now < times[-1] + _WAKING_S


def _queues() -> Any:
    """Map ThreadPoolExecutor threads to their queues. Avoid an import, which could fail at exit."""
    return sys.modules[_THREAD_POOLS]._threads_queues if _THREAD_POOLS in sys.modules else {}


def _worker_calls() -> dict[int | None, FrameType | None]:
    """Map a ThreadPoolExecutor thread's id to its call's outermost frame, or to None if idle."""
    calls: dict[int | None, FrameType | None] = {}
    if _queues():
        loop = sys.modules[_THREAD_POOLS]._worker.__code__
        with _without_collection():
            for ident, innermost in sys._current_frames().items():
                call, frame = None, cast("FrameType | None", innermost)
                while frame is not None and frame.f_code is not loop:
                    call, frame = frame, frame.f_back
                if frame is not None:
                    calls[ident] = call
    return calls


def is_anyio(thread: threading.Thread) -> bool:
    return type(thread).__module__.startswith("anyio.")


def _is_process_pool(thread: threading.Thread) -> bool:
    return type(thread).__module__ == _PROCESS_POOLS


def _process_calls(manager: threading.Thread) -> set[object]:
    return set(private(manager, "pending_work_items", {0: object()}).copy().values())


@contextlib.contextmanager
def _without_collection() -> Iterator[None]:
    """Pause garbage collection, which can deadlock Python 3.11 while it lists thread states."""
    if is_paused := sys.version_info < (3, 12) and gc.isenabled():
        gc.disable()
    try:
        yield
    finally:
        if is_paused:
            gc.enable()


def is_main_thread_ending() -> bool:
    """Whether the main thread may have ended, or may be exiting by SystemExit or Ctrl-C."""
    if (exceptions := private(sys, "_current_exceptions", None)) is None:
        return True
    with _without_collection():
        handled: object = exceptions().get(threading.main_thread().ident)
    error = handled[1] if isinstance(handled, tuple) else handled  # A tuple before Python 3.12.
    if _is_exit(error) or _is_exit(_uncaught_error()):
        return True
    return bool(private(threading, "_SHUTTING_DOWN", fallback=True))


def _is_exit(error: object) -> bool:
    while isinstance(error, Exception):
        error = error.__context__
    return isinstance(error, SystemExit | KeyboardInterrupt)


def _uncaught_error() -> object:
    """The exception that has ended the program. Python records it before it prints the traceback.

    Shells and notebooks record exceptions in the same place, and go on. They are recognized because
    they define a prompt, or catch the exception before it reaches the outermost frame.
    """
    trace = getattr(sys, "last_traceback", None)
    if hasattr(sys, "ps1") or trace is None or trace.tb_frame.f_back is not None:
        return None
    return getattr(sys, "last_value", None)


def observe_calls(observers: Observers) -> None:
    """Report the running loop's later ``run_in_executor`` calls to their task's ``observers()``."""
    loop = asyncio.get_running_loop()
    if loop in _observed:
        return
    _observed.add(loop)
    run = loop.run_in_executor

    def run_in_executor(executor: Any, func: Callable[..., Any], *args: Any) -> Any:
        if (notified := observers()) is None:
            return run(executor, func, *args)
        name = _name_of(func)
        if executor is None or type(executor).__module__ == _THREAD_POOLS:
            func = _Caller(func, copy_context(), executor is None)
        if not notified:
            return run(executor, func, *args)
        if executor is None:  # The default executor is private, so track the call ourselves.
            execution: Future[Any] = Future()
            awaited = run(None, partial(_execute, execution, func), *args)
            awaited.add_done_callback(lambda _: execution.cancel())
        else:  # Use the executor's own future, because a process pool could not pickle ours.
            recorder = _Recorder(executor)
            awaited = run(recorder, func, *args)
            execution = recorder.execution
        for notify in notified:
            notify(ExecutorCall(name, execution, awaited))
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
