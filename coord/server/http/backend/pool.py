"""Pools the in-process client connections that serve HTTP requests."""

from __future__ import annotations

import asyncio
import hmac
from collections.abc import AsyncIterator, Iterable
from contextlib import asynccontextmanager
from typing import TYPE_CHECKING, Final

from coord.model.accounts import value_of
from coord.model.acl import USER
from coord.model.errors import (
    AuthFailedError,
    CoordError,
    LimitError,
    NoAuthError,
    NotReadyError,
)
from coord.model.limits import SESSION_TIMEOUT_MS
from coord.model.types import NO_SESSION
from coord.server.http.backend.local_client import Caller

if TYPE_CHECKING:
    from coord.model.acl import Identity
    from coord.node.access import NodeAccess
    from coord.server.http.common.params import Asked

CALLERS_MAX: Final = 1_000
LEASES_MAX: Final = 10_000
"""The limit on attached leases (sessions that HTTP clients open and renew themselves)."""
IDLE_S: Final = 30.0
"""A shared connection's session is closed after it has been unused for this long."""
UPKEEP_S: Final = 1.0
HEARTBEAT_S: Final = SESSION_TIMEOUT_MS / 1_000 / 4
CLIENT: Final = "http"

_Key = tuple[str, "tuple[Identity, ...]"]


class Callers:
    """The pool of one HTTP server's callers (in-process client connections).

    A lease is a session that an HTTP client opens and renews itself. Requests without a lease share
    a caller per host and set of identities, unless they ask for a dedicated one.
    """

    def __init__(self, node: NodeAccess) -> None:
        self._node = node
        self._shared: dict[_Key, Caller] = {}
        self._leases: dict[int, Caller] = {}
        self._own: set[Caller] = set()
        """The callers that serve a single request, such as a watch. The pool sends their
        heartbeats."""
        self._heartbeat_s = 0.0

    # --- choosing a caller ----------------------------------------------------------------------

    @asynccontextmanager
    async def acting_for(self, asked: Asked) -> AsyncIterator[Caller]:
        """Yield the caller of the request's lease, or a shared caller if the request has no lease.
        Raises CoordError."""
        caller = self._shared_by(asked) if asked.session is None else await self._leased(asked)
        caller.users += 1
        caller.used_s = _now_s()
        try:
            yield caller
        finally:
            caller.users -= 1
            caller.used_s = _now_s()

    @asynccontextmanager
    async def dedicated(self, asked: Asked, client: str) -> AsyncIterator[Caller]:
        """Yield an unshared connection, whose session ends with the block. Raises
        CoordError."""
        if len(self._own) >= CALLERS_MAX:
            raise LimitError(f"too many streaming requests on this server (limit {CALLERS_MAX})")
        caller = self._open(asked, client)
        self._own.add(caller)
        try:
            yield caller
        finally:
            self._own.discard(caller)
            _give_up(caller)

    def _shared_by(self, asked: Asked) -> Caller:
        key = (asked.host, asked.identities)
        caller = self._shared.get(key)
        if caller is None or not caller.is_open:
            if len(self._shared) >= CALLERS_MAX:
                self._make_room()
            caller = self._shared[key] = self._open(asked, CLIENT)
        return caller

    async def _leased(self, asked: Asked) -> Caller:
        caller = self._lease_of(asked)
        try:
            await caller.attached()
        except CoordError:
            caller.hang_up()
            raise
        return caller

    def _lease_of(self, asked: Asked) -> Caller:
        assert asked.session is not None
        session, secret = asked.session
        caller = self._leases.get(session)
        if caller is not None and caller.is_open:
            if not hmac.compare_digest(caller.secret, secret):
                raise AuthFailedError("the session's secret does not match")
            if caller.identities == asked.identities:
                return caller
            user = value_of(USER, caller.identities)
            if not user or user != value_of(USER, asked.identities):
                raise NoAuthError("this session was opened or attached by another user")
            caller.hang_up()  # Attach the session again with the user's new credentials.
        row = self._node.sessions.get(session)
        timeout_ms = SESSION_TIMEOUT_MS if row is None else row.timeout_ms
        caller = self._open_lease(asked, CLIENT, timeout_ms, (session, secret))
        self._keep_lease(session, caller)
        return caller

    async def new_lease(self, asked: Asked, client: str, timeout_ms: int) -> Caller:
        """Open a session that its HTTP client must keep alive. Raises CoordError."""
        caller = self._open_lease(asked, client, timeout_ms, (NO_SESSION, b""))
        try:
            await caller.attached()
        except CoordError:
            caller.hang_up()
            raise
        self._keep_lease(caller.conn.session, caller)
        return caller

    def _open_lease(
        self, asked: Asked, client: str, timeout_ms: int, lease: tuple[int, bytes]
    ) -> Caller:
        if len(self._leases) >= LEASES_MAX:
            raise LimitError(f"too many HTTP sessions on this server (limit {LEASES_MAX})")
        return self._open(asked, client, timeout_ms, lease)

    def _keep_lease(self, session: int, caller: Caller) -> None:
        self._leases[session] = caller
        caller.on_end = lambda _error: self._forget(session, caller)

    def _forget(self, session: int, caller: Caller) -> None:
        if self._leases.get(session) is caller:
            del self._leases[session]

    def _open(
        self,
        asked: Asked,
        client: str,
        timeout_ms: int = SESSION_TIMEOUT_MS,
        lease: tuple[int, bytes] = (NO_SESSION, b""),
    ) -> Caller:
        gateway = self._node.gateway
        if gateway.draining:
            raise NotReadyError("this server is stopping; try another server")
        return Caller(
            gateway,
            asked.address,
            asked.identities,
            client=client,
            timeout_ms=timeout_ms,
            lease=lease,
        )

    def shared(self) -> Iterable[Caller]:
        return self._shared.values()

    # --- upkeep ---------------------------------------------------------------------------------

    async def keep_up(self) -> None:
        while True:
            await asyncio.sleep(UPKEEP_S)
            self.tick()

    def tick(self) -> None:
        now_s = _now_s()
        for key, caller in list(self._shared.items()):
            if not caller.is_open:
                del self._shared[key]
            elif not caller.users and caller.used_s + IDLE_S <= now_s:
                del self._shared[key]
                _give_up(caller)
        if self._heartbeat_s + HEARTBEAT_S <= now_s:
            self._heartbeat_s = now_s
            for caller in (*self._shared.values(), *self._own):
                caller.heartbeat()

    def _make_room(self) -> None:
        idle = [(it.used_s, key) for key, it in self._shared.items() if not it.users]
        if not idle:
            raise LimitError(f"too many active HTTP clients on this server (limit {CALLERS_MAX})")
        _give_up(self._shared.pop(min(idle)[1]))

    def close(self) -> None:
        """Close the sessions of shared and dedicated callers. Leases are only detached, so that
        they can move to another server."""
        for caller in (*self._shared.values(), *self._own):
            _give_up(caller)
        for caller in list(self._leases.values()):
            caller.hang_up()
        self._shared.clear()
        self._own.clear()


def _give_up(caller: Caller) -> None:
    """If the caller is open, close its session without waiting."""
    if caller.is_open:
        caller.end_session()


def _now_s() -> float:
    return asyncio.get_running_loop().time()
