"""Run a command under a guardian process. One process may run any number of jobs."""

from __future__ import annotations

import asyncio
import contextlib
import json
import math
import os
import signal
import socket
import subprocess
import sys
from collections.abc import Callable, Mapping, Sequence
from pathlib import Path
from typing import Any, Final

from coord.agent.jobs import guardian

_GUARDIAN: Final = (
    "import sys; sys.path.append(sys.argv[2]); from coord.agent.jobs.guardian import main; main()"
)


def inherited_environment() -> dict[str, str]:
    """This process's environment. On Linux, Python's own change to LC_CTYPE is undone."""
    environment = dict(os.environ)
    with contextlib.suppress(OSError):
        original = os.fsdecode(Path("/proc/self/environ").read_bytes()).split("\0")
        environment.pop("LC_CTYPE", None)
        for each in original:
            if each.startswith("LC_CTYPE="):
                environment["LC_CTYPE"] = each.removeprefix("LC_CTYPE=")
    return environment


class Job:
    """A command and its descendants (its process group, if they cannot be tracked). By default, it
    has no controlling terminal or standard input.

    ``remaining_s`` returns for how many more seconds the job's lock is certain to be held. SIGTERM
    is sent when that falls to ``grace_s``. ``on_survivors`` gets PIDs of processes that SIGKILL
    does not end.
    """

    def __init__(
        self,
        argv: Sequence[str],
        environment: Mapping[str, str],
        *,
        grace_s: float,
        remaining_s: Callable[[], float] = lambda: math.inf,
        on_survivors: Callable[[list[int]], None] = lambda _pids: None,
    ) -> None:
        self._remaining_s = remaining_s
        self._on_survivors = on_survivors
        self._launch = guardian.Launch(list(argv), dict(environment), self._expiry(), grace_s)
        self._group = 0
        self.helper_died = False

    async def start(self) -> None:
        """Start the guardian, which starts the command. Call :meth:`wait` next."""
        self._socket, theirs = socket.socketpair()
        with theirs, contextlib.ExitStack() as stack:
            stack.enter_context(self._socket).setblocking(False)
            try:
                self._backup = self._start_helpers(theirs)
            except OSError as error:
                raise OSError(f"the guardian process failed to start: {error}") from error
            theirs.close()
            with contextlib.suppress(ConnectionError):  # wait() reports a guardian that died.
                launch = guardian.encode(*self._launch)
                await asyncio.get_running_loop().sock_sendall(self._socket, launch)
            self._cleanup = stack.pop_all()

    async def wait(self) -> int | None:
        """Wait for the job to end. Raises OSError if starting the command fails.

        Returns the command's return code (negative for a signal), or None if it was ended or
        skipped because the lease ran low, :meth:`terminate` or :meth:`kill` was called, or a helper
        process died.
        """
        with self._cleanup:
            reports = await self._read_reports()
            self._backup.wait()
            await self._clean_up(is_done="done" in reports)
        if "failed" in reports:
            raise OSError(reports["failed"], os.strerror(reports["failed"]))
        if not self._group and "done" not in reports:
            raise OSError("the guardian process failed to start")
        self.helper_died = "done" not in reports or self._backup.returncode != 0
        return reports.get("done")

    def renew(self) -> None:
        self._send("renew", self._expiry())
        # Resume the backup process in case it was stopped. The backup resumes a stopped guardian.
        self._backup.send_signal(signal.SIGCONT)

    def terminate(self) -> None:
        """Have the guardian send SIGTERM, and SIGKILL after the grace period."""
        self._send("terminate", None)

    def kill(self) -> None:
        """Have the job killed immediately."""
        with contextlib.suppress(OSError):
            self._socket.shutdown(socket.SHUT_WR)
        self._backup.send_signal(signal.SIGCONT)

    def signal(self, number: int) -> None:
        """Forward a signal to the command or, for some signals, its process group."""
        self._send("signal", number)

    def _start_helpers(self, channel: socket.socket) -> subprocess.Popen[bytes]:
        return start_helpers(
            channel, pass_fds=[channel.fileno()], stdin=subprocess.DEVNULL, start_new_session=True
        )

    async def _clean_up(self, *, is_done: bool) -> None:
        """Outside Linux, kill the job's process group if the guardian died early."""
        if sys.platform != "linux" and not is_done and self._group:
            with contextlib.suppress(ProcessLookupError, PermissionError):
                os.killpg(self._group, signal.SIGKILL)

    def _expiry(self) -> float:
        # The clock is read first, so that a pause between the two calls shortens the lease.
        return guardian.now() + self._remaining_s()

    def _send(self, *fields: object) -> None:
        # Ignore errors: short messages are sent whole or not at all, and a lost renewal is safe.
        with contextlib.suppress(OSError):
            self._socket.send(guardian.encode(*fields))

    async def _read_reports(self) -> dict[str, Any]:
        reports: dict[str, Any] = {}
        loop, buffer = asyncio.get_running_loop(), b""
        with contextlib.suppress(ConnectionError):
            while data := await loop.sock_recv(self._socket, 65_536):
                *lines, buffer = (buffer + data).split(b"\n")
                for kind, value in map(json.loads, lines):
                    reports[kind] = value
                    self._on_report(kind, value)
        return reports

    def _on_report(self, kind: str, value: Any) -> None:
        if kind == "started":
            self._group = value
        elif kind == "waiting":
            self._on_survivors(value)


def _block_signals() -> None:
    signal.pthread_sigmask(signal.SIG_BLOCK, guardian.CATCHABLE)


def start_helpers(channel: socket.socket, **options: Any) -> subprocess.Popen[bytes]:
    """Start the backup process, which forks the guardian. Popen's ``options`` must let it inherit
    ``channel``."""
    # The same UTF-8 mode makes the guardian encode arguments as they were decoded here.
    python = [sys.executable, "-S", "-P", "-X", f"utf8={sys.flags.utf8_mode}"]
    # Passing preexec_fn also keeps Popen from using posix_spawn(3). That function would start the
    # child with glibc's internal signals ignored.
    return subprocess.Popen(
        [*python, "-c", _GUARDIAN, str(channel.fileno()), str(Path(__file__).parents[3])],
        preexec_fn=_block_signals,  # noqa: PLW1509
        **options,
    )
