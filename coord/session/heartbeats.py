"""Batches a server's session heartbeats for the leader and decides which pings can be answered.

A heartbeat, or *contact*, is a client's sign of life, such as a request or ping.

The reply to an attached native client's ping promises that the session will not time out within one
timeout of sending the ping. The reply must therefore wait until the leader has acknowledged the
batch that contains the ping. ZooKeeper pings are answered at once. To keep that safe, the caller
limits how long it serves a ZooKeeper client whose contacts have not been acknowledged.

A batch can be lost, and its contents must then be sent again. A timer cannot tell a lost batch from
a slow one. But links deliver messages in order, so a batch counts as lost if a later one is
acknowledged first.

This module does no I/O, and the caller supplies the time.
"""

from __future__ import annotations

from collections.abc import Collection, Hashable
from typing import Final, NamedTuple

BATCH_INTERVAL_MS: Final = 200
"""How often a server that knows a leader sends a batch."""
UNACKNOWLEDGED_MAX: Final = 150
"""The most batches that wait for their acknowledgement. Beyond that, the oldest counts as lost."""

Token = Hashable
"""Identifies a ping to the caller, for example by its connection and xid."""


class Batch(NamedTuple):
    """One message to the leader. ``heard`` holds (session, milliseconds since its last contact)."""

    id: int
    heard: list[tuple[int, int]]


class Confirmed(NamedTuple):
    """What an acknowledgement covers: the pings to answer, and the time of each session's
    contact."""

    pings: list[Token]
    heard_ms: dict[int, int]


class _Contact:
    """The contents of one batch: each session's last contact, and the unanswered pings."""

    __slots__ = ("heard_ms", "pings", "since_ms")

    def __init__(self, since_ms: int) -> None:
        self.heard_ms: dict[int, int] = {}
        self.pings: list[tuple[int, Token]] = []
        self.since_ms = since_ms
        """The batch's contacts were recorded at or after this time."""


class HeartbeatBatch:
    """The heartbeats that this server has received and the leader has not yet acknowledged.

    Invariants:
      * Every unacknowledged ping is either in ``_open`` or in exactly one batch of ``_sent``. The
        same batch has a contact of its session that is no older than the ping, so acknowledging the
        batch covers the ping.
      * Batch ids only grow. The acknowledgement of a batch that was merged into a later one is
        ignored.
    """

    def __init__(self, now_ms: int) -> None:
        self._open = _Contact(now_ms)
        self._sent: dict[int, _Contact] = {}
        self.last_id = now_ms
        """The latest batch's id. Ids start at the current time, so that after a restart, a late
        acknowledgement for the previous process matches no batch."""
        self.confirmed_ms = now_ms
        """The leader has acknowledged or refused all contacts recorded before this time. It has
        also acknowledged a batch that was sent at or after this time. The initial value, before any
        acknowledgement, is this object's creation time."""

    def heard(self, session: int, now_ms: int) -> None:
        heard_ms = self._open.heard_ms
        if now_ms > heard_ms.get(session, -1):
            heard_ms[session] = now_ms

    def heard_all(self, heard_ms: dict[int, int]) -> None:
        """Record many sessions' contacts, faster than calling ``heard`` for each."""
        known = self._open.heard_ms
        newer = {it: known[it] for it in known.keys() & heard_ms.keys() if known[it] > heard_ms[it]}
        known.update(heard_ms)
        known.update(newer)

    def ping(self, session: int, token: Token, now_ms: int) -> None:
        """Record a ping. ``acknowledged`` returns ``token`` once the ping can be answered."""
        self.heard(session, now_ms)
        self._open.pings.append((session, token))

    def take(self, now_ms: int) -> Batch:
        """Return the next batch to send. An empty batch must be sent too, because its
        acknowledgement shows that this server is not cut off."""
        if len(self._sent) >= UNACKNOWLEDGED_MAX:
            self._merge(next(iter(self._sent)))
        contact, self._open = self._open, _Contact(now_ms)
        self.last_id += 1
        self._sent[self.last_id] = contact
        heard = [(session, now_ms - at_ms) for session, at_ms in contact.heard_ms.items()]
        assert max(contact.heard_ms.values(), default=now_ms) <= now_ms, "the clock is monotonic"
        return Batch(self.last_id, heard)

    def leader_changed(self) -> None:
        """Move all unacknowledged heartbeats into the next batch. Late acknowledgements of the
        earlier batches are then ignored."""
        for batch_id in sorted(self._sent, reverse=True):
            self._merge(batch_id)

    def _merge(self, batch_id: int) -> None:
        contact = self._sent.pop(batch_id)
        self.heard_all(contact.heard_ms)
        self._open.pings[:0] = contact.pings
        if contact.heard_ms:
            self._open.since_ms = min(self._open.since_ms, contact.since_ms)

    def acknowledged(self, batch_id: int, refused: Collection[int] = ()) -> Confirmed:
        """Handle the leader's acknowledgement, and return what it covers.

        Answering a ping late is safe, because the promised timeout starts when the ping is sent.

        The pings of ``refused`` sessions are dropped, because a reply would promise a timeout that
        the leader has not granted. Their clients ping again or learn that the session has ended.
        """
        contact = self._sent.pop(batch_id, None)
        if contact is None:
            return Confirmed([], {})
        for lost in sorted((it for it in self._sent if it < batch_id), reverse=True):
            self._merge(lost)
        self.confirmed_ms = min(it.since_ms for it in (self._open, *self._sent.values()))
        for session in refused:
            contact.heard_ms.pop(session, None)
        pings = [token for session, token in contact.pings if session not in refused]
        return Confirmed(pings, contact.heard_ms)
