"""Passes results and callbacks from the client's thread to the greenlets of gevent or eventlet.

The events, queues and locks of these libraries belong to one thread. The client's thread therefore
appends functions to a deque, and wakes a greenlet of the application through a socket to run them.
"""

from __future__ import annotations

import contextlib
import importlib
import socket
from _queue import Empty, SimpleQueue  # gevent and eventlet replace queue.SimpleQueue.
from collections import deque
from collections.abc import Callable, Iterator
from functools import partial
from typing import Any, Final, Generic, TypeVar

from coord_client._runtime.forks import fork_count
from coord_client._runtime.log import log
from coord_client._runtime.threads import Library, original

T = TypeVar("T")

_SIGNAL_S: Final = 0.5


class Mailbox:
    """Runs functions in order, in one greenlet of the thread that created it."""

    def __init__(self, library: Library) -> None:
        module: Any = importlib.import_module(library)
        self.spawn, self.current = module.spawn, module.getcurrent
        if library == "gevent":
            self._hub = module.get_hub
            self._wait_readable = importlib.import_module("gevent.socket").wait_read
            self.new_queue = importlib.import_module("gevent.queue").Queue
        else:
            hubs: Any = importlib.import_module("eventlet.hubs")
            self._hub = lambda: hubs.get_hub().greenlet
            self._wait_readable = partial(hubs.trampoline, read=True)
            self.new_queue = module.Queue
        self._thread_id = original("_thread", "get_ident")
        self._owner_thread = self._thread_id()
        self._forks = fork_count()
        self._posted: deque[Callable[[], object] | None] = deque()
        self._receiver, self._sender = socket.socketpair()
        self._receiver.setblocking(False)
        self._sender.setblocking(False)
        self._greenlet = self.spawn(self._run)

    @property
    def is_current(self) -> bool:
        return self.current() is self._greenlet

    @property
    def can_yield(self) -> bool:
        """Whether the caller is a greenlet that can yield to the mailbox's greenlet. A signal
        handler may run in the hub (the library's event loop), which cannot yield."""
        return self._thread_id() == self._owner_thread and not self.is_blocked_by_caller

    @property
    def is_blocked_by_caller(self) -> bool:
        """Whether a wait by the caller would block the mailbox's greenlet."""
        return self._thread_id() == self._owner_thread and self.current() in (
            self._greenlet,
            self._hub(),
        )

    def post(self, function: Callable[[], object] | None) -> None:
        """Run ``function`` soon; None closes the mailbox. Any thread may call this."""
        self._posted.append(function)
        with contextlib.suppress(OSError):  # The socket is closed, or already full of wake-ups.
            self._sender.send(b"\0")

    def _run(self) -> None:
        try:
            # Greenlets survive a fork, and the child must not take its parent's wake-ups.
            while self._forks == fork_count() and self._drain():
                self._wait_readable(self._receiver.fileno())
        except (KeyboardInterrupt, SystemExit):
            # Replace this greenlet, because the cleanup at exit still uses the client.
            self._greenlet = self.spawn(self._run)
            raise

    def _drain(self) -> bool:
        """Run what has been posted. Returns False once the mailbox is closed."""
        with contextlib.suppress(BlockingIOError):
            self._receiver.recv(65_536)
        for _ in range(len(self._posted)):
            if (function := self._posted.popleft()) is None:
                self._receiver.close()
                self._sender.close()
                return False
            try:
                function()
            except Exception:  # noqa: BLE001
                log.exception("a function failed in the greenlet of the client")
        return True


class Channel(Generic[T]):
    """A queue that any thread can fill. With a mailbox, waiting blocks only the greenlet."""

    def __init__(self, mailbox: Mailbox | None) -> None:
        self._mailbox = mailbox
        self._queue: SimpleQueue[T] = SimpleQueue() if mailbox is None else mailbox.new_queue()

    @classmethod
    def for_caller(cls, mailbox: Mailbox | None) -> Channel[T]:
        """A channel that the calling thread or greenlet can read."""
        return cls(mailbox if mailbox is not None and mailbox.can_yield else None)

    def put(self, value: T) -> None:
        if self._mailbox is None:
            self._queue.put(value)
        else:
            self._mailbox.post(partial(self._queue.put, value))

    def get(self, timeout_s: float | None = None) -> T:
        try:
            return self._queue.get(timeout=timeout_s)
        except Empty:
            raise TimeoutError from None

    def get_between_signals(self) -> T:
        """Wait without a limit, waking periodically for signal handlers.

        Python runs signal handlers only on the main thread, and does not wake it for a signal that
        the kernel has delivered to another thread.
        """
        while True:
            try:
                return self._queue.get(timeout=_SIGNAL_S)
            except Empty:
                continue


@contextlib.contextmanager
def own_hub(library: Library | None) -> Iterator[None]:
    """When the block ends, free this thread's hub, which monkey-patched sockets create."""
    try:
        yield
    finally:
        if library == "gevent":
            importlib.import_module("gevent").get_hub().destroy(destroy_loop=True)
        elif library == "eventlet":
            hub = importlib.import_module("eventlet.hubs").get_hub()
            hub.abort(wait=True)
            with contextlib.suppress(AttributeError):  # Only the epoll hub has poll.close.
                hub.poll.close()
