"""Keeps the pauses of Python's cycle collector short.

A collection cannot be interrupted, and its duration grows with the number of objects that it
visits. The young generations are therefore kept small. The oldest generation is collected regularly
while that is cheap. Client and HTTP connections leave no cycles, so once that generation is large
it is collected only if a leak is likely: the heap has grown, and young collections find many
cycles.
"""

from __future__ import annotations

import gc
import sys
from collections.abc import Callable
from typing import Final

THRESHOLDS: Final = (2_000, 1, 2**31 - 1)
"""A young collection visits about 6,000 objects at most. A full one never starts by itself."""
YOUNG_GENERATION: Final = 0 if (3, 14) <= sys.version_info < (3, 14, 5) else 1
"""The oldest of the young generations. Python 3.14.0 to 3.14.4 have only one, and there
``gc.collect(1)`` does a step of an incremental collection, which may not reach it."""
CHECK_S: Final = 60.0
CHEAP_OBJECTS_MAX: Final = 20_000
"""Objects in the oldest generation that a collection visits in about 15 ms. They are seldom in
the processor's cache."""
CHEAP_BLOCKS_MAX: Final = 500_000
"""Above this many allocated blocks, even counting those objects may take too long."""
LEAK_BLOCKS_MIN: Final = 4_000_000
"""Allocated blocks, about 250 MB, below which a costly collection is not worth it."""
YOUNG_GARBAGE_MIN: Final = 1_000_000
"""Objects that young collections must have freed. A heap that grows without cycles is in use."""


class Collector:
    """The collection policy of a running server."""

    def __init__(self, call_later: Callable[[float, Callable[[], None]], object]) -> None:
        self._call_later = call_later
        self._blocks_max = LEAK_BLOCKS_MIN
        self._garbage_max = YOUNG_GARBAGE_MIN

    def start(self) -> None:
        """Exempt what startup has created from later collections, and start watching the heap."""
        gc.collect()
        gc.freeze()
        gc.set_threshold(*THRESHOLDS)
        self._call_later(CHECK_S, self.check)

    @staticmethod
    def check_young() -> None:
        """Python subtracts freed objects from its count of new ones. While old objects are
        replaced, as when clients reconnect, the youngest generation would grow without a bound."""
        if len(gc.get_objects(0)) > THRESHOLDS[0]:
            gc.collect(YOUNG_GENERATION)

    def check(self) -> None:
        """Collect everything if that is cheap, or if a leak has become likely."""
        blocks = sys.getallocatedblocks()
        garbage = sum(generation["collected"] for generation in gc.get_stats()[:-1])
        is_cheap = blocks <= CHEAP_BLOCKS_MAX and len(gc.get_objects(2)) <= CHEAP_OBJECTS_MAX
        if is_cheap or (garbage >= self._garbage_max and blocks >= self._blocks_max):
            gc.collect()
            self._garbage_max = garbage + YOUNG_GARBAGE_MIN
            self._blocks_max = max(LEAK_BLOCKS_MIN, 2 * sys.getallocatedblocks())
        self._call_later(CHECK_S, self.check)
