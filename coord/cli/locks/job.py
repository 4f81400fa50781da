"""Run a job under a guardian process, and relay signals and shell job control to it."""

from __future__ import annotations

import asyncio
import contextlib
import json
import os
import signal
import socket
import subprocess
import sys
from collections.abc import Callable, Iterator, Mapping, Sequence
from pathlib import Path
from typing import Any, Final, NamedTuple

from coord.cli.common import output
from coord.cli.common.signals import STOP_SIGNALS
from coord.cli.locks import descendants, guardian, terminal

_GUARDIAN: Final = (
    "import sys; sys.path.append(sys.argv[2]); from coord.cli.locks.guardian import main; main()"
)
_IGNORED_BY_PYTHON: Final = frozenset({signal.SIGPIPE, signal.SIGXFSZ})
_NOT_FORWARDED: Final = _IGNORED_BY_PYTHON | {
    signal.Signals[f"SIG{name}"]
    for name in ("CHLD", "TTOU", "ABRT", "BUS", "FPE", "ILL", "SEGV", "SYS", "TRAP")
}
_RESUME_DELAY_S: Final = 0.05
"""``kill %1`` sends SIGTERM and SIGCONT. The delay lets SIGTERM reach the stopped job first."""


class SignalState(NamedTuple):
    """The signal dispositions and mask that a job inherits."""

    ignored: list[int]
    blocked: list[int]

    @classmethod
    def current(cls) -> SignalState:
        """Call this before installing any handler."""
        # SIGINT and SIGTERM must stop the job even if the caller ignores them, as a script does
        # with SIGINT for its background commands.
        known = guardian.CATCHABLE - _IGNORED_BY_PYTHON - {signal.SIGINT, signal.SIGTERM}
        return cls(
            [number for number in known if signal.getsignal(number) is signal.SIG_IGN],
            list(signal.pthread_sigmask(signal.SIG_BLOCK, ())),
        )


def inherited_environment() -> dict[str, str]:
    """This process's environment, without the LC_CTYPE that Python sets in the C locale."""
    environment = dict(os.environ)
    with contextlib.suppress(OSError):
        original = os.fsdecode(Path("/proc/self/environ").read_bytes()).split("\0")
        environment.pop("LC_CTYPE", None)
        for each in original:
            if each.startswith("LC_CTYPE="):
                environment["LC_CTYPE"] = each.removeprefix("LC_CTYPE=")
    return environment


class Command:
    """A user's command and all its descendants. It runs in its own process group.

    ``remaining_s`` returns for how long the lock is certain to be held.
    """

    def __init__(
        self,
        argv: Sequence[str],
        environment: Mapping[str, str],
        signals: SignalState,
        remaining_s: Callable[[], float],
        grace_s: float,
    ) -> None:
        self._remaining_s = remaining_s
        self._launch = guardian.Launch(
            argv=list(argv),
            environment=dict(environment),
            ignored=signals.ignored,
            blocked=signals.blocked,
            caller_group=os.getpgrp(),
            foreground=os.isatty(0) and not terminal.in_pipeline(),
            expiry=self._expiry(),
            grace_s=grace_s,
        )
        self._group = 0
        self.helper_died = False
        self._forwarded_stop = False
        self._resuming: asyncio.TimerHandle | None = None

    async def start(self) -> None:
        """Start the guardian, which starts the command. Call :meth:`wait` next."""
        self._socket, theirs = socket.socketpair()
        with theirs, contextlib.ExitStack() as stack:
            stack.enter_context(self._socket).setblocking(False)
            self._is_subreaper = stack.enter_context(_adopting_orphans())
            try:
                self._backup = _start_helpers(theirs)
            except OSError as error:
                raise OSError(f"the guardian process failed to start: {error}") from error
            theirs.close()
            with contextlib.suppress(ConnectionError):  # wait() reports a guardian that died.
                launch = guardian.encode(*self._launch)
                await asyncio.get_running_loop().sock_sendall(self._socket, launch)
            stack.enter_context(_handling_signals(self.signal))
            self._cleanup = stack.pop_all()

    async def wait(self) -> int | None:
        """Wait until all descendants are gone. Raises OSError if the command did not start.

        Returns the command's return code (negative for a signal), or None if it was ended because
        the lease expired, :meth:`kill` was called or a helper process died.
        """
        with self._cleanup:
            reports = await self._read_reports()
            self._backup.wait()
            if self._is_subreaper and descendants.has_child():
                await asyncio.to_thread(descendants.kill_and_wait)
            elif sys.platform != "linux" and "done" not in reports and self._group:
                with contextlib.suppress(ProcessLookupError, PermissionError):
                    os.killpg(self._group, signal.SIGKILL)
            self._cancel_resume()
            terminal.reclaim(os.getpgrp())
        if "failed" in reports:
            raise OSError(reports["failed"], os.strerror(reports["failed"]))
        if not self._group and "done" not in reports:
            raise OSError("the guardian process failed to start")
        self.helper_died = "done" not in reports or self._backup.returncode != 0
        return reports.get("done")

    def renew(self) -> None:
        """Extend the guardian's lease."""
        self._send("renew", self._expiry())
        # A stopped helper enforces nothing. The backup in turn resumes the guardian.
        self._backup.send_signal(signal.SIGCONT)

    def kill(self) -> None:
        """Have all descendants killed at once."""
        with contextlib.suppress(OSError):
            self._socket.shutdown(socket.SHUT_WR)
        self._backup.send_signal(signal.SIGCONT)

    def signal(self, number: int) -> None:
        """Forward a signal to the command."""
        if number == signal.SIGCONT:
            self._resume_soon()
            return
        if number in {signal.SIGTSTP, signal.SIGTTIN}:
            if self._resuming is not None:
                self._resume()
            self._forwarded_stop = True
        self._send("signal", number)

    def _expiry(self) -> float:
        # The clock is read first, so that a pause between the two calls shortens the lease.
        return guardian.now() + self._remaining_s()

    def _send(self, *fields: object) -> None:
        # Messages this short are sent whole or not at all, and a lost renewal is safe.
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
        elif kind == "stopped":
            self._on_stop(value)
        elif kind == "waiting":
            pids = ", ".join(map(str, value))
            with contextlib.suppress(OSError):
                output.note(f"coord: waiting for processes that could not be killed: {pids}")

    def _on_stop(self, number: int) -> None:
        """The shell sees only this process, so it must stop when job control stops the command."""
        if self._forwarded_stop:
            self._suspend(signal.SIGTSTP)
        elif number in guardian.TERMINAL_ACCESS:
            terminal.hand_over(os.getpgrp(), self._group)
            if terminal.foreground() == self._group:
                self._resume()
            else:
                self._suspend(number)
        elif terminal.foreground() == self._group:
            if os.getpgrp() == os.getpid() and not terminal.in_pipeline():
                self._suspend(signal.SIGTSTP)
            elif number == signal.SIGTSTP:
                # The rest of the script or pipeline did not get Ctrl-Z, so the shell would keep
                # waiting and the terminal would hang.
                self._resume()

    def _suspend(self, number: int) -> None:
        self.renew()
        terminal.hand_over(self._group, os.getpgrp())
        handler = signal.signal(number, signal.SIG_DFL)
        signal.raise_signal(number)
        signal.signal(number, handler)
        self._resume_soon()  # An orphaned process group does not stop, and gets no SIGCONT.

    def _resume_soon(self) -> None:
        self._cancel_resume()
        self._resuming = asyncio.get_running_loop().call_later(_RESUME_DELAY_S, self._resume)

    def _resume(self) -> None:
        self._cancel_resume()
        self._forwarded_stop = False
        if self._launch.foreground and self._group:
            terminal.hand_over(os.getpgrp(), self._group)
        self._send("signal", signal.SIGCONT)

    def _cancel_resume(self) -> None:
        if self._resuming is not None:
            self._resuming.cancel()
            self._resuming = None


def _block_signals() -> None:
    signal.pthread_sigmask(signal.SIG_BLOCK, guardian.CATCHABLE)


def _start_helpers(channel: socket.socket) -> subprocess.Popen[bytes]:
    channel.set_inheritable(True)
    # The same UTF-8 mode makes the guardian encode arguments as they were decoded here.
    python = [sys.executable, "-S", "-P", "-X", f"utf8={sys.flags.utf8_mode}"]
    # preexec_fn also rules out posix_spawn(3), which leaves glibc's internal signals ignored.
    return subprocess.Popen(
        [*python, "-c", _GUARDIAN, str(channel.fileno()), str(Path(__file__).parents[3])],
        close_fds=False,
        preexec_fn=_block_signals,  # noqa: PLW1509
    )


@contextlib.contextmanager
def _adopting_orphans() -> Iterator[bool]:
    """Become a subreaper in case both helpers die, unless unrelated processes could be adopted."""
    is_alone = sys.platform == "linux" and os.getpid() != 1 and not descendants.has_child()
    is_subreaper = is_alone and descendants.set_subreaper(enabled=True)
    try:
        yield is_subreaper
    finally:
        if is_subreaper:
            descendants.set_subreaper(enabled=False)


@contextlib.contextmanager
def _handling_signals(forward: Callable[[int], None]) -> Iterator[None]:
    """Forward signals, except the stop signals, which the caller also handles between jobs."""
    loop = asyncio.get_running_loop()
    before = {
        number: handler
        for number in guardian.CATCHABLE - _NOT_FORWARDED - set(STOP_SIGNALS)
        if isinstance(handler := signal.getsignal(number), signal.Handlers)
    }
    for number in before:
        loop.add_signal_handler(number, forward, number)
    mask = signal.pthread_sigmask(signal.SIG_UNBLOCK, {*before, *STOP_SIGNALS})
    # Printing a message while the job has the terminal must not stop this process.
    on_output = signal.signal(signal.SIGTTOU, signal.SIG_IGN)
    try:
        yield
    finally:
        signal.signal(signal.SIGTTOU, on_output)
        signal.pthread_sigmask(signal.SIG_SETMASK, mask)
        for number, handler in before.items():
            loop.remove_signal_handler(number)
            signal.signal(number, handler)
