"""Workloads that use the client library's watches, locks and elections.

On a healthy cluster, each call of a workload's ``turn`` ends in bounded time and sends at least one
request. A client that makes no progress therefore indicates a bug.
"""

from __future__ import annotations

import asyncio
import contextlib
import math
import random
from collections.abc import Awaitable
from typing import Final, TypeVar

from coord.model.errors import (
    CoordError,
    NoNodeError,
    NoSpaceError,
    OperationTimeoutError,
    SessionExpiredError,
)
from coord.model.znode import Stat
from coord_client._api.client import Client
from coord_client._api.watches import PERSISTENT, RECURSIVE, WatchStream
from coord_client._session.values import ListedNode, WatchBatch
from coord_client.recipes import Hold, LeaderElection, Lock
from tests.system.sim import programs
from tests.system.sim.app_client import AppClient, MakeApp
from tests.system.sim.history import Holding, Sighting, Subscription

T = TypeVar("T")
LOCKS: Final = "/locks"
ELECTION: Final = "/election"
PATIENCE_S: Final = 1.5
"""How long a contender waits to acquire a lock, or to release it."""


class Watcher:
    """Records a watch stream's events for the ``watches`` checker. After each sync, it also records
    the sync's revision and how many events had arrived by then."""

    _ROUNDS_MAX = 11

    def __init__(self, owner: AppClient, stream: random.Random, keys: int) -> None:
        self._owner = owner
        self._stream = stream
        self._paths = [
            programs.TREE,
            f"{programs.TREE}/{stream.randrange(3)}",
            programs.EPHEMERALS,
            programs.SEQUENCE,
            programs.register(stream.randrange(keys)),
            LOCKS,
            "/",
            programs.GUARDED,
        ]
        self._written = 0

    async def turn(self, client: Client) -> None:
        """Open one stream, follow it for a while and close it."""
        draw = self._stream
        path, recursive = draw.choice(self._paths), draw.random() < 0.5
        values, listing = draw.random() < 0.5, draw.random() < 0.3
        mode = RECURSIVE if recursive else PERSISTENT
        told = Subscription(self._owner.process.name, path, mode, values)
        try:
            stream = await self._open(client, told, recursive, listing)
        except NoNodeError:
            await client.sync("/", timeout_s=math.inf)
            return
        with contextlib.closing(stream):
            for _ in range(draw.randint(1, self._ROUNDS_MAX)):
                await self._owner.think()
                revision = await self._busy(client)
                while (batch := stream.next_nowait()) is not None:
                    _hear(told, batch)
                told.seen.append((len(told.heard), revision))
            await self._close(client, stream)

    async def _close(self, _client: Client, stream: WatchStream) -> None:
        stream.close()

    async def _busy(self, client: Client) -> int:
        """Sync and return the revision.

        Half of the calls also write and read concurrently, so that events interleave with replies.
        """
        if self._stream.random() < 0.5:
            return await client.sync("/", timeout_s=math.inf)
        *_, revision = await asyncio.gather(
            self._write(client),
            client.exists(programs.GUARDED, timeout_s=math.inf),
            client.sync("/", timeout_s=math.inf),
        )
        return int(revision)

    async def _write(self, client: Client) -> None:
        self._written += 1
        value = f"{self._owner.process.name}/{self._written}".encode()
        with contextlib.suppress(SessionExpiredError, NoSpaceError):
            await client.set(programs.GUARDED, value, timeout_s=math.inf)

    async def _open(
        self, client: Client, told: Subscription, recursive: bool, listing: bool
    ) -> WatchStream:
        path, values, history = told.path, told.values, self._owner.history
        if listing:
            found, stream = await client.list_and_watch(
                path, recursive=recursive, values=values, timeout_s=math.inf
            )
            _hear(told, WatchBatch(found.revision, (), found.nodes))
        else:
            stream = client.watch(path, recursive=recursive, values=values)
            await stream.wait_established()
            told.established_us = self._owner.process.kernel.now_us
        history.subscriptions.append(told)
        return stream


class PipelinedWatcher(Watcher):
    """Opens and closes each stream between two writes, so that the second write can overtake the
    request."""

    _ROUNDS_MAX = 1

    async def _open(
        self, client: Client, told: Subscription, recursive: bool, listing: bool
    ) -> WatchStream:
        opening = super()._open(client, told, recursive, listing)
        return await self._between_writes(client, opening)

    async def _close(self, client: Client, stream: WatchStream) -> None:
        await self._between_writes(client, super()._close(client, stream))

    async def _between_writes(self, client: Client, call: Awaitable[T]) -> T:
        _, result, _ = await asyncio.gather(self._write(client), call, self._write(client))
        return result


def _hear(told: Subscription, batch: WatchBatch) -> None:
    if batch.listing is not None:
        told.heard.append((batch.revision, None))
        told.listings[batch.revision] = {n.path: _listed(n) for n in batch.listing}
        return
    changes = tuple(
        (int(c.kind), c.path, _packed(c.stat), c.data, _packed(c.prev_stat), c.prev_data)
        for c in batch.changes
    )
    told.heard.append((batch.revision, changes))


def _listed(node: ListedNode) -> tuple[bytes | None, bytes]:
    return node.data, node.stat.pack()


def _packed(stat: Stat | None) -> bytes | None:
    return None if stat is None else stat.pack()


class Holder:
    """Contends for a lock or leadership. After acquiring it, the client records the times at which
    it believes that it still holds it, and sometimes makes a write with the hold's guard."""

    def __init__(self, owner: AppClient, stream: random.Random) -> None:
        self._owner = owner
        self._stream = stream
        self._acted = 0

    def _now_us(self) -> int:
        return self._owner.process.kernel.now_us

    def _recipe(self, client: Client) -> Lock:
        if self._stream.random() < 0.4:
            return LeaderElection(client, ELECTION, self._owner.process.name)
        return Lock(client, f"{LOCKS}/{self._stream.randrange(2)}", b"held")

    async def turn(self, client: Client) -> None:
        """Try to acquire once. On success, work and then release."""
        await self._owner.think()
        recipe, asked_us = self._recipe(client), self._now_us()
        with contextlib.suppress(CoordError):
            if self._stream.random() < 0.2:
                await self._look(recipe)
        try:
            if self._stream.random() < 0.2:
                hold = await recipe.acquire_nowait()
            else:
                hold = await recipe.acquire(PATIENCE_S)
        except (OperationTimeoutError, NoSpaceError):
            hold = None
        if hold is None:
            await client.sync("/", timeout_s=math.inf)
            return
        name = self._owner.process.name
        holding = Holding(name, hold.path, hold.token, asked_us, self._now_us())
        self._owner.history.holdings.append(holding)
        try:
            await self._work(client, hold, holding)
        finally:
            holding.over_us = self._now_us()
            with contextlib.suppress(CoordError):
                await hold.release(PATIENCE_S)
        if self._stream.random() < 0.2:
            with contextlib.suppress(CoordError):
                # Write after the hold has ended, as a client that was paused might.
                await self._guarded(client, hold, holding)

    async def _work(self, client: Client, hold: Hold, holding: Holding) -> None:
        for _ in range(self._stream.randrange(1, 8)):
            await self._owner.think()
            if not hold.is_held:
                holding.was_lost = True
                return
            holding.acted_us.append(self._now_us())
            if self._stream.random() < 0.5:
                with contextlib.suppress(CoordError):
                    await self._guarded(client, hold, holding)

    async def _guarded(self, client: Client, hold: Hold, holding: Holding) -> None:
        self._acted += 1
        value = f"{holding.client}/{self._acted}".encode()
        txn = client.transaction().add(hold.guard()).set(programs.GUARDED, value)
        await txn.commit(math.inf)

    async def _look(self, recipe: Lock) -> None:
        seen = await recipe.holder()
        if seen is not None:
            path = f"{recipe._path}/holder"
            sighting = Sighting(self._owner.process.name, path, *seen)
            self._owner.history.sightings.append(sighting)


def make(kind: str, stream: random.Random, keys: int) -> MakeApp:
    """Return the factory for an app of this kind."""
    makers: dict[str, MakeApp] = {
        "watcher": lambda owner: Watcher(owner, stream, keys),
        "pipelined-watcher": lambda owner: PipelinedWatcher(owner, stream, keys),
        "holder": lambda owner: Holder(owner, stream),
    }
    return makers[kind]


APPS: Final = ("watcher", "pipelined-watcher", "holder")
