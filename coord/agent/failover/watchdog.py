"""A helper process that runs a stop command if its parent is killed or frozen.

The parent writes lines to the helper's standard input: ``deadline SECONDS``, ``action GROUP`` for
the process group of a running OCF action (0: none), and ``dismiss 0``.

To start quickly, the helper runs without site-packages: avoid even indirect third-party imports.
"""

from __future__ import annotations

import contextlib
import math
import os
import select
import signal
import subprocess
import sys
from collections.abc import Mapping, Sequence
from pathlib import Path
from typing import Final

from coord.agent.jobs.guardian import now

_PROGRAM: Final = (
    "import sys; sys.path.append(sys.argv[1]);"
    " from coord.agent.failover.watchdog import main; main()"
)


class Watchdog:
    """Starts and controls the helper process. Raises OSError."""

    def __init__(
        self, argv: Sequence[str], environment: Mapping[str, str], timeout_s: float
    ) -> None:
        root = str(Path(__file__).parents[3])
        self._process = subprocess.Popen(
            [sys.executable, "-S", "-P", "-c", _PROGRAM, root, str(timeout_s), *argv],
            env=environment,
            bufsize=0,
            stdin=subprocess.PIPE,
            stdout=sys.__stderr__,
            start_new_session=True,
        )
        assert self._process.stdin is not None
        self._pipe = self._process.stdin
        os.set_blocking(self._pipe.fileno(), False)

    def renew(self, deadline: float) -> bool:
        """Set when the stop command is due. Returns False if the helper has exited."""
        self._send("deadline", deadline)
        return self._process.poll() is None

    def set_action(self, group: int) -> None:
        """Name the process group to kill before the stop command runs."""
        self._send("action", group)

    def dismiss(self) -> None:
        """Tell the helper to exit, and wait until it has, even if it is running the stop
        command."""
        self._send("dismiss", 0)
        self._pipe.close()
        self._process.send_signal(signal.SIGCONT)
        self._process.wait()

    def _send(self, kind: str, value: float) -> None:
        with contextlib.suppress(OSError):
            self._pipe.write(f"{kind} {value}\n".encode())


def _kill(group: int) -> None:
    with contextlib.suppress(ProcessLookupError, PermissionError):
        os.killpg(group, signal.SIGKILL)


def main() -> None:
    # Ignore SIGTERM, which a service manager may send to all processes. A handler, unlike SIG_IGN,
    # is not inherited by the stop command.
    signal.signal(signal.SIGTERM, lambda *_: None)
    state, buffer = {b"deadline": math.inf, b"action": 0.0}, b""
    while b"dismiss" not in state:
        if select.select([0], [], [], 0.1)[0]:
            if not (data := os.read(0, 65_536)):
                break
            *lines, buffer = (buffer + data).split(b"\n")
            state |= {kind: float(value) for kind, value in map(bytes.split, lines)}
        elif now() >= state[b"deadline"]:
            break
    else:
        return
    if state[b"action"]:
        _kill(int(state[b"action"]))
    stop = subprocess.Popen(sys.argv[3:], stdin=subprocess.DEVNULL, start_new_session=True)
    try:
        stop.wait(float(sys.argv[2]))
    except subprocess.TimeoutExpired:
        _kill(stop.pid)
