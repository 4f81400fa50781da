"""Runs the steps of ``coord.model.recipe_steps`` for HTTP requests.

A session has one position in a queue. Each request finds it among the session's ephemeral znodes,
so consecutive requests can go to different servers.
"""

from __future__ import annotations

import asyncio
import contextlib
from typing import TYPE_CHECKING, Any, Final, NamedTuple

from coord.model import requests as rq
from coord.model.acl import Acl
from coord.model.errors import (
    NoAuthError,
    NoNodeError,
    TooLargeError,
    TransactionError,
)
from coord.model.limits import PAGE_CHILDREN_MAX
from coord.model.paths import join, name_of, parent_of
from coord.model.recipe_steps import PlaceLostError, RecipeSteps, TakeTurn, release
from coord.model.recipes import (
    CONTENDER,
    HOLDER,
    ForeignPathError,
)
from coord.model.types import ReadLevel
from coord.model.znode import Stat
from coord.protocol.native.pages import names_in_pages
from coord.server.http.backend.parents import PARENTS_MAX
from coord.watch.registry import StreamMode

if TYPE_CHECKING:
    from collections.abc import Callable

    from coord.server.http.backend.local_client import Caller

LOOK_AGAIN_S: Final = 1.0
"""The longest that a waiting request sleeps before its next queue check and heartbeat."""
_LINEARIZABLE: Final = int(ReadLevel.LINEARIZABLE)
_SESSION: Final = int(ReadLevel.SESSION)


class Grant(NamedTuple):
    """A held lock or leadership, with the guard path and token that fence the holder's writes."""

    guard: str
    token: int


class QueuePosition(NamedTuple):
    """``before`` counts the contenders ahead of a waiter. ``behind`` names the znode to watch."""

    name: str
    before: int
    behind: str


class CallerChannel:
    """Sends a recipe's requests through an in-process connection."""

    def __init__(self, caller: Caller) -> None:
        self._caller = caller

    async def read(self, request: rq.Get | rq.GetAcl) -> tuple[Any, ...]:
        return (await self._caller.ask(request)).body

    async def write(self, request: rq.Write) -> tuple[Any, ...]:
        return (await self._caller.write_one(request)).body

    async def children(self, path: str, level: ReadLevel) -> list[str]:
        """List all child names, in pages if they do not fit in one reply."""
        request = rq.Children(path, False, int(level), "", 0, 0)
        with contextlib.suppress(TooLargeError):
            whole: list[str] = (await self._caller.ask(request)).body[0]
            return whole
        return await names_in_pages(self._caller.ask, request._replace(limit=PAGE_CHILDREN_MAX))


class LockQueue:
    """Acquires and releases a lock or leadership for one session."""

    def __init__(
        self,
        caller: Caller,
        take_turn: TakeTurn,
        path: str,
        kind: str,
        data: bytes,
        acl: tuple[Acl, ...] | None = None,
    ) -> None:
        self._caller = caller
        self._path = path
        self._steps = RecipeSteps(CallerChannel(caller), path, kind, acl, take_turn)
        self._data = data
        self._record = join(path, HOLDER)
        self._has_joined = False

    async def acquire(self, wait_s: float, is_gone: Callable[[], bool]) -> Grant | QueuePosition:
        """Wait up to ``wait_s`` for the lock, and return the grant or the position in the queue.

        The session stays queued. The wait also ends when ``is_gone`` reports a disconnect, so that
        heartbeats do not keep an abandoned session alive. Raises CoordError.
        """
        deadline = asyncio.get_running_loop().time() + wait_s
        await self._claim()
        while True:
            found = await self._try()
            left_s = deadline - asyncio.get_running_loop().time()
            if isinstance(found, Grant) or left_s <= 0 or is_gone():
                return found
            pause_s = min(left_s, LOOK_AGAIN_S)
            try:
                await self._wait_gone(found.behind, pause_s)
            except NoAuthError:  # The caller may not read this znode, so poll instead.
                await asyncio.sleep(pause_s)

    async def settle(self, position: QueuePosition, *, is_polling: bool) -> tuple[str, int] | None:
        """End a failed attempt that did not wait. Return the contender znode's path and czxid, or
        None if it is gone or access is denied.

        A first attempt deletes its znode if nobody holds the lock. If kept, that znode would make
        the next session's attempt fail and leave a znode too, and a free lock could stay blocked
        for ever.
        """
        path = join(self._path, position.name)
        with contextlib.suppress(NoNodeError, NoAuthError):
            if self._has_joined and not is_polling and not await self._has_holder():
                await self._caller.write_one(rq.Delete(path, -1))
                return None
            (packed,) = (await self._caller.ask(rq.Exists(path, False, _SESSION))).body
            return path, Stat.unpack(packed).czxid
        return None

    async def _has_holder(self) -> bool:
        try:
            with contextlib.suppress(NoAuthError):
                await self._caller.ask(rq.Exists(self._record, False, _SESSION))
        except NoNodeError:
            return False
        return True

    async def _claim(self) -> None:
        await self._steps.claim(PARENTS_MAX)

    async def _try(self) -> Grant | QueuePosition:
        async with self._caller.contender_lock:
            own = await self._own()
            if HOLDER in own:
                return await self._held()
            contender = next((name for name in own if name.startswith(CONTENDER)), None)
            while True:
                if contender is None:
                    contender, _, grant = await self._steps.enqueue(self._data, self._claim)
                    self._has_joined = True
                    if grant is not None:
                        return Grant(self._record, grant.mzxid)
                try:
                    return await self._advance(contender)
                except PlaceLostError:
                    contender = None
                except (ForeignPathError, TransactionError):
                    await self._leave()  # A refused contender must not block the queue.
                    raise

    async def _advance(self, contender: str) -> Grant | QueuePosition:
        ahead, blocker = await self._steps.position(contender)
        while ahead and await self._is_stray(ahead[-1]):
            ahead.pop()
            blocker = ahead[-1] if ahead else None
        if blocker is None and (stat := await self._steps.grant(contender, self._data)):
            await self._steps.confirm()
            return Grant(self._record, stat.mzxid)
        return QueuePosition(contender, len(ahead), blocker or HOLDER)

    async def _is_stray(self, name: str) -> bool:
        """Whether an apparent contender is known not to be ephemeral, as a real one is."""
        request = rq.Exists(join(self._path, name), False, _SESSION)
        try:
            (packed,) = (await self._caller.ask(request)).body
        except (NoAuthError, NoNodeError):
            return False
        return not Stat.unpack(packed).ephemeral_owner

    async def _own(self) -> list[str]:
        reply = await self._caller.ask(rq.Ephemerals(join(self._path, "")))
        return [name_of(path) for path in reply.body[0] if parent_of(path) == self._path]

    async def _held(self) -> Grant:
        (packed,) = (await self._caller.ask(rq.Exists(self._record, False, _LINEARIZABLE))).body
        return Grant(self._record, Stat.unpack(packed).mzxid)

    async def _wait_gone(self, name: str, wait_s: float) -> None:
        """Wait up to ``wait_s`` for a znode in the queue to change or be deleted."""
        path, changed = join(self._path, name), asyncio.Event()
        self._caller.heartbeat()
        watch = rq.Watch(path, int(StreamMode.PERSISTENT), False, None)
        watch_id, _ = await self._caller.listen(watch, lambda _push: changed.set())
        try:
            await self._caller.ask(rq.Exists(path, False, _LINEARIZABLE))
            with contextlib.suppress(TimeoutError):  # acquire() checks the queue again.
                async with asyncio.timeout(wait_s):
                    await changed.wait()
        except NoNodeError:
            pass
        finally:
            await self._caller.unlisten(watch_id)

    async def leave(self) -> bool:
        """Release the lock or leave the queue, and return whether it was held. Raises
        CoordError."""
        async with self._caller.contender_lock:
            return await self._leave()

    async def _leave(self) -> bool:
        own = await self._own()
        await release(
            lambda operations: self._caller.write_one(rq.Multi(operations)),
            rq.Guard(*await self._held()) if HOLDER in own else None,
            [join(self._path, name) for name in own if name.startswith(CONTENDER)],
        )
        return HOLDER in own
