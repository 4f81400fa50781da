"""Removes idle HTTP contenders that block a free lock.

A failed lock request without ``wait_ms`` can leave its contender znode in the queue. A client that
polls needs this znode, or waiting contenders would always overtake it. But if the client never
returns, the znode would block the lock until the session ends. The znode is therefore removed once
the lock has stayed free for a while.

Removing a contender is always safe, because the holder znode alone decides who has the lock.
"""

from __future__ import annotations

import asyncio
import logging
from dataclasses import dataclass
from typing import TYPE_CHECKING, Final

from coord.model import requests as rq
from coord.model.errors import AuthFailedError, CoordError, NoAuthError, TransactionError
from coord.model.paths import join
from coord.model.recipes import HOLDER
from coord.server.http.common.waiting import take_turn

if TYPE_CHECKING:
    from coord.node.access import NodeAccess
    from coord.server.http.backend.pool import Callers
    from coord.server.http.common.params import Asked

GRACE_MS: Final = 3_000
"""How long an idle contender may block a free lock. A session that polls gets extra time."""
INTERVAL_MS_MAX: Final = 60_000
"""The most extra time, beyond GRACE_MS, that a polling session gets."""
REMEMBERED_MS: Final = 5 * (INTERVAL_MS_MAX + GRACE_MS)
"""Polls further apart than this earn no extra time. The factor of 5 allows for a load balancer that
spreads polls over five servers, so that this server sees only every fifth poll."""
UPKEEP_S: Final = 0.5

log = logging.getLogger(__name__)


@dataclass(slots=True)
class _Attempt:
    asked: Asked
    asked_ms: int
    patience_ms: int
    free_since_ms: int
    contender: tuple[str, int] | None
    """The contender znode's path and creation revision. None means it is gone or inaccessible."""


class LockAttempts:
    """This server's record of failed attempts without ``wait_ms``, by session and lock."""

    def __init__(self, node: NodeAccess, callers: Callers) -> None:
        self._node = node
        self._callers = callers
        self._attempts: dict[tuple[tuple[int, bytes] | None, str], _Attempt] = {}

    def is_polling(self, asked: Asked, lock: str) -> bool:
        return (asked.session, lock) in self._attempts

    def note(self, asked: Asked, lock: str, contender: tuple[str, int] | None) -> None:
        """Record a failed attempt, with the path and creation revision of the znode it left."""
        now_ms = self._node.clock.monotonic_ms()
        last = self._attempts.get((asked.session, lock))
        patience_ms = GRACE_MS
        if last and now_ms - last.asked_ms <= REMEMBERED_MS:
            # Allow twice the last interval, because a poller may back off.
            patience_ms += min(2 * (now_ms - last.asked_ms), INTERVAL_MS_MAX)
            # Never shorten the wait. A client may read the lock just before each attempt, which
            # makes the last interval misleadingly short.
            patience_ms = max(patience_ms, last.patience_ms)
        attempt = _Attempt(asked, now_ms, patience_ms, now_ms, contender)
        self._attempts[asked.session, lock] = attempt

    def note_look(self, asked: Asked, lock: str) -> None:
        """Count a read of the lock as a poll if the session has a failed attempt at it."""
        if last := self._attempts.get((asked.session, lock)):
            self.note(asked, lock, last.contender)

    def forget(self, asked: Asked, lock: str) -> None:
        self._attempts.pop((asked.session, lock), None)

    async def keep_up(self) -> None:
        while True:
            await asyncio.sleep(UPKEEP_S)
            for key in list(self._attempts):
                await take_turn(self._node.scheduler)
                if (attempt := self._attempts.get(key)) is not None:
                    await self._review(key[1], attempt)

    async def _review(self, lock: str, attempt: _Attempt) -> None:
        now_ms, view = self._node.clock.monotonic_ms(), self._node.views.of(())
        if attempt.contender is None or not view.exists(attempt.contender[0]):
            session = attempt.asked.session
            has_ended = session is None or self._node.sessions.get(session[0]) is None
            if has_ended or now_ms - attempt.asked_ms > REMEMBERED_MS:
                self.forget(attempt.asked, lock)
        elif view.exists(join(lock, HOLDER)):
            attempt.free_since_ms = now_ms
        elif now_ms - attempt.free_since_ms >= attempt.patience_ms:
            await self._remove(lock, attempt, *attempt.contender)

    async def _remove(self, lock: str, attempt: _Attempt, path: str, created: int) -> None:
        write = rq.Multi((
            rq.Compare(join(lock, HOLDER), "exists", "=", False),
            # If the lock was deleted and recreated, another contender may have the same name.
            rq.Compare(path, "czxid", "=", created),
            rq.Delete(path, -1),
        ))  # fmt: skip
        try:
            # Use a shared session. Writing in the contender's session would renew that session and
            # move it to this server.
            async with self._callers.acting_for(attempt.asked._replace(session=None)) as caller:
                await caller.write_one(write)
        except CoordError as error:
            log.info(
                "could not remove an idle contender", extra={"path": path, "error": str(error)}
            )
            is_lock_free = isinstance(error, TransactionError) and error.results[:1] == (0,)
            if not is_lock_free and not isinstance(error, AuthFailedError | NoAuthError):
                attempt.free_since_ms = self._node.clock.monotonic_ms()
                return
        else:
            log.info("removed an idle contender that blocked a free lock", extra={"path": path})
        attempt.contender = None
