"""Health, convergence and log queries that the coord clusters share."""

from __future__ import annotations

import asyncio
from collections.abc import AsyncIterator
from typing import Any, Final

from coord.model.errors import CoordError
from jepsen_lite.clusters import watching
from jepsen_lite.clusters.cluster import Cluster, ClusterError, Node
from jepsen_lite.clusters.log_follower import whole_log
from jepsen_lite.history import LogBatch

POLL_S: Final = 0.05
LAG_MAX: Final = 500
"""How many entries a healthy server may lag behind under load."""


class DivergedError(ClusterError):
    """Nodes that have applied the same entries hold different data."""


def _is_member(status: dict[str, Any]) -> bool:
    return any(member["id"] == status["node"] for member in status["members"])


class CoordCluster(Cluster):
    """A cluster of coord servers, whose ``nodes`` have the ids 1, 2, … in order."""

    clients = ("native", "kazoo")
    is_starting = False
    """Whether a local cluster is starting. If so, a server crash makes ``wait_healthy`` fail."""

    async def status(self) -> list[dict[str, Any] | None]:
        """Each node's status, or None on an error or timeout."""
        return await watching.all_status(node.direct for node in self.nodes)

    async def leader(self) -> Node | None:
        said = await watching.all_status(node.direct for node in self.voters)
        number = watching.agreed_leader(said, self.majority)
        return self.nodes[number - 1] if number else None

    async def wait_healthy(self, within_s: float) -> None:
        missing = "no status received"
        try:
            async with asyncio.timeout(within_s):
                while missing:
                    missing = self._missing(await self.status())
                    if self.is_starting and any(n.process.died_by_itself for n in self.nodes):
                        raise ClusterError(missing)
                    if missing:
                        await asyncio.sleep(POLL_S)
        except TimeoutError:
            raise ClusterError(f"not healthy within {within_s:g} s: {missing}") from None

    def _missing(self, said: list[dict[str, Any] | None]) -> str:
        """What keeps the cluster from being healthy; empty if nothing does."""
        for node, status in zip(self.nodes, said, strict=True):
            if status is None:
                code = node.process.exit_code
                how = f"exited with status {code}" if code is not None else "no response"
                return f"{node.name}: {how} (see {node.process.log_file})"
            if not status["leader"]:
                return f"{node.name} has no leader: {status['why_no_leader']}"
            if node in self.observers and not _is_member(status):
                return f"{node.name} has not joined as an observer"
        answers = [status for status in said if status is not None]
        if len({(status["term"], status["leader"]) for status in answers}) > 1:
            return "the servers report different leaders"
        applied = [int(status["applied"]) for status in answers]
        if max(applied) - min(applied) > LAG_MAX:
            return f"a server is {max(applied) - min(applied)} entries behind"
        return ""

    async def wait_converged(self, within_s: float) -> str:
        await self.wait_healthy(within_s)
        seen: list[tuple[int, str] | None] = []
        try:
            async with asyncio.timeout(within_s):
                while None in seen or len({each[0] for each in seen if each}) != 1:
                    await asyncio.sleep(POLL_S)
                    asked = (watching.digest_of(node.direct) for node in self.nodes)
                    seen = list(await asyncio.gather(*asked))
        except TimeoutError:
            raise ClusterError(f"the servers did not reach the same index: {seen}") from None
        index, digest = next(each for each in seen if each)
        if len({each[1] for each in seen if each}) != 1:
            raise DivergedError(f"the servers hold different data at index {index}: {seen}")
        return f"all servers have digest {digest} at index {index}"

    async def log(self) -> AsyncIterator[LogBatch]:
        for node in self.nodes:
            try:
                batches = await whole_log(node)
            except (CoordError, OSError) as error:
                raise ClusterError(f"cannot read the log of {node.name}: {error}") from error
            for batch in batches:
                yield batch
