"""A local coord cluster with a process for each node, and proxies that inject network faults."""

from __future__ import annotations

import asyncio
import json
import os
import random
import shutil
import sys
import tempfile
from collections.abc import Mapping
from pathlib import Path
from typing import Any, Final

import coord
from jepsen_lite.clusters import disk, ports
from jepsen_lite.clusters.cluster import Ability, ClusterError, HttpAddress
from jepsen_lite.clusters.coord import CoordCluster
from jepsen_lite.clusters.network_state import CLIENTS, NetworkState
from jepsen_lite.clusters.process import ServerProcess
from jepsen_lite.clusters.proxy import Proxy

READY_WITHIN_S: Final = 60.0
SETTINGS: Final[Mapping[str, str]] = {
    # Small limits make snapshots, their transfer and log compaction common in a one-minute run.
    "storage.snapshot_log_bytes": "256KiB",
    "storage.log_entries_kept": "2000",
    "storage.map_bytes": "1GiB",
    "storage.quota_bytes": "256MiB",
    "sessions.timeout_ms_min": "1s",
    "tree.reap_interval_ms": "1s",
    "log.format": "json",
}


def is_message_batch(body: bytes) -> bool:
    """Whether a peer frame holds messages (a msgpack array). A proxy may drop, duplicate or reorder
    such frames, but must leave control frames (msgpack maps) alone."""
    return bool(body) and (body[0] & 0xF0 == 0x90 or body[0] in {0xDC, 0xDD})


class LocalNode:
    def __init__(
        self, number: int, work_dir: Path, peer: tuple[str, int], client: tuple[str, int]
    ) -> None:
        """``peer`` and ``client`` are the server's own addresses, to which any proxies forward."""
        self.id = number
        self.name = f"n{number}"
        self.work_dir = work_dir
        self.directory = work_dir / "data"
        self.peer = peer
        self.client = client
        self.direct = self.listens = "{}:{}".format(*client)
        self.address = ""
        self.clock_socket = Path()
        self.settings: dict[str, str] = {}
        self.environment: dict[str, str] = {}
        self.descriptors: tuple[int, ...] = ()
        self.command: list[str] = []
        self.disk: disk.Disk | None = None
        self.process = ServerProcess(work_dir / "server.log")

    async def start(self) -> None:
        arguments = [f"{key}={value}" for key, value in self.settings.items()]
        self.process.start([*self.command, *arguments], self.environment, self.descriptors)

    async def clock(self, **change: float) -> dict[str, float]:
        """Change the node's clock and return its readings. Raises OSError, ValueError or
        ClusterError."""
        reader, writer = await asyncio.open_unix_connection(str(self.clock_socket))
        try:
            writer.write(json.dumps(change).encode())
            async with asyncio.timeout(2.0):
                shown: dict[str, Any] = json.loads(await reader.readline())
        finally:
            writer.close()
        if "error" in shown:
            raise ClusterError(f"{self.name}: {shown['error']}")
        return shown

    def wipe(self) -> None:
        assert not self.process.is_running
        shutil.rmtree(self.directory, ignore_errors=True)


class LocalCluster(CoordCluster):
    """Runs ``count`` voters and ``observers`` non-voting servers under ``work_dir``.

    ``planted`` names a bug from ``tests.system.mutants``. ``with_disks`` preloads the disk fault
    shim, which slows the nodes a little even without a fault. ``with_http`` turns on the HTTP API.
    """

    name = "local"
    can = frozenset(
        {
            Ability.PROCESSES,
            Ability.PATHS,
            Ability.SLOWNESS,
            Ability.FRAMES,
            Ability.CLOCK,
            Ability.FREEZE,
            Ability.FILES,
            Ability.MEMBERS,
            Ability.ADMIN,
        }
    )

    def __init__(
        self,
        work_dir: Path,
        count: int,
        *,
        observers: int = 0,
        seed: int = 0,
        settings: Mapping[str, str] | None = None,
        planted: str | None = None,
        with_disks: bool = False,
        with_http: bool = False,
        first_port: int = ports.FIRST,
    ) -> None:
        self.network = NetworkState()
        self._rng = random.Random(f"{seed}/weather")
        self._ports = ports.free_ports(first_port)
        self._proxies: list[tuple[Proxy, int]] = []
        self.work_dir = work_dir
        self._with_disks = with_disks
        self.abilities = self.can | ({Ability.DISK} if with_disks else set())
        self._planted = planted
        self._settings = {**SETTINGS, **(settings or {})}
        self._life: tuple[int, int] | None = None
        """A pipe that closes when the harness exits, even by SIGKILL, so that the nodes exit
        too."""
        self._sockets: tempfile.TemporaryDirectory[str] | None = None
        self.local_nodes = tuple(map(self.make_node, range(1, count + observers + 1)))
        self.nodes, self.observers = self.local_nodes, self.local_nodes[count:]
        for node in self.local_nodes:
            self.configure(node)
        if with_http:
            self.http = tuple(map(self._serve_http, self.local_nodes))

    def lack_of(self, needs: frozenset[Ability]) -> str:
        if Ability.DISK in needs and not disk.can_build():
            return "disk faults need Linux and gcc: apt-get install gcc"
        return super().lack_of(needs)

    def make_node(self, number: int) -> LocalNode:
        peer, client = ((ports.HOST, next(self._ports)) for _ in range(2))
        return LocalNode(number, self.work_dir / f"n{number}", peer, client)

    def connect(self, node: LocalNode) -> Mapping[int, str]:
        """Set ``node.address``, and return, by peer id, any proxy addresses that the node dials."""
        node.address = f"{ports.HOST}:{self._proxy(CLIENTS, node.name, node.client)}"
        return {
            other.id: f"{ports.HOST}:{self._proxy(node.name, other.name, other.peer)}"
            for other in self.local_nodes
            if other is not node
        }

    def configure(self, node: LocalNode) -> None:
        members = ",".join(
            "{}={}:{}/{}:{}".format(each.id, *each.peer, *each.client)
            for each in self.local_nodes
            if each not in self.observers
        )
        dial = self.connect(node)
        node.settings = {
            "node.id": str(node.id),
            "node.dir": str(node.directory),
            "node.client": node.listens,
            "node.peer": "{}:{}".format(*node.peer),
            "cluster.initial": members,
            "cluster.observer": "true" if node in self.observers else "false",
            "peers.dial": ",".join(f"{number}={address}" for number, address in dial.items()),
            **self._settings,
        }
        planted = ["tests.system.mutants", self._planted, "-m"] if self._planted else []
        node.command = [sys.executable, "-m", *planted, "jepsen_lite.servers"]

    def _serve_http(self, node: LocalNode) -> HttpAddress:
        port = next(self._ports)
        direct = node.settings.setdefault("node.http", f"{ports.HOST}:{port}")
        proxy_port = self._proxy(CLIENTS, node.name, (ports.HOST, port))
        return HttpAddress(f"{ports.HOST}:{proxy_port}", direct)

    def _proxy(self, source: str, destination: str, target: tuple[str, int]) -> int:
        framing = None if source == CLIENTS else is_message_batch
        proxy = Proxy(self.network, destination, target, source, framing=framing, rng=self._rng)
        port = next(self._ports)
        self._proxies.append((proxy, port))
        return port

    async def start(self) -> None:
        for proxy, port in self._proxies:
            await proxy.start(ports.HOST, port)
        if self._with_disks:
            library = disk.build(self.work_dir)
            for node in self.local_nodes:
                node.disk = disk.Disk(library, node.directory, node.work_dir)
                node.environment |= node.disk.environment
        self._life = os.pipe()
        # A path in the run's directory may be too long for a Unix socket.
        self._sockets = tempfile.TemporaryDirectory(prefix="jepsen-lite-")
        for node in self.local_nodes:
            node.clock_socket = Path(self._sockets.name) / node.name
            node.environment["JEPSEN_LITE_CLOCK"] = str(node.clock_socket)
            node.environment["COORD_PARENT_FD"] = str(self._life[0])
            node.descriptors = self._life[:1]
            node.work_dir.mkdir(parents=True, exist_ok=True)
            await node.start()
        self.is_starting = True
        await self.wait_healthy(READY_WITHIN_S)
        self.is_starting = False

    async def stop(self) -> None:
        await asyncio.gather(*(node.process.kill() for node in self.local_nodes))
        for node in self.local_nodes:
            if node.disk is not None:
                node.disk.close()
            # This large file only reserves disk space.
            (node.directory / "reserve").unlink(missing_ok=True)
        if self._sockets is not None:
            self._sockets.cleanup()
        for end in self._life or ():
            os.close(end)
        self._life = None
        for proxy, _ in self._proxies:
            await proxy.close()
        self._ports.close()

    async def versions(self) -> dict[str, Any]:
        return {"coord": coord.__version__, "python": sys.version.split()[0]}
