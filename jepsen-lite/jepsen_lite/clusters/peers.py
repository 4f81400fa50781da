"""The base of the local ZooKeeper and etcd clusters."""

from __future__ import annotations

import asyncio
import random
from abc import abstractmethod
from pathlib import Path
from typing import Final

from jepsen_lite.clusters import ports
from jepsen_lite.clusters.cluster import Ability, Cluster, ClusterError
from jepsen_lite.clusters.network_state import CLIENTS, NetworkState
from jepsen_lite.clusters.owners import owner_of
from jepsen_lite.clusters.process import ServerProcess
from jepsen_lite.clusters.proxy import Proxy

READY_WITHIN_S: Final = 60.0
POLL_S: Final = 0.2


class PeerNode:
    def __init__(self, number: int, work_dir: Path, client_port: int) -> None:
        self.id = number
        self.name = f"n{number}"
        self.directory = work_dir
        self.client = (ports.HOST, client_port)
        self.direct = f"{ports.HOST}:{client_port}"
        self.address = ""
        self.command: list[str] = []
        self.process = ServerProcess(work_dir / "server.log")

    async def start(self) -> None:
        self.process.start(self.command)


class PeerCluster(Cluster):
    abilities = frozenset({Ability.PROCESSES, Ability.PATHS, Ability.SLOWNESS})

    def __init__(self, work_dir: Path, count: int, *, seed: int, first_port: int) -> None:
        self.network = NetworkState()
        self._rng = random.Random(f"{seed}/weather")
        self.ports = ports.free_ports(first_port)
        self._proxies: list[tuple[Proxy, int]] = []
        self.servers = tuple(
            self.make_node(number, work_dir / f"n{number}") for number in range(1, count + 1)
        )
        self.nodes = self.servers
        for node in self.servers:
            node.address = f"{ports.HOST}:{self.proxy(CLIENTS, node.name, node.client)}"

    def make_node(self, number: int, work_dir: Path) -> PeerNode:
        return PeerNode(number, work_dir, next(self.ports))

    def proxy(self, source: str | None, destination: str, target: tuple[str, int]) -> int:
        """Create a proxy and return its port. If ``source`` is None, the proxy looks up which
        server made each connection."""
        dialler = source if source is not None else self._dialler
        proxy = Proxy(self.network, destination, target, dialler, framing=None, rng=self._rng)
        port = next(self.ports)
        self._proxies.append((proxy, port))
        return port

    def _dialler(self, address: tuple[str, int]) -> str | None:
        return owner_of(address, ((node.name, node.process.pid) for node in self.servers))

    async def start(self) -> None:
        for proxy, port in self._proxies:
            await proxy.start(ports.HOST, port)
        for node in self.servers:
            node.directory.mkdir(parents=True, exist_ok=True)
            self.configure(node)
            await node.start()
        await self.wait_healthy(READY_WITHIN_S)

    @abstractmethod
    def configure(self, node: PeerNode) -> None:
        """Set the server's command, and write its configuration files, if any."""

    async def stop(self) -> None:
        await asyncio.gather(*(node.process.kill() for node in self.servers))
        for proxy, _ in self._proxies:
            await proxy.close()
        self.ports.close()

    @abstractmethod
    async def role(self, node: PeerNode) -> str:
        """Return "leader" or "follower", or "" if the server is unreachable or has no leader."""

    async def roles(self) -> list[str]:
        return list(await asyncio.gather(*map(self.role, self.servers)))

    async def leader(self) -> PeerNode | None:
        roles = await self.roles()
        return self.servers[roles.index("leader")] if roles.count("leader") == 1 else None

    async def wait_healthy(self, within_s: float) -> None:
        roles: list[str] = []
        try:
            async with asyncio.timeout(within_s):
                while not roles or not all(roles) or roles.count("leader") != 1:
                    await asyncio.sleep(POLL_S)
                    roles = await self.roles()
        except TimeoutError:
            names = dict(zip((node.name for node in self.servers), roles, strict=False))
            raise ClusterError(f"not healthy within {within_s:g} s: {names}") from None
