"""The interface of a workload, and the workers that run it."""

from __future__ import annotations

import random
from abc import ABC, abstractmethod
from collections.abc import Awaitable, Callable
from dataclasses import dataclass, field
from typing import TYPE_CHECKING, ClassVar, Final

from jepsen_lite.history import Outcome

if TYPE_CHECKING:
    from jepsen_lite.clients.store import Store
    from jepsen_lite.clusters.cluster import Ability, Cluster
    from jepsen_lite.history import Json, Op
    from jepsen_lite.recorder import Answer, Recorder

ROOT: Final = "/jepsen"


@dataclass(slots=True)
class Worker:
    """One client of a workload.

    In a history, a process runs one operation at a time. An operation with an unknown
    outcome may still be running, so the worker takes a new ``process`` number after it.
    """

    process: int
    store: Store
    rng: random.Random
    recorder: Recorder
    workers: int
    open_store: Callable[[], Awaitable[Store]]
    """Opens another client of the same kind, which the caller must close."""
    memory: dict[str, Json] = field(default_factory=dict)

    async def perform(
        self,
        f: str,
        key: str | int | None,
        value: Json,
        action: Callable[[], Awaitable[Answer]],
        store: Store | None = None,
    ) -> Op:
        """Run ``action`` as one operation of the history."""
        op = await self.recorder.perform(self.process, store or self.store, f, key, value, action)
        if op.outcome is Outcome.INFO:
            self.process += self.workers
        return op


class Workload(ABC):
    """The operations that the clients perform. An instance serves one run."""

    name: ClassVar[str]
    model: ClassVar[str]
    """The history's model, which selects the checkers."""
    clients: ClassVar[tuple[str, ...]] = ("native", "kazoo", "etcd")
    recorded_clients: ClassVar[tuple[str, ...]] = ("native",)
    """The client libraries whose requests are recorded, for comparison with coord's log."""
    ok_min: ClassVar[int] = 50
    """The fewest successful operations with which a run can pass."""
    local_ops: ClassVar[frozenset[str]] = frozenset({"claim", "expired", "gone"})
    """Operations that the fault schedule does not count as successes, because some can succeed
    without the cluster."""
    summary: ClassVar[str]
    workers: ClassVar[int] = 10
    takeover_s: ClassVar[float] = 0.0
    """How soon a worker's session expires after its connection closes; 0 keeps the usual
    timeout."""
    needs: ClassVar[frozenset[Ability]] = frozenset()
    cluster: Cluster
    """The cluster under test, which has the abilities in ``needs``. Set by the run."""

    def __init__(self, rng: random.Random, *, nodes: int, workers: int) -> None:
        self.rng = rng
        self.nodes = nodes
        self.worker_count = workers

    def meta(self) -> dict[str, Json]:
        """Return the checkers' parameters, for the history's header."""
        return {}

    @abstractmethod
    async def prepare(self, store: Store) -> None:
        """Create the znodes that must exist before the first operation."""

    @abstractmethod
    async def step(self, worker: Worker) -> None:
        """Perform one worker's next step, which may consist of several operations."""

    async def finish(self, worker: Worker) -> None:  # noqa: B027 - not every workload has any
        """Perform the final operations, after the last fault and the workers' last steps."""

    async def leave(self, worker: Worker) -> None:  # noqa: B027 - most hold nothing
        """Clean up after a worker's last step, before its client closes."""

    async def close(self) -> None:  # noqa: B027 - most have none
        """Stop the workload's background tasks. Also called when the run is interrupted."""
