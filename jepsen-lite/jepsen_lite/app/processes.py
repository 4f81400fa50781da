"""A shell command with all the processes that it starts. Needs Linux's /proc.

The watchdog runs this file as a script, so it may import only the standard library.
"""

from __future__ import annotations

import contextlib
import os
import signal
import subprocess
import sys
from collections.abc import Mapping
from pathlib import Path
from typing import NamedTuple


class _Status(NamedTuple):
    parent: int
    group: int
    session: int


def _status(pid: int) -> _Status | None:
    try:
        fields = Path(f"/proc/{pid}/stat").read_bytes().rpartition(b")")[2].split()
    except OSError:
        return None
    return _Status(*map(int, fields[1:4])) if fields and fields[0] not in b"ZX" else None


def is_alive(pid: int) -> bool:
    """Whether the process exists and is not a zombie."""
    return _status(pid) is not None


class _Descendants:
    """The processes that stem from the leader of a session."""

    def __init__(self, session: int) -> None:
        self._sessions = {session}
        self._known: set[int] = set()

    @property
    def has_processes(self) -> bool:
        """Whether any process is left. This avoids reading all of /proc while it can."""
        return any(map(is_alive, self._known)) or bool(self.pids())

    def pids(self) -> set[int]:
        """The live processes in the command's session and in those that they have started."""
        everyone = (int(path.name) for path in Path("/proc").iterdir() if path.name.isdigit())
        table = {pid: status for pid in everyone if (status := _status(pid))}
        found: set[int] = set()
        while more := {
            pid
            for pid, status in table.items()
            if pid not in found and (status.session in self._sessions or status.parent in found)
        }:
            found |= more
            self._sessions |= {table[pid].session for pid in more}
        self._sessions = {table[pid].session for pid in found}  # An unused id may be reassigned.
        self._known = found
        return found

    def pause(self) -> None:
        """Stop every process, including those that are forked meanwhile."""
        stopped: set[int] = set()
        while running := self.pids() - stopped:
            _send(running, signal.SIGSTOP)
            stopped |= running

    def kill(self) -> None:
        """Kill every process. They are stopped first, so that none reacts to another's death."""
        self.pause()
        _send(self.pids(), signal.SIGKILL)


class ProcessTree(_Descendants):
    """Starts the command in a new session. A wrapper such as ``coord elect`` puts the real program
    into another process group, so signalling the first group would not be enough."""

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
        clean_up = [sys.executable, "-IS", __file__, str(self._shell.pid)]
        # Its input ends when we do, even if we are killed and cannot clean up.
        self._watchdog = subprocess.Popen(
            ["/bin/sh", "-c", 'read line; exec "$@"', "watchdog", *clean_up],
            stdin=subprocess.PIPE,
            stdout=subprocess.DEVNULL,
            stderr=subprocess.DEVNULL,
            start_new_session=True,
        )

    @property
    def exit_status(self) -> int | None:
        """That of the command, or None while it runs."""
        return self._shell.poll()

    def terminate(self) -> None:
        """Send SIGTERM to the first session only, because wrappers forward it to others.

        The shell forwards nothing, and a command such as ``timeout`` leaves the shell's group.
        """
        statuses = filter(None, map(_status, self.pids()))
        for group in {each.group for each in statuses if each.session == self._shell.pid}:
            with contextlib.suppress(ProcessLookupError, PermissionError):
                os.killpg(group, signal.SIGTERM)

    def pause(self) -> None:
        """Stop every process, beginning with the shell's group."""
        if self.exit_status is None:  # Short work could be over before /proc has been read.
            os.killpg(self._shell.pid, signal.SIGSTOP)
        super().pause()

    def resume(self) -> None:
        """Continue every process."""
        _send(self.pids(), signal.SIGCONT)

    def kill(self) -> None:
        """Kill every process and the watchdog."""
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
