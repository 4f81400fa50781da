"""Makes long work wait while a few small writes are being committed.

A commit takes several iterations of the event loop on every server. Each iteration would otherwise
include a slice of long work, and servers that share processors would also wait for each other's.

Long work never waits for longer than it has run. It therefore keeps at least half of the time, also
under a steady stream of writes or without a quorum.
"""

from __future__ import annotations

from typing import TYPE_CHECKING, Final

from coord.model.limits import KIB

if TYPE_CHECKING:
    from collections.abc import Callable

    from coord.node.ports import Clock

SMALL_BYTES_MAX: Final = 2 * KIB
SMALL_WRITES_MAX: Final = 8
"""With more in flight, throughput matters more, and long work includes reading the next writes."""
EXAMINED_MAX: Final = 64
CREDIT_MS_MAX: Final = 40
RETRY_MS: Final = 1


class CommitPriority:
    """Shared by all long work of one server."""

    def __init__(self, clock: Clock, in_flight: Callable[[int], list[bytes]]) -> None:
        """``in_flight`` returns the commands being committed, or none if they exceed a count."""
        self._clock = clock
        self._in_flight = in_flight
        self._credit_ms = 0
        """How long the work may still be made to wait."""
        self._asked_ms = -1
        """When it was last told to wait, or -1 if it has been allowed to run since."""

    def has_run(self, took_ms: int) -> None:
        """Count a slice of long work."""
        self._credit_ms = min(CREDIT_MS_MAX, self._credit_ms + took_ms)

    def must_wait(self) -> bool:
        """Whether to skip a slice. The caller asks again after ``RETRY_MS``."""
        if not self._credit_ms:
            return False
        now_ms = self._clock.monotonic_ms()
        if self._asked_ms >= 0:
            self._credit_ms = max(0, self._credit_ms - (now_ms - self._asked_ms))
        must_wait = self._credit_ms > 0 and 0 < self._small_writes() <= SMALL_WRITES_MAX
        self._asked_ms = now_ms if must_wait else -1
        return must_wait

    def _small_writes(self) -> int:
        return sum([len(it) <= SMALL_BYTES_MAX for it in self._in_flight(EXAMINED_MAX)])
