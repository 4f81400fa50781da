"""Spaces out writes of large values while other sessions make small writes.

A stream of such writes saturates the disks and processors of all servers, and a small write then
queues at every step. Pausing for as long as the writes take leaves about half of that capacity
free. Nothing is delayed while there are no small writes.
"""

from __future__ import annotations

from typing import TYPE_CHECKING, Final

from coord.model.commands import OPEN_SESSION
from coord.model.limits import KIB, MIB
from coord.node.gateway.acl_sizes import SHORT_BYTES_MAX

if TYPE_CHECKING:
    from collections.abc import Callable

    from coord.model.events import Change
    from coord.node.ports import Clock, Scheduler
    from coord.store.apply.applied import AppliedBatch

BULK_BYTES: Final = 128 * KIB
"""A bulk write stores at least this much data."""
PAUSE_MS_PER_MIB_MAX: Final = 500
"""Latency may come from distance and not from load, so it must not set the pause alone. A lower
limit would end pauses early on a slow machine, where they matter most."""
PAUSE_MS_MAX: Final = 500
RETRY_MS: Final = 10
RECENT_MS: Final = 1_000


def long_path_bytes(path: str) -> int:
    """What a path adds to a write's data. It costs as much, but only a very long one counts."""
    return len(path) if len(path) >= BULK_BYTES else 0


def _stored_bytes(change: Change) -> int:
    acl_bytes = len(change.acl) if len(change.acl) > SHORT_BYTES_MAX else 0
    return len(change.data or b"") + long_path_bytes(change.path) + acl_bytes


class BulkPacer:
    """Decides when this server may accept its next bulk write."""

    def __init__(
        self,
        scheduler: Scheduler,
        clock: Clock,
        unapplied_bytes: Callable[[], int],
        on_resumed: Callable[[], None],
    ) -> None:
        self._unapplied_bytes = unapplied_bytes
        self._scheduler = scheduler
        self._clock = clock
        self._on_resumed = on_resumed
        self.is_paused = False
        self._is_active = False
        """A bulk write was accepted recently. Otherwise batches are not examined."""
        self._session = 0
        self._accepted_ms = 0
        self._bytes = 0
        """Of the bulk writes accepted since the last one was applied."""
        self._others = 0
        """Bulk writes of other sessions that were applied since then."""
        self._other_ms = 0
        """When the newest of those was applied."""
        self._gap_ms = 0
        """How long after that a pause may end."""
        self._small_until_ms = 0
        self._writer = 0
        """The session of the last small write that was applied while the pacer was not active."""
        self._writer_until_ms = 0
        self._latest_ms = 0
        """When the pause ends in any case."""

    def on_accepted(self, session: int, size: int) -> None:
        """Note a bulk write that this server has accepted."""
        self._is_active = True
        self._session, self._accepted_ms = session, self._clock.monotonic_ms()
        self._bytes += size

    def on_applied(self, batch: AppliedBatch) -> None:
        """Start a pause if the batch completes the newest bulk write."""
        now_ms = self._clock.monotonic_ms()
        if not self._is_active:
            is_bulk = bool(batch.changes) and _stored_bytes(batch.changes[-1]) >= BULK_BYTES
            if batch.results and not is_bulk and (last := batch.results[-1]).kind < OPEN_SESSION:
                self._writer, self._writer_until_ms = last.session, now_ms + RECENT_MS
            return
        sessions = {it.session for it in batch.results if it.kind < OPEN_SESSION}
        has_failed = self._bytes > 0 and any(
            it.code and it.session == self._session for it in batch.results
        )
        size = sum([_stored_bytes(it) for it in batch.changes])
        if size < BULK_BYTES and not has_failed:
            if sessions - {self._session}:
                self._small_until_ms = now_ms + RECENT_MS
        elif self._session not in sessions:
            self._others += 1
            self._other_ms = now_ms
        else:
            if self._bytes and self.is_contended(self._session) and not self.is_paused:
                self._pause(now_ms - self._accepted_ms)
            self._bytes = self._others = 0
        if now_ms - self._accepted_ms > RECENT_MS + PAUSE_MS_MAX:
            self._is_active = False
            self._bytes = self._others = 0

    def is_contended(self, session: int) -> bool:
        """Whether other sessions have made small writes recently."""
        until_ms = max(self._small_until_ms, self._writer_until_ms * (self._writer != session))
        return self._clock.monotonic_ms() < until_ms

    def _pause(self, took_ms: int) -> None:
        # Every other writer gets the time for a write and a pause of its own.
        wanted_ms = took_ms * (1 + 2 * self._others)
        most_ms = min(PAUSE_MS_MAX, PAUSE_MS_PER_MIB_MAX * self._bytes // MIB)
        pause_ms = min(wanted_ms, most_ms // 2)
        self._gap_ms = min(took_ms, most_ms // 4)
        self._latest_ms = self._clock.monotonic_ms() + most_ms
        if pause_ms > 0:
            self.is_paused = True
            self._scheduler.call_later(pause_ms, self._resume)

    def _resume(self) -> None:
        now_ms = self._clock.monotonic_ms()
        is_busy = now_ms < self._other_ms + self._gap_ms or self._unapplied_bytes() >= BULK_BYTES
        if is_busy and now_ms < self._latest_ms:
            # Servers would otherwise send their bulk writes together, and then pause together.
            self._scheduler.call_later(RETRY_MS, self._resume)
            return
        self.is_paused = False
        self._on_resumed()
