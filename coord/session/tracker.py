"""Keeps session deadlines in a heap. The caller supplies the time.

A heartbeat updates the session's deadline but not its heap entry, so it costs one dictionary lookup
however many sessions there are. When the entry reaches the top of the heap and appears overdue,
``overdue`` compares it with the real deadline and queues it again if necessary.

A session is *handed out* once ``overdue`` has returned it. It is still tracked, but has no valid
heap entry, so it is not returned again until it is requeued.
"""

from __future__ import annotations

import heapq
from collections.abc import Iterator
from typing import Final, NamedTuple

from coord.model.limits import SESSION_TIMEOUT_MS_CEILING

ANY_SERVER: Final = 0
"""The placeholder server id for a contact that is not attributed to a particular server."""
EXTENSION_MS_FLOOR: Final = 5_000
"""The lower bound of ``extension_ms_max``: enough time to replace a leader whose link is bad."""
EXTENSION_MS_CEILING: Final = 30_000


def extension_ms_max(timeout_ms: int) -> int:
    """Return the limit on the total extension of a session's deadline by ``excuse`` and
    ``extend``. The limit keeps them from prolonging a dead client's session for ever."""
    return min(max(3 * timeout_ms // 4, EXTENSION_MS_FLOOR), EXTENSION_MS_CEILING)


def absence_ms_max(timeout_ms: int) -> int:
    """Return how long a session must be silent, not counting the grace period, before a server
    reports it as absent without being asked (see ``absences``). The result covers the timeout plus
    either the largest extension or a second full timeout."""
    return timeout_ms + max(timeout_ms, extension_ms_max(timeout_ms))


class Overdue(NamedTuple):
    """A session whose deadline has passed. Times are those of the caller's clock."""

    session: int
    generation: int
    deadline_ms: int
    heard_ms: int
    """The start of the timeout, which is the last contact unless the timeout was restarted. It is
    moved later to allow for pauses (``extend``) and outages (``shift``) since then."""


class _Row:
    __slots__ = (
        "contact_ms",
        "deadline_ms",
        "extended_ms",
        "generation",
        "heard_ms",
        "is_reported",
        "queued_ms",
        "server",
        "timeout_ms",
    )

    def __init__(self, generation: int, timeout_ms: int, now_ms: int, extended_ms: int) -> None:
        self.generation = generation
        self.timeout_ms = timeout_ms
        self.heard_ms = now_ms
        self.contact_ms: int | None = None
        """The last contact on the caller's clock, or None if there was none. It serves diagnosis
        only, so no restart, pause or outage moves it."""
        self.deadline_ms = now_ms + timeout_ms
        self.extended_ms = extended_ms
        """The tracker's total pause time when the last contact was recorded. Only later pauses
        extend the deadline."""
        self.is_reported = False
        """Whether ``renew`` has been called for this session, even if the deadline did not move."""
        self.server = ANY_SERVER
        """The server that reported the last contact, or ANY_SERVER."""
        self.queued_ms: int | None = None
        """The key of the session's valid heap entry, or None if the session is handed out. Entries
        with another key are stale and are skipped."""


LOOKED_AT_ONCE: Final = 2_000
"""The most heap entries that one call of ``overdue`` examines, which takes about 5 ms. The limit
matters after an election, when all timeouts start together and many entries come due at once."""
FREED_AT_ONCE: Final = 10_000
TIMEOUT_MS_MAX: Final = absence_ms_max(SESSION_TIMEOUT_MS_CEILING)


class SessionTracker:
    """Sessions ordered by deadline.

    Invariants:
      * Without extensions or outages, a session's deadline is its last contact plus its timeout.
        Only ``backdate`` moves that contact back, so a delayed heartbeat cannot shorten a session.
      * Every session that is not handed out has a valid heap entry, whose key is the deadline,
        including any extension, that it had when queued.
    """

    def __init__(self) -> None:
        self._rows: dict[int, _Row] = {}
        self._heap: list[tuple[int, int]] = []
        self._shift_ms = 0
        """The total length of outages since the last ``clear``. Stored times have it subtracted, so
        that increasing it moves every deadline at once."""
        self._extended_ms = 0
        """The sum of all gaps passed to ``extend``."""
        self._excused_ms: dict[int, int] = {}
        """The last time at which ``excuse`` was called for each server."""
        self._forgotten: list[tuple[dict[int, _Row], list[tuple[int, int]]]] = []

    def __len__(self) -> int:
        return len(self._rows)

    def __contains__(self, session: int) -> bool:
        return session in self._rows

    def inherited(self, session: int, generation: int, timeout_ms: int, now_ms: int) -> None:
        """Start the full timeout of an untracked session, without counting that as a contact."""
        self.opened(session, generation, timeout_ms, now_ms)
        self._rows[session].contact_ms = None

    def contact_ms(self, session: int) -> int | None:
        """Return when a tracked session was last heard from, or None if it never was."""
        return self._rows[session].contact_ms

    def opened(self, session: int, generation: int, timeout_ms: int, now_ms: int) -> None:
        """Start the full timeout of a session that was opened or attached.

        A new generation returns a handed-out session to the heap. A call with the current
        generation counts only as a heartbeat. That heartbeat is ignored if the session is handed
        out, because the leader has already proposed to expire this generation.
        """
        assert 0 < timeout_ms <= TIMEOUT_MS_MAX
        row = self._rows.get(session)
        now = now_ms - self._shift_ms
        if row is None:
            row = self._rows[session] = _Row(generation, timeout_ms, now, self._extended_ms)
        elif generation == row.generation:
            if row.queued_ms is not None:
                self.renew(session, now_ms)
            return
        else:
            assert generation > row.generation, "generations only grow"
            row.generation = generation
            row.timeout_ms = timeout_ms
            row.server = ANY_SERVER
            row.extended_ms = self._extended_ms
            row.heard_ms = max(row.heard_ms, now)
            row.deadline_ms = row.heard_ms + timeout_ms
        row.contact_ms = now_ms
        if row.queued_ms is None or row.deadline_ms < row.queued_ms:
            self._queue(session, row)

    def _queue(self, session: int, row: _Row) -> None:
        row.queued_ms = deadline_ms = self._excused_deadline(row)
        heapq.heappush(self._heap, (deadline_ms, session))

    def closed(self, session: int) -> None:
        self._rows.pop(session, None)

    def renew(self, session: int, heard_ms: int, server: int = ANY_SERVER) -> bool:
        """Record contact through ``server``, and return whether the session is tracked."""
        row = self._rows.get(session)
        if row is None:
            return False
        row.is_reported = True
        if row.contact_ms is None or heard_ms > row.contact_ms:
            row.contact_ms = heard_ms
        heard = heard_ms - self._shift_ms
        if heard > row.heard_ms:
            row.heard_ms = heard
            row.deadline_ms = heard + row.timeout_ms
            row.server = server
            row.extended_ms = self._extended_ms
        return True

    def is_unreported(self, session: int, generation: int) -> bool:
        row = self._rows.get(session)
        if row is None or row.queued_ms is None:
            return False
        return row.generation == generation and not row.is_reported

    def backdate(self, session: int, now_ms: int, grace_ms: int) -> None:
        """Make a never-renewed session overdue. Call this only if all members have reported the
        session as absent."""
        row = self._rows[session]
        heard = now_ms - self._shift_ms - absence_ms_max(row.timeout_ms) - grace_ms
        if heard < row.heard_ms:
            row.heard_ms, row.deadline_ms = heard, heard + row.timeout_ms
            self._queue(session, row)

    def excuse(self, server: int, now_ms: int) -> None:
        """Restart the timeout of each session whose last contact is attributed to ``server`` or to
        ANY_SERVER, subject to ``extension_ms_max``."""
        self._excused_ms[server] = self._excused_ms[ANY_SERVER] = now_ms - self._shift_ms

    def extend(self, gap_ms: int) -> None:
        """Extend all deadlines by ``gap_ms``, subject to ``extension_ms_max``."""
        self._extended_ms += gap_ms

    def _paused_ms(self, row: _Row) -> int:
        return min(self._extended_ms - row.extended_ms, extension_ms_max(row.timeout_ms))

    def _excused_deadline(self, row: _Row) -> int:
        excused_ms = max(0, self._excused_ms.get(row.server, row.heard_ms) - row.heard_ms)
        wanted_ms = excused_ms + self._extended_ms - row.extended_ms
        if not wanted_ms:
            return row.deadline_ms
        return row.deadline_ms + min(wanted_ms, extension_ms_max(row.timeout_ms))

    def overdue(self, now_ms: int, grace_ms: int = 0, most: int = LOOKED_AT_ONCE) -> list[Overdue]:
        """Hand out up to ``most`` sessions that are at least ``grace_ms`` past their deadlines.

        Sessions come in the order of their heap entries. One call examines at most LOOKED_AT_ONCE
        entries, so even a short result may leave overdue sessions for later calls.
        """
        limit = now_ms - self._shift_ms - grace_ms
        found: list[Overdue] = []
        heap = self._heap
        for _ in range(LOOKED_AT_ONCE):
            if not heap or heap[0][0] > limit or len(found) == most:
                break
            queued_ms, session = heapq.heappop(heap)
            row = self._rows.get(session)
            if row is None or row.queued_ms != queued_ms:
                continue
            if self._excused_deadline(row) > limit:
                self._queue(session, row)
                continue
            row.queued_ms = None
            found.append(
                Overdue(
                    session,
                    row.generation,
                    row.deadline_ms + self._shift_ms + self._paused_ms(row),
                    row.heard_ms + self._shift_ms + self._paused_ms(row),
                )
            )
        return found

    def requeue(self, session: int) -> None:
        row = self._rows.get(session)
        if row is not None and row.queued_ms is None:
            self._queue(session, row)

    def is_handed_out(self, session: int) -> bool:
        row = self._rows.get(session)
        return row is not None and row.queued_ms is None

    def shift(self, gap_ms: int) -> None:
        """Move every deadline ``gap_ms`` later, without a limit, after an outage."""
        assert gap_ms >= 0
        self._shift_ms += gap_ms

    def deadlines(self) -> Iterator[tuple[int, int]]:
        for session, row in self._rows.items():
            yield session, self._excused_deadline(row) + self._shift_ms

    def clear(self) -> None:
        """Forget all sessions. Freeing many at once is slow, so ``free_some`` does it in steps."""
        if self._rows or self._heap:
            self._forgotten.append((self._rows, self._heap))
            self._rows, self._heap = {}, []
            self.free_some()
        self._shift_ms = 0
        self._excused_ms.clear()

    def free_some(self) -> None:
        if not self._forgotten:
            return
        rows, heap = self._forgotten[-1]
        del heap[-FREED_AT_ONCE:]
        for _ in range(min(FREED_AT_ONCE, len(rows))):
            rows.popitem()
        if not rows and not heap:
            self._forgotten.pop()
