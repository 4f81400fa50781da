"""The event loop thread of the blocking client."""

from __future__ import annotations

import asyncio
import contextlib
import queue
import threading
from collections.abc import Callable, Coroutine
from typing import Any, Final, Generic, TypeVar

from coord.model.errors import MisuseError
from coord_client.forks import fork_count

T = TypeVar("T")


class _Call(Generic[T]):
    """A coroutine that a caller on another thread waits for. Its methods run on the loop."""

    def __init__(self, work: Coroutine[Any, Any, T], undo: Callable[[T], object] | None) -> None:
        self._work = work
        self._undo = undo
        self._task: asyncio.Task[T] | None = None
        self.outcome: Final[queue.SimpleQueue[asyncio.Task[T]]] = queue.SimpleQueue()

    def begin(self) -> None:
        """Start the coroutine; ``outcome`` gets its task once that is done."""
        self._task = asyncio.get_running_loop().create_task(self._work)
        self._task.add_done_callback(self.outcome.put)

    def abandon(self) -> None:
        """The caller was interrupted: end the work, and undo what it has brought all the same."""
        if self._task is None:
            self._work.close()
        else:
            self._task.cancel()
            self._task.add_done_callback(self._take_back)

    def wait(self) -> T:
        """Return the result. Runs on the caller's thread."""
        return self.outcome.get().result()

    def _take_back(self, task: asyncio.Task[T]) -> None:
        if not task.cancelled() and task.exception() is None and self._undo is not None:
            self._undo(task.result())


class _Request(Generic[T]):
    """A _Call without a task, which saves two event loop iterations."""

    def __init__(self, work: Coroutine[Any, Any, T]) -> None:
        self._work = work
        self._reply: asyncio.Future[Any] | None = None
        self.outcome: Final[queue.SimpleQueue[tuple[T] | BaseException]] = queue.SimpleQueue()

    def begin(self, _: object = None) -> None:
        """Run the coroutine until it waits for a reply or ends."""
        try:
            self._reply = reply = self._work.send(None)
        except StopIteration as end:
            self.outcome.put((end.value,))
        except (Exception, asyncio.CancelledError) as error:  # noqa: BLE001
            self.outcome.put(error)
        else:
            reply.add_done_callback(self.begin)

    def abandon(self) -> None:
        """The caller was interrupted: withdraw the request if it has not been sent."""
        if self._reply is None:
            self._work.close()
        else:
            self._reply.cancel()

    def wait(self) -> T:
        """Return the result. Runs on the caller's thread."""
        outcome = self.outcome.get()
        if isinstance(outcome, BaseException):
            raise outcome
        return outcome[0]


async def _called(function: Callable[[], T]) -> T:
    return function()


class Background:
    """Runs coroutines of any thread's callers on one thread of its own."""

    def __init__(self) -> None:
        self._loop = asyncio.new_event_loop()
        self._thread = threading.Thread(target=self._run, name="coord-client", daemon=True)
        self._forks = fork_count()
        self._submitting = threading.RLock()
        """Reentrant: a signal handler may use the client that it has interrupted."""
        self._is_stopped = False
        """Invariant: nothing is submitted once it is True, so that nothing is left waiting."""
        self._thread.start()

    def _run(self) -> None:
        with asyncio.Runner(loop_factory=lambda: self._loop) as runner:
            runner.get_loop().run_forever()
        # Leaving the runner has cancelled what was left: nobody waits for ever.

    def run(self, work: Coroutine[Any, Any, T], undo: Callable[[T], object] | None = None) -> T:
        """The result of ``work``; if the caller is interrupted, ``work`` is cancelled, and a result
        that it had already is given to ``undo``, on the thread.

        Raises MisuseError after a fork, after :meth:`stop`, and on the thread itself.
        """
        return self._wait(work, _Call(work, undo))

    def request(self, work: Coroutine[Any, Any, T]) -> T:
        """A faster :meth:`run` for ``work`` that awaits nothing but the client's replies.

        It has no task, so it cannot use ``asyncio.timeout`` and only closing the client ends it.
        """
        return self._wait(work, _Request(work))

    def _wait(self, work: Coroutine[Any, Any, T], call: _Call[T] | _Request[T]) -> T:
        try:
            self._check_caller()
        except MisuseError:
            work.close()
            raise
        try:
            if self._submit(call.begin):
                return call.wait()
        except asyncio.CancelledError:
            raise MisuseError("the client was closed during the call") from None
        except BaseException:
            self._submit(call.abandon)
            raise
        work.close()
        raise MisuseError("the client is closed")

    def finish(self, work: Coroutine[Any, Any, None]) -> None:
        """Run what ends a block: once the client is closed, nothing is left to do."""
        self.run_or(work, None)

    def run_or(
        self, work: Coroutine[Any, Any, T], closed: T, undo: Callable[[T], object] | None = None
    ) -> T:
        """Like :meth:`run`, but return ``closed`` if the client is closed, before or meanwhile."""
        try:
            return self.run(work, undo)
        except MisuseError:
            if not self._is_stopped:
                raise
            return closed

    def _submit(self, step: Callable[[], None]) -> bool:
        """Have the thread do ``step``; False if it has been stopped."""
        with self._submitting:
            if not self._is_stopped:
                with contextlib.suppress(RuntimeError):  # A signal handler may close the loop here.
                    self._loop.call_soon_threadsafe(step)
            return not self._is_stopped

    def read(self, function: Callable[[], T], undo: Callable[[T], object] | None = None) -> T:
        """What ``function`` returns on the thread; ``undo`` as for :meth:`run`."""
        return self.run(_called(function), undo)

    def read_or(self, function: Callable[[], T], closed: T) -> T:
        """Like :meth:`read`, but return ``closed`` if the client is closed."""
        return self.run_or(_called(function), closed)

    def stop(self) -> None:
        """End the thread, unless that was done; what still runs there is cancelled."""
        with self._submitting:
            if not self._is_stopped:
                self._is_stopped = True
                self._loop.call_soon_threadsafe(self._loop.stop)
        self._thread.join()

    def _check_caller(self) -> None:
        if self._forks != fork_count():
            raise MisuseError("this client was created before a fork; create a new one")
        self.refuse_callbacks()

    def refuse_callbacks(self) -> None:
        """Raises MisuseError on the thread itself, which cannot wait for its own work."""
        if threading.current_thread() is self._thread:
            raise MisuseError("a callback of the client must not call the blocking client")
