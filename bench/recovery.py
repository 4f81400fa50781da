"""Measure the CPU time until a restarted server with a large tree has answered a write.

The cases are a clean restart, and a rebuild of the tree as after a power loss. The tree is rebuilt
once directly after its creation, and again after the quiet server has taken a snapshot.
"""

from __future__ import annotations

import argparse
import shutil
import signal
import statistics
import tempfile
from pathlib import Path
from typing import Final

from bench import probes, tools
from bench.coord_servers import Coord, serve_compiled
from bench.servers import ServersError, cpu_s, wait_until

PORT: Final = 23_500
ZNODES: Final = 1_000_000
LIMIT_S: Final = 600.0


def restart_cpu_s(server: Coord, *, rebuilds: bool) -> float:
    """Stop and start the server. A power loss would also make it discard its tree unread."""
    server.signal(0, signal.SIGTERM)
    server.reap(0)
    if rebuilds:
        for tree in server.directory_of(0).glob("data/tree-*"):
            shutil.rmtree(tree)
    server.spawn(0)
    wait_until(lambda: _answers_a_write(server), "the server answers a write", LIMIT_S)
    return cpu_s(server.pids)


def _answers_a_write(server: Coord) -> bool:
    try:
        return server.is_ready() and bool(tools.load("zookeeper", server.hosts, "-F", "-k", "1"))
    except ServersError:
        return False


def measure(server: Coord, rounds: int) -> None:
    """Fill the tree, and print the median and range of each case."""

    def case(title: str, *, rebuilds: bool) -> None:
        times = [restart_cpu_s(server, rebuilds=rebuilds) for _ in range(rounds)]
        print(f"{title}: {statistics.median(times):.1f} ({min(times):.1f}–{max(times):.1f}) CPU s")

    probes.memory(server, "zookeeper", ZNODES)
    case("clean restart", rebuilds=False)
    case("rebuild from the log", rebuilds=True)
    snapshots = server.directory_of(0) / "data/snapshots"
    wait_until(lambda: any(snapshots.glob("*.snapshot")), "a snapshot is taken", LIMIT_S)
    case("rebuild from the snapshot", rebuilds=True)


def main() -> None:
    """Run the measurement."""
    parser = argparse.ArgumentParser(description=__doc__)
    add = parser.add_argument
    add("--rounds", type=int, default=3, help="trials of each case (default: 3)")
    add("--compiled", action="store_true", help="measure the compiled build")
    add("--port", type=int, default=PORT, help="first of 30 consecutive ports")
    options = parser.parse_args()
    if options.rounds < 1:
        parser.error("--rounds must be positive")
    tools.build()
    if options.compiled:
        serve_compiled()
    try:
        with (
            tempfile.TemporaryDirectory(prefix="bench-recovery-") as folder,
            Coord(Path(folder), options.port, 1) as server,
        ):
            measure(server, options.rounds)
    except ServersError as error:
        raise SystemExit(str(error)) from None


if __name__ == "__main__":
    main()
