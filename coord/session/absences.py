"""Finds dead clients' sessions that stay open only because the leader keeps changing. Does no I/O.

A new leader restarts all timeouts, because it cannot know which heartbeats its predecessors have
acknowledged. If the leader changed every few seconds, a dead client would keep its locks for ever.
But each heartbeat passes through some member, so together the members know which clients are gone.

A *contact* is a heartbeat, such as a request or ping. The server that last attached a session
reports it as *absent* after ``absence_ms_max`` (typically two timeouts) plus the grace period
without contact.

One report is not enough, because a server that has not yet applied the attach may still serve the
client's older connection. The leader therefore names the session as a *suspect* to all members.
Each member that can rule out a recent contact also reports the session as absent. Once all have
done so, every acknowledged heartbeat's timeout has passed, and the leader can expire the session.

The client may still send a heartbeat after the reports. This is safe, because a report is valid
only in the term in which it was made. That term's leader either accepts the heartbeat and
disregards the reports, or refuses the heartbeat. A later leader refuses the heartbeat if the expiry
is in its log.

Nothing here is stored. After a restart of the server, its former sessions time out as usual.
"""

from __future__ import annotations

from collections.abc import Iterable, Sequence
from typing import Final

from coord.session.expiry import SUSPECTS_MAX, Lookup
from coord.session.tracker import SessionTracker, absence_ms_max

_ELSEWHERE: Final = -1
"""A placeholder for the generation (attach counter) of a session that another process attached."""


class Absences:
    """Tracks how long each recent client of this server has been silent.

    Silence is measured on a clock that stops while this server's heartbeats are not acknowledged in
    time, so an outage does not count against a client. That clock is never faster than the real
    one.
    """

    def __init__(self, grace_ms: int, lookup: Lookup) -> None:
        self._grace_ms = grace_ms
        self._lookup = lookup
        self._tracker = SessionTracker()
        self._served_ms = 0
        self._members: Sequence[int] = ()
        self._complete_ms = 0
        """The time of startup or the last membership change, on the clock that measures silence.
        A previous process or a removed member may have received earlier contacts."""
        self.suspects: Sequence[Sequence[int]] = ()
        """The (session, generation) pairs that the leader last asked all members to report on."""

    def attached(self, session: int, generation: int, timeout_ms: int) -> None:
        """Record that a handshake with this server has started the session's ``generation``."""
        self._tracker.opened(session, generation, absence_ms_max(timeout_ms), self._served_ms)

    def ended(self, session: int) -> None:
        self._tracker.closed(session)

    def advance(self, served_ms: int) -> None:
        self._served_ms += served_ms

    def report(self, heard: Iterable[tuple[int, int]], members: Sequence[int]) -> list[list[int]]:
        """Record a contact for each session in ``heard``, and return the [session, generation]
        pairs of the absent sessions. Later calls can return the same session again."""
        if members != self._members:
            self._members, self._complete_ms = members, self._served_ms
        tracker, absent = self._tracker, []
        for session, _ in heard:
            if not tracker.renew(session, self._served_ms) and (found := self._lookup(session)):
                self.attached(session, _ELSEWHERE, found[1])
        for it in tracker.overdue(self._served_ms, self._grace_ms, SUSPECTS_MAX):
            if (found := self._lookup(it.session)) and found[0] == it.generation:
                tracker.requeue(it.session)
                absent.append([it.session, it.generation])
            else:
                tracker.closed(it.session)
                # Keep tracking the session if an attach elsewhere has raised its timeout.
                if found and (wanted_ms := absence_ms_max(found[1])) > it.deadline_ms - it.heard_ms:
                    tracker.opened(it.session, _ELSEWHERE, wanted_ms, it.heard_ms)
        absent += [list(it) for it in self.suspects if it[0] not in tracker]
        return [it for it in absent if self._would_know(*it)]

    def _would_know(self, session: int, generation: int) -> bool:
        """Whether this server knows enough to report the session as absent. ``generation`` must be
        current here, and the record of contacts must cover one timeout plus the grace period."""
        current, timeout_ms = self._lookup(session) or (None, 0)
        known_ms = self._served_ms - self._complete_ms
        return current == generation and known_ms >= timeout_ms + self._grace_ms
