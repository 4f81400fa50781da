"""Elections with ``takeover_s``, which shortens a session's timeout once its connection closes.

A server cannot tell a crash from a connection that a proxy has closed, so the old leader may still
be alive. To test this, a leader disconnects but keeps running. Unless there are clock faults, it
must stop claiming to lead before its successor is elected.

The run's proxies reset both sides of a connection together. With --hosts, an external proxy that
closes only the server's side can fail the test. The checkers do not limit a takeover's duration.
"""

from __future__ import annotations

import asyncio
from typing import Final

from coord_client import Hold, LeaderElection
from jepsen_lite.clients.native import ask
from jepsen_lite.clients.store import Store
from jepsen_lite.history import Json
from jepsen_lite.recorder import Answer
from jepsen_lite.workloads.holds import WAIT_S
from jepsen_lite.workloads.recipes import (
    CLAIMS,
    RecipeWorkload,
    claim,
    client_of,
    doomed_store,
    release,
)
from jepsen_lite.workloads.workload import Worker

ELECTIONS: Final = ("a", "b", "c")
WATCHED_PERIODS: Final = 2.5
"""How long to keep recording ``is_held`` after a simulated crash, in multiples of
``takeover_s``."""


class Takeover(RecipeWorkload):
    """The first worker crashes whenever it leads. The others resign."""

    name = "election-takeover"
    model = "election"
    summary = "elections with takeover_s; some leaders crash"
    takeover_s = 0.8

    def meta(self) -> dict[str, Json]:
        return {"guard": "current"}

    async def step(self, worker: Worker) -> None:
        key = worker.rng.choice(ELECTIONS)
        if worker.process % worker.workers == 0:
            await self._crash(worker, key)
        elif hold := await self._lead(worker, worker.store, key):
            await release(worker, key, hold.token, hold)

    async def _crash(self, worker: Worker, key: str) -> None:
        async with doomed_store(worker) as store:
            if hold := await self._lead(worker, store, key):
                store.vanish()
                for _ in range(CLAIMS):
                    await asyncio.sleep(WATCHED_PERIODS * self.takeover_s / CLAIMS)
                    await claim(worker, key, hold.token, hold)
                # Write with the crashed leader's token, as a surviving child process might.
                await self._write(worker, worker.store, key, hold)

    async def _lead(self, worker: Worker, store: Store, key: str) -> Hold | None:
        path, held = f"{self.base_path}/{key}", list[Hold]()
        election = LeaderElection(client_of(store), path, f"worker-{worker.process}")

        async def campaign() -> Answer:
            held.append(await ask(election.acquire(WAIT_S)))
            return Answer(held[0].token, held[0].token)

        await worker.perform("acquire", key, None, campaign, store)
        if not held:
            return None
        (hold,) = held
        for _ in range(worker.rng.randint(1, 3)):
            await self._write(worker, store, key, hold)
            await claim(worker, key, hold.token, hold)
        return hold

    async def _write(self, worker: Worker, store: Store, key: str, hold: Hold) -> None:
        await worker.perform(
            "write", key, hold.token, lambda: self.guarded_write(store, hold), store
        )
