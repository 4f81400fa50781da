"""Network partitions, which block links in one or both directions."""

from __future__ import annotations

import asyncio
import math
import random
from collections.abc import Iterable
from typing import Any, ClassVar

from jepsen_lite.clusters.cluster import Ability, Cluster
from jepsen_lite.clusters.network_state import CLIENTS, CUT, Path
from jepsen_lite.faults.fault import Fault, NoEffectError, names
from jepsen_lite.faults.targets import choose

Pair = tuple[str, str]


def between(some: Iterable[str], others: Iterable[str]) -> set[Pair]:
    """The links between two groups, in both directions."""
    right = list(others)
    return {pair for a in some for b in right for pair in ((a, b), (b, a)) if a != b}


class _Cut(Fault):
    needs = frozenset({Ability.PATHS})

    def __init__(self, cluster: Cluster, rng: random.Random, target: str | None = None) -> None:
        super().__init__(cluster, rng, target)
        self._before: dict[Pair, tuple[int, int]] = {}

    @property
    def names(self) -> list[str]:
        return [node.name for node in self.cluster.nodes]

    def cut(self, pairs: set[Pair]) -> None:
        """Make this fault block exactly these links. Other faults' blocks remain."""
        self.cluster.network.lay(self, dict.fromkeys(pairs, CUT))
        self._before = {pair: _counts(self.cluster.network.path(*pair)) for pair in pairs}

    async def verify(self) -> str:
        tried = 0
        self.cluster.network.measure()
        for pair, (crossed, held) in self._before.items():
            path = self.cluster.network.path(*pair)
            now_crossed, now_held = _counts(path)
            if now_crossed != crossed:
                lost = f"{now_crossed - crossed} bytes"
                raise NoEffectError(f"{lost} crossed from {pair[0]} to {pair[1]}")
            tried += now_held - held
        links = len(self._before)
        if not tried and not self._is_any_down():
            raise NoEffectError("no traffic reached the blocked links")
        return f"no data crossed {links} links; {tried} frames and connections were blocked"

    def _is_any_down(self) -> bool:
        """Whether a node is stopped or paused, which would explain a lack of traffic."""
        processes = [node.process for node in self.cluster.nodes]
        return any(process.is_paused or not process.is_running for process in processes)

    async def stop(self) -> None:
        self.cut(set())


def _counts(path: Path) -> tuple[int, int]:
    """Return the bytes that crossed a path, and a count of the traffic that was held up."""
    return path.crossed_bytes, path.held_frames + path.waited


class Partition(_Cut):
    name = "partition"
    summary = "block links between servers"
    targets: ClassVar[tuple[str, ...]] = ("one", "leader", "halves", "bridge", "ring", "one-way")

    async def start(self) -> list[str]:
        target = self.target()
        pairs = await self._pairs(target)
        self.cut(pairs)
        return sorted({f"{a}→{b}" for a, b in pairs})

    async def _pairs(self, target: str) -> set[Pair]:
        (leader,) = await choose("leader", self.cluster, self.rng)
        others = [name for name in self.names if name != leader.name]
        self.rng.shuffle(others)
        if target == "leader":
            return between([leader.name], others)
        if target == "one":
            (node,) = await choose(target, self.cluster, self.rng)
            return between([node.name], self.names)
        if target == "one-way":
            from_it = {(leader.name, other) for other in others}
            return from_it if self.rng.random() < 0.5 else {(b, a) for a, b in from_it}
        # Put the leader first, because ``_split`` lets the middle server reach both sides of a
        # bridge partition. With the leader in the middle, the cut would block little traffic.
        voters = [node.name for node in self.cluster.voters]
        pairs = _split(target, [leader.name, *(name for name in others if name in voters)])
        # Each observer is on the same side as one of the voters.
        sides = {name: name if name in voters else self.rng.choice(voters) for name in self.names}
        return {(a, b) for a in sides for b in sides if (sides[a], sides[b]) in pairs}


def _split(target: str, names: list[str]) -> set[Pair]:
    at = len(names) // 2
    if target == "halves":
        return between(names[:at], names[at:])
    if target == "ring" and len(names) >= 5:
        return _ring(names)
    return between(names[:at], names[at + 1 :])


def _ring(names: list[str]) -> set[Pair]:
    """The links to block for a ring partition. Each server still reaches its nearest neighbours,
    and forms a majority with them. No two servers have the same majority."""
    count = len(names)
    reach = math.ceil((count // 2) / 2)
    return {
        (names[a], names[b])
        for a in range(count)
        for b in range(count)
        if reach < (b - a) % count < count - reach
    }


class ClientPartition(_Cut):
    """Cuts the clients off from some servers, which can still reach each other."""

    name = "client-partition"
    summary = "block links between clients and servers"
    targets: ClassVar[tuple[str, ...]] = ("one", "leader", "majority")

    async def start(self) -> list[str]:
        nodes = await choose(self.target(), self.cluster, self.rng)
        self.cut(between([CLIENTS], [node.name for node in nodes]))
        return [node.name for node in nodes]


class _Changing(_Cut):
    """A partition that changes while it lasts."""

    def __init__(self, cluster: Cluster, rng: random.Random, target: str | None = None) -> None:
        super().__init__(cluster, rng, target)
        self._changing: asyncio.Task[None] | None = None
        self.changes = 0

    async def start(self) -> list[str]:
        self.changes = 0
        self._changing = asyncio.create_task(self.change())
        return self.names

    async def change(self) -> None:
        """Block and restore links until cancelled."""
        raise NotImplementedError

    async def verify(self) -> str:
        if not self.changes:
            raise NoEffectError("no link was blocked")
        return f"links were blocked and restored {self.changes} times"

    async def stop(self) -> None:
        if self._changing is not None:
            self._changing.cancel()
            await asyncio.gather(self._changing, return_exceptions=True)
            self._changing = None
        await super().stop()


class Flapping(_Changing):
    name = "flapping"
    summary = "repeatedly isolate the current leader for up to 1 s"

    async def change(self) -> None:
        while True:
            (node,) = await choose("leader", self.cluster, self.rng)
            self.cut(between([node.name], self.names))
            await asyncio.sleep(self.rng.uniform(0.1, 1.0))
            self.cut(set())
            self.changes += 1
            await asyncio.sleep(self.rng.uniform(0.1, 0.8))


class Swizzle(_Changing):
    name = "swizzle"
    summary = "isolate servers one by one, then reconnect them in another order"

    async def change(self) -> None:
        while True:
            gone: list[str] = []
            victims = names(await choose("majority", self.cluster, self.rng))
            for name in victims:
                await self._become([*gone, name])
                gone.append(name)
            self.rng.shuffle(gone)
            while gone:
                gone.pop()
                await self._become(gone)

    async def _become(self, gone: list[str]) -> None:
        self.cut(between(gone, self.names))
        self.changes += 1
        await asyncio.sleep(self.rng.uniform(0.1, 0.6))


class Isolation(Fault):
    """Cuts servers off from both their peers and their clients."""

    name = "isolation"
    summary = "detach containers from all their networks"
    needs = frozenset({Ability.NETWORKS})
    targets: ClassVar[tuple[str, ...]] = ("one", "leader", "minority", "majority")

    def __init__(self, cluster: Cluster, rng: random.Random, target: str | None = None) -> None:
        super().__init__(cluster, rng, target)
        self._affected: list[tuple[Any, list[str]]] = []
        """The detached containers, each with its previous networks."""

    async def start(self) -> list[str]:
        nodes = await choose(self.target(), self.cluster, self.rng)
        for node in nodes:
            container: Any = node.process
            networks = await asyncio.to_thread(container.networks)
            self._affected.append((container, networks))
            await asyncio.to_thread(container.disconnect, networks)
        return names(nodes)

    async def verify(self) -> str:
        for container, _ in self._affected:
            if left := await asyncio.to_thread(container.networks):
                raise NoEffectError(f"a server is still attached to {', '.join(left)}")
        return "the container engine reports no attached network"

    async def stop(self) -> None:
        while self._affected:
            container, networks = self._affected[-1]
            await asyncio.to_thread(container.connect, networks)
            self._affected.pop()
