"""The leader's policy: whose contact counts, and who is proposed to end. Pure.

Rules (for guarantee 4 in docs/guide/guarantees.md):
  1. Contact counts only while this node leads and knows which sessions earlier leaders have ended;
     from that moment every session has its whole timeout again.
  2. The end of a session is proposed at deadline + grace, naming its generation. From then on its
     contact is refused until the log has decided, so that nobody is told *alive* of a session that
     a committed entry is about to end.
  3. Contact is dated when the gateway heard it, not when the batch came.
  4. Time this node slept through is nobody's silence: deadlines move by the gap.

What the log decided comes back through ``opened`` and ``closed``, at apply, on every node.
"""

from __future__ import annotations

from collections import deque
from collections.abc import Callable, Iterable, Iterator, Sequence
from typing import Final, NamedTuple

from coord.model.limits import ELECTION_TIMEOUT_MS_MAX, SESSION_TIMEOUT_MS_MIN
from coord.session.tracker import SessionTracker

GRACE_MS: Final = 2_000
"""Between a session's deadline and the proposal to end it: room for batches and acknowledgements
under way, and for a deposed leader to notice. What it still acknowledges after its successor has
started every timeout anew lets a client hold on for that much longer than the successor knows.
A gateway without an acknowledged batch for half of it closes its ZooKeeper clients."""
CHECK_INTERVAL_MS: Final = 100
"""How often the leader looks for overdue sessions."""
PAUSE_MS: Final = 400
"""A longer gap between two looks at the clock means that this process did not run."""
PAUSES_KEPT: Final = 8
EXPIRIES_AT_ONCE: Final = 64
"""Every server applies each expiry, and other clients' writes wait behind them in the log."""
LOADED_AT_ONCE: Final = 2_000
"""Sessions that a new leader starts to track in one step. At one step per tick, SESSIONS_MAX are
tracked before the first can be overdue."""

Lookup = Callable[[int], tuple[int, int] | None]
"""Returns a session's (generation, timeout_ms), or None unless it is open."""

assert 2 * CHECK_INTERVAL_MS <= PAUSE_MS < GRACE_MS
assert 2 * ELECTION_TIMEOUT_MS_MAX < GRACE_MS <= 2 * SESSION_TIMEOUT_MS_MIN


class Expiry(NamedTuple):
    """A session to propose to end, and what its post-mortem should say."""

    session: int
    generation: int
    reason: dict[str, object]


class Pause(NamedTuple):
    """This process did not run for ``gap_ms``, until ``ended_ms``."""

    ended_ms: int
    gap_ms: int


class ExpiryPolicy:
    """One node's view; active only while it leads.

    Invariants:
      * inactive ⇒ no session is tracked, no contact accepted, no end proposed.
      * a session whose end is proposed accepts no contact until ``opened`` (its generation moved),
        ``closed`` or ``withdrawn``.
      * active ⇒ every open session is tracked or in ``_unloaded``. When it is loaded makes no
        difference to its deadline.
    """

    def __init__(self, leader: int, grace_ms: int = GRACE_MS, pause_ms: int = PAUSE_MS) -> None:
        self._leader = leader
        self._grace_ms = grace_ms
        self._pause_ms = pause_ms
        self._tracker = SessionTracker()
        self._active = False
        self._seen_ms = 0
        self._pauses: deque[Pause] = deque(maxlen=PAUSES_KEPT)
        self._unloaded: list[int] = []
        """Sessions open at activation that no step has reached yet, the next one last."""
        self._lookup: Lookup = lambda _session: None
        self._started_ms = 0
        """When their timeouts began: the activation, moved by the pauses since."""

    @property
    def is_active(self) -> bool:
        """Whether contact counts here."""
        return self._active

    @property
    def is_loading(self) -> bool:
        """Whether ``check`` has more sessions to load, and should be called on every tick."""
        return bool(self._unloaded)

    @property
    def pauses(self) -> tuple[Pause, ...]:
        """The last pauses of this process that were noticed while it led."""
        return tuple(self._pauses)

    def deadlines(self) -> Iterator[tuple[int, int]] | None:
        """(session, when its timeout ends unless it is heard); None while inactive."""
        return self._deadlines() if self._active else None

    def _deadlines(self) -> Iterator[tuple[int, int]]:
        yield from self._tracker.deadlines()
        for session in reversed(self._unloaded):
            found = self._untracked(session)
            if found is not None:
                yield session, self._started_ms + found[1]

    # --- leadership ------------------------------------------------------------------------------

    def activate(self, sessions: Iterable[int], lookup: Lookup, now_ms: int) -> None:
        """Start to count contact.

        ``sessions``: the ids of all open sessions. Each gets its whole timeout: what an earlier
        leader acknowledged is unknown, but cannot reach further. They are loaded through ``lookup``
        in steps, or when heard, so its changes must reach ``opened`` before the next ``check``.
        """
        self._tracker.clear()
        self._pauses.clear()
        self._active = True
        self._seen_ms = self._started_ms = now_ms
        self._lookup = lookup
        self._unloaded = list(sessions)
        self._unloaded.reverse()
        self._load_some()

    def _load_some(self) -> None:
        for _ in range(min(LOADED_AT_ONCE, len(self._unloaded))):
            self._load(self._unloaded.pop())

    def _load(self, session: int) -> None:
        found = self._untracked(session)
        if found is not None:
            self._tracker.opened(session, found[0], found[1], self._started_ms)

    def _untracked(self, session: int) -> tuple[int, int] | None:
        return None if session in self._tracker else self._lookup(session)

    def deactivate(self) -> None:
        """This node no longer leads, or knows that it slept: forget all deadlines and proposals."""
        self._active = False
        self._tracker.clear()
        self._unloaded.clear()

    def free_some(self) -> None:
        """Free a part of what ``deactivate`` has forgotten. Call it regularly, active or not."""
        self._tracker.free_some()

    # --- what apply says -------------------------------------------------------------------------

    def opened(self, session: int, generation: int, timeout_ms: int, now_ms: int) -> None:
        """A session was created or attached (applied): its whole timeout; voids a proposed end."""
        if self._active:
            self._observe(now_ms)
            self._tracker.opened(session, generation, timeout_ms, now_ms)

    def closed(self, session: int) -> None:
        """A session was closed or expired (applied)."""
        self._tracker.closed(session)

    # --- contact ---------------------------------------------------------------------------------

    def record_heartbeats(self, heard: Sequence[tuple[int, int]], now_ms: int) -> list[int] | None:
        """A gateway's batch of (session, ago_ms). None: do not acknowledge it.

        Returns the sessions refused: ending, or not known (any more, or yet).
        """
        if not self._active:
            return None
        self._observe(now_ms)
        if self._unloaded:
            for session, _ in heard:
                self._load(session)
        tracker = self._tracker
        return [
            session
            for session, ago_ms in heard
            if tracker.is_handed_out(session) or not tracker.renew(session, now_ms - max(ago_ms, 0))
        ]

    # --- ending ----------------------------------------------------------------------------------

    def check(self, now_ms: int) -> list[Expiry]:
        """Sessions to propose to end now; call it every CHECK_INTERVAL_MS. Each comes once.
        After a result of EXPIRIES_AT_ONCE, more may be due."""
        if not self._active:
            return []
        self._observe(now_ms)
        self._load_some()
        return [
            Expiry(
                overdue.session,
                overdue.generation,
                {
                    "last_heard_ms": now_ms - overdue.heard_ms,
                    "deadline_ms": now_ms - overdue.deadline_ms,
                    "leader": self._leader,
                    "pauses": [[now_ms - pause.ended_ms, pause.gap_ms] for pause in self._pauses],
                },
            )
            for overdue in self._tracker.overdue(now_ms, self._grace_ms, EXPIRIES_AT_ONCE)
        ]

    def is_ending(self, session: int) -> bool:
        """Whether the session's end was proposed and the log has not decided yet."""
        return self._tracker.is_handed_out(session)

    def withdrawn(self, session: int) -> None:
        """The proposal certainly did not enter the log: contact counts again, the next check
        proposes again."""
        self._tracker.requeue(session)

    # --- pauses ----------------------------------------------------------------------------------

    def _observe(self, now_ms: int) -> None:
        """Rule 4: a gap in our own looks at the clock is no session's silence."""
        gap_ms = now_ms - self._seen_ms
        assert gap_ms >= 0, "the clock is monotonic"
        self._seen_ms = now_ms
        if gap_ms >= self._pause_ms:
            self._pauses.append(Pause(now_ms, gap_ms))
            self._tracker.shift(gap_ms)
            self._started_ms += gap_ms
