"""Measure what one server needs: memory and disk by tree size, CPU and disk writes by write rate.

The figures are bytes and CPU seconds of the servers' own processes, which depend less on the
machine's other work than throughput and latency do.
"""

from __future__ import annotations

import argparse
import statistics
import subprocess
import sys
import tempfile
from collections import defaultdict
from collections.abc import Iterator
from pathlib import Path
from typing import Final

from bench import machine, report, tools
from bench.coord_servers import Coord
from bench.servers import ServersError, anonymous_kib, cpu_s

PORT: Final = 23_500
MIB: Final = 2**20
TREES: Final = ((10_000, 100), (100_000, 100), (500_000, 100), (10_000, 10_000))
"""The number of znodes, and the bytes in each value."""
RATES: Final = (100, 1_000, 3_000)
KEYS: Final = 10_000
SECONDS: Final = 8

Figures = dict[str, float]


def tree_cost(server: Coord, znodes: int, value_bytes: int) -> Figures:
    """Fill an empty server, and measure its memory and its files."""
    _load(server, "-F", "-k", str(znodes), "-v", str(value_bytes), "-f", "1000", "-p", "/sizing")
    # The flush before a snapshot frees the write buffer, which belongs to this figure.
    heap_mib = anonymous_kib(server.pids) / 1024
    snapshot = [sys.executable, "-m", "coord", "snapshot", "--hosts", server.hosts]
    subprocess.run(snapshot, check=True, stdout=subprocess.DEVNULL)
    data = server.directory_of(0) / "data"
    return {
        "Heap, MiB": heap_mib,
        "Tree file, MiB": sum(_allocated_mib(data, "tree-*/data.mdb")),
        "Snapshot, MiB": max(_allocated_mib(data, "snapshots/*.snapshot")),
        "Data directory, MiB": sum(_allocated_mib(data, "**/*")),
    }


def write_cost(servers: Coord, rate: int) -> Figures:
    """Set existing znodes at a fixed rate, and measure the server that uses the most."""
    before = [(pid, cpu_s([pid]), _written_bytes(pid)) for pid in servers.pids]
    pace = ("-c", "12", "-d", "16", "-R", str(rate), "-t", str(SECONDS), "-w", "0")
    done = _load(servers, "-o", "set", "-n", "-k", str(KEYS), "-v", "100", *pace)
    if done["ops_s"] < 0.95 * rate:
        raise ServersError(f"reached only {done['ops_s']:,.0f} of {rate:,} sets a second")
    servers.flush()
    used_s = max(cpu_s([pid]) - start_s for pid, start_s, _ in before)
    written = max(_written_bytes(pid) - start for pid, _, start in before)
    return {
        "CPU seconds per second": used_s / done["seconds"],
        "Disk writes, MiB per second": written / MIB / done["seconds"],
    }


def _load(servers: Coord, *arguments: str) -> tools.Figures:
    figures = tools.load("zookeeper", servers.hosts, *arguments)
    if figures.get("errors"):
        raise ServersError(f"requests failed: {figures['errors']}")
    return figures


def _allocated_mib(folder: Path, pattern: str) -> list[float]:
    # LMDB's files can be sparse, so their length would overstate the space that they take.
    return [file.stat().st_blocks * 512 / MIB for file in folder.glob(pattern)]


def _written_bytes(pid: int) -> int:
    lines = Path(f"/proc/{pid}/io").read_text(encoding="ascii").splitlines()
    return int(dict(line.split(": ") for line in lines)["write_bytes"])


def one_round(port: int) -> Iterator[tuple[str, str, Figures]]:
    """Yield the table, the row and the figures of each case."""
    for znodes, size in TREES:
        with tempfile.TemporaryDirectory() as folder, Coord(Path(folder), port, 1) as server:
            yield "Znodes × value", f"{znodes:,} × {size:,} B", tree_cost(server, znodes, size)
    with tempfile.TemporaryDirectory() as folder, Coord(Path(folder), port) as servers:
        _load(servers, "-F", "-k", str(KEYS))
        servers.flush()
        for rate in RATES:
            yield "Sets per second", f"{rate:,}", write_cost(servers, rate)


def table(title: str, rows: dict[str, list[Figures]]) -> str:
    """A Markdown table with the median of each row's rounds, to two significant digits."""

    def cell(values: list[float]) -> str:
        return f"{float(f'{statistics.median(values):.2g}'):,g}"

    columns = list(next(iter(rows.values()))[0])
    body = [
        [row, *(cell([figures[column] for figures in rounds]) for column in columns)]
        for row, rounds in rows.items()
    ]
    return report.markdown([[title, *columns], *body])


def main() -> None:
    """Run the measurement."""
    parser = argparse.ArgumentParser(description=__doc__)
    parser.add_argument("--rounds", type=int, default=3, help="trials of each case (default: 3)")
    parser.add_argument("--port", type=int, default=PORT, help="first of 30 consecutive ports")
    options = parser.parse_args()
    if options.rounds < 1:
        parser.error("--rounds must be positive")
    tools.build()
    tables: dict[str, dict[str, list[Figures]]] = defaultdict(lambda: defaultdict(list))
    try:
        for number in range(1, options.rounds + 1):
            for title, row, figures in one_round(options.port):
                print(f"round {number} of {options.rounds}: {title}: {row}", file=sys.stderr)
                tables[title][row].append(figures)
    except (ServersError, subprocess.CalledProcessError) as error:
        raise SystemExit(str(error)) from None
    for title, rows in tables.items():
        print(table(title, rows), end="\n\n")
    print(f"Hardware: {report.hardware(machine.describe())}.")


if __name__ == "__main__":
    main()
