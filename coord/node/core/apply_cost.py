"""Sizes batches of the server's own commands to the speed at which it applies entries.

Every server applies each handshake and expiry, and other clients' writes wait behind them. A fixed
batch that suits a fast machine saturates a slow or busy one.
"""

from __future__ import annotations

from typing import Final

from coord.model.limits import TICK_MS

BATCH_MS: Final = TICK_MS // 4
"""How long one tick's batch should take to apply."""
SHARE_MIN: Final = 3 / 8
"""Of the largest batch. Sessions must also attach and expire beside slow commands."""
WINDOW_MS: Final = 50
WINDOW_ENTRIES: Final = 256
"""The average covers about this much of the most recent work."""


class ApplyCost:
    """A moving average of the time that an entry takes, flushes included."""

    def __init__(self) -> None:
        self._ms = 0.0
        self._entries = 0.0

    def add(self, took_ms: int, entries: int) -> None:
        """Count a slice of apply."""
        self._ms += took_ms
        self._entries += entries
        while self._ms > WINDOW_MS or self._entries > WINDOW_ENTRIES:
            self._ms /= 2
            self._entries /= 2

    def batch(self, most: int) -> int:
        """How many commands to propose in one tick, up to ``most``."""
        if most * self._ms <= BATCH_MS * self._entries:
            return most
        return int(max(SHARE_MIN * most, BATCH_MS * self._entries / self._ms))
