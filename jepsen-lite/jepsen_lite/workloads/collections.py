"""The set, counter, queue, sequence and exactly-once workloads."""

from __future__ import annotations

import asyncio
import itertools
import random
from collections import Counter as Tally
from functools import partial
from typing import ClassVar

from jepsen_lite.clients.store import ConflictError, NoNodeError, Store
from jepsen_lite.recorder import Answer
from jepsen_lite.workloads.keys import Keys
from jepsen_lite.workloads.workload import ROOT, Worker, Workload

RACES_MAX = 10
"""The maximum number of attempts at a compare-and-set."""
READS_AT_ONCE = 64


class _Below(Workload):
    """A workload whose keys are the children of one znode."""

    active: ClassVar[int] = 3
    uses: ClassVar[int] = 300

    def __init__(self, rng: random.Random, *, nodes: int, workers: int) -> None:
        super().__init__(rng, nodes=nodes, workers=workers)
        self.keys = Keys(self.active, self.uses)
        self.values = itertools.count(1)
        self.base_path = f"{ROOT}/{self.name}"

    async def prepare(self, store: Store) -> None:
        await store.ensure(ROOT)
        await store.ensure(self.base_path)

    def path(self, key: int) -> str:
        return f"{self.base_path}/{key}"

    async def key_for(self, worker: Worker, data: bytes = b"") -> int:
        """Choose a key, and create its znode if necessary. Raises StoreError."""
        key = self.keys.choose(worker.rng)
        await self.keys.make(worker.store, key, self.path(key), data)
        return key


class Set(_Below):
    """A set whose elements are child znodes. No element may be lost, and no read may be stale."""

    name = "set"
    model = "set"
    summary = "add children to a znode and list them"

    async def step(self, worker: Worker) -> None:
        key, store = await self.key_for(worker), worker.store
        if worker.rng.random() < 0.8:
            value = next(self.values)
            await worker.perform("add", key, value, lambda: self._add(store, key, value))
        else:
            await worker.perform("read", key, None, lambda: self._read(store, key))

    async def finish(self, worker: Worker) -> None:
        for key in self.keys.used:
            await worker.perform("read", key, None, partial(self._read, worker.store, key))

    async def _add(self, store: Store, key: int, value: int) -> Answer:
        made = await store.create(f"{self.path(key)}/{value}")
        return Answer(None, made.revision)

    async def _read(self, store: Store, key: int) -> Answer:
        try:
            names = await store.children(self.path(key))
        except NoNodeError:
            names = []
        return Answer(sorted(map(int, names)))


class Counter(_Below):
    """Increments counters by compare-and-set. A successful increment must apply exactly once."""

    name = "counter"
    model = "counter"
    summary = "increment counters with compare-and-set and read them"

    async def step(self, worker: Worker) -> None:
        key, store, rng = await self.key_for(worker, b"0"), worker.store, worker.rng
        if rng.random() < 0.6:
            delta = rng.randint(1, 5)
            await worker.perform("add", key, delta, lambda: self._add(store, key, delta))
        else:
            await worker.perform("read", key, None, lambda: self._read(store, key))

    async def finish(self, worker: Worker) -> None:
        for key in self.keys.used:
            await self.keys.make(worker.store, key, self.path(key), b"0")
            await worker.perform("read", key, None, partial(self._read, worker.store, key))

    async def _add(self, store: Store, key: int, delta: int) -> Answer:
        for _ in range(RACES_MAX):
            node = await store.get(self.path(key))
            data = str(int(node.data) + delta).encode()
            try:
                written = await store.set(self.path(key), data, node.version)
            except ConflictError:
                continue
            return Answer(None, written.revision)
        raise ConflictError("version conflict on every attempt")

    async def _read(self, store: Store, key: int) -> Answer:
        node = await store.get(self.path(key))
        return Answer(int(node.data), node.revision)


class Queue(_Below):
    """A queue of sequential znodes. Every enqueued value must be dequeued once, in order."""

    name = "queue"
    model = "queue"
    clients = ("native", "kazoo")
    summary = "enqueue and dequeue with sequential znodes"
    active = 2

    async def step(self, worker: Worker) -> None:
        key, store = await self.key_for(worker), worker.store
        if worker.rng.random() < 0.55:
            value = next(self.values)
            await worker.perform("enqueue", key, value, lambda: self._put(store, key, value))
        else:
            await worker.perform("dequeue", key, None, lambda: self._take(store, key))

    async def finish(self, worker: Worker) -> None:
        """Reveal lost values by emptying each queue, unless a dequeue fails."""
        for key in self.keys.used:
            await self.keys.make(worker.store, key, self.path(key))
            while True:
                op = await worker.perform(
                    "dequeue", key, None, partial(self._take, worker.store, key)
                )
                if not op.is_ok or op.result is None:
                    break

    async def _put(self, store: Store, key: int, value: int) -> Answer:
        made = await store.create(f"{self.path(key)}/e-", str(value).encode(), sequential=True)
        return Answer(None, made.revision)

    async def _take(self, store: Store, key: int) -> Answer:
        while names := sorted(await store.children(self.path(key))):
            for name in names:
                path = f"{self.path(key)}/{name}"
                try:
                    value = int((await store.get(path)).data)
                    revision = await store.delete(path)
                except NoNodeError:
                    continue
                return Answer(value, revision)
        return Answer(None)


class Sequence(_Below):
    """Creates sequential znodes. Under each parent, numbers must increase and never repeat."""

    name = "sequence"
    model = "sequence"
    clients = ("native", "kazoo")
    summary = "create sequential znodes and delete some of them"

    async def step(self, worker: Worker) -> None:
        key, store = await self.key_for(worker), worker.store
        op = await worker.perform("create", key, None, lambda: self._create(store, key))
        if op.is_ok and worker.rng.random() < 0.3:
            await store.delete(f"{self.path(key)}/s-{op.result:010d}")

    async def _create(self, store: Store, key: int) -> Answer:
        made = await store.create(f"{self.path(key)}/s-", sequential=True)
        return Answer(int(made.path[-10:]), made.revision)


class Once(_Below):
    """Sends sequential creates, each of which must apply once even if the client resends it."""

    name = "once"
    model = "once"
    clients = ("native",)
    summary = "retried sequential creates, each of which must apply exactly once"
    requests_max: ClassVar[int] = 20_000

    async def step(self, worker: Worker) -> None:
        request = next(self.values)
        if request > self.requests_max:
            await asyncio.sleep(0.1)
            return
        key, store = await self.key_for(worker), worker.store
        await worker.perform(
            "submit", None, str(request), lambda: self._submit(store, key, request)
        )

    async def finish(self, worker: Worker) -> None:
        await worker.perform("effects", None, None, lambda: self._effects(worker.store))

    async def _submit(self, store: Store, key: int, request: int) -> Answer:
        path = f"{self.path(key)}/r-"
        made = await store.create(path, str(request).encode(), sequential=True)
        return Answer(made.path, made.revision)

    async def _effects(self, store: Store) -> Answer:
        seen: Tally[str] = Tally()
        for key in self.keys.used:
            names = await self._names(store, key)
            for at in range(0, len(names), READS_AT_ONCE):
                some = names[at : at + READS_AT_ONCE]
                paths = [f"{self.path(key)}/{name}" for name in some]
                nodes = await asyncio.gather(*map(store.get, paths))
                seen.update(node.data.decode() for node in nodes)
        return Answer(dict(seen))

    async def _names(self, store: Store, key: int) -> list[str]:
        try:
            return await store.children(self.path(key))
        except NoNodeError:
            return []
