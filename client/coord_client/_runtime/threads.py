"""Operating system threads and locks, also where gevent or eventlet has replaced them.

asyncio allows one running event loop per thread, and a greenlet that computes stops all others on
its thread. The client's loop and its blocking work therefore need real threads.
"""

from __future__ import annotations

import asyncio
import contextlib
import importlib
import sys
import threading
from collections.abc import Callable
from typing import Any, Final, Literal, TypeVar

T = TypeVar("T")
Library = Literal["gevent", "eventlet"]
Relay = Callable[[Callable[[], object]], None]

relays: Final[dict[asyncio.AbstractEventLoop, Relay]] = {}
"""Under gevent or eventlet, the relay of each blocking client's loop. A relay runs functions on the
application's thread."""


def green_library() -> Library | None:
    """The library that has monkey-patched threads or sockets, if any. Imports neither library."""
    gevent, eventlet = sys.modules.get("gevent.monkey"), sys.modules.get("eventlet.patcher")
    if gevent and any(map(gevent.is_module_patched, ("threading", "socket"))):
        return "gevent"
    if eventlet and any(map(eventlet.is_monkey_patched, ("thread", "socket"))):
        return "eventlet"
    return None


def original(module: str, name: str) -> Any:
    """An attribute of a standard module, as it was before gevent or eventlet patched it."""
    library = green_library()
    if library == "gevent":
        return sys.modules["gevent.monkey"].get_original(module, name)
    if library == "eventlet":
        return getattr(sys.modules["eventlet.patcher"].original(module), name)
    return getattr(importlib.import_module(module), name)


def application_relay() -> Relay | None:
    if relays:
        with contextlib.suppress(RuntimeError):
            return relays.get(asyncio.get_running_loop())
    return None


def in_application(function: Callable[[], object]) -> None:
    if (relay := application_relay()) is None:
        function()
    else:
        relay(function)


def native_lock() -> contextlib.AbstractContextManager[object]:
    """A reentrant lock between threads. A greenlet must not yield while it holds the lock."""
    lock: contextlib.AbstractContextManager[object] = original("_thread", "RLock")()
    return lock


def start_native(target: Callable[[], object], name: str, *, daemon: bool) -> Callable[[], object]:
    """Run ``target`` on a new OS thread; return its join function."""
    if green_library() is None:
        thread = threading.Thread(target=target, name=name, daemon=daemon)
        thread.start()
        return thread.join
    running = original("_thread", "allocate_lock")()

    def run() -> None:
        try:
            target()
        finally:
            running.release()

    def join() -> None:
        with running:
            return

    running.acquire()
    original("_thread", "start_new_thread")(run, ())
    return join


def mark_retrieved(future: asyncio.Future[Any]) -> None:
    """Keep asyncio from logging the error of a finished future that nobody may await."""
    if not future.cancelled():
        future.exception()


def prepare_call(function: Callable[[], T]) -> tuple[Callable[[], None], asyncio.Future[T]]:
    """Return a wrapper of ``function`` for another thread, and the future of its outcome."""
    loop = asyncio.get_running_loop()
    future: asyncio.Future[T] = loop.create_future()
    future.add_done_callback(mark_retrieved)

    # An error's traceback refers to this list, which must then be empty to avoid a cycle.
    pending = [future]

    def report(method: str, *outcome: object) -> None:
        it = pending.pop()
        with contextlib.suppress(RuntimeError):  # The loop is closed, so nobody is waiting.
            loop.call_soon_threadsafe(lambda: it.done() or getattr(it, method)(*outcome))

    def call() -> None:
        try:
            report("set_result", function())
        except StopIteration as error:  # Futures reject StopIteration.
            report("set_exception", RuntimeError(f"the function raised {error!r}"))
        except Exception as error:  # noqa: BLE001
            report("set_exception", error)
        except BaseException:  # SystemExit ends only this thread.
            report("cancel")
            raise

    return call, future


def offload(function: Callable[[], T], name: str, *, daemon: bool = False) -> asyncio.Future[T]:
    """Run blocking work on a thread of its own.

    ``asyncio.to_thread`` fails once the main thread has ended, and blocks the loop under gevent.
    """
    call, future = prepare_call(function)
    try:
        start_native(call, name, daemon=daemon)
    except RuntimeError:  # Python may refuse new threads at exit, so run the work here.
        call()
    return future
