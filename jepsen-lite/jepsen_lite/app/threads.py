"""Keeps the writing threads of a paused process stopped while its other threads run.

SIGCONT continues every thread except those that a debugger has attached to; see ptrace(2).
"""

from __future__ import annotations

import contextlib
import ctypes
import os
import sys
from collections.abc import Iterable, Iterator
from concurrent.futures import ThreadPoolExecutor
from pathlib import Path
from typing import Final

from jepsen_lite.app.processes import threads_of

_PTRACE_SEIZE: Final = 0x4206
_WAIT_FOR_THREADS: Final = 0x40000000
"""The ``__WALL`` flag, which lets wait(2) see threads too."""


@contextlib.contextmanager
def writer_held(pids: Iterable[int], path: Path) -> Iterator[bool]:
    """Hold the threads that were writing to ``path``. Yield whether any could be held."""
    writers = (each for pid in pids for each in threads_of(pid) if _was_using(pid, each, path))
    # Attach from a temporary thread. Its exit detaches the writers, even killed ones.
    with ThreadPoolExecutor(1) as tracer:
        yield any(list(tracer.map(_attach, writers)))


def _was_using(pid: int, thread: int, path: Path) -> bool:
    """Whether the thread stopped in a system call on a descriptor of ``path``."""
    try:
        descriptor = int(Path(f"/proc/{pid}/task/{thread}/syscall").read_text().split()[1], 16)
        return Path(f"/proc/{pid}/fd/{descriptor}").readlink() == path
    except (OSError, IndexError):
        return False


def _attach(thread: int) -> bool:
    if ctypes.CDLL(None).ptrace(_PTRACE_SEIZE, thread, None, None):
        return False
    if sys.platform == "linux":
        # Consume the stop notification, which Popen.poll would mistake for an exit.
        with contextlib.suppress(ChildProcessError):
            os.waitid(os.P_PID, thread, os.WSTOPPED | os.WNOHANG | _WAIT_FOR_THREADS)
    return True
