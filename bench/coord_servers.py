"""coord clusters of either build: one `coord serve` per server, with default settings."""

from __future__ import annotations

import asyncio
import filecmp
import os
from importlib.machinery import EXTENSION_SUFFIXES
from pathlib import Path
from typing import ClassVar, Final

from bench.servers import Servers, ServersError
from coord.model.errors import CoordError
from deploy import compile as compiling
from tests.integration.processes import serve_command

ROOT: Final = Path(__file__).resolve().parents[1]


class Coord(Servers):
    """Nodes of coord; they speak both wires on the client port."""

    name = "coord"
    packages: ClassVar[tuple[Path, ...]] = (ROOT, ROOT / "client")
    """Where the nodes find coord: this checkout, or what was compiled of it."""

    def command(self, number: int) -> list[str]:
        """One node; members are the same for all of them."""
        initial = ",".join(
            f"{n + 1}={self.address(n, 1)}/{self.address(n)}" for n in range(self.count)
        )
        client, peer = self.address(number), self.address(number, 1)
        return serve_command(number + 1, self.home(number) / "data", client, peer, initial)

    def environment(self) -> dict[str, str]:
        """With our packages first on the path, as nodes run in a directory of their own."""
        ours = [*map(str, self.packages), os.environ.get("PYTHONPATH", "")]
        return {**os.environ, "PYTHONPATH": os.pathsep.join(ours)}

    def is_ready(self) -> bool:
        """One leads, all others follow."""
        return self.has_quorum_view()

    def flush(self) -> None:
        """Asking for the digest flushes the tree, as an idle server would within two seconds."""
        # The compiled build is trained with this class, where the client may not be installed.
        from coord_client import connect  # noqa: PLC0415

        async def ask(number: int) -> None:
            async with connect(self.address(number), session=False) as client:
                await client.admin.digest()

        try:
            for number in range(self.count):
                asyncio.run(ask(number))
        except CoordError as error:
            raise ServersError(f"cannot flush the tree: {error}") from error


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
