"""A real ZooKeeper and a coord node, each alone, started for comparison.

ZooKeeper is Debian's (3.8.0), standalone, with extended types on and its data unsynced: nothing
here is about durability. Both know the same super user, who cleans up.
"""

from __future__ import annotations

import contextlib
import os
import shutil
import subprocess
import time
from pathlib import Path
from types import TracebackType
from typing import Final, Protocol, Self

from coord_client import digest_id
from tests.integration.processes import (
    HOST,
    READY_WITHIN_S,
    ServedNode,
    free_port,
    initial_members,
    is_serving,
)

JAR: Final = Path("/usr/share/java/zookeeper.jar")
CLASSPATH: Final = os.environ.get("COORD_ZK_CLASSPATH") or str(JAR)
"""Debian has ZooKeeper 3.8.0. Any other version must be 3.9 or later."""
IS_38: Final = not os.environ.get("COORD_ZK_CLASSPATH")
SUPER_USER: Final = "super"
SUPER_PASSWORD: Final = "differential"
SUPER_DIGEST: Final = digest_id(SUPER_USER, SUPER_PASSWORD)
REQUEST_BYTES_MAX: Final = 0xFFFFF
NO_REAPING_MS: Final = 3_600_000
"""Long enough that no znode is reaped while a sequence runs."""

_LOGGING: Final = """\
log4j.rootLogger=WARN, C
log4j.appender.C=org.apache.log4j.ConsoleAppender
log4j.appender.C.layout=org.apache.log4j.PatternLayout
"""


def is_zookeeper_installed() -> bool:
    """Whether Debian's package and a Java to run it are there."""
    return (JAR.exists() or not IS_38) and shutil.which("java") is not None


class Server(Protocol):
    """A process with an address for clients; a context manager around its life."""

    name: str
    address: tuple[str, int]

    def __enter__(self) -> Self:
        """Start it and wait until it serves."""

    def __exit__(
        self,
        kind: type[BaseException] | None,
        error: BaseException | None,
        trace: TracebackType | None,
    ) -> None:
        """End it and forget its data."""


class ZooKeeper:
    """One standalone ZooKeeper."""

    def __init__(
        self,
        directory: Path,
        reap_interval_ms: int = NO_REAPING_MS,
        request_bytes_max: int = REQUEST_BYTES_MAX,
    ) -> None:
        self._request_bytes_max = request_bytes_max
        self.name = "zookeeper"
        self._reap_interval_ms = reap_interval_ms
        self.address = (HOST, free_port())
        self._directory = directory
        self._process: subprocess.Popen[bytes] | None = None

    def __enter__(self) -> Self:
        self._directory.mkdir(parents=True)
        (self._directory / "log4j.properties").write_text(_LOGGING, encoding="utf-8")
        (self._directory / "zoo.cfg").write_text(self._configuration(), encoding="utf-8")
        with (self._directory / "zookeeper.log").open("ab") as log:
            self._process = subprocess.Popen(
                self._command(), stdin=subprocess.DEVNULL, stdout=log, stderr=log
            )
        self._wait_until_serving(self._process)
        return self

    def __exit__(
        self,
        kind: type[BaseException] | None,
        error: BaseException | None,
        trace: TracebackType | None,
    ) -> None:
        if self._process is not None:
            self._process.kill()
            self._process.wait()
            self._process = None
        shutil.rmtree(self._directory, ignore_errors=True)

    def _configuration(self) -> str:
        return (
            f"tickTime=500\ndataDir={self._directory / 'data'}\n"
            f"clientPort={self.address[1]}\nclientPortAddress={HOST}\n"
            "maxClientCnxns=0\nmaxSessionTimeout=60000\nadmin.enableServer=false\n"
            "4lw.commands.whitelist=*\nextendedTypesEnabled=true\n"
        )

    def _command(self) -> list[str]:
        return [
            "java", "-Xms64m", "-Xmx256m", "-XX:+UseSerialGC", "-XX:TieredStopAtLevel=1",
            "-Dzookeeper.forceSync=no", "-Dzookeeper.snapCount=1000000",
            f"-Djute.maxbuffer={self._request_bytes_max}", "-Dzookeeper.extendedTypesEnabled=true",
            f"-Dznode.container.checkIntervalMs={self._reap_interval_ms}",
            f"-Dzookeeper.DigestAuthenticationProvider.superDigest={SUPER_DIGEST}",
            "-cp", f"{self._directory}:{CLASSPATH}",
            "org.apache.zookeeper.server.quorum.QuorumPeerMain",
            str(self._directory / "zoo.cfg"),
        ]  # fmt: skip

    def _wait_until_serving(self, process: subprocess.Popen[bytes]) -> None:
        deadline = time.monotonic() + READY_WITHIN_S
        while not is_serving(f"{HOST}:{self.address[1]}"):
            assert time.monotonic() < deadline, "ZooKeeper is not ready"
            with contextlib.suppress(subprocess.TimeoutExpired):
                raise AssertionError(f"ZooKeeper has ended with {process.wait(timeout=0.05)}")


class Coord:
    """One ``coord serve`` whose cluster is itself."""

    def __init__(
        self,
        directory: Path,
        reap_interval_ms: int = NO_REAPING_MS,
        request_bytes_max: int = REQUEST_BYTES_MAX,
        flags: tuple[str, ...] = (),
    ) -> None:
        self._flags = flags
        self._request_bytes_max = request_bytes_max
        self.name = "coord"
        self._reap_interval_ms = reap_interval_ms
        self._directory = directory
        self._node = ServedNode(1, directory / "node")
        self.address = self._node.address

    def __enter__(self) -> Self:
        self._directory.mkdir(parents=True)
        self._node.start(
            initial_members([self._node]),
            "--set",
            f"tree.reap_interval_ms={self._reap_interval_ms}",
            "--set",
            f"zookeeper.request_bytes_max={self._request_bytes_max}",
            *self._flags,
            environment={"COORD_ZOOKEEPER_SUPER_DIGEST": SUPER_DIGEST},
        )
        self._node.wait_ready()
        return self

    def __exit__(
        self,
        kind: type[BaseException] | None,
        error: BaseException | None,
        trace: TracebackType | None,
    ) -> None:
        self._node.kill()
        shutil.rmtree(self._directory, ignore_errors=True)
