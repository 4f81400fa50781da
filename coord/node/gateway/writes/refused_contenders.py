"""Logs and slows down the ZooKeeper clients that apply keeps out of coord's recipes.

Their error, NoAuth, gives no reason. Curator's ``LeaderSelector`` with ``autoRequeue`` tries again
at once after any error, and each attempt is a log entry.
"""

from __future__ import annotations

import logging
from functools import partial
from typing import TYPE_CHECKING, Final

from coord.node.gateway.base.connection import Pause
from coord.node.gateway.base.limit_hits import LOGGED_CHARS_MAX

if TYPE_CHECKING:
    from coord.node.gateway.base.connection import Connection
    from coord.node.gateway.context import Context

log = logging.getLogger(__name__)

PAUSE_MS: Final = 100
"""How long a refused client's next request waits. Its other work waits too, so this is short."""
PERIOD_MS: Final = 60_000
"""Each path is logged at most once in this time, and at most PATHS_MAX paths are."""
PATHS_MAX: Final = 20


class RefusedContenders:
    def __init__(self, context: Context) -> None:
        self._clock = context.clock
        self._loop = context.loop
        self._replies = context.replies
        self._period_end_ms = 0
        self._logged: set[str] = set()

    def note(self, conn: Connection, path: str) -> None:
        self._log(path[:LOGGED_CHARS_MAX], conn.address)
        if not conn.pause_reasons & int(Pause.REFUSED):
            conn.pause(Pause.REFUSED)
            self._loop.call_later(PAUSE_MS, partial(self._resume, conn))

    def _resume(self, conn: Connection) -> None:
        if conn.is_served:
            self._replies.resume(conn, Pause.REFUSED)

    def _log(self, path: str, address: str) -> None:
        if (now_ms := self._clock.monotonic_ms()) >= self._period_end_ms:
            self._period_end_ms, self._logged = now_ms + PERIOD_MS, set()
        if path not in self._logged and len(self._logged) < PATHS_MAX:
            self._logged.add(path)
            log.warning(
                "refused a ZooKeeper client's ephemeral znode, because coord's clients are using"
                " the path as a lock, election or semaphore",
                extra={"path": path, "address": address},
            )
