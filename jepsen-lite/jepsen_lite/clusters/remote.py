"""A cluster that somebody else runs: traffic and judgement, no faults of ours."""

from __future__ import annotations

import contextlib
from pathlib import Path
from typing import Any, Final

from coord.model.errors import CoordError
from coord_client import connect
from jepsen_lite.clusters import watching
from jepsen_lite.clusters.cluster import Cluster, ClusterError
from jepsen_lite.clusters.process import ServerProcess
from jepsen_lite.clusters.weather import Weather

CLEAN_WITHIN_S: Final = 30.0


class RemoteNode:
    """An address."""

    def __init__(self, number: int, address: str) -> None:
        self.name = f"n{number}"
        self.address = self.direct = address
        self.directory = Path()
        self.process = ServerProcess(Path())

    async def start(self) -> None:
        raise ClusterError(f"cannot start the remote server {self.address}")


class RemoteCluster(Cluster):
    """Nodes of coord at given addresses. They keep their data, so each run has a root of its own:
    what one left would be held against the next."""

    name = "remote"
    abilities = frozenset()
    clients = ("native", "kazoo")

    def __init__(self, hosts: str, run: str) -> None:
        """``run``: a name that no other run has."""
        self.weather = Weather()
        addresses = [address for address in hosts.split(",") if address]
        if not addresses:
            raise ClusterError("--cluster remote requires --hosts HOST:PORT,…")
        self.nodes = tuple(RemoteNode(at, each) for at, each in enumerate(addresses, 1))
        self._root = f"/jepsen-{run}"
        self._has_root = False

    @property
    def hosts(self) -> str:
        return super().hosts + self._root

    async def start(self) -> None:
        await self.wait_healthy(0)
        try:
            async with connect(super().hosts) as client:
                await client.create(self._root)
        except CoordError as error:
            raise ClusterError(f"not ready: {self._root} cannot be created: {error}") from error
        self._has_root = True

    async def stop(self) -> None:
        if self._has_root:
            with contextlib.suppress(CoordError):
                async with connect(super().hosts, request_timeout_s=CLEAN_WITHIN_S) as client:
                    await client.delete(self._root, recursive=True)

    async def leader(self) -> RemoteNode | None:
        said = await watching.all_status(node.direct for node in self.nodes)
        at = next((at for at, s in enumerate(said) if s and s["role"] == "leader"), None)
        return None if at is None else RemoteNode(at + 1, self.nodes[at].address)

    async def wait_healthy(self, within_s: float) -> None:
        del within_s
        said = await watching.all_status(node.direct for node in self.nodes)
        silent = [n.address for n, s in zip(self.nodes, said, strict=True) if not s]
        if silent:
            raise ClusterError(f"not responding: {', '.join(silent)}")

    async def versions(self) -> dict[str, Any]:
        said = await watching.all_status(node.direct for node in self.nodes)
        return {"coord": ", ".join(str(status["version"]) for status in said if status)}
