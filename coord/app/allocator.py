"""Configures the C library's memory allocator."""

from __future__ import annotations

import ctypes
import os
import sys
from typing import Final

_M_ARENA_MAX: Final = -8


def use_one_arena() -> None:
    """Make glibc's threads share one memory pool (arena), unless MALLOC_ARENA_MAX is set.

    Call it before starting threads. Large store flushes run on new threads, which would otherwise
    add arenas instead of reusing freed memory.
    """
    if sys.platform == "linux" and "MALLOC_ARENA_MAX" not in os.environ:
        mallopt = getattr(ctypes.CDLL(None), "mallopt", None)  # musl lacks mallopt.
        if mallopt is not None:
            mallopt(_M_ARENA_MAX, 1)
