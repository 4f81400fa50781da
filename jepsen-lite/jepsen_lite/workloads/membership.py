"""Clients read the membership from /zookeeper/config while an operator changes it.

A removed server cannot rejoin with its old data, so it is wiped before it is added again.
"""

from __future__ import annotations

import asyncio
import random
from typing import Any, ClassVar, Final

from coord.model.errors import CoordError, NotLeaderError
from jepsen_lite.clients.native import NativeStore, translated
from jepsen_lite.clients.store import ConflictError, InDoubtError, Store, UnavailableError
from jepsen_lite.clusters.cluster import Ability, bring_back, take_down
from jepsen_lite.clusters.watching import OPERATOR
from jepsen_lite.history import Json, Op, Outcome
from jepsen_lite.recorder import Answer
from jepsen_lite.workloads.workload import Worker, Workload

CONFIG: Final = "/zookeeper/config"
IN_FORCE_WITHIN_S: Final = 10.0
LOOK_EVERY_S: Final = 0.05
CHANGES: Final = 0
"""The number of the worker that changes the membership (the operator)."""
VOTERS_MIN: Final = 2
"""Servers are removed only if the cluster started with more voters than this."""
RESTORES: Final = 0.5
"""The share of the operator's steps that may change the membership. The others only read it."""
REMOVES: Final = 0.1
"""The probability that ``_change`` tries to remove a node when that is allowed."""


class Membership(Workload):
    """One worker removes, adds and promotes members, while the others read the member list."""

    name = "membership"
    model = "membership"
    clients = ("native",)
    summary = "read the membership while one client removes, adds and promotes servers"
    needs: ClassVar[frozenset[Ability]] = frozenset({Ability.PROCESSES, Ability.MEMBERS})

    def __init__(self, rng: random.Random, *, nodes: int, workers: int) -> None:
        super().__init__(rng, nodes=nodes, workers=workers)
        self._emptied: set[int] = set()
        """The wiped nodes that can be added without another wipe."""

    async def prepare(self, store: Store) -> None:
        """Do nothing, because /zookeeper/config always exists."""

    async def step(self, worker: Worker) -> None:
        is_operator = worker.process % worker.workers == CHANGES
        if is_operator and worker.rng.random() < RESTORES:
            await self._change(worker)
        else:
            await worker.perform("read", None, None, lambda: _read(worker.store))

    async def finish(self, worker: Worker) -> None:
        await worker.perform("read", None, None, lambda: _read(worker.store))

    async def leave(self, worker: Worker) -> None:
        """Restore the original voters, so that the replicas can be compared."""
        if worker.process % worker.workers != CHANGES:
            return
        while await self._mend(worker):
            await asyncio.sleep(LOOK_EVERY_S)

    async def _change(self, worker: Worker) -> None:
        if await self._mend(worker) or self.nodes <= VOTERS_MIN:
            return
        if worker.rng.random() < REMOVES:
            await self._ask(worker, "remove", worker.rng.randint(1, self.nodes))

    async def _mend(self, worker: Worker) -> bool:
        """Add or promote one of the original voters. Returns False if all of them are voters."""
        roles = (await _read(worker.store)).result["members"]
        for node in range(1, self.nodes + 1):
            if str(node) not in roles:
                await self._bring_in(worker, node)
                return True
            if roles[str(node)] != "participant":
                await self._ask(worker, "promote", node)
                return True
        return False

    async def _bring_in(self, worker: Worker, node: int) -> None:
        if node not in self._emptied:
            await self._empty(self.cluster.nodes[node - 1])
        self._emptied.add(node)
        if (await self._ask(worker, "add", node)).outcome is not Outcome.FAIL:
            self._emptied.discard(node)

    async def _empty(self, node: Any) -> None:
        await take_down(node, self)
        node.wipe()
        await bring_back(node, self)

    @staticmethod
    async def _ask(worker: Worker, action: str, node: int) -> Op:
        return await worker.perform(
            action, None, node, lambda: _until_in_force(worker, action, node)
        )


async def _read(store: Store) -> Answer:
    found = await store.get(CONFIG)
    return Answer({"version": found.version, "members": members_of(found.data)}, found.revision)


def members_of(data: bytes) -> dict[str, Json]:
    """Parse the ``server.ID=host:port:port:role;…`` lines into {id: role}."""
    members: dict[str, Json] = {}
    for line in data.decode().splitlines():
        name, _, rest = line.partition("=")
        if name.startswith("server."):
            members[name.removeprefix("server.")] = rest.partition(";")[0].rpartition(":")[2]
    return members


async def _until_in_force(worker: Worker, action: str, node: int) -> Answer:
    store: Any = worker.store
    assert isinstance(store, NativeStore)
    try:
        await store.client.add_auth(*OPERATOR)
        await store.client.admin.change_member(action, node)
    except NotLeaderError as error:  # The former leader may already have made the change.
        raise InDoubtError(str(error)) from error
    except CoordError as error:
        raise translated(error) from error
    try:
        async with asyncio.timeout(IN_FORCE_WITHIN_S):
            while not _is_in_force((await _read(store)).result["members"], action, node):
                await asyncio.sleep(LOOK_EVERY_S)
    except (TimeoutError, ConflictError, UnavailableError) as error:
        raise InDoubtError(f"{action} {node} has not taken effect: {error}") from error
    return Answer()


def _is_in_force(members: dict[str, Json], action: str, node: int) -> bool:
    role = members.get(str(node))
    return {"remove": role is None, "add": role is not None, "promote": role == "participant"}[
        action
    ]
