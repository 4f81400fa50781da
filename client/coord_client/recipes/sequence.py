"""Runs the steps of ``coord.model.recipe_steps`` on a client: waiting, session loss, cleanup."""

from __future__ import annotations

import asyncio
import contextlib
import math
from collections.abc import Awaitable
from typing import Any

from coord.model import requests as rq
from coord.model.acl import Acl
from coord.model.errors import (
    CoordError,
    NoAuthError,
    NoNodeError,
    SessionExpiredError,
)
from coord.model.events import ChangeKind
from coord.model.paths import join, name_of, parent_of
from coord.model.recipe_steps import PlaceLostError, RecipeSteps
from coord.model.recipes import (
    HOLDER,
)
from coord.model.types import ReadLevel
from coord.model.znode import Stat
from coord_client.arguments import checked_data
from coord_client.client import Client
from coord_client.operations import Kind
from coord_client.recipes.hold import Hold, outcome_of
from coord_client.values import Created


class _ClientChannel:
    """A recipe Channel that waits through reconnects."""

    def __init__(self, client: Client) -> None:
        self._client = client

    async def read(self, request: rq.Get | rq.GetAcl) -> tuple[Any, ...]:
        return (await self._client.submit(request, Kind.READ)).body

    async def write(self, request: rq.Write) -> tuple[Any, ...]:
        return (await self._client.submit(request, Kind.WRITE)).body

    async def children(self, path: str, level: ReadLevel) -> list[str]:
        path = self._client.client_path(path)
        return await self._client.children(path, level=level, timeout_s=math.inf)


def steps_of(client: Client, path: str, kind: str, acl: tuple[Acl, ...] | None) -> RecipeSteps:
    """The operations of the recipe at ``path``, sent through ``client``."""
    return RecipeSteps(_ClientChannel(client), client.server_path(path), kind, acl)


async def claim(client: Client, path: str, kind: str, acl: tuple[Acl, ...] | None = None) -> None:
    """Create or mark the recipe path, retrying if the session ends. Raises ForeignPathError."""
    while True:
        with contextlib.suppress(SessionExpiredError):
            return await steps_of(client, path, kind, acl or client.default_acl).claim()


async def wait_gone(client: Client, path: str) -> None:
    """Until the node at ``path`` does not exist, or for a moment did not."""
    with contextlib.suppress(NoAuthError), contextlib.closing(client.watch(path)) as stream:
        if await client.exists(path, timeout_s=math.inf) is None:
            return
        async for batch in stream:
            if batch.listing is not None:
                if all(node.path != path for node in batch.listing):
                    return
            elif any(each.kind is ChangeKind.DELETED for each in batch.changes):
                return
        return
    # A znode that this client may not read cannot be watched, but its parent lists it.
    attempt = 0
    while name_of(path) in await client.children(parent_of(path), timeout_s=math.inf):
        attempt += 1
        await client.back_off(attempt)


async def wait_session_end(client: Client, session_id: int) -> None:
    """Until the client's session is no longer ``session_id``."""
    changed = asyncio.Event()
    stop = client.on_state(lambda _: changed.set())
    try:
        while client.session_id == session_id:
            changed.clear()
            await changed.wait()
    finally:
        stop()


async def first_of(*waits: Awaitable[Any]) -> None:
    """Until the first of ``waits`` is over; the others are cancelled. Raises what it raised."""
    tasks = [asyncio.ensure_future(wait) for wait in waits]
    try:
        done, _ = await asyncio.wait(tasks, return_when=asyncio.FIRST_COMPLETED)
        for task in tasks:
            if task in done:
                task.result()
    finally:
        for task in tasks:
            task.cancel()
        await asyncio.gather(*tasks, return_exceptions=True)


class Place:
    """One place in line.

    Whatever happens to the task that stands here, :meth:`leave_soon` removes every trace: it waits
    for a create or grant in flight, through reconnects, and undoes it. (If the session ends first,
    the service has undone it.)
    """

    def __init__(
        self,
        client: Client,
        parent: str,
        kind: str,
        data: bytes,
        acl: tuple[Acl, ...] | None = None,
    ) -> None:
        self._client = client
        self._parent = parent
        self._steps = steps_of(client, parent, kind, acl)
        self._data = checked_data(data)
        self._creating: asyncio.Task[tuple[str, Stat]] | None = None
        self._granting: asyncio.Task[Stat | None] | None = None
        self._name = ""
        self._session_id = 0

    async def join(self) -> None:
        """Join the end of the queue. Raises PlaceLostError if the session ended meanwhile."""
        self._creating = self._client.spawn(self._steps.enqueue(self._data), "coord-join-line")
        try:
            self._name, stat = await outcome_of(self._creating)
        except SessionExpiredError as error:
            raise PlaceLostError from error
        self._session_id = stat.ephemeral_owner

    async def is_first(self) -> bool:
        """Whether no contender or holder is ahead. Raises PlaceLostError."""
        return (await self._steps.position(self._name)).blocker is None

    async def wait_first(self) -> None:
        """Wait until no contender or holder is ahead. Raises PlaceLostError."""
        while (blocker := (await self._steps.position(self._name)).blocker) is not None:
            await self._wait_gone(join(self._parent, blocker))

    async def _wait_gone(self, path: str) -> None:
        await first_of(
            wait_gone(self._client, path), wait_session_end(self._client, self._session_id)
        )
        if self._client.session_id != self._session_id:
            raise PlaceLostError

    async def grant(self) -> Hold:
        """Become the holder. Raises PlaceLostError, ForeignPathError."""
        record = join(self._parent, HOLDER)
        while (stat := await self._try_grant()) is None:
            await self._wait_gone(record)
        await self._steps.confirm()
        hold = self._hold(stat)
        if not hold.is_held:  # Granted to a session that has ended meanwhile.
            raise PlaceLostError
        return hold

    async def _try_grant(self) -> Stat | None:
        if self._client.session_id != self._session_id:
            raise PlaceLostError  # After a restore, our contender's name may be another client's.
        grant = self._steps.grant(self._name, self._data)
        self._granting = self._client.spawn(grant, "coord-take-grant")
        try:
            return await outcome_of(self._granting)
        except SessionExpiredError as error:
            raise PlaceLostError from error

    def _hold(self, stat: Stat) -> Hold:
        record = Created(join(self._parent, HOLDER), stat)
        return Hold(self._client, record, join(self._parent, self._name))

    def leave_soon(self) -> None:
        """Remove every trace of us, in the background."""
        self._client.clean_up(self._leave())

    async def _leave(self) -> None:
        if self._creating is None:
            return
        with contextlib.suppress(CoordError):
            name, stat = await self._creating
            if stat.ephemeral_owner != self._client.session_id:
                return
            if self._granting is not None:
                with contextlib.suppress(CoordError, PlaceLostError):
                    if (granted := await self._granting) is not None:
                        await self._hold(granted).release(math.inf)
            await self._client.returning().delete(join(self._parent, name)).commit(math.inf)


async def acquire(
    client: Client, parent: str, kind: str, data: bytes, acl: tuple[Acl, ...] | None = None
) -> Hold:
    """Stand in line until granted. Cancelled, it leaves nothing behind."""
    await claim(client, parent, kind, acl)
    claimed_in = client.session_id
    while True:
        place = Place(client, parent, kind, data, acl)
        try:
            await place.join()
            await place.wait_first()
            return await place.grant()
        except PlaceLostError:
            place.leave_soon()
        except NoNodeError:
            place.leave_soon()
            if client.session_id == claimed_in:
                raise
            # A restored or recreated cluster may lack the recipe path.
            await claim(client, parent, kind, acl)
            claimed_in = client.session_id
        except BaseException:
            place.leave_soon()
            raise


async def acquire_nowait(
    client: Client, parent: str, kind: str, data: bytes, acl: tuple[Acl, ...] | None = None
) -> Hold | None:
    """Be granted at once, or None if others stand in line."""
    await claim(client, parent, kind, acl)
    place = Place(client, parent, kind, data, acl)
    try:
        await place.join()
        if await place.is_first():
            return await place.grant()
    except PlaceLostError:
        pass
    except BaseException:
        place.leave_soon()
        raise
    place.leave_soon()
    return None
