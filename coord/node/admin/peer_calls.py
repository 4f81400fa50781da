"""Passes administrative requests to other servers, and tracks them until they are answered."""

from __future__ import annotations

from collections.abc import Callable
from typing import TYPE_CHECKING, Any, Final, NamedTuple

from coord.model.errors import OK, ConnectionLostError, CoordError, LimitError, from_code
from coord.node.peers.messages import AdminAnswer, AdminCall

if TYPE_CHECKING:
    from coord.model import requests as rq
    from coord.node.core.driver import Driver
    from coord.node.gateway.base.connection import Connection
    from coord.raft.types import NodeId

CALLS_MAX: Final = 1_000
CALL_MS_MAX: Final = 5_000

Done = Callable[[list[Any] | CoordError], None]
"""A callback that receives the reply body or the error of an admin request."""


class _Call(NamedTuple):
    conn: Connection | None
    member: NodeId
    as_leader: bool
    done: Done


class PeerCalls:
    def __init__(self, driver: Driver) -> None:
        self._driver = driver
        self._calls: dict[int, _Call] = {}
        """The unanswered calls by call number, oldest first."""
        self._stale_call = 1
        """Calls with a lower number were made before the last run of ``expire``. The next run fails
        them."""
        self._next_call = 1

    def ask(
        self,
        conn: Connection | None,
        member: NodeId,
        request: rq.Admin,
        done: Done,
        *,
        as_leader: bool = False,
    ) -> None:
        """Send a request to another server. Raises LimitError if too many are unanswered.

        ``done`` is called within twice CALL_MS_MAX, but not if ``conn`` closes first. Set
        ``as_leader`` if ``member`` is asked because it is the leader. Other requests must be
        read-only, because their timeout error does not warn that the outcome is unknown.
        """
        if len(self._calls) >= CALLS_MAX:
            raise LimitError(f"too many admin requests in progress on this server: {CALLS_MAX}")
        call, self._next_call = self._next_call, self._next_call + 1
        self._calls[call] = _Call(conn, member, as_leader, done)
        self._driver.post(member, AdminCall(call, request.op, request.arguments))

    def on_answer(self, message: AdminAnswer) -> None:
        """Complete a call, unless it has already failed or been forgotten."""
        waiting = self._calls.pop(message.call, None)
        if waiting is None:
            return
        if message.code == OK:
            waiting.done(message.body)
        else:
            waiting.done(from_code(message.code, message.message).because(message.cause))

    def lost(self, conn: Connection) -> None:
        """Forget the calls made for a client whose connection has closed."""
        for call in [call for call, it in self._calls.items() if it.conn is conn]:
            del self._calls[call]

    def expire(self) -> None:
        """Fail the calls that were already waiting when this method last ran. It runs every
        CALL_MS_MAX."""
        for it in self._take([call for call in self._calls if call < self._stale_call]):
            text = f"no response from server {it.member}"
            if it.as_leader:
                text = f"no response from the leader, server {it.member}; the outcome is unknown"
            it.done(ConnectionLostError(text))
        self._stale_call = self._next_call

    def on_leadership(self) -> None:
        """Fail the calls made with ``as_leader``. They may have taken effect anyway."""
        for it in self._take([call for call, it in self._calls.items() if it.as_leader]):
            it.done(
                ConnectionLostError("the leader changed before responding; the outcome is unknown")
            )

    def _take(self, calls: list[int]) -> list[_Call]:
        return [self._calls.pop(call) for call in calls]
