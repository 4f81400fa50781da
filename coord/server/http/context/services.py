"""State and background tasks shared by all handlers of one HTTP listener."""

from __future__ import annotations

import asyncio
from collections.abc import Collection
from typing import TYPE_CHECKING, Final

from aiohttp import web

from coord.model.errors import NotReadyError
from coord.server.http.backend.as_of import Pasts
from coord.server.http.backend.lock_attempts import LockAttempts
from coord.server.http.backend.member_status import MemberStatuses
from coord.server.http.backend.pool import Callers
from coord.server.http.common.logins import Logins
from coord.server.http.common.trust import LOOPBACK_NETWORKS, Trust
from coord.server.http.context.authentication import Authentication
from coord.server.http.monitoring.samples import Samples

if TYPE_CHECKING:
    from coord.model.acl import Identity
    from coord.node.access import NodeAccess
    from coord.server.http.backend.watch_feed import Feed

LARGE_BODIES_MAX: Final = 16
"""How many large bodies may be read at a time. Others wait."""
LONG_WORK_MAX: Final = 2
"""How many expensive requests, such as searches and reverts, may run at a time. Others wait."""
EXPORTS_MAX: Final = 4
"""How many exports, incoming or outgoing, may be in memory at a time. Others wait."""


class Services:
    def __init__(self, node: NodeAccess, trusted: Collection[str] = ()) -> None:
        self.node = node
        local = LOOPBACK_NETWORKS if node.settings.trust_loopback else ()
        self.trust = Trust((*trusted, *local), loopback=node.settings.loopback_passwords)
        self.callers = Callers(node)
        self.lock_attempts = LockAttempts(node, self.callers)
        self.member_statuses = MemberStatuses(node)
        self.samples = Samples(node)
        self.pasts = Pasts(node)
        self.logins = Logins(node.clock, self.is_current)
        self.authentication = Authentication(node, self.trust, self.logins)
        self.feeds: set[Feed] = set()
        self.large_bodies = asyncio.Semaphore(LARGE_BODIES_MAX)
        self.decoding = asyncio.Lock()
        """Held while ``Call.json`` decodes a large body, which can grow 30-fold in memory."""
        self.long_work = asyncio.Semaphore(LONG_WORK_MAX)
        self.exports = asyncio.Semaphore(EXPORTS_MAX)
        self.backing_up = asyncio.Lock()
        self._tasks: list[asyncio.Task[None]] = []

    def start(self) -> None:
        self._tasks = [
            asyncio.create_task(self.callers.keep_up(), name="coord-http-callers"),
            asyncio.create_task(self.samples.keep_up(), name="coord-http-samples"),
            asyncio.create_task(self.pasts.keep_up(), name="coord-http-pasts"),
            asyncio.create_task(self.lock_attempts.keep_up(), name="coord-http-lock-attempts"),
        ]

    def is_current(self, proven: tuple[Identity, ...]) -> bool:
        return self.node.accounts.is_current(proven, self.node.clock.wall_ms())

    async def stop(self) -> None:
        for feed in self.feeds:
            feed.end(NotReadyError("this server is stopping; resume on another server"))
        for task in self._tasks:
            task.cancel()
        await asyncio.gather(*self._tasks, return_exceptions=True)
        self._tasks = []
        self.callers.close()


SERVICES: Final = web.AppKey("services", Services)
