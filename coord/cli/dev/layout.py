"""Assign ports and directories to the servers of ``coord dev``."""

from __future__ import annotations

import json
import os
import socket
import sys
from dataclasses import dataclass
from pathlib import Path
from typing import Any, Final

from coord.file_lookup import exists
from coord.model.errors import ConfigError
from coord.store.datadir import modes
from coord_client._runtime.files import replace_file

HOST: Final = "127.0.0.1"
PEER_PORT_OFFSET: Final = 100
HTTP_PORT_OFFSET: Final = 200
TLS_PORT_OFFSET: Final = 300
PORTS_APART: Final = 100
"""The offset between the client, peer and HTTP port ranges. Server ids must stay below it."""
NODES_MAX: Final = 9
OBSERVERS_MAX: Final = 9
SERVERS_MAX: Final = NODES_MAX + OBSERVERS_MAX
MEMORY: Final = "dev.json"
CLIENT: Final = "client"
"""The name of the client certificate that --tls creates."""


@dataclass(frozen=True, slots=True)
class DevNode:
    id: int
    client_port: int
    directory: Path
    is_observer: bool = False

    @property
    def client(self) -> str:
        return f"{HOST}:{self.client_port}"

    @property
    def peer(self) -> str:
        return f"{HOST}:{self.client_port + PEER_PORT_OFFSET}"

    @property
    def http(self) -> str:
        return f"{HOST}:{self.client_port + HTTP_PORT_OFFSET}"

    @property
    def log_file(self) -> Path:
        return self.directory / "node.log"


@dataclass(frozen=True, slots=True)
class Layout:
    """A local cluster. Its servers have consecutive client ports, starting at ``port``."""

    directory: Path
    port: int
    nodes: tuple[DevNode, ...]
    settings: tuple[str, ...] = ()
    """KEY=VALUE settings for every server."""
    tls: bool = False

    @classmethod
    def of(
        cls,
        directory: Path,
        port: int,
        count: int,
        settings: tuple[str, ...] = (),
        observers: int = 0,
    ) -> Layout:
        assert 1 <= count <= count + observers <= SERVERS_MAX < PORTS_APART
        nodes = tuple(
            DevNode(k, port + k - 1, directory / f"node-{k}", is_observer=k > count)
            for k in range(1, count + observers + 1)
        )
        return cls(directory, port, nodes, settings)

    @property
    def voters(self) -> tuple[DevNode, ...]:
        """The initial members."""
        return tuple(node for node in self.nodes if not node.is_observer)

    @property
    def hosts(self) -> str:
        return ",".join(node.client for node in self.nodes)

    def certificates_of(self, holder: str) -> Path:
        return self.directory / "certs" / holder

    def tls_values_of(self, node: DevNode) -> dict[str, str]:
        """Return ``node``'s TLS settings. An unused path is "", which overrides the environment's
        COORD_TLS_* variable."""
        values = dict.fromkeys(("tls.dir", "tls.ca", "tls.cert", "tls.key"), "")
        if self.tls:
            values["tls.dir"] = str(self.certificates_of(f"server-{node.id}"))
        return values

    def prepare(self) -> None:
        """Create the directories. Raises ConfigError if dev.json describes a different cluster.

        The data records the members and their addresses, so the port and the number of voters
        cannot change between runs. Observers can be added.
        """
        wanted = {"port": self.port, "nodes": len(self.voters)}
        if observers := len(self.nodes) - len(self.voters):
            wanted["observers"] = observers
        memory = self.directory / MEMORY
        try:
            for node in self.nodes:
                node.directory.mkdir(modes.DATA_DIRECTORY, parents=True, exist_ok=True)
            known = _remembered(memory) if exists(memory) else None
            if known is not None:
                self._check_same_cluster(known, observers)
            if known != wanted:
                replace_file(memory, (json.dumps(wanted) + "\n").encode(), mode=0o666)
        except OSError as error:
            raise ConfigError(f"{self.directory}: {error.strerror or error}") from error

    def _check_same_cluster(self, known: dict[str, Any], observers: int) -> None:
        if (known.get("port"), known.get("nodes")) != (self.port, len(self.voters)):
            raise ConfigError(
                f"{self.directory} holds a cluster of {known.get('nodes')} servers on port"
                f" {known.get('port')}: use the same --nodes and --port, or another --dir"
            )
        if observers < _observers(known):
            raise ConfigError(
                f"{self.directory} holds a cluster with observers: pass --observers"
                f" {_observers(known)} or more, or use another --dir"
            )

    def check_ports(self) -> None:
        for node in self.nodes:
            for offset in (0, PEER_PORT_OFFSET, HTTP_PORT_OFFSET):
                number = node.client_port + offset
                if not is_free(number):
                    raise ConfigError(
                        f"port {number} is taken: is another cluster running? Use --port and --dir"
                        " to run a second one"
                    )

    def values_of(self, node: DevNode) -> dict[str, str]:
        """Return ``node``'s own settings, which ``--set`` cannot override."""
        members = (f"{it.id}={it.peer}/{it.client}/{it.http}" for it in self.voters)
        return {
            "node.id": str(node.id),
            "node.dir": str(node.directory),
            "node.client": node.client,
            "node.peer": node.peer,
            "node.http": node.http,
            "cluster.initial": ",".join(members),
            "cluster.observer": "true" if node.is_observer else "false",
        }

    def command_of(self, node: DevNode) -> list[str]:
        argv = [sys.executable, "-m", "coord", "serve"]
        argv += ["--id", str(node.id), "--data-dir", str(node.directory)]
        argv += ["--client", node.client, "--peer", node.peer]
        argv += ["--set", f"node.http={node.http}"]
        if node.is_observer:
            argv.append("--observer")
        for other in self.voters:
            argv += ["--member", f"{other.id}={other.peer},{other.client},{other.http}"]
        for key, value in self.tls_values_of(node).items():
            if value or "COORD_" + key.replace(".", "_").upper() in os.environ:
                argv += ["--set", f"{key}={value}"]
        # Clear local.socket. Otherwise all servers would share a path set in the environment.
        for setting in ("local.socket=", *self.settings):
            argv += ["--set", setting]
        return argv


def remembered_nodes(directory: Path) -> int | None:
    """Return the number of servers that ``directory`` records, if any."""
    memory = directory / MEMORY
    if not exists(memory):
        return None
    known = _remembered(memory)
    count = known.get("nodes")
    return count + _observers(known) if isinstance(count, int) else None


def _observers(known: dict[str, Any]) -> int:
    count = known.get("observers")
    return count if isinstance(count, int) else 0


def _remembered(memory: Path) -> dict[str, Any]:
    try:
        known = json.loads(memory.read_text(encoding="utf-8"))
    except ValueError as error:
        raise ConfigError(f"{memory} is damaged ({error}): delete that file") from error
    return known if isinstance(known, dict) else {}


def is_free(port: int) -> bool:
    with socket.socket(socket.AF_INET, socket.SOCK_STREAM) as probe:
        probe.setsockopt(socket.SOL_SOCKET, socket.SO_REUSEADDR, 1)
        try:
            probe.bind((HOST, port))
        except OSError:
            return False
    return True
