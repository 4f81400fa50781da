"""Finds the sessions whose clients have not been heard from since this leader's election.

Each new leader restarts all session timeouts, so frequent handovers could keep a dead client's
session alive. A slow leader therefore postpones its handover for a while, to let the silent
sessions expire.
"""

from __future__ import annotations

from typing import TYPE_CHECKING

if TYPE_CHECKING:
    from collections.abc import Callable, Iterable, Sequence

    from coord.store.store import MemberStore


class SilentSessions:
    """Tracks the silent sessions. The ``heard_ms`` callback returns the time at which this server
    last considered a session's client alive, or None if the session is not attached here."""

    def __init__(self, store: MemberStore, heard_ms: Callable[[int], int | None]) -> None:
        self._store = store
        self._heard_ms = heard_ms
        self._elected_ms = 0
        self._unreported: set[int] = set()

    def on_leadership(self, now_ms: int, *, is_leader: bool) -> None:
        self._elected_ms = now_ms
        self._unreported = set(self._store.machine.sessions.rows if is_leader else ())

    def reported(self, pairs: Iterable[Sequence[int]]) -> None:
        """Record that another server has heard from these sessions, given as (id, age) pairs."""
        if self._unreported:
            self._unreported.difference_update(it[0] for it in pairs)

    def first(self) -> int | None:
        """One of the silent sessions, or None if none is left."""
        rows = self._store.machine.sessions.rows
        while self._unreported:
            session = self._unreported.pop()
            heard_ms = self._heard_ms(session)
            if session in rows and (heard_ms is None or heard_ms < self._elected_ms):
                self._unreported.add(session)
                return session
        return None
