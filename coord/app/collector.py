"""Keeps the pauses of Python's cycle collector short.

A collection cannot be interrupted, and its duration grows with the number of objects that it
visits. The young generations are therefore kept small. The oldest generation is collected regularly
while that is cheap. Client and HTTP connections are designed to leave no cycles, so after startup a
large heap is fully collected only if a leak is likely. A leak is likely if the heap has grown and
young collections find many cycles.

Sizes are judged by collection times and allocated blocks. Counting a generation's objects would
require listing them. The list could refer to a tuple that another thread is still building, and
that thread would then fail with SystemError.
"""

from __future__ import annotations

import gc
import sys
import time
from collections.abc import Callable
from typing import Final

THRESHOLDS: Final = (2_000, 1, 2**31 - 1)
"""A young collection is due when allocations exceed deallocations by 2,000. A full one never starts
by itself."""
YOUNG_GENERATION: Final = 0 if (3, 14) <= sys.version_info < (3, 14, 5) else 1
"""The oldest of the young generations. Python 3.14.0 to 3.14.4 have only one young generation.
In those versions, ``gc.collect(1)`` does an incremental step, which might skip that generation."""
YOUNG_PAUSE_S: Final = 0.001
"""Collect generation 1 after this much time spent collecting generation 0. Collecting generation 1
visits the same objects, up to five times more slowly once they have left the CPU cache."""
CHECK_S: Final = 60.0
CHEAP_BLOCKS_MAX: Final = 500_000
"""Up to this many allocated blocks, a full collection takes up to about 50 ms."""
CHEAP_PAUSE_S: Final = 0.015
"""If a full collection takes longer than this, the next ``CHECKS_SKIPPED`` checks collect only if a
leak is likely."""
CHECKS_SKIPPED: Final = 60
LEAK_BLOCKS_MIN: Final = 4_000_000
"""Below this many allocated blocks (about 250 MB), a slow full collection is not worthwhile."""
YOUNG_GARBAGE_MIN: Final = 1_000_000
"""A leak is suspected only after young collections have freed this many objects. If they find few
cycles, a growing heap probably holds live data."""


def _collect(generation: int) -> float:
    """Collect ``generation`` and return the CPU time, which a busy machine does not inflate."""
    started_s = time.thread_time()
    gc.collect(generation)
    return time.thread_time() - started_s


class YoungCollector:
    """Collects the young generations regularly.

    Python starts a collection when allocations exceed deallocations by a threshold. While new
    objects replace old ones, as when clients reconnect, that may not happen. The youngest
    generation would then keep growing.
    """

    def __init__(self) -> None:
        self._spent_s = 0.0

    def check(self) -> None:
        """Collect generation 0, and sometimes generation 1 (see ``YOUNG_PAUSE_S``).

        Collecting both every time would promote short-lived cycles to the oldest generation.
        """
        self._spent_s += _collect(0)
        if self._spent_s > YOUNG_PAUSE_S:
            self._spent_s = 0.0
            gc.collect(YOUNG_GENERATION)


class Collector:
    def __init__(self, call_later: Callable[[float, Callable[[], None]], object]) -> None:
        self._call_later = call_later
        self._blocks_max = LEAK_BLOCKS_MIN
        self._garbage_max = YOUNG_GARBAGE_MIN
        self._checks_to_skip = 0

    def start(self) -> None:
        """Exempt what startup has created from later collections, and start watching the heap."""
        gc.collect()
        gc.freeze()
        gc.set_threshold(*THRESHOLDS)
        self._call_later(CHECK_S, self.check)

    def check(self) -> None:
        blocks = sys.getallocatedblocks()
        garbage = sum(generation["collected"] for generation in gc.get_stats()[:-1])
        is_cheap = blocks <= CHEAP_BLOCKS_MAX and self._checks_to_skip <= 0
        self._checks_to_skip -= 1
        if is_cheap or (garbage >= self._garbage_max and blocks >= self._blocks_max):
            self._checks_to_skip = CHECKS_SKIPPED if _collect(2) > CHEAP_PAUSE_S else 0
            self._garbage_max = garbage + YOUNG_GARBAGE_MIN
            self._blocks_max = max(LEAK_BLOCKS_MIN, 2 * sys.getallocatedblocks())
        self._call_later(CHECK_S, self.check)
