"""Workloads of optimistic transactions, which read znodes and commit only if those are
unchanged."""

from __future__ import annotations

import asyncio
import itertools
import json
import random
from collections.abc import Awaitable, Callable
from functools import partial
from typing import ClassVar, Final

from jepsen_lite.clients.store import Check, ConflictError, Part, Put, Store, Value
from jepsen_lite.history import Json
from jepsen_lite.recorder import Answer
from jepsen_lite.workloads.keys import Keys
from jepsen_lite.workloads.workload import ROOT, Worker, Workload

ACCOUNTS: Final = 10
RACES_MAX: Final = 3
OPENING_BALANCE: Final = 100


class _Optimistic(Workload):
    """A workload whose transactions must be strictly serializable."""

    def __init__(self, rng: random.Random, *, nodes: int, workers: int) -> None:
        super().__init__(rng, nodes=nodes, workers=workers)
        self.base_path = f"{ROOT}/{self.name}"

    def path(self, key: int) -> str:
        return f"{self.base_path}/{key}"

    async def prepare(self, store: Store) -> None:
        await store.ensure(ROOT)
        await store.ensure(self.base_path)

    @staticmethod
    async def retried(attempt: Callable[[], Awaitable[Answer]]) -> Answer:
        """Retry ``attempt`` after a conflict. A conflicting attempt has no effect."""
        for _ in range(RACES_MAX - 1):
            try:
                return await attempt()
            except ConflictError:
                continue
        return await attempt()

    async def read_all(self, store: Store, keys: list[int]) -> dict[int, Value]:
        """Read the znodes separately. The commit's version checks detect an inconsistent view."""
        nodes = await asyncio.gather(*(store.get(self.path(key)) for key in keys))
        return dict(zip(keys, nodes, strict=True))


class Append(_Optimistic):
    """Transactions read lists and append to them, as in Jepsen's list-append test."""

    name = "append"
    model = "append"
    summary = "transactions that read lists and append to them"
    active: ClassVar[int] = 8
    uses: ClassVar[int] = 60

    def __init__(self, rng: random.Random, *, nodes: int, workers: int) -> None:
        super().__init__(rng, nodes=nodes, workers=workers)
        self._keys = Keys(self.active, self.uses)
        self._values = itertools.count(1)

    async def step(self, worker: Worker) -> None:
        rng, txn = worker.rng, []
        for _ in range(rng.randint(1, 3)):
            key = self._keys.choose(rng)
            await self._keys.make(worker.store, key, self.path(key), b"[]")
            if rng.random() < 0.5:
                txn.append(["r", key, None])
            else:
                txn.append(["append", key, next(self._values)])
        await worker.perform(
            "txn", None, txn, lambda: self.retried(lambda: self._commit(worker.store, txn))
        )

    async def finish(self, worker: Worker) -> None:
        for key in self._keys.used:
            await self._keys.make(worker.store, key, self.path(key), b"[]")
            read: list[Json] = [["r", key, None]]
            await worker.perform("txn", None, read, partial(self._commit, worker.store, read))

    async def _commit(self, store: Store, txn: list[Json]) -> Answer:
        found = await self.read_all(store, sorted({key for _, key, _ in txn}))
        lists: dict[int, list[int]] = {key: json.loads(n.data) for key, n in found.items()}
        done: list[Json] = []
        for f, key, value in txn:
            if f == "append":
                lists[key].append(value)
            done.append([f, key, list(lists[key]) if f == "r" else value])
        written = {key for f, key, _ in txn if f == "append"}
        parts: list[Part] = [
            Put(self.path(key), json.dumps(lists[key]).encode(), node.version)
            if key in written
            else Check(self.path(key), node.version)
            for key, node in found.items()
        ]
        if len(parts) == 1 and not written:
            return Answer(done, next(iter(found.values())).revision)
        return Answer(done, await store.commit(parts))


class Bank(_Optimistic):
    """Transfers money between accounts. Every read must see the same total."""

    name = "bank"
    model = "bank"
    summary = "transfers between accounts; the total must stay constant"

    def meta(self) -> dict[str, Json]:
        return {"total": ACCOUNTS * OPENING_BALANCE}

    async def prepare(self, store: Store) -> None:
        await super().prepare(store)
        for account in range(ACCOUNTS):
            await store.ensure(self.path(account), str(OPENING_BALANCE).encode())

    async def step(self, worker: Worker) -> None:
        rng, store = worker.rng, worker.store
        if rng.random() < 0.4:
            await worker.perform(
                "read", None, None, lambda: self.retried(lambda: self._read(store))
            )
        else:
            source, target = rng.sample(range(ACCOUNTS), 2)
            order = {"from": source, "to": target, "amount": rng.randint(1, 5)}
            await worker.perform(
                "transfer", None, order, lambda: self.retried(lambda: self._transfer(store, order))
            )

    async def finish(self, worker: Worker) -> None:
        await worker.perform(
            "read", None, None, lambda: self.retried(lambda: self._read(worker.store))
        )

    async def _read(self, store: Store) -> Answer:
        found = await self.read_all(store, list(range(ACCOUNTS)))
        revision = await store.commit([Check(self.path(k), n.version) for k, n in found.items()])
        return Answer({str(key): int(node.data) for key, node in found.items()}, revision)

    async def _transfer(self, store: Store, order: dict[str, int]) -> Answer:
        found = await self.read_all(store, [order["from"], order["to"]])
        left = int(found[order["from"]].data) - order["amount"]
        if left < 0:
            raise ConflictError("insufficient balance")
        then = {order["from"]: left, order["to"]: int(found[order["to"]].data) + order["amount"]}
        parts = [Put(self.path(k), str(then[k]).encode(), n.version) for k, n in found.items()]
        return Answer(None, await store.commit(parts))
