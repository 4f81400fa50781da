"""What a run needs from a cluster, whatever system it consists of."""

from __future__ import annotations

from abc import ABC, abstractmethod
from collections.abc import Awaitable, Callable
from enum import Enum
from typing import TYPE_CHECKING, Any, NamedTuple, Protocol

if TYPE_CHECKING:
    from pathlib import Path

    from coord_client._network.tls import ReloadingContext
    from jepsen_lite.clients.store import Store
    from jepsen_lite.clusters.network_state import NetworkState
    from jepsen_lite.clusters.process import ServerProcess


OpenStore = Callable[[int], Awaitable["Store"]]
"""A function that opens a client for the worker with this number. Raises StoreError."""


class Ability(Enum):
    """Something that can be done to a cluster, and that a fault or workload may require."""

    PROCESSES = "starting, killing and pausing servers"
    PATHS = "network partitions"
    SLOWNESS = "latency and bandwidth limits"
    PACKETS = "packet loss"
    NETWORKS = "detaching a server from its networks"
    FRAMES = "dropping, duplicating and reordering peer messages"
    CLOCK = "clock changes"
    FREEZE = "clock freezes"
    DISK = "disk faults"
    FILES = "file corruption"
    MEMBERS = "membership changes"
    ADMIN = "leadership transfers and snapshots"


class Node(Protocol):
    """One server of a cluster."""

    name: str
    """The server's name in faults and reports, such as ``n1``."""
    address: str
    """The host:port that clients use, through a proxy if there is one."""
    direct: str
    """The host:port for status and admin requests. It bypasses jepsen-lite's proxies."""
    process: ServerProcess
    directory: Path

    async def start(self) -> None:
        """Start the server without waiting until it serves. A remote node raises ClusterError."""


class HttpAddress(NamedTuple):
    """The host:port of a server's HTTP API: ``address`` for clients, and ``direct`` without the
    proxy."""

    address: str
    direct: str


async def take_down(node: Node, owner: object) -> None:
    """``kill -9`` a node, and keep it down until ``owner`` brings it back."""
    node.process.kept_down_by.add(owner)
    await node.process.kill()


async def bring_back(node: Node, owner: object) -> None:
    """Undo ``owner``'s ``take_down``, and start the node unless another owner keeps it down."""
    process = node.process
    process.kept_down_by.discard(owner)
    if not process.kept_down_by and not process.is_running:
        await node.start()


class Cluster(ABC):
    """The servers under test and the network between them."""

    name: str
    abilities: frozenset[Ability]
    clients: tuple[str, ...]
    """The client libraries that work with this cluster, the default first."""
    nodes: tuple[Node, ...]
    observers: tuple[Node, ...] = ()
    """The servers that the run starts as non-voters. They come last in ``nodes``."""
    http: tuple[HttpAddress, ...] = ()
    """Where each server has its HTTP API. Empty if the servers have none."""
    network: NetworkState
    tls: ReloadingContext | None = None
    """The clients' TLS context, or None for plaintext."""

    @abstractmethod
    async def start(self) -> None:
        """Make the cluster ready for a run, starting any local servers. Raises ClusterError."""

    @abstractmethod
    async def stop(self) -> None:
        """Undo ``start``, even if it failed partway."""

    @abstractmethod
    async def leader(self) -> Node | None:
        """The current leader, or None if it cannot be determined."""

    @abstractmethod
    async def wait_healthy(self, within_s: float) -> None:
        """Wait until every node serves and there is one leader, or raise ClusterError. The
        ``remote`` cluster does not wait: it just checks that every node answers."""

    async def wait_converged(self, within_s: float) -> str:
        """Wait until all nodes hold the same data. Returns a message that says so, or an empty
        string if this cluster cannot compare the data. Raises ClusterError."""
        await self.wait_healthy(within_s)
        return ""

    open_store: OpenStore | None = None
    """Opens an additional client with the run's settings. The run sets it."""
    wait_for_log: Callable[[], Awaitable[None]] | None = None
    """Waits for the run's copy of the Raft log to catch up. None if the run makes no copy."""

    async def throttle(self) -> None:
        """Wait if needed, so that the harness can copy the Raft log before it is compacted."""
        if self.wait_for_log is not None:
            await self.wait_for_log()

    async def versions(self) -> dict[str, Any]:
        """The software versions, for the report."""
        return {}

    @property
    def hosts(self) -> str:
        return ",".join(node.address for node in self.nodes)

    def hosts_of(self, worker: int) -> str:
        """One client's connect string. Every third client uses only the observers, if any."""
        if self.observers and worker % 3 == 2:
            return ",".join(node.address for node in self.observers)
        return self.hosts

    @property
    def voters(self) -> tuple[Node, ...]:
        return tuple(node for node in self.nodes if node not in self.observers)

    def node(self, name: str) -> Node:
        return {node.name: node for node in self.nodes}[name]

    def lack_of(self, needs: frozenset[Ability]) -> str:
        missing = sorted(ability.value for ability in needs - self.abilities)
        return f"cluster {self.name} does not support {'; '.join(missing)}" if missing else ""

    @property
    def majority(self) -> int:
        return len(self.voters) // 2 + 1


class ClusterError(Exception):
    """A run could not set up or use its cluster, or found it in a bad state."""
