"""Clean shutdown on SIGTERM, for programs that ask for it.

By default SIGTERM kills Python without unwinding, so the session keeps its locks until it expires.
"""

from __future__ import annotations

import asyncio
import atexit
import contextlib
import os
import signal
import sys
import threading
import time
from collections.abc import Callable, Coroutine
from functools import partial
from typing import Any, Final, TypeVar

from coord.model.errors import MisuseError
from coord_client._holds.processes import (
    before_joining_threads,
    begin_exit,
    close_all,
    close_before_threads,
    interrupt_clients,
    is_signalled,
    other_threads,
)
from coord_client._holds.work import signal_check
from coord_client._runtime.log import log
from coord_client._runtime.loops import running_loop
from coord_client._runtime.private import private
from coord_client._runtime.threads import green_library

T = TypeVar("T")

_DUPLICATE_S: Final = 1.0
"""A repeated SIGTERM within this time is ignored. One signal can arrive twice: through the process
group, and forwarded by a wrapper process."""
_STATUS_MAX: Final = 255
_RECEIVED: Final = "received SIGTERM; shutting down"


def run(
    main: Coroutine[Any, Any, T],
    *,
    debug: bool | None = None,
    loop_factory: Callable[[], asyncio.AbstractEventLoop] | None = None,
    sigterm_status: int = 143,
) -> T:
    """Run ``main`` like ``asyncio.run``, and shut down cleanly on SIGTERM.

    The signal cancels ``main``, and ``is_held`` turns False for the holds of the cancelled tasks.
    The ``async with`` blocks wait for their work, release their locks and close the client. Unless
    ``main`` fails, this function then raises ``SystemExit(sigterm_status)``. Another SIGTERM, a
    second or more later, kills the process.
    Ctrl-C also cancels ``main``; if that cancellation propagates, it becomes ``SystemExit(130)``.

    Raises MisuseError outside the main thread and in a running event loop.

    :param main: The program's main coroutine.
    :param debug: Sets the event loop's debug mode, as for ``asyncio.run``.
    :param loop_factory: Creates the event loop, as for ``asyncio.Runner``.
    :param sigterm_status: The exit status after SIGTERM. Pass 0 to report the stop as a success.
    """
    given: object = main
    if not asyncio.iscoroutine(given):
        raise MisuseError(f"run() needs a coroutine, as in run(main()), not {main!r}")
    try:
        _check_caller("run()", "await the coroutine instead")
        _check_status(sigterm_status)
    except MisuseError:
        main.close()  # Otherwise Python warns that it was never awaited.
        raise
    runner = asyncio.Runner(debug=debug, loop_factory=loop_factory)
    loop = runner.get_loop()
    task: asyncio.Task[Any] | None = None

    def has_signal() -> bool:
        # The runner has no public way to tell Ctrl-C from another cancellation.
        interrupts = private(runner, "_interrupt_count", task is not None and task.cancelling())
        return handler.received_s is not None or bool(interrupts)

    async def in_main_task() -> T:
        # Await ``main`` directly. An extra task would break a program that waits for or cancels all
        # other tasks.
        nonlocal task
        task = asyncio.current_task()
        signal_check.set(has_signal)
        try:
            return await main
        except asyncio.CancelledError:
            # The runner waits for its executor's threads, so tell their work to stop.
            interrupt_clients()
            raise

    def cancel() -> None:
        if task is None:  # The signal came before the task's first step.
            loop.call_soon(cancel)
        else:
            log.info(_RECEIVED)
            task.cancel()
            interrupt_clients()

    # loop.add_signal_handler is missing on Windows, and cannot end a program whose loop is blocked.
    handler = _Handler(lambda: loop.is_closed() or loop.call_soon_threadsafe(cancel))
    try:
        with runner:
            result = runner.run(in_main_task())
        if handler.received_s is None:
            return result
    except asyncio.CancelledError:
        if handler.received_s is None:
            raise
    except KeyboardInterrupt:
        raise SystemExit(128 + signal.SIGINT) from None
    finally:
        handler.remove()
    raise SystemExit(sigterm_status)


def exit_on_sigterm(*, status: int = 143) -> None:
    """Make SIGTERM raise ``SystemExit(status)`` in the main thread of a blocking program.

    Its ``with`` blocks then release their locks and close the client. Work on every thread sees
    ``is_held`` turn False, but its locks are not released while it runs. Another SIGTERM, a second
    or more later, kills the process. Forked children do not inherit the handler.

    Raises MisuseError outside the main thread and in a running event loop.

    :param status: The exit status after SIGTERM. Pass 0 to report the stop as a success.
    """
    _check_caller("exit_on_sigterm()", "start the program with coord_client.run(main()) instead")
    _check_status(status)
    signal_check.set(is_signalled)
    _Handler(partial(_exit, status))


def _exit(status: int) -> None:
    begin_exit()
    # A thread that is blocked in a client call may not end until the client closes. Python joins
    # threads before it runs atexit handlers, so close the clients before the join.
    try:
        before_joining_threads(_release_threads)
    except RuntimeError:  # The main thread has ended already, and is waiting for the others.
        if status:
            atexit.register(_replace_status, status)
        _release_threads()
        return
    if (library := green_library()) and threading.current_thread().name.startswith("coord-"):
        # The current greenlet belongs to coord and would swallow SystemExit. A new greenlet passes
        # the exception to the main greenlet.
        sys.modules[library].spawn(sys.exit, status)
    else:
        raise SystemExit(status)


def _replace_status(status: int) -> None:
    """Run the exit handlers and exit with ``status``, overriding the status that Python has
    chosen."""
    atexit.unregister(_replace_status)
    private(atexit, "_run_exitfuncs", close_all)()
    for stream in (sys.stdout, sys.stderr):
        with contextlib.suppress(AttributeError, OSError, ValueError):
            stream.flush()
    os._exit(status)


def _release_threads() -> None:
    log.info(_RECEIVED)
    if threads := other_threads():
        log.info("waiting for these threads: %s", ", ".join(each.name for each in threads))
        close_before_threads()


def _check_status(status: object) -> None:
    if not isinstance(status, int) or not 0 <= status <= _STATUS_MAX:
        raise MisuseError(f"an exit status must be an int from 0 to {_STATUS_MAX}, not {status!r}")


def _check_caller(name: str, advice_in_loop: str) -> None:
    if threading.current_thread() is not threading.main_thread():
        raise MisuseError(f"call {name} in the main thread: no other thread can handle signals")
    if running_loop() is not None:
        raise MisuseError(f"{name} cannot be called in a running event loop: {advice_in_loop}")


class _Handler:
    """A SIGTERM handler that installs itself, and calls ``stop`` at the first signal."""

    def __init__(self, stop: Callable[[], object]) -> None:
        self._stop = stop
        self.received_s: float | None = None
        self._previous = signal.signal(signal.SIGTERM, self)

    def __call__(self, *_: object) -> None:
        if self.received_s is None:
            self.received_s = time.monotonic()
            self._stop()
        elif time.monotonic() - self.received_s >= _DUPLICATE_S:
            signal.signal(signal.SIGTERM, signal.SIG_DFL)
            signal.raise_signal(signal.SIGTERM)
            os._exit(128 + signal.SIGTERM)  # In a container, PID 1 ignores the raised signal.

    def remove(self) -> None:
        signal.signal(signal.SIGTERM, self._previous or signal.SIG_DFL)


def _remove_in_child() -> None:
    """Remove our handlers after a fork: ``multiprocessing`` needs SIGTERM to end its workers."""
    while isinstance(handler := signal.getsignal(signal.SIGTERM), _Handler):
        handler.remove()


if hasattr(os, "register_at_fork"):
    os.register_at_fork(after_in_child=_remove_in_child)
