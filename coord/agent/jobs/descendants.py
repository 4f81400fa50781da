"""Find, signal and reap the descendants of this process. Finding them requires Linux.

A subreaper (prctl(2)) becomes the parent of its orphaned descendants. It therefore has no
descendants left exactly when wait(2) reports that it has no children.
"""

from __future__ import annotations

import contextlib
import ctypes
import os
import signal
import sys
import time
from pathlib import Path
from typing import Final, NamedTuple

_PR_SET_CHILD_SUBREAPER: Final = 36
_NEWEST_PIDS: Final = 32
_REAP_BATCH: Final = 4_096
POLL_S: Final = 0.005
"""The usual pause between attempts to kill all descendants."""


class Process(NamedTuple):
    """A row of the process table. The start time tells a process from a later one with its PID."""

    pid: int
    parent: int
    group: int
    started: int


def set_subreaper(*, enabled: bool) -> bool:
    """Start or stop adopting orphans. Returns False if this system cannot track descendants."""
    with contextlib.suppress(OSError):
        # A /proc mounted for another PID namespace would name the wrong processes.
        if sys.platform == "linux" and Path("/proc/self").readlink().name == str(os.getpid()):
            return not ctypes.CDLL(None).prctl(_PR_SET_CHILD_SUBREAPER, int(enabled), 0, 0, 0)
    return False


def has_child(pid: int = 0) -> bool:
    """Whether ``pid`` (0: any process) is a child that has not been reaped. False off Linux."""
    if sys.platform == "linux":
        with contextlib.suppress(ChildProcessError):
            os.waitid(os.P_PID if pid else os.P_ALL, pid, os.WEXITED | os.WNOHANG | os.WNOWAIT)
            return True
    return False


def reap(options: int = 0) -> list[tuple[int, int]]:
    """Reap children without blocking, and return (PID, wait status) pairs. The batch is limited, so
    that this returns even if new children keep exiting."""
    changes: list[tuple[int, int]] = []
    with contextlib.suppress(ChildProcessError):
        while len(changes) < _REAP_BATCH and (change := os.waitpid(-1, os.WNOHANG | options))[0]:
            changes.append(change)
    return changes


def find() -> list[Process]:
    """The descendants visible in /proc, parents first. One may be missing if it is forked or an
    ancestor exits meanwhile."""
    children: dict[int, list[Process]] = {}
    for pid in _pids():
        if process := _read(pid):
            children.setdefault(process.parent, []).append(process)
    found = children.pop(os.getpid(), [])
    for process in found:
        if process.pid in children and _exists(process):
            found.extend(children.pop(process.pid))
    return found


def send(process: Process, number: int) -> None:
    with contextlib.suppress(ProcessLookupError, PermissionError):
        if not _send_through_pidfd(process, number) and _exists(process):
            os.kill(process.pid, number)


def kill() -> None:
    """Send SIGKILL to the descendants that exist now. The caller must repeat until no child is
    left."""
    # A process that forks and exits in a loop changes its PID faster than /proc can be scanned. So
    # first kill any children among the newest PIDs. This is safe: a child's PID cannot be reused
    # before this process reaps it.
    with contextlib.suppress(OSError):
        newest = int(Path("/proc/loadavg").read_bytes().split()[-1])
        for pid in range(max(1, newest - _NEWEST_PIDS), newest + _NEWEST_PIDS):
            if has_child(pid):
                os.kill(pid, signal.SIGKILL)
    for process in find():
        send(process, signal.SIGKILL)


def kill_and_wait() -> None:
    while has_child():
        kill()
        time.sleep(POLL_S)
        reap()


def _send_through_pidfd(process: Process, number: int) -> bool:
    """Signal through a pidfd, which is safe against PID reuse. Return False if none opens."""
    if sys.platform == "linux" and hasattr(os, "pidfd_open"):
        try:
            handle = os.pidfd_open(process.pid)
        except OSError:  # The process is gone, or the kernel or seccomp refuses the call.
            return False
        try:
            if _exists(process):
                signal.pidfd_send_signal(handle, number)
        finally:
            os.close(handle)
        return True
    return False


def _pids() -> list[int]:
    return [int(entry.name) for entry in os.scandir("/proc") if entry.name.isdigit()]


def _read(pid: int) -> Process | None:
    try:
        # The command name, in parentheses, may contain any byte.
        fields = Path(f"/proc/{pid}/stat").read_bytes().rpartition(b")")[2].split()
        return Process(pid, int(fields[1]), int(fields[2]), int(fields[19]))
    except (OSError, IndexError):
        return None


def _exists(process: Process) -> bool:
    current = _read(process.pid)
    return current is not None and current.started == process.started
