"""Relay signals and shell job control to the job of ``coord lock`` or ``coord elect``."""

from __future__ import annotations

import asyncio
import contextlib
import os
import signal
import socket
import subprocess
import sys
from collections.abc import Callable, Iterator, Mapping, Sequence
from typing import Any, Final, NamedTuple

from coord.agent.jobs import descendants, guardian, terminal
from coord.agent.jobs.job import Job, start_helpers
from coord.cli.common import output
from coord.cli.common.signals import STOP_SIGNALS_AND_HANGUP

_IGNORED_BY_PYTHON: Final = frozenset({signal.SIGPIPE, signal.SIGXFSZ})
_NOT_FORWARDED: Final = _IGNORED_BY_PYTHON | {
    signal.Signals[f"SIG{name}"]
    for name in ("CHLD", "TTOU", "ABRT", "BUS", "FPE", "ILL", "SEGV", "SYS", "TRAP")
}
_RESUME_DELAY_S: Final = 0.05
"""The delay before passing SIGCONT on to the job. ``kill %1`` sends SIGTERM and SIGCONT, and
SIGTERM should reach the job first."""


class SignalState(NamedTuple):
    """The signal dispositions and mask that a job inherits."""

    ignored: list[int]
    blocked: list[int]

    @classmethod
    def current(cls) -> SignalState:
        """Capture this process's state. Call this before any ignored signal gets a handler."""
        # SIGINT and SIGTERM must stop the job even if coord was started with them ignored. A shell
        # script starts its background commands with SIGINT ignored.
        known = guardian.CATCHABLE - _IGNORED_BY_PYTHON - {signal.SIGINT, signal.SIGTERM}
        return cls(
            [number for number in known if signal.getsignal(number) is signal.SIG_IGN],
            list(signal.pthread_sigmask(signal.SIG_BLOCK, ())),
        )


class Command(Job):
    """The user's command, run as this process's only job. It shares the terminal and inherits open
    descriptors.

    Pass ``is_alone=False`` if this process starts other children, such as health checks.
    """

    def __init__(
        self,
        argv: Sequence[str],
        environment: Mapping[str, str],
        signals: SignalState,
        remaining_s: Callable[[], float],
        grace_s: float,
        *,
        is_alone: bool = True,
    ) -> None:
        super().__init__(
            argv,
            environment,
            grace_s=grace_s,
            remaining_s=remaining_s,
            on_survivors=_note_survivors,
        )
        self._launch = self._launch._replace(
            ignored=signals.ignored,
            blocked=signals.blocked,
            caller_group=os.getpgrp(),
            foreground=os.isatty(0) and not terminal.in_pipeline(),
        )
        self._is_alone = is_alone
        self._forwarded_stop = False
        self._resuming: asyncio.TimerHandle | None = None

    async def start(self) -> None:
        """Start the job and handle signals until :meth:`wait` returns."""
        with contextlib.ExitStack() as stack:
            self._is_subreaper = self._is_alone and stack.enter_context(_adopting_orphans())
            await super().start()
            stack.enter_context(_handling_signals(self.signal))
            self._cleanup.enter_context(stack.pop_all())

    def signal(self, number: int) -> None:
        if number == signal.SIGCONT:
            self._resume_soon()
            return
        if number in {signal.SIGTSTP, signal.SIGTTIN}:
            if self._resuming is not None:
                self._resume()
            self._forwarded_stop = True
        self._send("signal", number)

    def _start_helpers(self, channel: socket.socket) -> subprocess.Popen[bytes]:
        channel.set_inheritable(True)
        return start_helpers(channel, close_fds=False)

    async def _clean_up(self, *, is_done: bool) -> None:
        if self._is_subreaper and descendants.has_child():
            await asyncio.to_thread(descendants.kill_and_wait)
        await super()._clean_up(is_done=is_done)
        self._cancel_resume()
        terminal.reclaim(os.getpgrp())

    def _on_report(self, kind: str, value: Any) -> None:
        super()._on_report(kind, value)
        if kind == "stopped":
            self._on_stop(value)

    def _on_stop(self, number: int) -> None:
        """React when signal ``number`` has stopped the command. The shell sees only coord, so coord
        must suspend itself for the shell to notice the stop."""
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
                # Undo Ctrl-Z, which stopped the job but not the script or pipeline that runs coord.
                # The shell would keep waiting for that script or pipeline, and the terminal would
                # hang.
                self._resume()

    def _suspend(self, number: int) -> None:
        self.renew()
        terminal.hand_over(self._group, os.getpgrp())
        handler = signal.signal(number, signal.SIG_DFL)
        signal.raise_signal(number)
        signal.signal(number, handler)
        # Do not wait for SIGCONT. If coord's process group is orphaned, the kernel has ignored the
        # stop signal, and no shell will send SIGCONT.
        self._resume_soon()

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


def _note_survivors(pids: list[int]) -> None:
    listed = ", ".join(map(str, pids))
    with contextlib.suppress(OSError):
        output.note(f"coord: waiting for processes that could not be killed: {listed}")


@contextlib.contextmanager
def _adopting_orphans() -> Iterator[bool]:
    """Become a subreaper, to adopt the job's processes if both helpers in ``guardian.py`` die.

    Yields whether this was done. It is skipped if unrelated processes could be adopted too.
    """
    is_alone = sys.platform == "linux" and os.getpid() != 1 and not descendants.has_child()
    is_subreaper = is_alone and descendants.set_subreaper(enabled=True)
    try:
        yield is_subreaper
    finally:
        if is_subreaper:
            descendants.set_subreaper(enabled=False)


@contextlib.contextmanager
def _handling_signals(forward: Callable[[int], None]) -> Iterator[None]:
    """Forward most catchable signals. ``commands.work`` handles SIGINT, SIGTERM and SIGHUP."""
    loop = asyncio.get_running_loop()
    before = {
        number: handler
        for number in guardian.CATCHABLE - _NOT_FORWARDED - set(STOP_SIGNALS_AND_HANGUP)
        if isinstance(handler := signal.getsignal(number), signal.Handlers)
    }
    for number in before:
        loop.add_signal_handler(number, forward, number)
    mask = signal.pthread_sigmask(signal.SIG_UNBLOCK, {*before, *STOP_SIGNALS_AND_HANGUP})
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
