"""Administrative actions as faults: leadership transfers, snapshots and membership changes."""

from __future__ import annotations

import asyncio
import random
from abc import abstractmethod
from typing import Any, ClassVar, Final

from coord.model.errors import CoordError
from jepsen_lite.clusters.cluster import Ability, Cluster
from jepsen_lite.clusters.watching import harness, status_of
from jepsen_lite.faults.fault import Fault, NoEffectError, names
from jepsen_lite.faults.targets import choose

ANSWER_WITHIN_S: Final = 5.0
BACK_WITHIN_S: Final = 45.0


class _Again(Fault):
    """A fault that repeats one administrative action until it is stopped."""

    needs = frozenset({Ability.ADMIN})
    pause_s: ClassVar[float] = 0.5

    def __init__(self, cluster: Cluster, rng: random.Random, target: str | None = None) -> None:
        super().__init__(cluster, rng, target)
        self.done = 0
        self._last_error = "not attempted"
        self._work: asyncio.Task[None] | None = None

    async def start(self) -> list[str]:
        self.done = 0
        self._work = asyncio.create_task(self._repeat())
        return names(list(self.cluster.nodes))

    async def _repeat(self) -> None:
        while True:
            try:
                await self.once()
                self.done += 1
            except (CoordError, OSError) as error:
                self._last_error = str(error)
            await asyncio.sleep(self.pause_s)

    @abstractmethod
    async def once(self) -> None:
        """Perform the action once. Raises CoordError or OSError if it fails."""

    async def verify(self) -> str:
        if not self.done:
            raise NoEffectError(self._last_error)
        return f"completed {self.done} times"

    async def stop(self) -> None:
        if self._work is not None:
            self._work.cancel()
            await asyncio.gather(self._work, return_exceptions=True)
            self._work = None


class Transfer(_Again):
    name = "transfer"
    summary = "transfer leadership every 0.5 s"

    async def once(self) -> None:
        asked = self.rng.choice(self.cluster.nodes)
        async with harness(asked.direct, ANSWER_WITHIN_S) as client:
            before = (await client.admin.status())["leader"]
            others = [n for n in range(1, len(self.cluster.voters) + 1) if n != before]
            target = await client.admin.transfer(self.rng.choice(others))
            async with asyncio.timeout(ANSWER_WITHIN_S):
                while (await client.admin.status())["leader"] != target:
                    await asyncio.sleep(0.02)


class Snapshot(_Again):
    name = "snapshot"
    summary = "take a snapshot every 0.5 s, on each server in turn"

    async def once(self) -> None:
        node = self.cluster.nodes[self.done % len(self.cluster.nodes)]
        async with harness(node.direct, ANSWER_WITHIN_S) as client:
            await client.admin.snapshot()


class Wipe(Fault):
    """A node loses its data and rejoins with a new incarnation (data directory id)."""

    name = "wipe"
    summary = "kill a server and delete its data; it must rejoin as a new member"
    needs = frozenset({Ability.PROCESSES, Ability.MEMBERS})
    targets: ClassVar[tuple[str, ...]] = ("one", "leader")

    def __init__(self, cluster: Cluster, rng: random.Random, target: str | None = None) -> None:
        super().__init__(cluster, rng, target)
        self.affected: list[Any] = []
        self.lost: dict[int, str] = {}
        """Each wiped node's previous incarnation, by id; empty if it could not be read."""

    async def start(self) -> list[str]:
        await self.aim()
        for node in self.affected:
            await self.take_down(node)
            node.wipe()
        return names(self.affected)

    async def aim(self) -> None:
        self.affected = list(await choose(self.target(), self.cluster, self.rng))
        for node in self.affected:
            self.lost[node.id] = await incarnation_of(self.cluster, node)

    async def verify(self) -> str:
        left = [node.name for node in self.affected if node.directory.exists()]
        if left:
            raise NoEffectError(f"{', '.join(left)} still have data")
        return f"deleted the data of {', '.join(names(self.affected))}"

    async def stop(self) -> None:
        for node in self.affected:
            await self.bring_back(node)
        async with asyncio.timeout(BACK_WITHIN_S):
            for node in self.affected:
                while not await has_rejoined(self.cluster, node, self.lost[node.id]):
                    await asyncio.sleep(0.1)
        self.affected = []


async def incarnation_of(cluster: Cluster, node: Any) -> str:
    listed = await _entry_of(cluster, node)
    return listed["incarnation"] if listed else ""


async def has_rejoined(cluster: Cluster, node: Any, lost: str) -> bool:
    """Whether a wiped node is a member again, in its original role, and has a leader. ``lost`` is
    the node's incarnation before the wipe. Wiping another voter before the node has rejoined could
    destroy the quorum."""
    listed = await _entry_of(cluster, node)
    role = "learner" if node in cluster.observers else "voter"
    if listed is None or listed["role"] != role or listed["incarnation"] == lost:
        return False
    status = await status_of(node.direct)
    return status is not None and bool(status["leader"])


async def _entry_of(cluster: Cluster, node: Any) -> dict[str, Any] | None:
    """The entry for ``node`` in another node's member list. None if it is not listed, the cluster
    is in joint consensus, or no other node answers."""
    for other in cluster.nodes:
        if other is node:
            continue
        try:
            async with harness(other.direct) as client:
                members = await client.admin.members()
        except (CoordError, OSError):
            continue
        listed = (member for member in members.members if member["id"] == node.id)
        return None if members.is_joint else next(listed, None)
    return None


class Membership(Wipe):
    name = "membership"
    summary = "remove a member, then wipe, add and promote it"

    def __init__(self, cluster: Cluster, rng: random.Random, target: str | None = None) -> None:
        super().__init__(cluster, rng, target)
        self._removed = False

    async def start(self) -> list[str]:
        self._removed = False
        await self.aim()
        (node,) = self.affected
        await self._change("remove", node)
        self._removed = True
        await self.take_down(node)
        node.wipe()
        return names(self.affected)

    async def verify(self) -> str:
        (node,) = self.affected
        if not self._removed:
            raise NoEffectError(f"{node.name} could not be removed")
        return f"{node.name} was removed by a committed change"

    async def _change(self, action: str, node: Any) -> None:
        last = "no server responded"
        for _ in range(40):
            asked = self.rng.choice([n for n in self.cluster.nodes if n is not node])
            try:
                async with harness(asked.direct, ANSWER_WITHIN_S) as client:
                    if await self._is_done(client, action, node.id):
                        return
                    await client.admin.change_member(action, node.id)
            except (CoordError, OSError) as error:
                last = str(error)
            await asyncio.sleep(0.1)
        raise NoEffectError(f"{action} {node.name}: {last}")

    @staticmethod
    async def _is_done(client: Any, action: str, number: int) -> bool:
        members = await client.admin.members()
        roles = {member["id"]: member["role"] for member in members.members}
        if members.is_joint:
            return False
        return {
            "remove": number not in roles,
            "add": number in roles,
            "promote": roles.get(number) == "voter",
        }[action]

    async def stop(self) -> None:
        for node in self.affected:
            await self.bring_back(node)
            if node not in self.cluster.observers:  # An observer joins by itself.
                for action in ("add", "promote"):
                    await self._change(action, node)
        await super().stop()
