"""Enforce a minimum interval between runs of a reload command.

HAProxy may still be reloading when the command returns, and ignores another signal meanwhile.
The modification time of a file in the state directory records the last run. The interval thus
holds across restarts, and between processes that run the same command.
"""

from __future__ import annotations

import asyncio
import contextlib
import fcntl
import math
import time
from collections.abc import AsyncIterator

from coord.agent.state import state_path


class ReloadInterval:
    """Spaces out one command's runs. Errors in accessing the state directory are ignored."""

    def __init__(self, command: str) -> None:
        self._file = state_path("reload", command)
        self._ran_at = -math.inf

    def left_s(self, interval_s: float) -> float:
        age_s = time.monotonic() - self._ran_at
        with contextlib.suppress(OSError):
            modified_at = self._file.stat().st_mtime
            if modified_at <= time.time():  # Ignore a future time: the clock was set back.
                age_s = min(age_s, time.time() - modified_at)
        return max(0.0, interval_s - age_s)

    @contextlib.asynccontextmanager
    async def turn(self, interval_s: float) -> AsyncIterator[None]:
        """Wait until the command may run. The next interval begins when the block ends."""
        while left_s := self._claim(interval_s):  # noqa: ASYNC110 - Other processes too.
            await asyncio.sleep(left_s)
        try:
            yield
        finally:
            self._ran_at = time.monotonic()
            with contextlib.suppress(OSError):
                self._file.touch()

    def _claim(self, interval_s: float) -> float:
        """Return the time left to wait. If it is 0, record a run. A file lock makes this atomic."""
        with contextlib.suppress(OSError):
            self._file.parent.mkdir(mode=0o700, parents=True, exist_ok=True)
            with self._file.with_name("reload.lock").open("a") as lock:
                fcntl.flock(lock, fcntl.LOCK_EX)
                if not (left_s := self.left_s(interval_s)):
                    self._file.touch()
                return left_s
        return self.left_s(interval_s)
