"""Run a local ZooKeeper or etcd cluster from Debian's packages until interrupted.

    python -m bench.peers zookeeper           print the addresses and process ids
    python -m bench.peers etcd --port 30000

apt-get install zookeeper default-jre-headless etcd-server
"""

from __future__ import annotations

import argparse
import contextlib
import json
import shutil
import signal
import tempfile
import urllib.error
import urllib.request
from pathlib import Path
from typing import Any, Final

from bench.servers import READY_S, Servers
from tests.support.zookeeper.server import JAR, ZooKeeperServer

PORT: Final = 23_100
HTTP_S: Final = 2.0
_DIRECT: Final = urllib.request.build_opener(urllib.request.ProxyHandler({}))


class ZooKeeper(Servers):
    """Servers of ZooKeeper with the heap that its documentation's examples have, 1 GB."""

    name = "zookeeper"

    @staticmethod
    def missing() -> str:
        """How to install what is missing on this machine; empty if nothing is."""
        found = JAR.exists() and shutil.which("java")
        return "" if found else "apt-get install zookeeper default-jre-headless"

    def prepare(self, number: int) -> None:
        """Write its configuration."""
        settings = {
            "tickTime": 2000,
            "initLimit": 10,
            "syncLimit": 5,
            "dataDir": self.directory_of(number) / "data",
            "clientPort": self.port + number,
            "clientPortAddress": self.host(number),
            "maxClientCnxns": 0,
            "admin.enableServer": "false",
            "4lw.commands.whitelist": "*",
        }
        for other in range(self.count):
            quorum, election = (self.port + 10 * purpose + other for purpose in (1, 2))
            settings[f"server.{other + 1}"] = f"{self.host(other)}:{quorum}:{election}"
        self._server(number).configure(settings, number + 1)

    def command(self, number: int) -> list[str]:
        """One server."""
        return self._server(number).command

    def _server(self, number: int) -> ZooKeeperServer:
        heap = ["-Xms512m", "-Xmx1g"]
        return ZooKeeperServer(self.directory_of(number), self.address(number), heap)

    def is_ready(self) -> bool:
        """One leads, all others follow."""
        return self.has_quorum_view()


class Etcd(Servers):
    """Servers of etcd."""

    name = "etcd"

    @staticmethod
    def missing() -> str:
        """How to install what is missing on this machine; empty if nothing is."""
        return "" if shutil.which("etcd") else "apt-get install etcd-server"

    def command(self, number: int) -> list[str]:
        """One member, with room for the growing history that etcd keeps of every key."""
        client, peer = f"http://{self.address(number)}", f"http://{self.address(number, 1)}"
        members = [f"n{n}=http://{self.address(n, 1)}" for n in range(self.count)]
        flags = {
            "name": f"n{number}",
            "data-dir": self.directory_of(number) / "data",
            "listen-client-urls": client,
            "advertise-client-urls": client,
            "listen-peer-urls": peer,
            "initial-advertise-peer-urls": peer,
            "initial-cluster": ",".join(members),
            "initial-cluster-state": "new",
            "log-level": "error",
            "quota-backend-bytes": 4_000_000_000,
        }
        return ["etcd", *(f"--{name}={value}" for name, value in flags.items())]

    def is_ready(self) -> bool:
        """Every member says that it can commit."""
        return all(self.is_serving(number) for number in range(self.count))

    def call(self, number: int, method: str, **arguments: object) -> Any:
        """Call one member through its JSON gateway. Raises OSError."""
        url, body = f"http://{self.address(number)}/v3/{method}", json.dumps(arguments).encode()
        with _DIRECT.open(url, body, READY_S) as answer:
            return json.load(answer)

    def leader(self) -> int | None:
        """The number of the member that says it leads."""
        states = [self.call(number, "maintenance/status") for number in range(self.count)]
        leads = [state.get("leader") == state["header"]["member_id"] for state in states]
        return leads.index(True) if leads.count(True) == 1 else None

    def is_serving(self, number: int) -> bool:
        """Whether one member says that it can commit."""
        with contextlib.suppress(urllib.error.URLError, OSError, ValueError):
            url = f"http://{self.address(number)}/health"
            with _DIRECT.open(url, timeout=HTTP_S) as answer:
                return str(json.load(answer).get("health")) == "true"
        return False


def main() -> None:
    """Run one of them until a signal comes."""
    parser = argparse.ArgumentParser(
        description=__doc__, formatter_class=argparse.RawDescriptionHelpFormatter
    )
    parser.add_argument("system", choices=["zookeeper", "etcd"])
    parser.add_argument("--port", type=int, default=PORT, help="first of 30 consecutive ports")
    parser.add_argument("--count", type=int, default=3)
    options = parser.parse_args()
    kind = ZooKeeper if options.system == "zookeeper" else Etcd
    if kind.missing():
        raise SystemExit(f"{options.system} is missing: {kind.missing()}")
    for ending in (signal.SIGINT, signal.SIGTERM):
        signal.signal(ending, signal.default_int_handler)
    with (
        contextlib.suppress(KeyboardInterrupt),
        tempfile.TemporaryDirectory(prefix="bench-peers-") as folder,
        kind(Path(folder), options.port, options.count) as servers,
    ):
        print(json.dumps({"hosts": servers.hosts, "pids": servers.pids}), flush=True)
        signal.pause()


if __name__ == "__main__":
    main()
