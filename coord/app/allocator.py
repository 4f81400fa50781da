"""Has the C library's allocator reuse large blocks.

By default, glibc returns them to the system as soon as they are freed. Every copy of a large value
then faults in new pages, which takes several times as long as the copy itself.
"""

from __future__ import annotations

import ctypes
import sys
from typing import Final

from coord.model.limits import MIB

HEAP_BLOCK_BYTES_MAX: Final = 32 * MIB
"""A larger block gets a mapping of its own. This is the highest value that glibc accepts."""
KEPT_BYTES_MAX: Final = 32 * MIB
"""Free memory at the end of the heap that is not returned to the system."""
_M_TRIM_THRESHOLD: Final = -1
_M_MMAP_THRESHOLD: Final = -3


def reuse_large_blocks() -> None:
    """Does nothing with another C library."""
    mallopt = getattr(ctypes.CDLL(None), "mallopt", None) if sys.platform == "linux" else None
    if mallopt is not None:
        mallopt(_M_MMAP_THRESHOLD, HEAP_BLOCK_BYTES_MAX)
        mallopt(_M_TRIM_THRESHOLD, KEPT_BYTES_MAX)
