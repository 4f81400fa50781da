"""Znode operations shared by recipes such as barriers and work queues."""

from __future__ import annotations

import asyncio
import contextlib
import math
from collections.abc import AsyncIterator, Awaitable, Callable, Iterable, Iterator
from functools import partial
from typing import Final, TypeVar

from coord.model import requests as rq
from coord.model.acl import CREATE, DELETE, READ, Acl
from coord.model.errors import (
    BadArgumentsError,
    CoordError,
    NodeExistsError,
    NoNodeError,
    SessionExpiredError,
)
from coord.model.inherit_rules import EXACT_COPY, is_exact_copy
from coord.model.paths import join
from coord.model.recipe_steps import RecipeSteps
from coord.model.znode import CreateMode, Stat
from coord_client._api.arguments import check_async_client, checked_acl, checked_path
from coord_client._api.client import Client
from coord_client._runtime.statements import time_limit
from coord_client._session.values import Created
from coord_client.recipes.hold import first_of, outcome_of
from coord_client.recipes.repair import pause_before_repair, remove_own
from coord_client.recipes.sequence import claim, steps_of

T = TypeVar("T")


def checked_int(name: str, value: object, low: float = -math.inf, high: float = math.inf) -> int:
    """Return ``value`` if it is an integer in this range, or raise BadArgumentsError."""
    if not isinstance(value, int) or isinstance(value, bool):
        raise BadArgumentsError(f"{name} must be an int, not {type(value).__name__}")
    if not low <= value <= high:
        raise BadArgumentsError(f"{name} must be between {low} and {high}, not {value}")
    return int(value)


def _extended(acl: Iterable[Acl], held: int, added: int) -> tuple[Acl, ...]:
    """``acl`` with the permissions ``added`` in each entry that has all of ``held``."""
    return tuple(it if held & ~it.perms else it._replace(perms=it.perms | added) for it in acl)


class Directory:
    """A recipe's znode and its fixed ``children``. ``name`` arguments are relative to ``path``.

    Every participant gets the permissions ``shared`` on the ``children`` that inherit their ACL.
    """

    def __init__(
        self,
        client: Client,
        path: str,
        kind: str,
        acl: Iterable[Acl] | None,
        *children: str,
        shared: int = 0,
    ) -> None:
        check_async_client(client)
        self.client: Final = client
        self.path: Final = checked_path(path)
        self.acl: Final = checked_acl(acl)
        self._kind = kind
        self._children = children
        self._shared = shared
        self.is_prepared = False
        self._preparing = asyncio.Lock()

    def __truediv__(self, name: str) -> str:
        return join(self.path, name)

    def timeout(
        self, verb: str, timeout_s: float | None, *, waits: bool = False, definite: bool = True
    ) -> contextlib.AbstractAsyncContextManager[None]:
        """Limit a call's time. ``timeout_s=None`` means the client's default, or no limit if
        ``waits`` is True."""
        limit_s = None if waits and timeout_s is None else self.client.limit_s(timeout_s)
        return time_limit(f"{verb} {self.path}", limit_s, definite=definite)

    async def run(self, step: Callable[[], Awaitable[T]], *, at_most_once: bool = False) -> T:
        """Create the path if needed and run ``step``. Retry on NoNodeError or SessionExpiredError.

        Set ``at_most_once`` if ``step`` must not make its change twice. A SessionExpiredError is
        then raised instead of retried if the change may have been applied.
        """
        attempt = 0
        while True:
            try:
                await self._prepare()
                return await step()
            except NoNodeError:
                self.is_prepared = False
                await pause_before_repair(self.client)
            except SessionExpiredError as error:
                self.is_prepared = False
                if at_most_once and not error.definite:
                    raise
            attempt += 1
            await self.client.back_off(attempt)

    async def _prepare(self) -> None:
        async with self._preparing:
            if self.is_prepared:
                return
            await claim(self.client, self.path, self._kind, self.acl)
            for name in self._children:
                if await self.stat(name) is None:
                    with contextlib.suppress(NodeExistsError):
                        await self._create_child(name)
            self.is_prepared = True

    async def _create_child(self, name: str) -> None:
        """Create a child, and add the shared permissions to its inherited ACL for participants
        only.

        A participant has both CREATE and DELETE. The server can add permissions only for everybody
        with CREATE, which may include clients that merely send requests. In that case, the child
        gets an explicit ACL, or the unchanged inherited one if password hashes are hidden.
        """
        if self._shared and self.acl is None:
            acl, _ = await self.client.get_acl(self.path, timeout_s=math.inf)
            wanted = _extended(acl, CREATE | DELETE, self._shared)
            if wanted != tuple(acl):
                if wanted == _extended(acl, CREATE, self._shared):
                    await self.steps().create_shared(name, self._shared)
                    return
                if is_exact_copy(wanted, EXACT_COPY):
                    await Directory(self.client, self.path, self._kind, wanted).create(name)
                    return
        await self.create(name)

    async def stat(self, name: str) -> Stat | None:
        """The stat of a znode, or None. Waits through reconnects."""
        return await self.client.exists(self / name, timeout_s=math.inf)

    async def create(
        self,
        name: str,
        data: bytes = b"",
        mode: CreateMode = CreateMode.PERSISTENT,
        *,
        before: Iterable[rq.Operation] = (),
        needs: int = READ,
    ) -> Created:
        """Create a znode in one transaction with the operations ``before``. If the znode inherits
        its ACL, that ACL is extended to grant this client the permissions in ``needs``."""
        path, stat = await self.steps().create_below(
            name, data, mode, self.on_server(before), needs
        )
        return Created(self.client.client_path(path), stat)

    def steps(self) -> RecipeSteps:
        """The recipe's :class:`RecipeSteps`, whose paths include the client's chroot."""
        return steps_of(self.client, self.path, self._kind, self.acl)

    def on_server(self, operations: Iterable[rq.Operation]) -> list[rq.Operation]:
        """The operations with the client's chroot added to their paths."""
        return [each._replace(path=self.client.server_path(each.path)) for each in operations]

    @contextlib.asynccontextmanager
    async def ephemeral(
        self,
        name: str,
        data: bytes = b"",
        mode: CreateMode = CreateMode.EPHEMERAL,
        *,
        before: Iterable[rq.Operation] = (),
        undo: Callable[[Created], Awaitable[None]] | None = None,
    ) -> AsyncIterator[Created]:
        """Create an ephemeral znode for the block, and keep it afterwards.

        After an error or cancellation, however, a background task waits for the create's outcome,
        calls ``undo`` to revert the operations in ``before``, and deletes the znode if permitted.
        """
        create = self.create(name, data, mode, before=before)
        creating = self.client.spawn(create, "coord-create-ephemeral")
        try:
            yield await outcome_of(creating)
        except BaseException:
            self.client.clean_up(self._undo(creating, undo), delays_close=undo is not None)
            raise

    async def _undo(
        self, creating: asyncio.Task[Created], undo: Callable[[Created], Awaitable[None]] | None
    ) -> None:
        with contextlib.suppress(CoordError):
            path, stat = created = await creating
            if stat.ephemeral_owner == self.client.session_id:
                if undo is not None:
                    with contextlib.suppress(CoordError):
                        await undo(created)
                await remove_own(self.client, self.path, partial(self._delete, path, stat.mzxid))

    async def _delete(self, path: str, token: int) -> None:
        await self.client.returning().guard(path, token).delete(path).commit(math.inf)

    @contextlib.contextmanager
    def watch(self, *paths: str) -> Iterator[Callable[..., Awaitable[None]]]:
        """Yield a function that waits until one of these znodes or its child list has changed. If
        the function is given some of the paths, it waits only for those."""
        with contextlib.ExitStack() as stack:
            streams = {
                path: stack.enter_context(contextlib.closing(self.client.watch(path)))
                for path in paths
            }

            async def changed(*awaited: str) -> None:
                await first_of(*(anext(streams[path]) for path in awaited or paths))
                for stream in streams.values():
                    while stream.next_nowait() is not None:
                        pass  # Discard queued events; the caller's next read covers them.

            yield changed
