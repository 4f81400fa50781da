"""Tests fencing with an external resource that checks a lock's tokens.

A holder reads a number, waits, and writes it back plus one. Some holders lose their session while
they wait and still write, as a paused process would. The resource refuses any token smaller than
one it has seen, so no increment is lost if the tokens are correct.
"""

from __future__ import annotations

import asyncio
import random
from dataclasses import dataclass
from functools import partial
from typing import Any, ClassVar, Final

from coord_client import Hold, Lock
from jepsen_lite.clients.native import NativeStore, ask
from jepsen_lite.clients.store import Store
from jepsen_lite.recorder import Answer
from jepsen_lite.workloads.workload import ROOT, Worker, Workload

WAIT_S: Final = 8.0
AWAY_S: Final = 0.1
"""The maximum simulated latency of a request to the resource."""
GONE: Final = 0.15
GONE_TIMEOUTS: Final = (1.0, 2.5)
"""The shortest and longest time that a disconnected holder waits before it writes, in session
timeouts."""


@dataclass(slots=True)
class Resource:
    number: int = 0
    token: int = 0

    def read(self, token: int) -> int | None:
        if token < self.token:
            return None
        self.token = token
        return self.number

    def write(self, token: int, number: int) -> bool:
        if token < self.token:
            return False
        self.token, self.number = token, number
        return True


class Guarded(Workload):
    """Increments a counter under a lock. A holder may write even if it knows it lost the lock."""

    name = "guarded"
    model = "lock"
    clients = ("native",)
    summary = "increment an external counter under locks whose holders may stall"
    ok_min = 20
    locks: ClassVar[int] = 8
    workers = 16

    def __init__(self, rng: random.Random, *, nodes: int, workers: int) -> None:
        super().__init__(rng, nodes=nodes, workers=workers)
        self._base_path = f"{ROOT}/{self.name}"
        self._resources = [Resource() for _ in range(self.locks)]

    async def prepare(self, store: Store) -> None:
        await store.ensure(ROOT)
        await store.ensure(self._base_path)

    async def step(self, worker: Worker) -> None:
        lock = worker.rng.randrange(self.locks)
        if worker.rng.random() >= GONE:
            await self._increment(worker, lock, worker.store)
            return
        store: Any = await worker.open_store()
        try:
            await self._increment(worker, lock, store, is_lost=True)
        finally:
            store.vanish()
            await store.close()

    async def _increment(
        self, worker: Worker, lock: int, store: Any, *, is_lost: bool = False
    ) -> None:
        """Acquire the lock, read, write and release. With ``is_lost``, disconnect and stall before
        the write, so that the session may expire, and do not release."""
        assert isinstance(store, NativeStore)
        held: list[Hold] = []
        op = await worker.perform(
            "acquire", lock, None, lambda: self._acquire(store, lock, held), store
        )
        if not held:
            return
        (hold,), rng, resource = held, worker.rng, self._resources[lock]
        await asyncio.sleep(rng.random() * AWAY_S)
        number = resource.read(hold.token)
        if is_lost:
            store.vanish()
            await asyncio.sleep(rng.uniform(*GONE_TIMEOUTS) * store.session_timeout_s)
        await worker.perform("claim", lock, hold.token, lambda: _claim(hold), store)
        if number is not None:
            await worker.perform(
                "write", lock, hold.token, lambda: _write(resource, hold.token, number + 1, rng)
            )
        if not is_lost:
            await worker.perform("release", lock, op.result, lambda: _release(hold))

    async def finish(self, worker: Worker) -> None:
        for lock, resource in enumerate(self._resources):
            await worker.perform("total", lock, None, partial(_total, resource))

    async def _acquire(self, store: NativeStore, lock: int, held: list[Hold]) -> Answer:
        hold = await ask(Lock(store.client, f"{self._base_path}/{lock}").acquire(WAIT_S))
        held.append(hold)
        return Answer(hold.token, hold.token)


async def _claim(hold: Hold) -> Answer:
    return Answer(hold.is_held)


async def _write(resource: Resource, token: int, number: int, rng: random.Random) -> Answer:
    await asyncio.sleep(rng.random() * AWAY_S)
    return Answer(resource.write(token, number))


async def _release(hold: Hold) -> Answer:
    await ask(hold.release())
    return Answer()


async def _total(resource: Resource) -> Answer:
    return Answer(resource.number)
