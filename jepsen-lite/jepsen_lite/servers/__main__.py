"""``python -m jepsen_lite.servers KEY=VALUE…`` runs a server with ``coord serve``'s settings.

JEPSEN_LITE_CLOCK names the Unix socket that controls its clock.
"""

from __future__ import annotations

import ctypes
import os
import signal
import sys
from pathlib import Path

from coord import config as configuration
from coord.app.application import run
from coord.app.failures import exit_code_of
from coord.app.parts import Parts
from coord.model.errors import ConfigError, StorageError
from jepsen_lite.servers.clock import MovableClock
from jepsen_lite.servers.control import ClockControl

CLOCK_VARIABLE = "JEPSEN_LITE_CLOCK"
_DEFAULTS = {"COORD_LOCAL_TRUST_LOOPBACK": "true", "COORD_LOCAL_SOCKET": ""}
"""jepsen-lite administers its servers through loopback, and keeps only regular files of a run."""
_PR_SET_PDEATHSIG = 1


def _resume_when_parent_dies() -> None:
    """Ask Linux for SIGCONT when jepsen-lite dies. A server exits when its parent's pipe closes,
    but a paused one could not notice that."""
    if sys.platform == "linux":
        ctypes.CDLL(None).prctl(_PR_SET_PDEATHSIG, signal.SIGCONT, 0, 0, 0)


def main(arguments: list[str]) -> int:
    _resume_when_parent_dies()
    pairs = (argument.partition("=") for argument in arguments)
    flags = {key: (value, key) for key, _, value in pairs}
    clock = MovableClock()
    socket_path = os.environ.get(CLOCK_VARIABLE)
    if socket_path:
        ClockControl(clock, Path(socket_path))
    try:
        return run(configuration.load(flags, _DEFAULTS | os.environ, None), Parts(clock=clock))
    except (ConfigError, StorageError) as error:
        sys.stderr.write(f"jepsen-lite server: {error}\n")
        return exit_code_of(error)


if __name__ == "__main__":
    sys.exit(main(sys.argv[1:]))
