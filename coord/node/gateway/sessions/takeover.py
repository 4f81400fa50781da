"""Ends the session of a crashed client early, if the client has asked for that.

The kernel closes the sockets of a process that dies, so its server knows of the crash long before
the session times out. But a proxy or a firewall can also close the connection of a live client. The
server therefore waits for the *takeover period*, which the client chooses, and then submits an
ordinary expiry. The expiry names the session's generation (attach counter) on the closed
connection, so it has no effect if the client has attached again on any server meanwhile.

The session can thus end before its timeout. To be safe, a client that has not attached again stops
relying on its locks before the period ends (see ``coord_client._session.liveness``). The wait is
not replicated: if this server fails during the period, the session times out as usual.
"""

from __future__ import annotations

from functools import partial
from typing import TYPE_CHECKING

from coord.model import commands

if TYPE_CHECKING:
    from coord.node.gateway.base.connection import Connection
    from coord.node.gateway.context import Context


class Takeovers:
    """The early expiries that one server has submitted."""

    def __init__(self, context: Context) -> None:
        self._server = int(context.settings.raft.id)
        self._store = context.store
        self._loop = context.loop
        self._forwarder = context.forwarder
        self._submitted: dict[tuple[int, int], bytes] = {}
        """The expiry commands by (session, generation)."""

    def start(self, conn: Connection) -> None:
        """Expire a lost connection's session after ``conn.takeover_ms`` unless it attaches again.
        Does nothing if the period is 0, or if this server began the close."""
        if conn.takeover_ms and conn.is_served:
            expire = partial(self._expire, conn.session, conn.generation, conn.takeover_ms)
            self._loop.call_later(conn.takeover_ms, expire)

    def _expire(self, session: int, generation: int, takeover_ms: int) -> None:
        if self._is_current(session, generation):
            reason = {"takeover_ms": takeover_ms, "server": self._server}
            command = commands.expire_session(session, generation, reason)
            self._submitted[session, generation] = command
            self._forwarder.forward(command)

    def _is_current(self, session: int, generation: int) -> bool:
        row = self._store.machine.sessions.get(session)
        return row is not None and row.generation == generation

    def upkeep(self) -> None:
        self._submitted = {key: it for key, it in self._submitted.items() if self._is_current(*key)}

    def unapplied(self) -> list[bytes]:
        """Return the commands that must be resent to a new leader."""
        self.upkeep()
        return list(self._submitted.values())
