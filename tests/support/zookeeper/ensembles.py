"""Three server processes that a ZooKeeper client can be pointed at: coord's, or ZooKeeper's own.

Running a test on ZooKeeper shows that it expects only ZooKeeper's behaviour. Running it on coord
shows that coord behaves the same.
"""

from __future__ import annotations

import base64
import hashlib
import signal
from collections.abc import Mapping
from pathlib import Path
from types import MappingProxyType
from typing import Final, Protocol

from tests.support.cluster.processes import (
    HOST,
    Cluster,
    ServedNode,
    free_port,
)
from tests.support.zookeeper.server import JAR, LOG_WARNINGS, QUICK_START, ZooKeeperServer

SUPER_PASSWORD: Final = "test"
SESSION_MS: Final = 10_000
"""The timeout of sessions that must survive a test's faults."""
SHORT_SESSION_MS: Final = 2_000
"""The timeout of sessions that a test lets expire."""
SESSION_MS_MIN: Final = 1_000
NODES: Final = (1, 2, 3)


def digest_id(user: str, password: str) -> str:
    """The id under which ZooKeeper's ACLs keep a name and its password."""
    secret = hashlib.sha1(f"{user}:{password}".encode(), usedforsecurity=False).digest()
    return f"{user}:{base64.b64encode(secret).decode()}"


class Ensemble(Protocol):
    """Nodes 1, 2 and 3; any of them can be killed and started again at its address."""

    @property
    def addresses(self) -> dict[int, str]:
        """``host:port`` for clients, by node."""

    def start(self, *nodes: int) -> None:
        """Start the nodes and wait until they serve."""

    def kill(self, node: int) -> None:
        """Kill the node with SIGKILL."""

    def signal(self, node: int, number: signal.Signals) -> None:
        """Send the node a signal."""

    def is_running(self, node: int) -> bool:
        """Whether the node was started and has not been killed since."""


_SETTINGS: Final = {
    "COORD_SESSIONS_TIMEOUT_MS_MIN": f"{SESSION_MS_MIN}ms",
    "COORD_ZOOKEEPER_PUBLISH_ADDRESSES": "true",
    "COORD_ZOOKEEPER_READ_ONLY": "true",
    "COORD_ZOOKEEPER_SUPER_DIGEST": digest_id("super", SUPER_PASSWORD),
    "COORD_ZOOKEEPER_WORDS": "*",
}


class CoordEnsemble:
    """Three ``coord serve`` processes. ``more`` holds extra settings as environment variables."""

    def __init__(self, directory: Path, more: Mapping[str, str] = MappingProxyType({})) -> None:
        self._cluster = Cluster(directory, len(NODES))
        self._settings = {**_SETTINGS, **more}

    @property
    def addresses(self) -> dict[int, str]:
        return {node.id: node.client for node in self._cluster.nodes.values()}

    def start(self, *nodes: int) -> None:
        started: list[ServedNode] = [self._cluster[node] for node in nodes]
        for node in started:
            node.start(self._cluster.initial, environment=self._settings)
        for node in started:
            node.wait_ready()

    def kill(self, node: int) -> None:
        self._cluster[node].kill()

    def signal(self, node: int, number: signal.Signals) -> None:
        self._cluster[node].signal(number)

    def is_running(self, node: int) -> bool:
        return self._cluster[node].process is not None


_JVM_FLAGS: Final = (
    "-Xmx256m", *QUICK_START,
    "-Dznode.container.checkIntervalMs=500", "-Dzookeeper.forceSync=no",
    "-Dreadonlymode.enabled=true",
    f"-Dzookeeper.DigestAuthenticationProvider.superDigest={digest_id('super', SUPER_PASSWORD)}",
)  # fmt: skip
_LOG4J: Final = LOG_WARNINGS + "log4j.appender.C.layout.ConversionPattern=%d %-5p %c - %m%n\n"


class ZooKeeperEnsemble:
    """Three of Debian's ZooKeeper servers."""

    def __init__(self, directory: Path) -> None:
        self._servers: dict[int, ZooKeeperServer] = {}
        members = {}
        for node in NODES:
            root, address = directory / str(node), f"{HOST}:{free_port()}"
            self._servers[node] = ZooKeeperServer(root, address, _JVM_FLAGS, f"{root}:{JAR}")
            members[f"server.{node}"] = f"{HOST}:{free_port()}:{free_port()};{address}"
        for node, server in self._servers.items():
            settings = {
                "tickTime": 200,
                "initLimit": 50,
                "syncLimit": 25,
                "minSessionTimeout": SESSION_MS_MIN,
                "maxSessionTimeout": 60_000,
                "dataDir": server.directory / "data",
                "maxClientCnxns": 0,
                "admin.enableServer": "false",
                "4lw.commands.whitelist": "*",
                "extendedTypesEnabled": "true",
                "reconfigEnabled": "true",
            }
            server.configure(settings | members, node)
            (server.directory / "log4j.properties").write_text(_LOG4J, encoding="ascii")

    @property
    def addresses(self) -> dict[int, str]:
        return {node: server.address for node, server in self._servers.items()}

    def start(self, *nodes: int) -> None:
        for node in nodes:
            self._servers[node].start()
        for node in nodes:
            self._servers[node].wait_serving()

    def kill(self, node: int) -> None:
        self._servers[node].kill()

    def signal(self, node: int, number: signal.Signals) -> None:
        self._servers[node].process.send_signal(number)

    def is_running(self, node: int) -> bool:
        return self._servers[node].process is not None
