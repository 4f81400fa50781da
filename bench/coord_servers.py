"""coord clusters of either build: one `coord serve` per server, by default without settings."""

from __future__ import annotations

import filecmp
import os
import re
import time
from importlib.machinery import EXTENSION_SUFFIXES
from pathlib import Path
from typing import Final

from bench.servers import Servers, wait_until, word
from bench.tools import load
from deploy import compile as compiling
from tests.support.cluster.processes import serve_command

ROOT: Final = Path(__file__).resolve().parents[1]
IDLE_FLUSH_S: Final = 2.1
"""A server begins to flush its tree within this time after the last write."""
FLUSH_LIMIT_S: Final = 30.0


class Coord(Servers):
    """Nodes of coord; they speak both wires on the client port."""

    name = "coord"
    packages: tuple[Path, ...] = (ROOT, ROOT / "client")
    """Where the nodes find coord: this checkout, or what was compiled of it."""
    _flushed_zxid = ""

    def command(self, number: int) -> list[str]:
        """One node; members are the same for all of them."""
        initial = ",".join(
            f"{n + 1}={self.address(n, 1)}/{self.address(n)}" for n in range(self.count)
        )
        client, peer = self.address(number), self.address(number, 1)
        return serve_command(number + 1, self.directory_of(number) / "data", client, peer, initial)

    def environment(self) -> dict[str, str]:
        """With our packages first on the path, as nodes run in a directory of their own."""
        ours = [*map(str, self.packages), os.environ.get("PYTHONPATH", "")]
        trust = {"COORD_LOCAL_TRUST_LOOPBACK": "true"}  # The benchmarks take snapshots.
        return {**os.environ, **trust, "PYTHONPATH": os.pathsep.join(ours)}

    def is_ready(self) -> bool:
        """One leads, all others follow."""
        return self.has_quorum_view()

    def flush(self) -> None:
        """Wait for the flush that follows when writes stop. Raises ServersError without one.

        Only a snapshot forces a flush, and that would add work of its own.
        """
        if self._zxid() == self._flushed_zxid:
            return
        before = [self._flushed_ns(number) for number in range(self.count)]
        # With one more write, every server must flush, even one that has just done so.
        load("zookeeper", self.hosts, "-F", "-k", "1")
        time.sleep(IDLE_FLUSH_S)
        wait_until(
            lambda: all(self._flushed_ns(number) > old for number, old in enumerate(before)),
            "the idle servers have flushed their trees",
            FLUSH_LIMIT_S,
        )
        self._flushed_zxid = self._zxid()

    def _zxid(self) -> str:
        return str(re.findall(r"Zxid: (\w+)", word(self.address(0), "srvr")))

    def _flushed_ns(self, number: int) -> int:
        files = self.directory_of(number).glob("data/tree-*/data.mdb")
        return max(file.stat().st_mtime_ns for file in files)


class CompiledCoord(Coord):
    """Servers that run the output of `make compile`."""

    name = "coord-compiled"
    packages: tuple[Path, ...] = (compiling.PRODUCT.folder,)

    @staticmethod
    def missing() -> str:
        """The command that makes the build; empty if this interpreter can load it."""
        # Without matching extension modules, Python would silently run the sources beside them.
        modules = CompiledCoord.packages[0].rglob(f"*{EXTENSION_SUFFIXES[0]}")
        return "" if any(modules) else "make compile"

    @classmethod
    def is_stale(cls) -> bool:
        """Whether the server's sources have changed since the build was made."""
        sources = [str(path.relative_to(ROOT)) for path in (ROOT / "coord").rglob("*.py")]
        _, changed, absent = filecmp.cmpfiles(ROOT, cls.packages[0], sources, shallow=False)
        return bool(changed or absent)


class LinearizableCoord(Coord):
    """Servers on which every read of a ZooKeeper client is linearizable."""

    def command(self, number: int) -> list[str]:
        """With the setting as a flag, which a release that lacks it refuses."""
        return [*super().command(number), "--set", "zookeeper.linearizable_reads=true"]


class LinearizableCompiledCoord(LinearizableCoord, CompiledCoord):
    """The same for the compiled build."""


LINEARIZABLE: Final[dict[str, type[Servers]]] = {
    "coord": LinearizableCoord,
    "coord-compiled": LinearizableCompiledCoord,
}


def serve_compiled() -> None:
    """Make ``Coord`` run the compiled build, compiling first if the sources changed."""
    compiling.make(compiling.PRODUCT)
    Coord.packages = CompiledCoord.packages
