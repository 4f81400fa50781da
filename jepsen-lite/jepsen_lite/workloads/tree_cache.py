"""Records what TreeCaches and their listeners show, to compare it with the committed writes.

A transaction that changes the tree also stores a copy of the new tree as the root znode's data, so
a writer learns the tree with one read. The transaction checks and increments the root's version, so
that version identifies the state of the tree.
"""

from __future__ import annotations

import asyncio
import itertools
import json
import random
from collections.abc import Mapping
from functools import partial
from typing import Final

from coord.model.errors import CoordError, TransactionError
from coord_client import Stat
from coord_client.caches import CachedNode, CacheUpdate, TreeCache
from jepsen_lite.clients.native import ask, translated
from jepsen_lite.clients.store import Store
from jepsen_lite.history import Json, Op, Outcome
from jepsen_lite.recorder import Answer, now_ns
from jepsen_lite.workloads.recipes import RecipeWorkload, client_of
from jepsen_lite.workloads.workload import ROOT, Worker

BASE_PATH: Final = f"{ROOT}/tree-cache"
PATHS: Final = tuple(
    "/" + "/".join(names) for depth in (1, 2, 3) for names in itertools.product("ab", repeat=depth)
)
"""The tree's paths, relative to ``BASE_PATH``. Parents come before their children."""
SYNCS: Final = 0.1
RESTARTS: Final = 0.005
"""Approximate shares of a reader's steps that sync its cache (SYNCS) or replace it (RESTARTS)."""


def _state(nodes: Mapping[str, CachedNode]) -> Json:
    root = nodes.get(BASE_PATH)
    tree = {
        p.removeprefix(BASE_PATH): node.data.decode() for p, node in nodes.items() if p != BASE_PATH
    }
    return {"version": -1 if root is None else root.version, "tree": tree}


class _Reader:
    """A cache, and a copy of the tree that is built only from the cache's updates."""

    def __init__(self, worker: Worker, name: str) -> None:
        self.name = name
        self.cache = TreeCache(client_of(worker.store), BASE_PATH)
        self.copy: dict[str, CachedNode] = {}
        self._recorder = worker.recorder
        self.cache.on_change(self._updated)

    def _updated(self, update: CacheUpdate) -> None:
        for change in update.changes:
            if change.new is None:
                self.copy.pop(change.path, None)
            else:
                self.copy[change.path] = change.new
        name, at_ns = f"listener of {self.name}", now_ns()
        op = Op(name, "read", name, None, at_ns, at_ns, Outcome.OK, _state(self.copy))
        op.revision = update.revision
        self._recorder.note(op)

    async def read(self) -> Answer:
        snapshot = self.cache.snapshot()
        return Answer(_state(snapshot), snapshot.revision)

    async def sync(self) -> Answer:
        await ask(self.cache.wait_for())
        return await self.read()


class TreeCaches(RecipeWorkload):
    """Every second worker writes, and each of the others reads from a cache of its own."""

    name = model = "tree-cache"
    summary = "tree caches, which must equal the tree at one revision"
    workers = 6
    local_ops = frozenset({"read"})

    def __init__(self, rng: random.Random, *, nodes: int, workers: int) -> None:
        super().__init__(rng, nodes=nodes, workers=workers)
        self._numbers = itertools.count(1)
        self._readers: dict[Store, _Reader] = {}

    async def step(self, worker: Worker) -> None:
        if worker.process % worker.workers % 2:
            await self._write(worker)
            return
        reader, turn = self._readers.get(worker.store), worker.rng.random()
        if reader is None:
            reader = _Reader(worker, f"cache {next(self._numbers)}")
            await ask(reader.cache.start())
            self._readers[worker.store] = reader
        if turn < RESTARTS:
            await self._readers.pop(worker.store).cache.close()
        elif turn < SYNCS:
            await worker.perform("sync", reader.name, None, reader.sync)
        else:
            await worker.perform("read", reader.name, None, reader.read)
            await asyncio.sleep(0)  # Let other tasks run: reading the cache does not yield.

    async def _write(self, worker: Worker) -> None:
        root = await worker.store.get(BASE_PATH)
        old: dict[str, str] = json.loads(root.data or b"{}")
        new = self._changed(old, worker.rng)
        txn = client_of(worker.store).transaction()
        txn.set(BASE_PATH, json.dumps(new).encode(), version=root.version)
        for path in reversed(PATHS):
            if path in old and path not in new:
                txn.delete(BASE_PATH + path)
        for path in PATHS:
            if path in new and new[path] != old.get(path):
                (txn.set if path in old else txn.create)(BASE_PATH + path, new[path].encode())

        async def commit() -> Answer:
            try:
                stat, *_ = await txn.commit()
            except TransactionError:
                return Answer(False)
            except CoordError as error:
                raise translated(error) from error
            assert isinstance(stat, Stat)
            return Answer(True, stat.mzxid)

        await worker.perform("write", None, {"version": root.version + 1, "tree": new}, commit)

    def _changed(self, old: dict[str, str], rng: random.Random) -> dict[str, str]:
        new = dict(old)
        for path in rng.sample(PATHS, rng.randint(1, 3)):
            if rng.random() < 0.3:
                new = {each: data for each, data in new.items() if not each.startswith(path)}
            else:
                data = str(next(self._numbers))
                new = {each: data for each in PATHS if path.startswith(each)} | new | {path: data}
        return new

    async def finish(self, worker: Worker) -> None:
        """Wait for each cache's listener to catch up without a sync, and record what it shows."""
        for reader in self._readers.values():
            caught_up = partial(self._caught_up, worker.store, reader)
            await worker.perform("sync", reader.name, None, caught_up)

    async def close(self) -> None:
        for reader in self._readers.values():
            await reader.cache.close()

    async def _caught_up(self, store: Store, reader: _Reader) -> Answer:
        version = (await store.get(BASE_PATH)).version
        await self.settle(store, lambda: _state(reader.copy)["version"] >= version)
        return Answer(_state(reader.copy))
