"""The work queue, with consumers that acknowledge, release, retry and crash."""

from __future__ import annotations

import asyncio
import contextlib
import itertools
import random
from collections import Counter
from functools import partial
from typing import Final

from coord.model.errors import CoordError, GuardError, OperationTimeoutError
from coord.model.znode import CreateMode
from coord_client import Job, WorkQueue
from jepsen_lite.clients.native import ask, translated
from jepsen_lite.clients.store import Store, StoreError
from jepsen_lite.history import Json
from jepsen_lite.recorder import Answer
from jepsen_lite.workloads import recipes
from jepsen_lite.workloads.recipes import RecipeWorkload, client_of
from jepsen_lite.workloads.workload import Worker

PUTS: Final = 0.4
"""The share of a non-crashing worker's steps that add an item. It is below half to keep the final
drain short."""
WAIT_S: Final = 0.3
WORK_S: Final = 0.02
DELAY_S: Final = 0.2


class Jobs(RecipeWorkload):
    """Tests a WorkQueue. Each acknowledgement creates a sequential znode, so that duplicates can be
    counted."""

    name = model = "work-queue"
    summary = "a work queue, whose items must each be acknowledged exactly once"

    def __init__(self, rng: random.Random, *, nodes: int, workers: int) -> None:
        super().__init__(rng, nodes=nodes, workers=workers)
        self._items = itertools.count(1)
        self._effects = f"{self.base_path}/effects"

    async def prepare(self, store: Store) -> None:
        await super().prepare(store)
        await store.ensure(self._effects)

    def _queue(self, store: Store) -> WorkQueue:
        return WorkQueue(client_of(store), f"{self.base_path}/queue")

    def _own_queue(self, worker: Worker) -> WorkQueue:
        queue: WorkQueue = worker.memory.setdefault("queue", self._queue(worker.store))
        return queue

    async def step(self, worker: Worker) -> None:
        queue = self._own_queue(worker)
        if recipes.crashes(worker):
            async with recipes.doomed_store(worker) as store:
                if job := await self._get(worker, self._queue(store)):
                    await recipes.outlive_session(worker, store, None, _delivery(job), job)
        elif worker.rng.random() < PUTS:
            item = str(next(self._items))
            await worker.perform("put", None, item, partial(_put, queue, item, worker.rng))
        elif job := await self._get(worker, queue):
            await self._consume(worker, job)

    @staticmethod
    async def _get(worker: Worker, queue: WorkQueue) -> Job | None:
        jobs: list[Job] = []

        async def wait() -> Answer:
            with contextlib.suppress(OperationTimeoutError):
                # Try ``get_nowait`` first: a slow ``get`` can time out despite an available item.
                jobs.append(await queue.get_nowait() or await queue.get(WAIT_S))
            return Answer(_delivery(jobs[0]) if jobs else None)

        await worker.perform("get", None, None, lambda: ask(wait()))
        return jobs[0] if jobs else None

    async def _consume(self, worker: Worker, job: Job) -> None:
        await asyncio.sleep(worker.rng.uniform(0, WORK_S))
        await recipes.claim(worker, None, _delivery(job), job)
        turn = worker.rng.random()
        if turn < 0.1:
            await recipes.release(worker, None, _delivery(job), job)
        elif turn < 0.2:
            await worker.perform("release", None, _delivery(job), partial(_retry, job, worker.rng))
        else:
            await self._ack(worker, job)

    async def _ack(self, worker: Worker, job: Job) -> None:
        async def ack() -> Answer:
            txn = client_of(worker.store).transaction()
            effect = f"{self._effects}/{job.data.decode()}-"
            try:
                await job.ack(txn.create(effect, mode=CreateMode.PERSISTENT_SEQUENTIAL))
            except GuardError:
                return Answer(False)
            except CoordError as error:
                raise translated(error) from error
            return Answer(True)

        await worker.perform("ack", None, _delivery(job), ack)

    async def finish(self, worker: Worker) -> None:
        queue, now = self._own_queue(worker), asyncio.get_running_loop().time
        fewest, since_s = None, now()
        while now() < since_s + recipes.settle_s(worker.store):
            with contextlib.suppress(StoreError):
                if not (left := await ask(queue.size())):
                    break
                if fewest is None or left < fewest:
                    fewest, since_s = left, now()
            if job := await self._get(worker, queue):
                await self._ack(worker, job)
        await worker.perform("effects", None, None, partial(self._count, worker.store, queue))

    async def _count(self, store: Store, queue: WorkQueue) -> Answer:
        left = await ask(queue.size(recipes.settle_s(store)))
        names = await store.children(self._effects)
        return Answer({"left": left, "counts": Counter(name.partition("-")[0] for name in names)})


def _delivery(job: Job) -> Json:
    return {"item": job.data.decode(), "token": job.token}


def _delay_s(rng: random.Random) -> float:
    return rng.uniform(0, DELAY_S) if rng.random() < 0.2 else 0.0


async def _put(queue: WorkQueue, item: str, rng: random.Random) -> Answer:
    await ask(queue.put(item.encode(), priority=rng.choice((10, 100)), delay_s=_delay_s(rng)))
    return Answer()


async def _retry(job: Job, rng: random.Random) -> Answer:
    await ask(job.retry(_delay_s(rng)))
    return Answer()
