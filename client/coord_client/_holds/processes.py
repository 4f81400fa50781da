"""Closes blocking clients at exit, and provides :func:`per_process`.

A client's "work" is application code that runs under one of its holds, such as a lock.
"""

from __future__ import annotations

import atexit
import contextlib
import functools
import importlib
import inspect
import os
import sys
import threading
from collections.abc import Callable, Iterator
from dataclasses import dataclass
from typing import Final, Generic, Protocol, TypeVar, runtime_checkable

from coord.model.errors import MisuseError
from coord_client._holds.work import is_teardown
from coord_client._runtime.private import private
from coord_client._runtime.uwsgi_support import close_despite_threads

T = TypeVar("T")

_EXITING: Final = "the process is exiting and has closed its client, so it cannot open another"


class _Closable(Protocol):
    def close(self) -> None: ...


@runtime_checkable
class _Client(Protocol):
    def interrupt(self) -> None: ...
    def stop(self) -> None: ...
    def wait_stopped(self, *, for_all_threads: bool) -> bool: ...


@dataclass
class _Exit:
    has_begun: bool = False
    is_signalled: bool = False
    has_closed: bool = False


_exits: Final[dict[int, _Exit]] = {}
_open: Final[dict[_Closable, None]] = {}
"""The open resources, oldest first. The references are strong, because a program may keep a lock
and drop its client."""
_hooked_processes: Final[set[int]] = set()


def _exit() -> _Exit:
    return _exits.setdefault(os.getpid(), _Exit())


def _clients() -> list[_Client]:
    return [each for each in tuple(_open) if isinstance(each, _Client)]


def is_exiting() -> bool:
    """Whether the cleanup at exit has begun, or :func:`begin_exit` has recorded a signal."""
    return _exit().has_begun


def is_signalled() -> bool:
    """Whether :func:`begin_exit` has recorded that a signal is ending this process."""
    return _exit().is_signalled


def other_threads() -> list[threading.Thread]:
    """The threads for which Python waits at exit, apart from the caller."""
    own = threading.current_thread(), threading.main_thread()
    return [each for each in threading.enumerate() if not each.daemon and each not in own]


def check_may_connect() -> None:
    """Raise MisuseError if it is so late in the exit that a new client might never be closed.

    The main thread is exempt, because an exit handler may open a client and close it itself.
    """
    if _exit().has_closed and threading.current_thread() is not threading.main_thread():
        raise MisuseError(_EXITING)


def close_at_exit(resource: _Closable) -> None:
    """Register ``resource`` to be closed at exit."""
    _open[resource] = None
    if is_signalled() and isinstance(resource, _Client):
        resource.interrupt()
    close_despite_threads(close_all)
    if _is_forked_worker() and os.getpid() not in _hooked_processes:
        _hooked_processes.add(os.getpid())
        # A forked multiprocessing.Process can end without running this module's atexit handler.
        from multiprocessing.util import Finalize  # noqa: PLC0415

        Finalize(None, _close_after_threads, exitpriority=0)


def _is_forked_worker() -> bool:
    multiprocessing = sys.modules.get("multiprocessing")
    if multiprocessing is None or multiprocessing.parent_process() is None:
        return False
    return bool(multiprocessing.get_start_method(allow_none=True) != "spawn")


def forget(resource: _Closable | None) -> None:
    """Undo :func:`close_at_exit`."""
    if resource is not None:
        _open.pop(resource, None)
        # Once the main thread closes a resource during the exit, other threads cannot start
        # blocking clients. A close on another thread has no such effect: that thread may need a new
        # client to finish.
        _exit().has_closed |= is_exiting() and threading.current_thread() is threading.main_thread()


def interrupt_clients() -> None:
    """Tell the blocking clients' work to stop. A signal handler may call this."""
    for client in _clients():
        client.interrupt()


def begin_exit() -> None:
    """Record that a signal is ending the process, and interrupt current and future clients."""
    _exit().has_begun = _exit().is_signalled = True
    interrupt_clients()


def _stop_work(*, for_all_threads: bool) -> bool:
    """Tell the blocking clients' work to stop, wait for it, and return whether it has ended."""
    _exit().has_begun = True
    for client in (clients := _clients()):
        client.stop()
    outcomes = [client.wait_stopped(for_all_threads=for_all_threads) for client in clients]
    return all(outcomes)


def close_before_threads() -> None:
    """Stop the clients' work and close them, so that threads blocked on a client can end."""
    if not _stop_work(for_all_threads=False):
        # The work may be waiting for the main thread to end, which cannot happen until this
        # function returns. So close the clients on a new thread.
        with contextlib.suppress(RuntimeError):  # Early Python 3.12 starts no threads at exit.
            threading.Thread(target=close_all, name="coord-client-exit", daemon=False).start()
            return
    close_all()


@atexit.register
def close_all() -> None:
    """Stop the clients' work, and close the open resources, newest first."""
    _stop_work(for_all_threads=True)
    _exit().has_closed = True
    with contextlib.ExitStack() as stack:
        stack.callback(is_teardown.reset, is_teardown.set(True))
        for resource in tuple(_open):
            stack.callback(resource.close)


def before_joining_threads(hook: Callable[[], None]) -> None:
    """Call ``hook`` when the main thread ends. Raises RuntimeError if it has ended already."""
    private(threading, "_register_atexit", lambda _: None)(hook)


def _stop_after_ctrl_c() -> None:
    """Stop the work after Ctrl-C, or Python would wait for ever for an election leader's thread."""
    if isinstance(getattr(sys, "last_value", None), KeyboardInterrupt):
        begin_exit()


# Python runs the threading exit hooks newest first. Import concurrent.futures first, so that our
# hook stops the work before the hook of concurrent.futures waits for the executors' threads.
with contextlib.suppress(RuntimeError):  # The main thread has ended already.
    importlib.import_module("concurrent.futures.thread")
    before_joining_threads(_stop_after_ctrl_c)


def _close_after_threads() -> None:
    """Close the clients after the other threads end. Multiprocessing may call this finalizer
    before it joins the threads."""
    me = threading.current_thread()
    others = [each for each in threading.enumerate() if not each.daemon and each is not me]

    def close() -> None:
        for thread in others:
            thread.join()
        close_all()

    if others:
        threading.Thread(target=close, name="coord-client-exit", daemon=False).start()
    else:
        close()


class _Slot(Generic[T]):
    def __init__(self) -> None:
        self.lock = threading.RLock()
        self.stack = contextlib.ExitStack()
        self.value: tuple[T] | None = None
        self.is_closed_for_exit = False


class PerProcess(Generic[T]):
    """What :func:`per_process` returns. Call it to get the value of the current process."""

    def __init__(self, setup: Callable[[], Iterator[T]]) -> None:
        if not inspect.isgeneratorfunction(inspect.unwrap(setup)):
            raise MisuseError("per_process needs a function that yields its value once")
        functools.update_wrapper(self, setup)
        self._open = contextlib.contextmanager(setup)
        self._slots: dict[int, _Slot[T]] = {}
        """The slots by pid. A forked child keeps its parent's slot. Otherwise, garbage collection
        of that slot would run the parent's cleanup code in the child."""

    def __call__(self) -> T:
        """Return this process's value, running the setup if there is no value."""
        # Create the slot late, so that its lock is made after gevent has patched a gunicorn worker.
        slot = self._slots.get(os.getpid()) or self._slots.setdefault(os.getpid(), _Slot())
        if (value := slot.value) is None:
            with slot.lock:
                if (value := slot.value) is None:
                    if slot.is_closed_for_exit:
                        raise MisuseError(_EXITING)
                    value = slot.value = (slot.stack.enter_context(self._open()),)
                    close_at_exit(self)
        return value[0]

    def close(self) -> None:
        """Run the code after the ``yield``, if this process has run the setup."""
        forget(self)
        if (slot := self._slots.get(os.getpid())) is not None:
            with slot.lock:
                try:
                    slot.stack.close()
                finally:
                    slot.value, slot.is_closed_for_exit = None, is_exiting()


def per_process(setup: Callable[[], Iterator[T]]) -> PerProcess[T]:
    """Decorate a generator that opens a client and its recipes, and yields what the program needs.

    Calling the result runs ``setup`` if the process has no value, and returns the yielded value, so
    workers that are forked from a preloaded application each get their own session. The code after
    the ``yield`` runs at exit, or in ``close()``.

    Once the value has been closed at exit, calling the result raises MisuseError. After the cleanup
    at exit, starting a blocking client also raises MisuseError, except on the main thread.
    """
    return PerProcess(setup)
