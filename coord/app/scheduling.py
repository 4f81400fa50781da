"""Asks Linux for short scheduler slices for the event loop's thread.

On a host whose cores are all busy, the loop then runs sooner after a message arrives, ahead of this
server's background threads. Its share of the processor stays the same, so no privilege is needed.
Kernels before 6.12 ignore the request.
"""

from __future__ import annotations

import ctypes
import os
import platform
import sys
from contextlib import suppress
from struct import Struct
from typing import Final

SLICE_NS: Final = 500_000
_SCHED_SETATTR: Final = {"x86_64": 314, "aarch64": 274}
"""glibc has a wrapper only from version 2.41."""
_RESET_ON_FORK: Final = 1
"""Threads and child processes keep the default slice."""
_ATTRIBUTES: Final = Struct("=IIQiIQQQ")
"""size, policy, flags, nice, priority, runtime, deadline, period."""


def request_short_slices() -> None:
    """Leaves a policy or raised priority that the operator has chosen alone. A refusal by the
    kernel is harmless and ignored."""
    number = _SCHED_SETATTR.get(platform.machine())
    if sys.platform == "linux" and number is not None:
        with suppress(OSError):  # musl does not implement sched_getscheduler.
            nice = os.getpriority(os.PRIO_PROCESS, 0)
            if nice >= 0 and os.sched_getscheduler(0) == os.SCHED_OTHER:
                fields = (_ATTRIBUTES.size, os.SCHED_OTHER, _RESET_ON_FORK, nice, 0, SLICE_NS, 0, 0)
                ctypes.CDLL(None).syscall(number, 0, _ATTRIBUTES.pack(*fields), 0)
