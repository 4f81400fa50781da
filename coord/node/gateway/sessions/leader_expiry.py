"""Expires sessions while this server is the leader.

Every server sends its clients' heartbeats to the leader in batches. The leader extends the
sessions' deadlines, acknowledges each batch once a quorum has confirmed the leadership, and
proposes a log entry for each session that has timed out (guarantee 4 in docs/guide/guarantees.md).
The timing rules are in ``coord.session.expiry``.

An acknowledgement promises a client that its session will not expire within one timeout of sending
the heartbeat. The client relies on its locks for that long. The leader must therefore not
acknowledge a heartbeat if a newer leader may already be counting the timeout, or if an expiry that
a leader has proposed may still end the session. A session can also be ended early on purpose. For
example, a client can ask for that to happen if its connection closes (see ``takeover``).
"""

from __future__ import annotations

from typing import TYPE_CHECKING, Final, NamedTuple

from coord.model import commands
from coord.model.limits import MIB, TICK_MS
from coord.node.peers.messages import SessionHeartbeats, SessionHeartbeatsConfirmed
from coord.node.scheduler import Job, Priority, named
from coord.raft.types import EntryKind, Incarnation, Index, NodeId, Term
from coord.session.expiry import EXPIRIES_AT_ONCE, ExpiryPolicy

if TYPE_CHECKING:
    from collections.abc import Callable, Iterator

    from coord.node.core.space_tracker import SpaceTracker
    from coord.node.gateway.context import Context
    from coord.store.apply.applied import Applied

SCANNED_AT_ONCE: Final = 2_000


class _Unconfirmed(NamedTuple):
    """A heartbeat batch that awaits its acknowledgement. ``peer`` is None for this server's own."""

    round: int
    peer: NodeId | None
    batch: int
    refused: list[int]


class LeaderExpiry:
    """Feeds heartbeats to ``ExpiryPolicy``, which tracks the sessions' deadlines, and proposes the
    expiries that the policy returns. Inactive on a follower."""

    def __init__(
        self,
        context: Context,
        spaces: SpaceTracker,
        acknowledge_local: Callable[[SessionHeartbeatsConfirmed], None],
    ) -> None:
        self._acknowledge_local = acknowledge_local
        self._driver = context.driver
        self._store = context.store
        self._clock = context.clock
        self._scheduler = context.scheduler
        self._rounds = context.rounds
        self._policy = ExpiryPolicy(context.settings.raft.id, context.settings.grace_ms)
        self._term = Term(0)
        """The term in which the policy was last activated."""
        self._scan: set[int] | None = None
        """The sessions whose expiry entries ``_search`` has found so far, or None if no search is
        in progress."""
        self._ending: set[int] = set()
        """The sessions whose expiry entries ``_search`` found in the unapplied part of the log.
        Their heartbeats are refused."""
        self._own_id = context.settings.raft.id
        self._late_ms = context.settings.grace_ms // 2
        self._batch_ms: dict[NodeId, int] = {}
        """When each peer's latest heartbeat batch arrived. Until a batch arrives, this is when
        ``excuse_if_late`` first checked the peer."""
        self._spaces = spaces
        self._unconfirmed: list[_Unconfirmed] = []
        """The heartbeat batches that wait for a read round before they are acknowledged. Invariant:
        they are sorted by round."""
        self.has_more = False
        """Whether the next tick must call ``check`` again, because more sessions may be overdue or
        the policy has not yet loaded all sessions."""
        self._last_proposed = 0

    def on_heartbeats(
        self, peer: NodeId, incarnation: Incarnation, message: SessionHeartbeats
    ) -> None:
        """Handle another server's heartbeat batch. It gets no reply unless this server leads and
        has begun to track deadlines."""
        self._spaces.told(
            peer, has_space=message.has_space, fits_without_history=message.fits_without_history
        )
        pairs = [(session, ago_ms) for session, ago_ms in message.pairs]
        is_confirmed = self._driver.raft.is_confirmed_by(peer, incarnation, Term(message.term))
        now_ms = self._batch_ms[peer] = self._clock.monotonic_ms()
        self.record(peer, message.batch, pairs, now_ms, is_confirmed)
        if message.is_cut_off:
            self.excuse(peer, now_ms)
        if message.term == self._driver.raft.term:
            self._policy.record_absences(peer, message.absent)

    def review_absences(self, own: list[list[int]], members: list[int], now_ms: int) -> None:
        """Review the members' reports of long-silent clients (``coord.session.absences``). A
        session that all members report may become overdue. ``own`` is this server's report."""
        self._policy.record_absences(self._own_id, own)
        self._policy.review_absences(members, now_ms)

    def excuse(self, server: NodeId, now_ms: int) -> None:
        """Extend the sessions of a server's clients, because that server is turning clients
        away."""
        self._policy.excuse(server, now_ms)

    def excuse_if_late(self, peer: NodeId) -> None:
        """Extend the sessions of the peer's clients if its heartbeat batches are late. Call this
        when a slow link may be delaying the batches."""
        now_ms = self._clock.monotonic_ms()
        if now_ms - self._batch_ms.setdefault(peer, now_ms) >= self._late_ms:
            self._policy.excuse(peer, now_ms)

    def set_confirmed(self, *, is_confirmed: bool) -> None:
        """Record whether a majority still confirms this leader, even if slowly. Session timeouts
        are paused without that confirmation."""
        self._policy.is_confirmed = is_confirmed

    def record(
        self,
        peer: NodeId | None,
        batch: int,
        pairs: list[tuple[int, int]],
        now_ms: int,
        is_confirmed: bool = False,
    ) -> None:
        """Extend the deadlines of a batch's sessions, and acknowledge the batch once that is safe.

        A deposed leader could acknowledge heartbeats that its successor never sees, and the
        successor would expire the sessions too early. The acknowledgement therefore waits for a
        read round that starts after the batch arrived (dissertation §6.4). The round proves that
        any later leader starts the sessions' full timeouts after the heartbeats were sent.
        With ``is_confirmed``, no round is needed: the batch's sender is in this term and forms a
        quorum with this leader.

        ``pairs`` holds (session, milliseconds since its last heartbeat).
        """
        refused = self._policy.record_heartbeats(pairs, now_ms, peer or self._own_id)
        if refused is None:
            return
        # A new session's id is the index of the entry that opens it. If that entry is unapplied
        # here, the policy refuses the session as unknown. Acknowledge the heartbeat anyway. This is
        # safe, because the session's timeout starts only when this server applies the entry.
        raft = self._driver.raft
        refused = [it for it in refused if not raft.applied_index < it <= raft.last_index]
        if self._ending:
            refused += [session for session, _ in pairs if session in self._ending]
        if is_confirmed:
            self._acknowledge(peer, batch, refused)
            return
        self._unconfirmed.append(_Unconfirmed(self._rounds.join(), peer, batch, refused))

    def on_round_confirmed(self, confirmed: int) -> None:
        """Acknowledge the batches that waited for read rounds up to ``confirmed``, in which a
        quorum has confirmed this leader. Unlike reads, heartbeats do not depend on the tree, so
        they need not wait until the round's read index is applied."""
        done = [entry for entry in self._unconfirmed if entry.round <= confirmed]
        self._unconfirmed = [entry for entry in self._unconfirmed if entry.round > confirmed]
        for _, peer, batch, refused in done:
            self._acknowledge(peer, batch, refused)

    def _acknowledge(self, peer: NodeId | None, batch: int, refused: list[int]) -> None:
        has_space, log_end = self._spaces.is_enough(), self._driver.log_end
        suspects = self._policy.suspects
        message = SessionHeartbeatsConfirmed(batch, refused, has_space, log_end, suspects)
        if peer is None:
            self._acknowledge_local(message)
        else:
            self._driver.post(peer, message)

    def deadlines(self) -> Iterator[tuple[int, int]] | None:
        """Return (session, deadline in monotonic ms) for each session, or None unless this server
        leads and has begun to track deadlines."""
        return self._policy.deadlines()

    def deactivate(self) -> None:
        """Stop acknowledging heartbeats and expiring sessions until ``activate`` succeeds again."""
        self._unconfirmed.clear()
        self._batch_ms.clear()
        self._policy.deactivate()
        self._ending, self._scan = set(), None

    def activate(self) -> None:
        """Start to track deadlines if this server leads.

        A new leader does not wait until it has applied its backlog, because clients would get no
        heartbeat replies meanwhile. It first searches the backlog for expiry entries, because it
        must not acknowledge the heartbeats of a session that an earlier leader has expired.
        """
        if self._driver.accepts_proposals:
            self._scan = None
            self._ending.clear()
            self._start()
        elif self._driver.is_leader and not self._policy.is_active and self._scan is None:
            found: set[int] = set()
            self._scan = found
            self._scheduler.add(self._search(found), named("find expiries"), Priority.CONTROL)

    def _search(self, found: set[int]) -> Job:
        raft = self._driver.raft
        last, index = raft.last_index, 0
        while self._scan is found:
            index = max(index, raft.applied_index)
            stop = Index(min(last, raft.durable_index, index + SCANNED_AT_ONCE))
            if index >= last:
                self._ending, self._scan = found, None
                self._start()
            elif stop <= index:
                yield TICK_MS
            else:
                for entries in self._store.log.slices(Index(index + 1), stop, MIB):
                    index = entries.last
                    if entries.kind is EntryKind.NORMAL:
                        found.update(filter(None, map(commands.expired_by, entries.payloads)))
                yield None

    def _start(self) -> None:
        """Activate the policy, which gives every session its full timeout again."""
        if not self._policy.is_active:
            sessions = self._store.machine.sessions.rows
            now_ms, term = self._clock.monotonic_ms(), self._driver.raft.term
            self._policy.activate(sessions, self.lookup, now_ms, is_new_leader=term != self._term)
            self._term = term
            self.has_more = self.has_more or self._policy.is_loading

    def lookup(self, session: int) -> tuple[int, int] | None:
        """Return an open session's (generation, timeout_ms), or None."""
        row = self._store.machine.sessions.get(session)
        return None if row is None else (row.generation, row.timeout_ms)

    def on_control(self, applied: Applied) -> None:
        if applied.kind in (commands.OPEN_SESSION, commands.ATTACH_SESSION):
            row = self._store.machine.sessions.get(applied.session)
            if row is not None:
                now_ms = self._clock.monotonic_ms()
                self._policy.opened(row.id, row.generation, row.timeout_ms, now_ms)
        elif applied.kind in (commands.CLOSE_SESSION, commands.EXPIRE_SESSION):
            self._policy.closed(applied.session)

    def check(self) -> None:
        """Propose the expiry of overdue sessions. Called at least every CHECK_INTERVAL_MS, unless
        the timer is late."""
        self._policy.free_some()
        # After a full batch of expiries, propose no more until it is applied.
        if self.has_more and self._policy.is_ending(self._last_proposed):
            return
        self.has_more = False
        if not self._driver.accepts_proposals:
            return
        ends = self._policy.check(self._clock.monotonic_ms())
        self.has_more = len(ends) == EXPIRIES_AT_ONCE or self._policy.is_loading
        if not ends:
            return
        self._last_proposed = ends[-1].session
        # The policy now refuses these sessions' heartbeats, because a queued expiry may commit at
        # any time. If the expiries cannot be queued, it is safe to accept heartbeats again.
        proposals = [commands.expire_session(*end) for end in ends]
        if not self._driver.propose(proposals):
            for end in ends:
                self._policy.withdrawn(end.session)
