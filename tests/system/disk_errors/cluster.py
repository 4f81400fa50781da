"""Three real nodes under steady writes, each on a disk of its own that can be made to fail."""

from __future__ import annotations

import os
from contextlib import suppress
from pathlib import Path

from tests.support.cluster.busy import BusyCluster
from tests.system.disk_errors.faults import Switch


class FaultyCluster(BusyCluster):
    """A busy cluster with a switch for each disk. ``is_direct``: the kernel writes the logs, not a
    thread."""

    def __init__(self, directory: Path, library: Path, *, is_direct: bool) -> None:
        super().__init__(directory, f"storage.direct_io={str(is_direct).lower()}")
        self._is_direct = is_direct
        self.switches = {
            n: Switch(library, directory / f"disk-{n}.fault") for n in self.nodes.nodes
        }

    async def start(self) -> None:
        """Found the cluster, see that the logs are written as was asked for, and begin to write."""
        await super().start()
        for node in self.nodes.nodes.values():
            assert node.process is not None
            assert _writes_directly(node.process.pid) is self._is_direct

    def environment_of(self, number: int) -> dict[str, str]:
        """With the disk that fails preloaded."""
        return self.switches[number].environment

    async def close(self) -> None:
        """Leave nothing behind; a disk that is stuck lets go first."""
        for switch in self.switches.values():
            switch.off()
        await super().close()

    async def back(self, number: int) -> None:
        """Start a node that has ended, on a disk that works, and wait until it serves."""
        self.switches[number].off()
        await super().back(number)


def _writes_directly(process: int) -> bool:
    """Where the kernel refuses, a node takes a thread without a word."""
    for file in Path(f"/proc/{process}/fd").iterdir():
        with suppress(FileNotFoundError):  # a connection that has ended meanwhile
            if file.readlink().match("log/redo") and _flags(process, file.name) & os.O_DIRECT:
                return True
    return False


def _flags(process: int, descriptor: str) -> int:
    """With which a file was opened."""
    told = Path(f"/proc/{process}/fdinfo/{descriptor}").read_text(encoding="ascii").split()
    return int(told[told.index("flags:") + 1], 8)
