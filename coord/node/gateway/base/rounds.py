"""Tracks the read rounds that make reads linearizable.

A server's tree can lag behind writes that other servers have already acknowledged. A read round is
one ReadIndex request (dissertation §6.4): the leader reports a read index, which covers every
committed write, and checks with a quorum that it still leads. The round is confirmed once this
server has applied that index.

A request must join a round that starts after its arrival. The index of a round already in progress
could miss a write that was acknowledged before the request was sent. Many requests can share a
round. Round ids increase, and confirming a round confirms all earlier ones, because its read index
was taken later.
"""

from __future__ import annotations

from collections import deque
from typing import TYPE_CHECKING, Final

if TYPE_CHECKING:
    from collections.abc import Callable

    from coord.node.core.driver import Driver
    from coord.node.gateway.base.connection import Connection
    from coord.node.ports import Clock

WAIT_MS_MAX: Final = 2_000
"""How long ``ReadRounds.wait`` waits for a round."""


class ReadRounds:
    def __init__(self, driver: Driver, clock: Clock) -> None:
        self.next_id = 1
        self.confirmed = 0
        self.is_wanted = False
        """Whether a new round has been requested but not started yet."""
        self.readers: dict[Connection, None] = {}
        """The connections whose queued requests may be waiting for a round."""
        self._driver = driver
        self._clock = clock
        self._callbacks: deque[tuple[int, int, Callable[[bool], None]]] = deque()
        """(round id, deadline, callback) for each pending ``wait``. Invariant: the ids and
        deadlines ascend."""

    def join(self) -> int:
        """Request a new round, and return the id that it will have."""
        self.is_wanted = True
        self._driver.wake()
        return self.next_id

    def join_reader(self, conn: Connection) -> int:
        """Like ``join``, and add the connection to ``readers``, whose queued requests are examined
        whenever a round is confirmed."""
        self.readers[conn] = None
        return self.join()

    def remove_reader(self, conn: Connection) -> None:
        self.readers.pop(conn, None)

    def wait(self, done: Callable[[bool], None]) -> None:
        """Request a new round. Call ``done(True)`` once it is confirmed, or ``done(False)`` if the
        wait times out (WAIT_MS_MAX)."""
        self._callbacks.append((self.join(), self._clock.monotonic_ms() + WAIT_MS_MAX, done))

    def start(self) -> None:
        """Start the round that has been requested. If no leader is known, ``is_wanted`` stays set
        so that a later call tries again."""
        if self._driver.read_index(self.next_id):
            self.is_wanted = False
            self.next_id += 1

    def confirm(self, round_id: int) -> None:
        """Record that this server has applied a round's read index."""
        self.confirmed = max(self.confirmed, round_id)

    def retry(self) -> None:
        """Request a new round, because the outstanding ones may never be confirmed."""
        self.is_wanted = True

    def run_callbacks(self) -> None:
        while self._callbacks:
            round_id, deadline_ms, done = self._callbacks[0]
            is_confirmed = round_id <= self.confirmed
            if not is_confirmed and self._clock.monotonic_ms() < deadline_ms:
                return
            self._callbacks.popleft()
            done(is_confirmed)
