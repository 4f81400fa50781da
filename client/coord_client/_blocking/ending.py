"""Shuts down a blocking client at ``close()``, the end of its ``with`` block or the exit."""

from __future__ import annotations

import asyncio
import threading
from collections.abc import Callable
from functools import partial

from coord_client._api.client import Client
from coord_client._blocking.loop_thread import Background, on_new_thread
from coord_client._holds import processes
from coord_client._holds.work import POLL_S, Work
from coord_client._runtime.log import log
from coord_client._runtime.threads import green_library


class Ending:
    """Stops the work that runs under a blocking client's holds, and then closes the client."""

    def __init__(self, background: Background, inner: Client, close: Callable[[], None]) -> None:
        self._background = background
        self._inner = inner
        self._work = inner.work
        self._close = close

    def interrupt(self) -> None:
        """Tell the work that runs under holds to stop. A signal handler may call this.

        The main thread can still acquire holds for its cleanup.
        """
        self._work.is_signalled = True
        self._background.submit(partial(self._work.stop, threading.main_thread(), is_closing=False))

    def stop(self, error: BaseException | None = None) -> None:
        """Tell all work to stop. Afterwards, only the thread that called this last and work that is
        already running may acquire locks or jobs."""
        if not self._background.is_forked:
            begin = partial(self._work.begin_close, threading.current_thread(), error)
            self._background.read_or(partial(begin, is_exit=processes.is_exiting()), None)

    def wait_stopped(self, *, for_all_threads: bool = False) -> bool:
        """Wait for the work that was told to stop. Return False if some is still running."""
        self._background.finish(self._work.wait_stopped(for_all_threads=for_all_threads))
        return not self._running()

    def prepare_close(self) -> bool:
        """Stop the work for an explicit close. Return False if the client must close later."""
        if self._work.has_stopped():
            return True
        begin = partial(self._begin_close, threading.current_thread(), self._background.can_wait)
        return self._background.read_or(begin, True) and self._wait_or_defer()

    def _begin_close(self, caller: threading.Thread, can_wait: bool) -> bool:
        """Tell the work to stop, and return whether ``caller`` may wait for it.

        A caller inside a block may be a signal handler, after which the block goes on. It does not
        count as a closer, so its holds stay. Under gevent, a handler may run in the hub, where a
        wait would block the work.
        """
        self._work.drop_lost()
        must_defer = self._work.is_in_block(caller) or (not can_wait and bool(self._running()))
        self._work.begin_close(None if must_defer else caller, None, is_exit=processes.is_exiting())
        if must_defer:
            self._work.when_stopped(self._close_soon)
        return not must_defer

    def leave_block(self, error: BaseException | None) -> None:
        """Close the client, now or once the work under its holds has stopped."""
        if self._background.is_forked:
            return
        self._background.check_thread()
        is_in_block = partial(self._work.is_in_block, threading.current_thread())
        if error is None and self._background.read_or(is_in_block, False):
            # A signal handler may have closed a per_process value, and the hold's block goes on.
            self._close()
            return
        self.stop(error)
        if self._wait_or_defer():
            self._close()

    def _wait_or_defer(self) -> bool:
        """Wait for the work and return True, or arrange to close the client when the work ends."""
        if not (has_stopped := self.wait_stopped()):
            self._background.submit(partial(self._work.when_stopped, self._close_soon))
        return has_stopped

    def _close_soon(self) -> None:
        try:
            # Closing joins the loop's thread, so it cannot run on that thread.
            _ = on_new_thread(self._close, "coord-client-close")
        except RuntimeError:  # Early Python 3.12 starts no threads at exit.
            self._inner.close_soon()

    def close(self) -> None:
        """Close the client at exit, after :meth:`wait_stopped`."""
        self.stop()  # The program's cleanup may have acquired more holds.
        while any(map(self._delays_exit, running := self._running())):
            self._background.finish(asyncio.sleep(POLL_S))  # This yields to other greenlets.
        if running:
            log.warning(
                "exiting while work is still running in %s; its holds pass on when the session "
                "expires",
                ", ".join(sorted({work.describe() for work in running})),
            )
            self._background.run_or(self._inner.abandon(), None)
        self._close()

    def _running(self) -> list[Work]:
        return [] if self._background.is_forked else self._work.running()

    def _delays_exit(self, work: Work) -> bool:
        """Whether to wait for ``work`` at exit.

        The client waits for a hold whose owner has finished, until the hold is released. It also
        waits for an owner that is a non-daemon thread. Python does that itself, but before
        3.13 it skips a thread whose ``join`` was interrupted by a signal.
        """
        if work.thread in processes.other_threads() or _is_ending(work.thread):
            return True
        return not self._work.is_at_work(work) or work.release is not None


def _is_ending(thread: threading.Thread | None) -> bool:
    """Whether a non-daemon thread is freeing its local data. Python no longer lists it then."""
    if thread is None or green_library():
        return False
    return not thread.daemon and thread not in threading.enumerate() and thread.is_alive()
