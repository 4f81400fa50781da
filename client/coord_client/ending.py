"""The orderly end of a blocking client: stop the work on other threads, wait for it, then close."""

from __future__ import annotations

import asyncio
import contextlib
import math
import threading
from collections.abc import Awaitable, Callable
from functools import partial
from typing import Final

from coord_client import processes
from coord_client.background import Background, on_new_thread
from coord_client.client import Client
from coord_client.connection import boot_clock_ms
from coord_client.log import log
from coord_client.session import ConnectionState
from coord_client.work import POLL_S, Work, is_shutdown, is_signal

_WAIT_S: Final = 5.0
"""How long the end of a client's block waits for work, and the process's exit for daemon threads.
Both count from the same moment, so that the waits do not add up."""


def end_block(
    background: Background, end: Callable[[], Awaitable[None]], error: BaseException | None
) -> None:
    """Run the ``end`` of a hold's block, which after a signal waits for the block's pool calls.

    A long wait continues in the background: the program may stop those calls only after the block.
    """

    async def run() -> None:
        if is_signal(error):
            with contextlib.suppress(TimeoutError):
                await asyncio.wait_for(asyncio.shield(end()), _WAIT_S)
        else:
            await end()

    background.finish(run())


class Ending:
    """Ends one client, from its ``with`` block or at the exit of its process."""

    def __init__(self, background: Background, inner: Client, close: Callable[[], None]) -> None:
        self._background = background
        self._inner = inner
        self._close = close
        self._is_shutdown = False
        self._deadline_s = math.inf

    def interrupt(self) -> None:
        """Tell the work on all but the main thread to stop. A signal handler may call this."""
        self._is_shutdown = self._inner.work.is_signalled = True
        stop = partial(self._inner.work.stop, threading.main_thread(), is_closing=False)
        self._background.submit(stop)

    def stop(self) -> None:
        """Tell all work to stop, and let no other thread begin more."""
        self._deadline_s = min(self._deadline_s, _now_s() + _WAIT_S)
        if not self._background.is_forked:
            stop = partial(self._inner.work.stop, threading.current_thread(), is_closing=True)
            self._background.read_or(stop, None)
            if processes.is_signalled() and self.has_unattributed_hold():
                self._background.submit(self._background.waits.end)

    def wait_stopped(self, *, is_patient: bool) -> bool:
        """Wait for the work for a limited time, and return whether it has stopped.

        A caller that ``is_patient`` waits as long as Python would wait for the work's thread.
        """
        return not self._wait(is_patient=is_patient)

    def has_unattributed_hold(self) -> bool:
        """Whether a hold has outlived its owner, which may have passed it to any other thread."""
        return any(not _is_running(work) for work in self._work())

    def leave_block(self, error: BaseException | None) -> None:
        """Close the client, or arrange for that if its work is slow to stop.

        The wait is limited, because the program may stop its threads only after the block.
        """
        if self._background.is_forked:
            return
        self._background.check_thread()
        self._is_shutdown |= is_shutdown(error)
        if isinstance(error, KeyboardInterrupt):
            self._inner.work.is_signalled = True
        is_exit = processes.is_exiting() or not isinstance(error, Exception | None)
        self.stop()
        # Without a block, a thread may have passed its hold on and be doing something else.
        running = self._wait(only_blocks=not is_exit)
        if processes.is_signalled() and self.has_unattributed_hold() and processes.other_threads():
            return  # The client is closed at exit, after those threads.
        if running:
            self._background.submit(lambda: self._inner.clean_up(self._close_after(running)))
        else:
            self._finish()

    def close(self) -> None:
        """End the client at exit, after :meth:`wait_stopped`."""
        if running := self._running():
            log.warning(
                "exiting while work is still running in %s; its holds pass on when the session "
                "expires",
                ", ".join(sorted({work.describe() for work in running})),
            )
            self._background.run_or(self._inner.abandon(), None)
        self._finish()

    def _finish(self) -> None:
        if self._work():
            self._background.finish(self._inner.work.give_up(is_shutdown=self._is_shutdown))
        self._close()

    async def _close_after(self, running: list[Work]) -> None:
        while any(work.owner is not None for work in running):  # noqa: ASYNC110
            await asyncio.sleep(POLL_S)
        await self._inner.work.give_up(is_shutdown=self._is_shutdown)
        try:
            _ = on_new_thread(self._close, "coord-client-close")  # It joins this loop's thread.
        except RuntimeError:  # Early releases of 3.12 start no thread once the main one has ended.
            await self._inner.close()

    def _wait(self, *, is_patient: bool = False, only_blocks: bool = False) -> list[Work]:
        """Return the work that is still running when the wait ends."""
        while running := [each for each in self._running() if each.is_block or not only_blocks]:
            self._background.submit(self._background.waits.end)
            is_unlimited = is_patient and any(map(_delays_exit, running))
            if not is_unlimited and _now_s() >= self._deadline_s:
                break
            self._background.finish(asyncio.sleep(POLL_S))  # This yields to other greenlets.
        return running

    def _work(self) -> list[Work]:
        is_over = self._background.is_forked or self._inner.state is ConnectionState.CLOSED
        return [] if is_over else list(self._inner.work)

    def _running(self) -> list[Work]:
        return [work for work in self._work() if _is_running(work)]


def _now_s() -> float:
    """A test may have frozen ``time.monotonic``."""
    return boot_clock_ms() / 1_000


def _is_running(work: Work) -> bool:
    """A partitioner's threads can outlive the call of its owner."""
    return work.is_supervised or bool(work.calls()) or _is_on_other_thread(work)


def _is_on_other_thread(work: Work) -> bool:
    """Python has no one reliable test of whether a thread is running.

    Before 3.13, a signal that interrupts ``join`` makes ``is_alive`` False for good, while it stays
    True for a greenlet that has ended. ``enumerate`` keeps the main thread after its end, and omits
    the greenlets of eventlet.
    """
    if (thread := work.thread) is None or thread is threading.current_thread():
        return False
    if thread is threading.main_thread():
        return thread.is_alive()
    with contextlib.suppress(RuntimeError):  # The stand-in for a greenlet that has ended.
        return thread in threading.enumerate() or (work.is_block and thread.is_alive())
    return False


def _delays_exit(work: Work) -> bool:
    is_ordinary = (thread := work.thread) is not None and not thread.daemon
    return bool(work.calls()) or (is_ordinary and _is_on_other_thread(work))
