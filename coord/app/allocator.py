"""Configures the C library's memory allocator."""

from __future__ import annotations

import ctypes
import os
import sys
from typing import Final

_M_ARENA_MAX: Final = -8


def use_one_arena() -> None:
    """Let all threads reuse each other's freed memory. Call it before the first thread starts.

    By default, glibc gives threads separate memory pools (arenas). Large flushes of the store run
    on new threads, so they would add arenas.
    """
    if sys.platform == "linux" and "MALLOC_ARENA_MAX" not in os.environ:
        mallopt = getattr(ctypes.CDLL(None), "mallopt", None)  # musl lacks mallopt.
        if mallopt is not None:
            mallopt(_M_ARENA_MAX, 1)
