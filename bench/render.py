"""Measure the time from a membership change to the rendered file, with coalescing off.

`coord render` runs as its own process against three servers and writes the shipped HAProxy
template. One instance joins and leaves in turn. Each sample starts before the change is sent to
the cluster and ends when the new file is in place.
"""

from __future__ import annotations

import argparse
import asyncio
import contextlib
import statistics
import subprocess
import sys
import tempfile
import time
from pathlib import Path
from typing import Final

from bench.coord_servers import Coord
from coord_client import Client, Service, connect

POLL_S: Final = 0.001
PAUSE_S: Final = 0.2
WAIT_S_MAX: Final = 60.0


async def _wait_servers(file: Path, count: int) -> None:
    """Wait until the file lists ``count`` servers. It is read only after it has been replaced."""
    seen = None
    async with asyncio.timeout(WAIT_S_MAX):
        while True:
            with contextlib.suppress(FileNotFoundError):
                found = file.stat()  # noqa: ASYNC240 - a thread would add to the measurement
                if seen != (seen := (found.st_ino, found.st_mtime_ns)):
                    text = file.read_bytes()  # noqa: ASYNC240
                    if text.count(b"\n    server ") == count:
                        return
            await asyncio.sleep(POLL_S)


def _instance(client: Client, service: str, number: int) -> Service:
    return Service(client, service, address="127.0.0.1", port=1 + number)


async def measure(coord: Coord, file: Path, size: int, rounds: int) -> dict[str, list[float]]:
    """The milliseconds of each join and each leave, beside ``size`` - 1 other instances."""
    service = f"web{size}"
    samples: dict[str, list[float]] = {"joins": [], "leaves": []}
    async with connect(coord.hosts, session_timeout_s=40) as client:
        for number in range(1, size):
            await _instance(client, service, number).start()
        renderer = await asyncio.create_subprocess_exec(
            *(sys.executable, "-m", "coord", "render", "haproxy", str(file), "--coalesce=0"),
            *(f"--var=service={service}", f"--hosts={coord.hosts}"),
            env=coord.environment(),
            stderr=subprocess.DEVNULL,
        )
        try:
            await _wait_servers(file, size - 1)
            instance = _instance(client, service, 0)
            for name, count in [("joins", size), ("leaves", size - 1)] * rounds:
                await asyncio.sleep(PAUSE_S)
                start = time.perf_counter()
                await (instance.start() if name == "joins" else instance.close())
                await _wait_servers(file, count)
                samples[name].append(1_000 * (time.perf_counter() - start))
        finally:
            renderer.terminate()
            await renderer.wait()
    return samples


def main() -> None:
    """Run the measurements and print their table."""
    parser = argparse.ArgumentParser(
        description=__doc__, formatter_class=argparse.ArgumentDefaultsHelpFormatter
    )
    parser.add_argument("--sizes", type=int, nargs="+", default=[10, 1_000], help="instances")
    parser.add_argument("--rounds", type=int, default=25, help="joins and leaves for each size")
    parser.add_argument("--port", type=int, default=20_100, help="first of 30 consecutive ports")
    options = parser.parse_args()
    if min(options.sizes) < 2 or options.rounds < 1:
        parser.error("--sizes must be at least 2, and --rounds positive")
    print(f"Membership change to rendered file, ms: median (range) of {options.rounds} rounds\n")
    print("| instances | an instance joins | an instance leaves |\n|--:|--:|--:|")
    with (
        tempfile.TemporaryDirectory(prefix="bench-render-") as folder,
        Coord(Path(folder), options.port) as coord,
    ):
        for size in options.sizes:
            samples = asyncio.run(measure(coord, Path(folder, f"{size}.cfg"), size, options.rounds))
            cells = (
                f"{statistics.median(each):.0f} ({min(each):.0f}–{max(each):.0f})"
                for each in samples.values()
            )
            print(f"| {size:,} | {' | '.join(cells)} |", flush=True)


if __name__ == "__main__":
    main()
