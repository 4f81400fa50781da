"""Cancels the waiting calls of a blocking recipe from another thread or a signal handler."""

from __future__ import annotations

import asyncio
import contextlib
from collections.abc import Awaitable, Callable, Iterator
from typing import TypeVar

from coord_client._blocking.loop_thread import Background
from coord_client._session.operations import OperationCancelledError

T = TypeVar("T")


class Call:
    """One blocking call, which may wait several times. Its methods run on the client's loop."""

    def __init__(self) -> None:
        self.is_cancelled = False
        self._stop: Callable[[], object] | None = None

    def cancel(self) -> None:
        """End the current wait, and refuse further ones."""
        self.is_cancelled = True
        stop, self._stop = self._stop, None
        if stop is not None:
            stop()

    def on_cancel(self, stop: Callable[[], object]) -> None:
        self._stop = stop
        if self.is_cancelled:
            self.cancel()

    async def guard(self, work: Callable[[], Awaitable[T]]) -> T:
        """Await ``work()``. Raises OperationCancelledError if :meth:`cancel` stops the wait."""
        task = asyncio.current_task()
        assert task is not None
        try:
            if not self.is_cancelled:
                self._stop = task.cancel
                return await work()
        except asyncio.CancelledError:
            if not self.is_cancelled:
                raise
        finally:
            self._stop = None
        raise OperationCancelledError("the call was cancelled")


class Cancellable:
    """A blocking recipe whose waiting calls can be cancelled."""

    def __init__(self, background: Background) -> None:
        self._background = background
        self._calls: set[Call] = set()

    def cancel(self) -> None:
        """Make the calls that are waiting on this object raise OperationCancelledError.

        ``run`` and ``run_forever`` instead stop their work and return, and an iterator ends. This
        does not wait, so signal handlers and callbacks can use it. Later calls are unaffected, and
        so are plain requests such as ``contenders``.
        """
        for call in self._calls.copy():
            self._background.submit(call.cancel)

    @contextlib.contextmanager
    def _call(self) -> Iterator[Call]:
        call = Call()
        try:
            self._calls.add(call)
            yield call
        finally:
            self._calls.discard(call)

    def _wait(
        self, work: Callable[[], Awaitable[T]], undo: Callable[[T], object] | None = None
    ) -> T:
        with self._call() as call:
            return self._background.run(call.guard(work), undo)
