"""Starts, kills, pauses and resumes one server process."""

from __future__ import annotations

import asyncio
import contextlib
import os
import signal
import subprocess
import sys
from collections.abc import Mapping, Sequence
from pathlib import Path
from typing import Final

POLL_S: Final = 0.01
EXIT_WITHIN_S: Final = 10.0
_STOPPED: Final = frozenset("Tt")


class ServerProcess:
    """A restartable server process, which leads its own process group."""

    def __init__(self, log_file: Path) -> None:
        """``log_file`` collects the output, across restarts."""
        self.log_file = log_file
        self.starts = 0
        self.is_exit_expected = True
        self.kept_down_by: set[object] = set()
        """The faults or workloads that keep the process down."""
        self._process: subprocess.Popen[bytes] | None = None

    @property
    def pid(self) -> int:
        """The process id, or 0 if the process is remote or not running."""
        return 0 if self._process is None or self._process.poll() is not None else self._process.pid

    @property
    def is_running(self) -> bool:
        return self.pid != 0

    @property
    def exit_code(self) -> int | None:
        """The latest exit status, or None if the process is running or never ran."""
        return None if self._process is None else self._process.poll()

    @property
    def died_by_itself(self) -> bool:
        return not self.is_exit_expected and not self.is_running

    def start(
        self,
        command: Sequence[str],
        environment: Mapping[str, str] | None = None,
        descriptors: Sequence[int] = (),
    ) -> None:
        """Start the process, which inherits ``descriptors``, without waiting. Raises OSError."""
        assert not self.is_running
        with self.log_file.open("ab") as log:
            self._process = subprocess.Popen(
                command,
                stdin=subprocess.DEVNULL,
                stdout=log,
                stderr=log,
                env={**os.environ, **(environment or {})},
                start_new_session=True,
                pass_fds=descriptors,
            )
        self.starts += 1
        self.is_exit_expected = False

    def may_end(self) -> None:
        """Treat an exit as expected until the next start."""
        self.is_exit_expected = True

    async def kill(self) -> None:
        """Send SIGKILL to the process group, and wait up to EXIT_WITHIN_S for the exit."""
        if self.is_running:
            self.is_exit_expected = True
            self._signal(signal.SIGKILL)
            await self._gone(EXIT_WITHIN_S)

    async def terminate(self, within_s: float = EXIT_WITHIN_S) -> bool:
        """Send SIGTERM and wait for the exit. Returns False if the process had to be killed."""
        if not self.is_running:
            return True
        self.is_exit_expected = True
        self._signal(signal.SIGTERM)
        if await self._gone(within_s):
            return True
        await self.kill()
        return False

    async def pause(self) -> None:
        """Send SIGSTOP and wait until the process is stopped or has exited. Raises TimeoutError."""
        self._signal(signal.SIGSTOP)
        async with asyncio.timeout(EXIT_WITHIN_S):
            while self.is_running and not self.is_paused:
                await asyncio.sleep(POLL_S)

    def resume(self) -> None:
        self._signal(signal.SIGCONT)

    @property
    def is_paused(self) -> bool:
        return self.state in _STOPPED

    @property
    def state(self) -> str:
        """The process state as in ps(1), such as R, S or T, or "" if there is no process."""
        if not (pid := self.pid):
            return ""
        has_proc = sys.platform == "linux"
        if not has_proc:  # On Linux, /proc is used instead, because a container may lack ps.
            command = ["ps", "-o", "stat=", "-p", str(pid)]
            shown = subprocess.run(command, capture_output=True, check=False, timeout=EXIT_WITHIN_S)
            return shown.stdout.decode().strip()[:1]
        try:
            text = Path(f"/proc/{pid}/stat").read_text(encoding="ascii", errors="replace")
        except OSError:
            return ""
        return text.rpartition(")")[2].split()[0]

    def _signal(self, number: signal.Signals) -> None:
        if self.pid:
            with contextlib.suppress(ProcessLookupError):
                os.killpg(self.pid, number)

    async def _gone(self, within_s: float) -> bool:
        with contextlib.suppress(TimeoutError):
            async with asyncio.timeout(within_s):
                while self.is_running:
                    await asyncio.sleep(POLL_S)
        return not self.is_running
