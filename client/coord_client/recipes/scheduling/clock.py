"""A host's time of day, checked against the cluster's."""

from __future__ import annotations

import math
from collections.abc import Callable
from typing import Final

from coord_client.recipes.directory import Directory

SKEW_S: Final = 5.0
"""The largest tolerated difference between a host's clock and the cluster's."""
_TRUST_S: Final = 60.0
"""How long a successful clock check is reused. Each check costs a write to the cluster."""
_ERROR_S: Final = 0.25
"""A clock check is not reused if it took this long, or if the local clock has since jumped this
far. Either could hide a clock that is ahead, so runs would be claimed early."""


class CheckedClock:
    """The local wall clock, limited at each check to SKEW_S ahead of the cluster's clock.

    Without this limit, a host could claim tomorrow's run, after which no earlier run could start.
    """

    def __init__(self, directory: Directory, local: Callable[[], float]) -> None:
        self._directory = directory
        self.local: Final = local
        self.skew_s = 0.0
        """How far the local clock was ahead of the cluster's at the last check; negative if
        behind."""
        self._trusted_until = -math.inf
        self._offset_s = 0.0

    @property
    def is_skewed(self) -> bool:
        """Whether the last check found more than SKEW_S of difference."""
        return abs(self.skew_s) > SKEW_S

    @property
    def ahead_s(self) -> float:
        """How far :meth:`now` was ahead of the cluster's time at the last check."""
        return min(max(self.skew_s, 0), SKEW_S)

    def monotonic(self) -> float:
        """The client's monotonic time in seconds."""
        return self._directory.client.clock_ms() / 1_000

    async def now(self) -> float:
        """Return the limited local time."""
        before, began = self.local(), self.monotonic()
        if began < self._trusted_until and abs(before - began - self._offset_s) < _ERROR_S:
            return before
        stat = await self._directory.client.set(self._directory / "clock", b"")
        cluster, after = stat.mtime_ms / 1_000, self.local()
        self.skew_s = max(before - cluster, 0) or min(after - cluster, 0)
        is_right = not self.is_skewed and self.monotonic() - began < _ERROR_S
        self._trusted_until = began + _TRUST_S if is_right else -math.inf
        self._offset_s = before - began
        return min(after, cluster + SKEW_S)
