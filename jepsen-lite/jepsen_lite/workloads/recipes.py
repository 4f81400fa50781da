"""Helpers for the workloads that test the client's recipes."""

from __future__ import annotations

import asyncio
import contextlib
from collections.abc import AsyncIterator, Callable
from typing import Final

from coord.model.errors import CoordError, TransactionError
from coord_client import Client, Hold
from jepsen_lite.clients.native import NativeStore, ask, translated
from jepsen_lite.clients.store import Store
from jepsen_lite.history import Json
from jepsen_lite.recorder import Answer
from jepsen_lite.workloads.workload import ROOT, Worker, Workload

SETTLE_WITHIN_S: Final = 60.0
"""How long a recipe may take to recover once the cluster is healthy and all sessions of crashed
clients have expired."""
POLL_S: Final = 0.05
EXPIRED_AFTER_S: Final = 4.0
"""Extra time to wait after a session's timeout, for the session to expire and its holds to pass to
other clients."""
CLAIMS: Final = 16
RELEASE_MARGIN_S: Final = 0.1
"""``release`` records no operation if the hold could expire within this time, because it may be
lost before it is released."""


class RecipeWorkload(Workload):
    """A workload that tests a recipe, and keeps its znodes under ``base_path``."""

    clients = ("native",)

    @property
    def base_path(self) -> str:
        return f"{ROOT}/{self.name}"

    async def prepare(self, store: Store) -> None:
        await store.ensure(ROOT)
        await store.ensure(self.base_path)

    async def guarded_write(self, store: Store, hold: Hold) -> Answer:
        """Write with the hold's guard. The result is whether the cluster accepted it."""
        try:
            await client_of(store).transaction().add(hold.guard()).set(self.base_path, b"").commit()
        except TransactionError:
            return Answer(False)
        except CoordError as error:
            raise translated(error) from error
        return Answer(True)

    @staticmethod
    async def settle(store: Store, is_done: Callable[[], bool]) -> None:
        """Wait until ``is_done()``. A timeout is ignored, because the checker reports the
        failure."""
        with contextlib.suppress(TimeoutError):
            async with asyncio.timeout(settle_s(store)):
                while not is_done():
                    await asyncio.sleep(POLL_S)


def client_of(store: Store) -> Client:
    assert isinstance(store, NativeStore)
    return store.client


def settle_s(store: Store) -> float:
    """The timeout of a single wait in ``Workload.finish``."""
    assert isinstance(store, NativeStore)
    return store.session_timeout_s + SETTLE_WITHIN_S


def crashes(worker: Worker) -> bool:
    """Whether this is the fifth worker, which callers use to simulate crashing clients.

    With more crashes, the workload would spend its time waiting for sessions to expire.
    """
    return worker.process % worker.workers == 4


@contextlib.asynccontextmanager
async def doomed_store(worker: Worker) -> AsyncIterator[NativeStore]:
    """Open another client, whose session is left to expire. Raises StoreError."""
    store = await worker.open_store()
    assert isinstance(store, NativeStore)
    try:
        yield store
    finally:
        store.vanish()
        await store.close()


async def claim(worker: Worker, key: str | None, value: Json, hold: Hold) -> None:

    async def believes() -> Answer:
        return Answer(hold.is_held)

    await worker.perform("claim", key, value, believes)


async def outlive_session(
    worker: Worker, store: NativeStore, key: str | None, value: Json, hold: Hold
) -> None:
    """Disconnect a holder, and record ``hold.is_held`` until its session should have expired."""
    store.vanish()
    for _ in range(CLAIMS):
        await asyncio.sleep((store.session_timeout_s + EXPIRED_AFTER_S) / CLAIMS)
        await claim(worker, key, value, hold)


async def release(worker: Worker, key: str | None, value: Json, hold: Hold) -> None:

    async def give_back() -> Answer:
        await ask(hold.release())
        return Answer()

    if hold.remaining_s > RELEASE_MARGIN_S:
        await worker.perform("release", key, value, give_back)
    else:
        await ask(hold.release())
