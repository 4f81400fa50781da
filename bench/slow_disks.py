"""Measure the latency of writes when every disk syncs slowly, on coord and ZooKeeper.

A run takes about five minutes. The method is described in docs/internals/benchmark.md.
"""

from __future__ import annotations

import argparse
import os
import sys
import tempfile
from collections import defaultdict
from itertools import product
from pathlib import Path
from typing import Final

from bench import machine, report, tools
from bench.coord_servers import Coord
from bench.peers import ZooKeeper
from bench.results import Summary
from bench.servers import Servers, ServersError
from tests.system.disk_errors import faults

SYNCS_MS: Final = (10, 50, 300)
LOAD: Final = ("-o", "set", "-k", "100", "-v", "100", "-c", "240", "-d", "1")
"""There are enough connections that one is always free for the next set."""
RATE: Final = 200
TRIAL_S: Final = 6
JVM_WARMUP_S: Final = 20


def trial(servers: Servers) -> float:
    """The median latency in ms of sets at a fixed rate. Raises ServersError if a set fails."""
    pace = ("-n", "-R", str(RATE), "-w", "2", "-t", str(TRIAL_S))
    figures = tools.load("zookeeper", servers.hosts, *LOAD, *pace)
    if figures["errors"] or figures["sessions_lost"]:
        raise ServersError(f"{servers.name} failed requests or ended sessions: {figures}")
    return float(figures["p50_us"]) / 1_000


def compare(columns: dict[str, Servers], disks: faults.Switch, rounds: int) -> str:
    """Run the trials, whose order is reversed in every other round, and return their table."""
    found = defaultdict(list)
    for number, sync_ms in product(range(rounds), SYNCS_MS):
        disks.on("slow", "/data/", sync_ms)
        for column in sorted(columns, reverse=number % 2 == 1):
            found[sync_ms, column].append(median_ms := trial(columns[column]))
            print(f"round {number + 1}, {sync_ms} ms, {column}: {median_ms:.1f}", file=sys.stderr)
    lines = [
        [
            f"syncs of {ms} ms",
            "ms ↓",
            *(report.cell(Summary.of(found[ms, it]), "ms") for it in columns),
        ]
        for ms in SYNCS_MS
    ]
    return report.markdown([["case", "unit", *columns], *lines])


def main() -> None:
    """Run the measurements and print their table."""
    parser = argparse.ArgumentParser(
        description=__doc__, formatter_class=argparse.ArgumentDefaultsHelpFormatter
    )
    parser.add_argument("--rounds", type=int, default=5, help="trials of each disk and system")
    parser.add_argument("--port", type=int, default=20_400, help="first of 60 consecutive ports")
    options = parser.parse_args()
    if options.rounds < 1:
        parser.error("--rounds must be positive")
    if missing := ZooKeeper.missing():
        raise SystemExit(f"this benchmark needs: {missing}")
    tools.build()
    with tempfile.TemporaryDirectory(prefix="bench-slow-disks-") as folder:
        disks = faults.Switch(faults.build(Path(folder)), Path(folder, "control"))
        os.environ.update(disks.environment)
        with (
            ZooKeeper(Path(folder, "zookeeper"), options.port) as zookeeper,
            Coord(Path(folder, "coord"), options.port + 30) as coord,
        ):
            for name in disks.environment:
                del os.environ[name]
            tools.load("zookeeper", coord.hosts, *LOAD, "-F")
            tools.load("zookeeper", zookeeper.hosts, *LOAD, "-t", str(JVM_WARMUP_S))
            print(compare({"ZooKeeper": zookeeper, "coord": coord}, disks, options.rounds))
    print(f"\n- Hardware: {report.hardware(machine.describe())}.")


if __name__ == "__main__":
    main()
