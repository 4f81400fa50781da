"""The helper processes that keep a job from outliving its lock.

    coord lock -> backup -> guardian -> job

The guardian starts the job and enforces a lease that ``coord`` renews, so the job ends in time even
if ``coord`` is stopped. If ``coord`` or a helper dies, one of the others kills the job. On Linux,
the helpers are subreapers without other children, so all their descendants belong to the
job. Each has its own process group and blocks most signals.

``coord`` and the guardian exchange JSON arrays, one per line, over a socket:

- to the guardian: a Launch, then ``["renew", expiry]``, ``["signal", number]`` and
  ``["terminate", null]``. End of file kills the job.
- to ``coord``: ``["started", pid]``, ``["failed", errno]``, ``["stopped", signal]``,
  ``["waiting", pids]`` and ``["done", return code]``. The code is null if the guardian ended the
  main process or did not start it. End of file means that both helpers have exited.

To start quickly, the helpers run without site-packages: avoid even indirect third-party imports.
"""

from __future__ import annotations

import contextlib
import errno
import fcntl
import json
import math
import os
import selectors
import signal
import socket
import sys
from collections.abc import Sequence
from typing import Any, Final, NamedTuple, NoReturn

from coord.agent.jobs import descendants, terminal
from coord.clocks import boot_clock_ns

KILL_MARGIN_S: Final = 0.25
"""SIGKILL is due at least this long before the lease expires, to give it time to take effect."""

CATCHABLE: Final = frozenset(signal.valid_signals() - {signal.SIGKILL, signal.SIGSTOP})
TERMINAL_ACCESS: Final = frozenset({signal.SIGTTIN, signal.SIGTTOU})
_TO_GROUP: Final = frozenset(
    signal.Signals[f"SIG{name}"]
    for name in ("HUP", "INT", "QUIT", "TERM", "TSTP", "TTIN", "CONT", "WINCH")
)
"""These signals are forwarded to the job's whole process group, as a shell or terminal would send
them. Other forwarded signals go to its main process."""

_TICK_S: Final = 0.1
"""The main loop's longest wait. It is short because timeouts do not count system suspend."""
_REPORT_AFTER_S: Final = 2.0


class Launch(NamedTuple):
    argv: list[str]
    environment: dict[str, str]
    expiry: float
    grace_s: float
    ignored: Sequence[int] = ()
    blocked: Sequence[int] = ()
    caller_group: int = 0
    foreground: bool = False


def now() -> float:
    """The lease clock. All processes share it, and it advances while the machine is suspended."""
    return boot_clock_ns() / 1e9


def encode(*fields: object) -> bytes:
    return json.dumps(fields).encode() + b"\n"


class Lease:
    """Decides when the job gets SIGTERM and SIGKILL."""

    def __init__(self, expiry: float, grace_s: float) -> None:
        self.expiry = expiry
        self._grace_s = grace_s
        self._grace_end = math.inf

    @property
    def is_ending(self) -> bool:
        """Whether a signal has become due. A late renewal does not undo this."""
        return self._grace_end < math.inf

    @property
    def kill_at(self) -> float:
        return min(self.expiry - KILL_MARGIN_S, self._grace_end)

    def revoke(self, at: float) -> None:
        """Make SIGKILL due, with no grace period."""
        self._grace_end = min(self._grace_end, at)

    def due(self, at: float, *, must_end: bool = False) -> signal.Signals | None:
        """Return the signal to send now, if any. Only SIGKILL is returned repeatedly."""
        if at >= self.kill_at:
            self.revoke(at)
            return signal.SIGKILL
        if not self.is_ending and (must_end or at >= self.expiry - self._grace_s):
            self._grace_end = at + self._grace_s
            return signal.SIGTERM
        return None


class _Channel:
    def __init__(self, descriptor: int) -> None:
        self.socket = socket.socket(fileno=descriptor)
        self.socket.set_inheritable(False)
        self.is_closed = False
        self._buffer = b""

    def send(self, *fields: object) -> None:
        """Send without blocking, because ``coord`` may be stopped or dead."""
        with contextlib.suppress(OSError):
            self.socket.send(encode(*fields), socket.MSG_DONTWAIT)

    def receive(self) -> list[Any]:
        try:
            data = self.socket.recv(65_536)
        except ConnectionError:
            data = b""
        self.is_closed = not data
        *lines, self._buffer = (self._buffer + data).split(b"\n")
        return [json.loads(line) for line in lines]


class _Guardian:
    def __init__(self, channel: _Channel, launch: Launch) -> None:
        self._channel = channel
        self._lease = Lease(launch.expiry, launch.grace_s)
        self._is_subreaper = descendants.set_subreaper(enabled=True)
        self._pid, self._probe = _start_job(channel, launch)
        self._code: int | None = None
        self._has_exited = False
        self._must_end = False
        self._is_stopped = False
        self._group_got_sigterm = False
        self._sent_sigkill = False
        self._reported_survivors = False

    def run(self, backup: int, messages: list[Any]) -> int | None:
        """Wait for the job. Return its main process's return code, or None if the guardian ended
        that process. ``backup`` is a pipe that closes when the parent helper dies."""
        wakeup = _wake_on_sigchld()
        selector = selectors.DefaultSelector()
        for descriptor in (wakeup, backup, self._channel.socket.fileno()):
            selector.register(descriptor, selectors.EVENT_READ)
        while True:
            self._reap()
            if self._has_exited and not self._has_processes():
                return self._code
            self._handle(messages)
            messages = []
            timeout_s = min(_TICK_S, max(descendants.POLL_S, self._lease.kill_at - now()))
            for key, _ in selector.select(_TICK_S if self._reported_survivors else timeout_s):
                if key.fd == wakeup:
                    os.read(wakeup, 65_536)
                    continue
                if key.fd != backup:
                    messages = self._channel.receive()
                if key.fd == backup or self._channel.is_closed:
                    selector.unregister(key.fd)
                    self._lease.revoke(now())

    def _handle(self, messages: list[Any]) -> None:
        for kind, value in messages:
            if kind == "renew":
                self._lease.expiry = value
            elif kind == "terminate":
                self._must_end = True
            elif now() < self._lease.kill_at:
                self._signal(value, to_group=value in _TO_GROUP)
        due = self._lease.due(now(), must_end=self._has_exited or self._must_end)
        if due == signal.SIGTERM:
            self._terminate()
        elif due == signal.SIGKILL:
            self._kill()

    def _has_processes(self) -> bool:
        if self._is_subreaper:
            return descendants.has_child()
        # Zombies count as group members, and init may never reap them: do not wait for ever.
        is_overdue = self._sent_sigkill and now() > self._lease.kill_at + KILL_MARGIN_S
        return not is_overdue and terminal.group_exists(self._pid)

    def _reap(self) -> None:
        for pid, status in descendants.reap(os.WUNTRACED | os.WCONTINUED):
            if pid != self._probe and (pid != self._pid or self._has_exited):
                continue
            if os.WIFCONTINUED(status):
                self._is_stopped = False
            elif os.WIFSTOPPED(status):
                if not self._is_stopped and not self._lease.is_ending:
                    self._channel.send("stopped", os.WSTOPSIG(status))
                self._is_stopped = True
            elif pid == self._probe:
                self._probe = None
            else:
                self._has_exited = True
                if not self._lease.is_ending:
                    self._code = os.waitstatus_to_exitcode(status)
        if self._has_exited and self._probe is not None:
            os.kill(self._probe, signal.SIGKILL)

    def _signal(self, number: int, *, to_group: bool = True) -> None:
        self._group_got_sigterm |= number == signal.SIGTERM
        self._is_stopped &= number != signal.SIGCONT
        with contextlib.suppress(ProcessLookupError, PermissionError):
            if not to_group:
                if not self._has_exited:
                    os.kill(self._pid, number)
            elif self._has_exited and self._is_subreaper:
                # Avoid killpg: the group's ID may have been reused.
                for process in descendants.find():
                    if process.group == self._pid:
                        descendants.send(process, number)
            else:
                os.killpg(self._pid, number)

    def _terminate(self) -> None:
        """Send SIGTERM once to each process, and SIGCONT so that a stopped one can handle it."""
        found = descendants.find() if self._is_subreaper else []
        if not self._group_got_sigterm:
            self._signal(signal.SIGTERM)
        self._signal(signal.SIGCONT)
        for process in found:
            if process.group != self._pid:
                descendants.send(process, signal.SIGTERM)
                descendants.send(process, signal.SIGCONT)

    def _kill(self) -> None:
        is_late = self._sent_sigkill and now() > self._lease.kill_at + _REPORT_AFTER_S
        self._sent_sigkill = True
        if not self._has_exited or not self._is_subreaper:
            self._signal(signal.SIGKILL)
        if self._is_subreaper:
            if is_late and not self._reported_survivors:
                self._reported_survivors = True
                self._channel.send("waiting", [each.pid for each in descendants.find()[:20]])
            descendants.kill()


def _wake_on_sigchld() -> int:
    readable, writable = os.pipe()
    os.set_blocking(writable, False)
    signal.set_wakeup_fd(writable, warn_on_full_buffer=False)
    signal.signal(signal.SIGCHLD, lambda *_: None)
    signal.pthread_sigmask(signal.SIG_UNBLOCK, {signal.SIGCHLD})
    return readable


def _start_job(channel: _Channel, launch: Launch) -> tuple[int, int | None]:
    """Return the PIDs of the job and, if any, the process detecting terminal access."""
    gate, opener = os.pipe()
    pid = os.fork()
    if pid == 0:
        try:
            os.close(opener)
            if os.read(gate, 1):
                _execute(launch)
        except OSError as error:
            channel.send("failed", error.errno)
        except ValueError:  # For example, the command name is empty.
            channel.send("failed", errno.EACCES)
        finally:
            os._exit(1)
    os.setpgid(pid, pid)
    probe = _start_probe(channel, pid) if terminal.foreground() else None
    _kill_group_on_exit(pid)
    if launch.foreground:
        terminal.hand_over(launch.caller_group, pid)
    channel.send("started", pid)
    os.write(opener, b".")
    return pid, probe


def _execute(launch: Launch) -> NoReturn:
    for number in CATCHABLE:
        signal.signal(number, signal.SIG_IGN if number in launch.ignored else signal.SIG_DFL)
    signal.pthread_sigmask(signal.SIG_SETMASK, launch.blocked)
    os.execvpe(launch.argv[0], launch.argv, launch.environment)  # noqa: S606


def _start_probe(channel: _Channel, group: int) -> int:
    """Add an idle process to ``group`` that stops when the group gets SIGTTIN or SIGTTOU.

    This reveals terminal access even if the main process ignores them, as timeout(1) does.
    """
    for number in TERMINAL_ACCESS:
        signal.signal(number, signal.SIG_DFL)
    readable, writable = os.pipe()
    pid = os.fork()
    if pid == 0:
        try:
            channel.socket.close()
            os.close(writable)
            signal.pthread_sigmask(signal.SIG_UNBLOCK, TERMINAL_ACCESS)
            os.read(readable, 1)
        finally:
            os._exit(0)
    os.setpgid(pid, group)
    return pid


def _kill_group_on_exit(group: int) -> None:
    """Have Linux kill ``group`` when this process dies, in case no other supervisor survives.

    Closing one end of a pipe sends the I/O signal, here SIGKILL, to the owner of the other end.
    """
    if sys.platform == "linux":
        for end in os.pipe():
            with contextlib.suppress(OSError):
                fcntl.fcntl(end, fcntl.F_SETOWN, -group)
                fcntl.fcntl(end, fcntl.F_SETSIG, signal.SIGKILL)
                fcntl.fcntl(end, fcntl.F_SETFL, os.O_ASYNC)


def _guard(channel: _Channel, backup: int) -> None:
    os.setpgid(0, 0)
    while not (messages := channel.receive()):
        if channel.is_closed:
            return
    launch = Launch(*messages.pop(0))
    code = None
    if now() < launch.expiry - KILL_MARGIN_S:
        code = _Guardian(channel, launch).run(backup, messages)
        terminal.reclaim(launch.caller_group)
    channel.send("done", code)


def main() -> None:
    """Run both helpers. The caller blocks all signals and passes the socket's descriptor."""
    channel = _Channel(int(sys.argv[1]))
    signal.signal(signal.SIGCHLD, signal.SIG_DFL)
    is_subreaper = descendants.set_subreaper(enabled=True)
    readable, writable = os.pipe()
    guardian = os.fork()
    if guardian == 0:
        os.close(writable)
        _guard(channel, readable)
    else:
        if os.getsid(0) != os.getpid():
            os.setsid()
        while os.WIFSTOPPED(os.waitpid(guardian, os.WUNTRACED)[1]):
            os.kill(guardian, signal.SIGCONT)
        if is_subreaper:
            descendants.kill_and_wait()
    os._exit(0)
