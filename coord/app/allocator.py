"""Configures the C library's allocator so that no single allocation stalls the event loop.

By default, glibc moves blocks of up to 32 MiB to the heap once one of that size has been freed.
There, growing the buffer of a large request copies it and a zeroed block is cleared at once, which
takes up to 40 ms. Blocks with their own mapping are remapped instead, and cleared page by page.
"""

from __future__ import annotations

import ctypes
import sys
from typing import Final

from coord.model.limits import MIB

MAPPED_BYTES_MIN: Final = 4 * MIB
"""Above the size of a log entry: mapping each of those would cost more than it saves."""
_KEPT_BYTES: Final = 4 * MAPPED_BYTES_MIN
"""Free heap that is not returned to the system. Setting one threshold fixes the other too."""
_M_TRIM_THRESHOLD: Final = -1
_M_MMAP_THRESHOLD: Final = -3


def map_large_blocks() -> None:
    """Does nothing with another C library."""
    mallopt = getattr(ctypes.CDLL(None), "mallopt", None) if sys.platform == "linux" else None
    if mallopt is not None:
        mallopt(_M_MMAP_THRESHOLD, MAPPED_BYTES_MIN)
        mallopt(_M_TRIM_THRESHOLD, _KEPT_BYTES)
