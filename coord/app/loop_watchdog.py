"""Reports a blocked event loop from a thread, and answers health probes while a disk blocks it.

A frozen file system blocks the loop even though log syncs run elsewhere. The loop still submits
asynchronous writes, makes buffered writes and modifies mapped files (even an LMDB read does). A
freeze blocks each of these.

A restart cannot fix a disk, so the watchdog answers probes to keep the supervisor from restarting
the server. This needs Linux's /proc to show a thread waiting for a disk. Otherwise probes get no
answer, so that the blocked server is restarted.
"""

from __future__ import annotations

import asyncio
import logging
import socket
import threading
import time
from collections.abc import Callable, Mapping
from contextlib import suppress
from pathlib import Path
from typing import TYPE_CHECKING, Final

from coord.app.waiting import WaitingResponder
from coord.model.errors import ConfigError

if TYPE_CHECKING:
    from coord.app.supervision import Notifier
    from coord.config import Config
    from coord.tls.acceptor import Acceptor

POLL_S: Final = 0.25
BLOCKED_POLLS: Final = 6
"""The loop counts as blocked after this many polls without a ``beat`` call. A pause of the whole
process stops the polls too, so it is not mistaken for a blocked loop."""
DISK_CAUSE: Final = "the server is waiting for a disk: a file system is frozen or not responding"

log = logging.getLogger(__name__)


def waits_for_disk() -> bool:
    """Whether a thread is in uninterruptible sleep. The loop may be waiting for that thread."""
    with suppress(OSError):
        for task in Path("/proc/self/task").iterdir():
            with suppress(OSError):
                if (task / "stat").read_bytes().rpartition(b") ")[2].startswith(b"D"):
                    return True
    return False


class LoopWatchdog:
    """Watches the loop that calls ``beat``. ``make_acceptors`` runs on the watchdog thread."""

    def __init__(
        self,
        config: Config,
        http: socket.socket | None,
        make_acceptors: Callable[[], Mapping[str, Acceptor]],
        notifier: Notifier,
        is_disk: Callable[[], bool] = waits_for_disk,
    ) -> None:
        self._config = config
        self._http = http
        self._make_acceptors = make_acceptors
        self._notifier = notifier
        self._is_disk = is_disk
        self._beat_s = time.monotonic()
        self._stopped = threading.Event()

    def start(self) -> None:
        threading.Thread(target=self._run, name="loop-watchdog", daemon=True).start()

    def stop(self) -> None:
        self._stopped.set()

    def beat(self) -> None:
        """Record that the loop is running. Call this more often than every POLL_S."""
        self._beat_s = time.monotonic()

    def _is_blocked_since(self, beat_s: float) -> bool:
        return self._beat_s == beat_s and not self._stopped.is_set()

    def _run(self) -> None:
        beat_s, polls = self._beat_s, 0
        while not self._stopped.wait(POLL_S):
            polls += 1
            if self._beat_s != beat_s:
                beat_s, polls = self._beat_s, 0
            elif polls >= BLOCKED_POLLS and self._is_disk():
                self._report(DISK_CAUSE)
                # Ignore errors: the loop may have resumed and closed the socket.
                with suppress(OSError, ConfigError):
                    asyncio.run(self._answer_probes(beat_s))
                polls = 0
            elif polls == BLOCKED_POLLS:
                self._report("unknown")

    def _report(self, cause: str) -> None:
        log.error("event loop is blocked", extra={"cause": cause})
        self._notifier.show(f"not ready: the event loop is blocked; cause: {cause}")

    async def _answer_probes(self, beat_s: float) -> None:
        acceptors = self._make_acceptors()
        responder = WaitingResponder(self._config, acceptors, "disk", lambda: DISK_CAUSE, list)
        async with responder.answering(None, self._http, quiet_s=0):
            # Stop answering if the loop stays blocked after the disk recovers.
            misses = 0
            while self._is_blocked_since(beat_s) and misses < BLOCKED_POLLS:
                misses = 0 if self._is_disk() else misses + 1
                if self._notifier.watchdog_s is not None:
                    self._notifier.tell("WATCHDOG=1")
                await asyncio.sleep(POLL_S)
