"""A shell command and its descendants, except daemons that detach between scans of Linux's /proc.

If jepsen-lite dies, a watchdog runs this file as a script to kill the process tree. The file may
therefore import only the standard library.
"""

from __future__ import annotations

import contextlib
import os
import signal
import subprocess
import sys
import time
from collections.abc import Mapping
from pathlib import Path
from typing import Final, NamedTuple

_SHELLS: Final = frozenset({"sh", "ash", "bash", "dash", "ksh", "zsh"})
_REUSE_S: Final = 1.0
"""For this long after a full scan of /proc, further scans skip the processes that were unrelated.
The time is short, because process ids are reused."""


class Status(NamedTuple):
    """The /proc entry of a process or thread. ``state`` is as in ps(1), and ``started_s`` is
    the start time on CLOCK_BOOTTIME."""

    state: str
    parent: int
    group: int
    session: int
    started_s: float
    caught: int
    """The mask of the signals that have a handler."""


def status_of(pid: int, thread: int = 0) -> Status | None:
    """The status of a process, or of its ``thread`` if given. None if it has ended."""
    path = f"/proc/{pid}/task/{thread}/stat" if thread else f"/proc/{pid}/stat"
    try:
        fields = Path(path).read_bytes().rpartition(b")")[2].split()
    except OSError:
        return None
    if not fields or fields[0] in b"ZX":
        return None
    parent, group, session = map(int, fields[1:4])
    started_s = int(fields[19]) / os.sysconf("SC_CLK_TCK")
    return Status(fields[0].decode(), parent, group, session, started_s, int(fields[31]))


def threads_of(pid: int) -> dict[int, Status]:
    try:
        ids = [int(path.name) for path in Path(f"/proc/{pid}/task").iterdir()]
    except OSError:
        return {}
    return {each: status for each in ids if (status := status_of(pid, each))}


def command_line(pid: int) -> str:
    try:
        text = Path(f"/proc/{pid}/cmdline").read_bytes().decode(errors="replace")
    except OSError:
        return ""
    return text.replace("\0", " ").strip()


def _link(pid: int, name: str) -> Path:
    try:
        return Path(f"/proc/{pid}/{name}").readlink()
    except OSError:
        return Path()


def _has_open(pid: int, path: Path) -> bool:
    try:
        return any(_link(pid, f"fd/{fd.name}") == path for fd in Path(f"/proc/{pid}/fd").iterdir())
    except OSError:
        return False


def _is_passive_shell(pid: int, status: Status) -> bool:
    """Whether this is a shell without a SIGTERM handler, which would not forward the signal."""
    binary = _link(pid, "exe")
    is_shell = binary.name in _SHELLS or binary == Path("/bin/sh").resolve()
    return is_shell and not status.caught & 1 << signal.SIGTERM - 1


def is_alive(pid: int) -> bool:
    return status_of(pid) is not None


class _Descendants:
    """A Unix session's leader and its descendants, except daemons that detach between scans."""

    def __init__(self, session: int) -> None:
        self._sessions = {session}
        self.known: dict[int, Status] = {}
        """The latest result of :meth:`pids`. Reading all of /proc is too slow for every poll."""
        self._unrelated: set[int] = set()
        self._scanned_s = 0.0

    def pids(self) -> set[int]:
        """Scan for the live processes in the command's Unix session, and in the sessions that
        its descendants have started."""
        everyone = {int(path.name) for path in Path("/proc").iterdir() if path.name.isdigit()}
        if time.monotonic() > self._scanned_s + _REUSE_S:
            self._unrelated, self._scanned_s = set(), time.monotonic()
        skipped = self._unrelated & everyone
        table = {pid: status for pid in everyone - skipped if (status := status_of(pid))}
        found: set[int] = set()
        while more := {
            pid
            for pid, status in table.items()
            if pid not in found and (status.session in self._sessions or status.parent in found)
        }:
            found |= more
            self._sessions |= {table[pid].session for pid in more}
        # Forget ended sessions, because their ids get reused.
        self._sessions = {table[pid].session for pid in found}
        self.known = {pid: table[pid] for pid in found}
        self._unrelated = skipped | (table.keys() - found)
        return found

    def _family(self, pids: set[int]) -> set[int]:
        children = {pid for pid, status in self.known.items() if status.parent in pids}
        return pids | self._family(children) if children else pids

    def pause(self) -> None:
        """Stop every process that we may signal, including those forked meanwhile."""
        stopped: set[int] = set()
        while running := self.pids() - stopped:
            _send(running, signal.SIGSTOP)
            stopped |= running

    def kill(self) -> None:
        """Kill every process that we may signal. They are stopped first, so that none reacts to
        another's death."""
        self._unrelated = set()
        self.pause()
        _send(self.pids(), signal.SIGKILL)


class ProcessTree(_Descendants):
    """Starts the command in a new Unix session. A wrapper such as ``coord elect`` puts the real
    program into another process group, so signalling the shell's group would not be enough."""

    def __init__(self, command: str, environment: Mapping[str, str], log_file: Path) -> None:
        with log_file.open("ab") as log:
            self._shell = subprocess.Popen(
                ["/bin/sh", "-c", command],
                stdin=subprocess.DEVNULL,
                stdout=log,
                stderr=log,
                env=environment,
                start_new_session=True,
            )
        super().__init__(self._shell.pid)
        self._program: set[int] = set()
        self._bystanders: set[int] = set()
        """The shells that wrap the program, and the other commands that those shells run."""
        clean_up = [sys.executable, "-IS", __file__, str(self._shell.pid)]
        # The watchdog kills the tree at EOF on its stdin, which comes even if we are killed.
        self._watchdog = subprocess.Popen(
            ["/bin/sh", "-c", 'read line; exec "$@"', "watchdog", *clean_up],
            stdin=subprocess.PIPE,
            stdout=subprocess.DEVNULL,
            stderr=subprocess.DEVNULL,
            start_new_session=True,
        )

    @property
    def exit_status(self) -> int | None:
        """The command's exit status, or None while it runs."""
        return self._shell.poll()

    def terminate(self) -> None:
        """Send SIGTERM to the program's own process, and not to its children."""
        self.pids()
        self._program = self._programs_of(self._shell.pid)
        self._bystanders = self._family({self._shell.pid}) - self._family(self._program)
        _send(self._program, signal.SIGTERM)

    def _programs_of(self, pid: int) -> set[int]:
        """Find the processes to signal, skipping wrapper shells that would not forward SIGTERM."""
        children = {each for each, status in self.known.items() if status.parent == pid}
        if not children or pid not in self.known or not _is_passive_shell(pid, self.known[pid]):
            return {pid}
        # Prefer a pipeline's first command: in ``program | tee log``, tee must outlive the program.
        first = {each for each in children if not _link(each, "fd/0").name.startswith("pipe:")}
        return set[int]().union(*map(self._programs_of, first or children))

    def leftovers(self) -> dict[int, Status] | None:
        """What the program has left running after :meth:`terminate`; None until it has exited."""
        if any(map(is_alive, self._program)):
            return None
        self.pids()
        others = self._family(self._bystanders & self.known.keys())
        return {pid: status for pid, status in self.known.items() if pid not in others}

    def groups_writing(self, path: Path) -> set[int]:
        """Return the members of the process groups in which a process has ``path`` open."""
        groups = {self.known[pid].group for pid in self.pids() if _has_open(pid, path)}
        return {pid for pid, status in self.known.items() if status.group in groups}

    def pause(self) -> None:
        if self.exit_status is None:  # Stop the shell's group before the slow scan of /proc.
            os.killpg(self._shell.pid, signal.SIGSTOP)
        super().pause()

    def resume(self, only: set[int] | None = None) -> None:
        """Resume the pids in ``only`` and their descendants, or every process if none are given."""
        pids = self.pids()
        _send(self._family(only & pids) if only else pids, signal.SIGCONT)

    def kill(self) -> None:
        super().kill()
        if self._watchdog.returncode is None:
            self._watchdog.kill()
            self._watchdog.communicate()
        self._shell.wait()


def _send(pids: set[int], number: signal.Signals) -> None:
    for pid in sorted(pids):
        with contextlib.suppress(ProcessLookupError, PermissionError):
            os.kill(pid, number)


if __name__ == "__main__":
    _Descendants(int(sys.argv[1])).kill()
