"""coord clusters of either build: one `coord serve` per server, with default settings."""

from __future__ import annotations

import filecmp
import os
import sys
from importlib.machinery import EXTENSION_SUFFIXES
from pathlib import Path
from typing import ClassVar, Final

from bench.servers import Servers
from deploy import compile as compiling

ROOT: Final = Path(__file__).resolve().parents[1]


class Coord(Servers):
    """Nodes of coord; they speak both wires on the client port."""

    name = "coord"
    packages: ClassVar[tuple[Path, ...]] = (ROOT, ROOT / "client")
    """Where the nodes find coord: this checkout, or what was compiled of it."""

    def command(self, number: int) -> list[str]:
        """One node; members are the same for all of them."""
        argv = [sys.executable, "-m", "coord", "serve", "--id", str(number + 1)]
        argv += ["--dir", str(self.home(number) / "data")]
        argv += ["--client", self.address(number), "--peer", self.address(number, 1)]
        for other in range(self.count):
            argv += ["--member", f"{other + 1}={self.address(other, 1)},{self.address(other)}"]
        return argv

    def environment(self) -> dict[str, str]:
        """With our packages first on the path, as nodes run in a directory of their own."""
        ours = [*map(str, self.packages), os.environ.get("PYTHONPATH", "")]
        return {**os.environ, "PYTHONPATH": os.pathsep.join(ours)}

    def is_ready(self) -> bool:
        """One leads, all others follow."""
        return self.has_quorum_view()


class CompiledCoord(Coord):
    """Servers that run the output of `make compile`."""

    name = "coord-compiled"
    packages: ClassVar[tuple[Path, ...]] = (compiling.PRODUCT.folder,)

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


def serve_compiled() -> None:
    """Make ``Coord`` run the compiled build, compiling first if the sources changed."""
    compiling.make(compiling.PRODUCT)
    Coord.packages = CompiledCoord.packages
