"""Work for nodes whose compiler wants to know which branches they take (deploy.compile).

    python -m bench.training FOLDER     nodes run the packages of FOLDER

The compiler's counters are written when a node ends by itself, so these are asked to end.
"""

from __future__ import annotations

import argparse
import signal
import tempfile
from pathlib import Path
from typing import Final

from bench import tools
from bench.coord_servers import Coord
from tests.support.cluster.processes import free_port

LOADS: Final = (
    ("zookeeper", "create", 64, 1),
    ("zookeeper", "set", 16, 16),
    ("zookeeper", "mixed", 64, 1),
    ("zookeeper", "set", 1, 1),
    ("zookeeper", "multi", 16, 1),
    ("zookeeper", "children", 16, 1),
    ("native", "set", 16, 16),
    ("native", "mixed", 64, 1),
)
"""Wire, work, connections, requests in flight on each."""
SECONDS: Final = 1.5


def train(nodes: Coord) -> None:
    """What a cluster does all day, then a clean end. Raises ServersError."""
    for wire, work, connections, depth in LOADS:
        load = ["-o", work, "-c", str(connections), "-d", str(depth), "-k", "1000"]
        tools.load(wire, nodes.hosts, *load, "-t", str(SECONDS), "-w", "0")
    for number in range(nodes.count):
        nodes.signal(number, signal.SIGTERM)
    for number in range(nodes.count):
        nodes.reap(number)


def main() -> None:
    """Parse the command line and train."""
    parser = argparse.ArgumentParser(prog="python -m bench.training", description=__doc__)
    parser.add_argument("folder", type=Path, help="packages that were compiled to count")
    Coord.packages = (parser.parse_args().folder.resolve(),)
    tools.build()
    port = free_port((0, 1, 2, 10, 11, 12))
    with (
        tempfile.TemporaryDirectory(prefix="bench-") as directory,
        Coord(Path(directory), port) as nodes,
    ):
        train(nodes)


if __name__ == "__main__":
    main()
