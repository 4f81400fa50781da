"""Disk faults: slow, stuck, failing and full disks, power loss and file corruption."""

from __future__ import annotations

import asyncio
import errno
import random
from abc import abstractmethod
from pathlib import Path
from typing import Any, ClassVar, Final

from jepsen_lite.clusters.cluster import Ability, Cluster
from jepsen_lite.clusters.disk import Counts
from jepsen_lite.faults.administration import BACK_WITHIN_S, has_rejoined, incarnation_of
from jepsen_lite.faults.fault import Fault, NoEffectError, names
from jepsen_lite.faults.targets import choose

STUCK_MS: Final = 600_000
LAST_S: Final = (0.05, 0.5)
POLL_S: Final = 0.05


class _OnDisks(Fault):
    """A fault that intercepts the target nodes' file system calls, using ``servers/disk.c``."""

    needs = frozenset({Ability.DISK, Ability.PROCESSES})
    targets: ClassVar[tuple[str, ...]] = ("one", "leader", "minority", "all")

    def __init__(self, cluster: Cluster, rng: random.Random, target: str | None = None) -> None:
        super().__init__(cluster, rng, target)
        self.affected: list[Any] = []
        self._before: list[Counts] = []

    async def start(self) -> list[str]:
        self.affected = list(await choose(self.target(), self.cluster, self.rng))
        self._before = [node.disk.counts() for node in self.affected]
        for node in self.affected:
            self.inject(node)
        return names(self.affected)

    @abstractmethod
    def inject(self, node: Any) -> None:
        """Inject the fault into one node's disk."""

    def nothing(self, what: str) -> str:
        """Handle a fault that had no effect: return an explanation if a target is down or paused,
        and otherwise raise NoEffectError with the message ``what``."""
        if all(node.process.is_running and not node.process.is_paused for node in self.affected):
            raise NoEffectError(what)
        return "the servers were down"

    def hits(self) -> Counts:
        """The system calls affected since the fault began, summed over the target nodes."""
        now = [node.disk.counts() for node in self.affected]
        grown = [
            [a - b for a, b in zip(after, before, strict=True)]
            for after, before in zip(now, self._before, strict=True)
        ]
        return Counts(*map(sum, zip(*grown, strict=True)))

    async def stop(self) -> None:
        for node in self.affected:
            node.disk.behave()


class SlowDisk(_OnDisks):
    name = "slow-disk"
    summary = "add 20 to 200 ms to each disk sync"

    def inject(self, node: Any) -> None:
        node.disk.behave(sync_delay_ms=self.rng.randint(20, 200))

    async def verify(self) -> str:
        hits = self.hits()
        if not hits.delayed:
            return self.nothing("no sync was attempted")
        return f"{hits.delayed} syncs were delayed"


class StuckDisk(_OnDisks):
    name = "stuck-disk"
    summary = "block disk syncs"

    def inject(self, node: Any) -> None:
        node.disk.behave(sync_delay_ms=STUCK_MS)

    async def verify(self) -> str:
        hits = self.hits()
        if not hits.delayed:
            return self.nothing("no sync was attempted")
        return f"{hits.delayed} syncs were blocked"


class FailingDisk(_OnDisks):
    name = "failing-disk"
    summary = "fail syncs or writes (EIO, ENOSPC); the server must exit without acknowledging"
    targets = ("one", "leader", "minority")

    def inject(self, node: Any) -> None:
        node.process.may_end()
        if self.rng.random() < 0.5:
            node.disk.behave(sync_error=errno.EIO)
        else:
            node.disk.behave(write_error=self.rng.choice((errno.EIO, errno.ENOSPC)))

    async def stop(self) -> None:
        await super().stop()
        for node in self.affected:
            await self.bring_back(node)

    async def verify(self) -> str:
        hits = self.hits()
        if not hits.failed:
            raise NoEffectError("no write was attempted")
        ends = ", ".join(
            f"{node.name} {'is running' if node.process.is_running else 'exited'}"
            for node in self.affected
        )
        return f"{hits.failed} calls failed; {ends}"


class FullDisk(_OnDisks):
    """Reports no free space, although writes to the disk still succeed."""

    name = "full-disk"
    summary = "report zero free disk space"

    def inject(self, node: Any) -> None:
        node.disk.behave(is_full=True)

    async def verify(self) -> str:
        hits = self.hits()
        if not hits.refused:
            return self.nothing("no server checked its free space")
        return f"zero free space was reported {hits.refused} times"


class PowerLoss(_OnDisks):
    name = "power-loss"
    summary = "kill servers, discard some unsynced writes and change the boot id"
    targets = ("one", "leader", "majority", "all")

    def __init__(self, cluster: Cluster, rng: random.Random, target: str | None = None) -> None:
        super().__init__(cluster, rng, target)
        self._lost: list[tuple[int, int]] = []

    async def start(self) -> list[str]:
        affected = await super().start()
        await asyncio.sleep(self.rng.uniform(*LAST_S))
        await asyncio.gather(*map(self.take_down, self.affected))
        self._lost = [node.disk.lose_power(self.rng) for node in self.affected]
        for node in self.affected:
            node.disk.behave()
        return affected

    def inject(self, node: Any) -> None:
        """Block syncs shortly before the kill. If the server acknowledges a write before syncing
        it, the power loss can then destroy that write and expose the bug."""
        node.disk.behave(sync_delay_ms=STUCK_MS)

    async def verify(self) -> str:
        back, known = (sum(each) for each in zip(*self._lost, strict=True))
        alive = [node.name for node in self.affected if node.process.is_running]
        if alive or not known:
            raise NoEffectError(f"still running: {alive}; unsynced pages: {known}")
        return f"rolled back {back} of {known} unsynced pages and changed the boot id"

    async def stop(self) -> None:
        for node in self.affected:
            await self.bring_back(node)


class Corruption(Fault):
    """Stops a minority of the voters (at least one), flips bits in their files and restarts them.
    They must not serve wrong data."""

    name = "corruption"
    summary = "flip bits in the files of a minority of servers, then wipe them"
    needs = frozenset({Ability.PROCESSES, Ability.FILES, Ability.MEMBERS})
    flips: ClassVar[int] = 64

    def __init__(self, cluster: Cluster, rng: random.Random, target: str | None = None) -> None:
        super().__init__(cluster, rng, target)
        self.affected: list[Any] = []
        self._flipped = 0

    async def start(self) -> list[str]:
        self.affected = list(await choose("minority", self.cluster, self.rng))
        self._flipped = 0
        for node in self.affected:
            await self.take_down(node)
            files = sorted(node.directory.rglob("data.mdb"))
            for _ in range(self.flips if files else 0):
                self._flipped += _flip(self.rng.choice(files), self.rng)
            await self.bring_back(node)
            node.process.may_end()
        return names(self.affected)

    async def verify(self) -> str:
        if not self._flipped:
            raise NoEffectError("no files to corrupt")
        did = ", ".join(
            f"{node.name} {'is running' if node.process.is_running else 'refused to start'}"
            for node in self.affected
        )
        return f"{self._flipped} bits were flipped; {did}"

    async def stop(self) -> None:
        lost = {node.id: await incarnation_of(self.cluster, node) for node in self.affected}
        for node in self.affected:
            await self.take_down(node)
            node.wipe()
            await self.bring_back(node)
        async with asyncio.timeout(BACK_WITHIN_S):
            for node in self.affected:
                while not await has_rejoined(self.cluster, node, lost[node.id]):
                    await asyncio.sleep(POLL_S)
        self.affected = []


def _flip(path: Path, rng: random.Random) -> int:
    size = path.stat().st_size
    with path.open("r+b") as file:
        offset = rng.randrange(size)
        file.seek(offset)
        (old,) = file.read(1)
        new = old ^ (1 << rng.randrange(8))
        file.seek(offset)
        file.write(bytes((new,)))
    return int(new != old)
