"""Runs the callbacks of a blocking client in order, away from its event loop.

The loop must not wait for room in the queue of calls, because it keeps caches and locks up to date.
To bound the queue, new changes for a callback that is far behind are merged into its last queued
call.
"""

from __future__ import annotations

import asyncio
import contextlib
import threading
import time
from collections import deque
from collections.abc import Callable
from dataclasses import dataclass, field
from functools import partial
from typing import Any, Final, Generic, TypeVar

from coord_client._api.arguments import check_function, checked_result
from coord_client._blocking.greenlets import Channel, Mailbox
from coord_client._runtime.forks import fork_count
from coord_client._runtime.log import log
from coord_client._runtime.threads import native_lock

T = TypeVar("T")

BACKLOG_MAX: Final = 1_000
SLOW_S: Final = 10.0
"""The time after which a callback or a configuration's decoder counts as slow."""
CLOSE_WAIT_S: Final = 5.0


def time_left_s(started_s: float, limit_s: float | None) -> float | None:
    return None if limit_s is None else max(0.0, started_s + limit_s - time.monotonic())


class Overflow(Generic[T]):
    """Merges new values for a callback whose backlog is full. By default it keeps the latest."""

    def add(self, value: T) -> None:
        """Merge a newer value. This runs on the loop, so its cost must not grow with the
        backlog."""
        self._latest = value

    def merged(self) -> T:
        return self._latest


class Listener(Generic[T]):
    """One registered callback. ``source`` is the object whose changes it receives."""

    def __init__(
        self,
        callback: Callable[[T], object],
        source: object,
        what: str,
        overflow: Callable[[], Overflow[T]] = Overflow,
    ) -> None:
        check_function("callback", callback)
        self.callback = callback
        self.source = source
        self.name = f"the callback {getattr(callback, '__qualname__', callback)} for {what}"
        self.new_overflow = overflow
        self.is_removed = False
        self.backlog: deque[_Call] = deque()
        self.is_behind = False


@dataclass
class _Call:
    listener: Listener[Any]
    value: Any
    overflow: Overflow[Any] | None = None
    """The changes that were merged into this call. If set, it is used instead of ``value``."""
    is_done: bool = False
    waiters: list[Channel[None]] = field(default_factory=list)


class CallbackThread:
    """The thread that runs one client's callbacks. Under gevent or eventlet it is a greenlet."""

    def __init__(self, mailbox: Mailbox | None) -> None:
        self._mailbox = mailbox
        self._forks = fork_count()
        self._lock = native_lock()
        self._calls: deque[_Call] = deque()
        """The queued calls. The running one stays first until it returns."""
        self._wake_ups: Channel[bool] = Channel(mailbox)
        """Receives True for each queued call, and False to stop the thread."""
        self._watchdog: asyncio.TimerHandle | None = None
        self._first_since_s = 0.0
        self._reported: _Call | None = None
        self._current: Callable[[], object] = threading.current_thread
        self._runner: Any
        if mailbox is None:
            self._runner = threading.Thread(target=self._run, name="coord-callbacks", daemon=True)
            self._runner.start()
        else:
            self._current, self._runner = mailbox.current, mailbox.spawn(self._run)

    def listen(
        self,
        register: Callable[[Callable[[T], object]], Callable[[], None]],
        callback: Callable[[T], object],
        source: object,
        what: str,
        overflow: Callable[[], Overflow[T]] = Overflow,
    ) -> Callable[[], None]:
        """Subscribe ``callback`` through ``register``. Returns a function that unsubscribes."""
        listener = Listener(callback, source, what, overflow)
        unregister = register(partial(self.post, listener))

        def remove() -> None:
            listener.is_removed = True
            unregister()

        return remove

    def post(self, listener: Listener[T], value: T) -> None:
        """Queue a call of ``listener``. Runs on the event loop."""
        with self._lock:
            is_full = len(listener.backlog) >= BACKLOG_MAX
            if is_full:
                last = listener.backlog[-1]
                if last.overflow is None:
                    last.overflow = listener.new_overflow()
                    last.overflow.add(last.value)
                last.overflow.add(value)
            else:
                if not self._calls:
                    self._first_since_s = time.monotonic()
                if not listener.backlog:
                    listener.is_behind = False
                self._calls.append(call := _Call(listener, value))
                listener.backlog.append(call)
                self._wake_ups.put(True)
        if is_full and not listener.is_behind:
            listener.is_behind = True
            log.warning(
                "%s is %d changes behind, so further changes are merged; make callbacks faster",
                listener.name,
                BACKLOG_MAX,
            )
        if self._watchdog is None:
            self._report_if_slow()

    def _report_if_slow(self) -> None:
        with self._lock:
            first = self._calls[0] if len(self._calls) > 1 else None
            elapsed_s = time.monotonic() - self._first_since_s
        self._watchdog = None
        if first is None:
            return
        if elapsed_s >= SLOW_S and first is not self._reported:
            self._reported = first
            log.warning(
                "%s has run for %.0f s and holds up other callbacks; move long work to a thread",
                first.listener.name,
                elapsed_s,
            )
        self._watchdog = asyncio.get_running_loop().call_later(SLOW_S / 10, self._report_if_slow)

    def wait_called(self, source: object, timeout_s: float | None) -> str | None:
        """Wait for the calls that are now queued for ``source``, or for all if it is None.

        After a timeout, returns a sentence that names the running callback. Returns at once if
        waiting would block the callbacks, as it would inside a callback.
        """
        if not self._can_wait:
            return None
        # Taking the lock could deadlock. A signal handler may run while this thread has the lock,
        # and wait for the client's loop, which needs the lock in post().
        calls = [it for it in self._calls.copy() if source is None or it.listener.source is source]
        if not calls:
            return None
        last, done = calls[-1], Channel[None].for_caller(self._mailbox)
        last.waiters.append(done)
        try:
            with contextlib.suppress(TimeoutError):
                if not last.is_done:
                    done.get(timeout_s)
        finally:
            last.waiters.remove(done)
        waiting = self._calls.copy()
        return None if last.is_done else f"{waiting[0].listener.name} is still running"

    def catch_up(self, source: object, timeout_s: float | None, doing: str) -> None:
        if (delay := self.wait_called(source, timeout_s)) is not None:
            log.warning("%s without waiting any longer: %s", doing, delay)

    def stop(self) -> None:
        """End the thread after the calls that are queued. Nothing may be posted afterwards."""
        self._wake_ups.put(False)
        self.catch_up(None, CLOSE_WAIT_S, "closing the client")
        if (
            self._mailbox is None
            and self._can_wait
            and all(it.is_done for it in self._calls.copy())
        ):
            self._runner.join(CLOSE_WAIT_S)

    @property
    def _can_wait(self) -> bool:
        if self._forks != fork_count() or self._current() is self._runner:
            return False
        return self._mailbox is None or not self._mailbox.is_blocked_by_caller

    def _run(self) -> None:
        try:
            # A greenlet survives a fork, and the child must not run its parent's callbacks.
            while self._wake_ups.get() and self._forks == fork_count():
                self._call_first()
        except (KeyboardInterrupt, SystemExit):
            # Start a replacement greenlet, and pass the exception on to the main greenlet.
            assert self._mailbox is not None
            self._runner = self._mailbox.spawn(self._run)
            raise
        if self._mailbox is not None and self._forks == fork_count():
            self._mailbox.post(None)  # Close the mailbox last, because wait_called needs it.

    def _call_first(self) -> None:
        call = self._calls[0]
        listener = call.listener
        try:
            if not listener.is_removed:
                value = call.value if call.overflow is None else call.overflow.merged()
                checked_result("callback", listener.callback(value))
        except (KeyboardInterrupt, SystemExit):
            if self._mailbox is not None:
                raise
            log.error("%s cannot exit the program; signal the main thread instead", listener.name)
        except BaseException:  # noqa: BLE001  # Includes gevent and eventlet timeouts.
            log.exception("%s failed", listener.name)
        finally:
            call.is_done = True
            with self._lock:
                self._calls.popleft()
                listener.backlog.popleft()
                self._first_since_s = time.monotonic()
            for waiter in call.waiters.copy():
                waiter.put(None)
