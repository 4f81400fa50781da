"""Let commands survive SIGHUP, unless it means that their terminal has closed.

Service managers and logrotate send SIGHUP to ask for a reload. The kernel and shells send it when a
terminal closes. A command then stops, because its user can no longer interrupt it.
"""

from __future__ import annotations

import errno
import os
import signal
import threading
from typing import Final

_CLOSING_S: Final = 5.0
"""How long to watch the terminal after SIGHUP. A shell sends SIGHUP to its jobs before it exits, so
the terminal may still be open when the signal arrives."""
_POLL_S: Final = 0.05

_stop = threading.Lock()
"""Held while this module must not send SIGTERM. ``install`` releases the lock if the command runs
on a terminal without nohup. Sending SIGTERM takes the lock for good, because a second SIGTERM would
cut a clean shutdown short."""
_stop.acquire()


def install() -> None:
    """Handle SIGHUP for the whole process, unless it is ignored, as under nohup."""
    if hasattr(signal, "SIGHUP") and signal.getsignal(signal.SIGHUP) is not signal.SIG_IGN:
        if _has_terminal():
            _stop.release()
        signal.signal(signal.SIGHUP, lambda *_: stop_if_terminal_closes())


def stop_if_terminal_closes() -> None:
    """Send SIGTERM to this process if its terminal closes soon, except under nohup."""
    if not _stop.locked():
        threading.Thread(target=_watch, daemon=True).start()


def _watch() -> None:
    for _ in range(round(_CLOSING_S / _POLL_S)):
        if not _has_terminal():
            if _stop.acquire(blocking=False):
                os.kill(os.getpid(), signal.SIGTERM)
            return
        threading.Event().wait(_POLL_S)


def _has_terminal() -> bool:
    try:
        os.close(os.open("/dev/tty", os.O_RDONLY | getattr(os, "O_NONBLOCK", 0)))
    except OSError as error:
        return error.errno in (errno.EMFILE, errno.ENFILE)
    return True
