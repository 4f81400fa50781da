"""Runs the functions of a blocking scheduler or work queue on worker threads."""

from __future__ import annotations

import asyncio
import contextlib
from collections.abc import Awaitable, Callable
from functools import partial
from typing import Final, TypeVar

from coord_client._api.client import Client
from coord_client._blocking.cancellation import Call
from coord_client._blocking.loop_thread import Background, Worker
from coord_client._blocking.recipes import for_this_thread
from coord_client._holds.work import finish
from coord_client._session.operations import OperationCancelledError
from coord_client.recipes.mistakes import call_work

H = TypeVar("H")


class WorkThreads:
    """The threads of one ``run_forever``.

    Idle threads are reused, because libraries such as Django leak a connection for each thread that
    ends.
    """

    def __init__(self, client: Client, name: str) -> None:
        self._client = client
        self.name: Final = name
        self._idle: list[Worker] = []
        self._is_closed = False
        self.interruption: KeyboardInterrupt | None = None
        """The Ctrl-C that has ended a call. Under gevent, it is raised in the running greenlet."""

    async def call(self, work: Callable[[H], object], hold: H) -> None:
        """Run ``work(hold)`` on a thread. Wait even if cancelled, until the client closes."""
        worker = self._idle.pop() if self._idle else Worker(self.name)
        finished = worker.run(partial(self._call, work, hold))
        try:
            await finish(self._client.spawn(asyncio.wait([finished]), "coord-thread-wait"))
        finally:
            # If the future was cancelled, the thread may have died, so do not reuse it.
            if self._is_closed or not finished.done() or finished.cancelled():
                worker.stop()
            else:
                self._idle.append(worker)
            try:
                if not finished.cancel():
                    finished.result()
            finally:
                del finished  # A reference cycle would keep the work's variables in memory.

    def close(self) -> None:
        """End the idle threads now, and the others after their calls."""
        self._is_closed = True
        while self._idle:
            self._idle.pop().stop()

    def _call(self, work: Callable[[H], object], hold: H) -> None:
        """Call ``work(hold)``. Only Ctrl-C ends more than this call. ``sys.exit`` does not, and
        neither do other exceptions that are not an Exception, such as ``gevent.Timeout``."""
        try:
            call_work(work, hold)
        except Exception:
            raise
        except KeyboardInterrupt as error:
            self.interruption = error
            raise
        except SystemExit as error:
            if error.code:
                raise RuntimeError(f"work called sys.exit({error.code!r})") from error
        except BaseException as error:
            raise RuntimeError(f"work raised {error!r}") from error


def serve(
    background: Background,
    call: Call,
    recipe: Callable[[], Awaitable[None]],
    threads: WorkThreads | None = None,
) -> None:
    """Block until ``recipe()`` has ended. Cancelling ``call``, or a signal, cancels it."""
    started: list[asyncio.Future[None]] = []

    async def run() -> None:
        started.append(task := asyncio.ensure_future(recipe()))
        if threads:
            task.add_done_callback(lambda _: threads.close())
        await task

    try:
        with contextlib.suppress(OperationCancelledError):
            background.run_or(call.guard(for_this_thread(run)), None)
    finally:
        if started:  # After a signal, the threads must finish before the session is closed.
            background.run_or(asyncio.wait(started), None)
        if threads and threads.interruption is not None:
            raise threads.interruption from None
