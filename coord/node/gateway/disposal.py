"""Frees the items of a long list in slices.

Python frees a list's items in the same step as the list. For the changes and events of 20,000
operations, that takes 10 to 50 ms.
"""

from __future__ import annotations

from typing import TYPE_CHECKING, Final

if TYPE_CHECKING:
    from collections.abc import Collection

    from coord.node.time_slices import TimeSlices

FREED_AT_ONCE: Final = 1_000
ITEM_WORK: Final = 2
KEPT_MAX: Final = 100_000
"""Bounds the memory if batches arrive faster than this job gets its turns."""


class Disposal:
    """Holds the last references to items that their owner is about to drop."""

    def __init__(self, slices: TimeSlices) -> None:
        self._slices = slices
        self._kept: list[object] = []

    def take(self, items: Collection[object]) -> None:
        """Keep many items alive until a later turn. ``items`` itself is not changed."""
        if FREED_AT_ONCE < len(items) <= KEPT_MAX - len(self._kept):
            if not self._kept:
                self._slices.add(self._free_some, lambda: {"request": "free memory"})
            self._kept.extend(items)

    def _free_some(self) -> bool:
        del self._kept[-FREED_AT_ONCE:]
        self._slices.charge(ITEM_WORK * FREED_AT_ONCE)
        return not self._kept
