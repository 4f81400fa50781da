"""Logs rate-limited warnings on the leader about writes that would exceed a subtree's quota."""

from __future__ import annotations

import logging
from collections.abc import Callable
from typing import TYPE_CHECKING, Final

if TYPE_CHECKING:
    from coord.node.ports import Clock

log = logging.getLogger(__name__)

SILENCE_MS: Final = 60_000
"""The minimum time between two warnings about the same subtree."""
NAMED_MAX: Final = 1_000
"""The most subtrees that are logged within SILENCE_MS. Further ones are only counted."""


class QuotaWarnings:
    """Logs and counts exceeded quotas while this server is the leader.

    ``count`` grows by one for each subtree that an applied batch reports as over its quota.
    """

    def __init__(self, clock: Clock, is_leader: Callable[[], bool]) -> None:
        self._clock = clock
        self._is_leader = is_leader
        self._named: dict[str, int] = {}
        """The time of the last warning for each recently logged path, oldest first."""
        self.count = 0

    def note(self, over_quota: dict[str, str]) -> None:
        """On the leader, count and log exceeded quotas, given as messages by path."""
        if not self._is_leader():
            return
        self.count += len(over_quota)
        now_ms = self._clock.monotonic_ms()
        self._forget(now_ms - SILENCE_MS)
        for path, message in over_quota.items():
            if path not in self._named and len(self._named) < NAMED_MAX:
                self._named[path] = now_ms
                log.warning("a quota is exceeded", extra={"path": path, "why": message})

    def _forget(self, before_ms: int) -> None:
        for path, named_ms in list(self._named.items()):
            if named_ms > before_ms:
                return
            del self._named[path]
