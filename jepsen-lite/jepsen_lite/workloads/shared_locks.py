"""Semaphore and read-write lock workloads, whose clients time out, write and crash."""

from __future__ import annotations

import asyncio
import contextlib
import random
from abc import abstractmethod
from functools import partial
from typing import ClassVar, Final

from coord.model.errors import OperationTimeoutError
from coord_client import Hold, ReadWriteLock, Semaphore
from coord_client.recipes import BaseLock
from jepsen_lite.clients.native import ask
from jepsen_lite.clients.store import Store
from jepsen_lite.history import Json
from jepsen_lite.recorder import Answer
from jepsen_lite.workloads import recipes
from jepsen_lite.workloads.recipes import RecipeWorkload, client_of
from jepsen_lite.workloads.workload import Worker

BUSY, STALLED = KEYS = ("busy", "stalled")
"""The names of the two locks. Holders crash only on the second, so that the first keeps making
progress."""
PERMITS: Final = 2
WAITS_S: Final = (0.02, 0.5, 2.0)
"""The acquire timeouts. Short ones make contenders leave from the middle of the queue."""
HOLD_S: Final = 0.03


class _SharedLocks(RecipeWorkload):
    """A holder either crashes or makes guarded writes, sometimes also after releasing the lock."""

    capacity: ClassVar[dict[str | None, int]]
    """How many holds of each mode an unused lock must grant at once."""

    @abstractmethod
    def lock(self, store: Store, key: str, mode: str | None) -> BaseLock[Hold]:
        """Create the lock or semaphore object for ``key`` and ``mode``."""

    def mode(self, rng: random.Random) -> str | None:
        return rng.choice([mode for mode, count in self.capacity.items() for _ in range(count)])

    async def step(self, worker: Worker) -> None:
        if recipes.crashes(worker):
            async with recipes.doomed_store(worker) as store:
                if hold := await self._acquire(worker, store, STALLED):
                    await recipes.outlive_session(worker, store, STALLED, hold.token, hold)
            return
        key = STALLED if worker.rng.random() < 0.15 else BUSY
        if not (hold := await self._acquire(worker, worker.store, key)):
            return
        write = partial(self.guarded_write, worker.store, hold)
        for _ in range(worker.rng.randint(1, 2)):
            await asyncio.sleep(worker.rng.uniform(0, HOLD_S))
            await worker.perform("write", key, hold.token, write)
        await recipes.claim(worker, key, hold.token, hold)
        await recipes.release(worker, key, hold.token, hold)
        if worker.rng.random() < 0.2:
            await worker.perform("write", key, hold.token, write)

    async def _acquire(self, worker: Worker, store: Store, key: str) -> Hold | None:
        mode, held = self.mode(worker.rng), list[Hold]()

        async def acquire() -> Answer:
            held.append(await ask(self.lock(store, key, mode).acquire(worker.rng.choice(WAITS_S))))
            return Answer(held[0].token)

        await worker.perform("acquire", key, mode, acquire, store)
        return held[0] if held else None

    async def finish(self, worker: Worker) -> None:
        """Acquire every permit. The other clients are still connected, so a leaked contender znode
        would block this."""
        for key in KEYS:
            for mode, count in self.capacity.items():
                take = partial(self._available, worker.store, key, mode, count)
                await worker.perform("available", key, count, take)

    async def _available(self, store: Store, key: str, mode: str | None, count: int) -> Answer:
        async def take() -> int:
            holds: list[Hold] = []
            with contextlib.suppress(OperationTimeoutError):
                while len(holds) < count:
                    holds.append(await self.lock(store, key, mode).acquire(recipes.settle_s(store)))
            for hold in holds:
                await hold.release()
            return len(holds)

        return Answer(await ask(take()))


class Semaphores(_SharedLocks):
    name = model = "semaphore"
    summary = "semaphores, which must not admit more holders than they have permits"
    capacity: ClassVar[dict[str | None, int]] = {None: PERMITS}

    def meta(self) -> dict[str, Json]:
        return {"permits": PERMITS}

    def lock(self, store: Store, key: str, mode: str | None) -> BaseLock[Hold]:
        del mode
        return Semaphore(client_of(store), f"{self.base_path}/{key}", PERMITS)


class ReadWriteLocks(_SharedLocks):
    name = model = "read-write-lock"
    summary = "read-write locks, which admit many readers or one writer"
    capacity: ClassVar[dict[str | None, int]] = {"read": 2, "write": 1}

    def lock(self, store: Store, key: str, mode: str | None) -> BaseLock[Hold]:
        lock = ReadWriteLock(client_of(store), f"{self.base_path}/{key}")
        return lock.read if mode == "read" else lock.write
