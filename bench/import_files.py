"""Measure the time and memory of ``coord import zookeeper-files``.

The source is a generated snapshot and transaction log. For comparison, ZooKeeper starts from the
same files. Memory is the peak resident size of the largest process, including mapped files.
"""

from __future__ import annotations

import argparse
import json
import multiprocessing
import os
import shutil
import socket
import statistics
import struct
import subprocess
import sys
import tempfile
import time
import zlib
from collections.abc import Iterator
from pathlib import Path
from typing import Final

from coord.migrate.snapshots import write_snapshot
from coord.migrate.staging import Znode, staged
from coord.model import requests
from coord.protocol.zookeeper.jute import INT, OPEN_ON_WIRE, packed_buffer
from tests.support.zookeeper.server import JAR, STANDALONE_MAIN, ZooKeeperServer

FANOUT: Final = 1_000
VALUE_BYTES: Final = 100
TIME_MS: Final = 1_700_000_000_000

Run = tuple[float, float]
"""Seconds and MiB."""


class _Quiet:
    def progress(self, stage: str, count: int) -> None:
        pass

    def note(self, text: str) -> None:
        print(text, file=sys.stderr)


def _path(number: int) -> bytes:
    parent, child = divmod(number, FANOUT)
    return b"/group-%06d" % parent + (b"/member-%04d" % child if child else b"")


def _znodes(count: int) -> Iterator[Znode]:
    for zxid in range(1, count + 1):
        value = os.urandom(VALUE_BYTES)
        yield Znode(_path(zxid - 1), value, OPEN_ON_WIRE, zxid, zxid, TIME_MS, TIME_MS, pzxid=zxid)


def generate(directory: Path, znodes: int, transactions: int) -> None:
    """Write a snapshot of ``znodes`` znodes, and a log that updates some of them."""
    directory.mkdir(parents=True)
    with staged(directory) as staging, (directory / f"snapshot.{znodes:x}").open("wb") as file:
        staging.put(_znodes(znodes))
        staging.add_system_znodes()
        write_snapshot(file, staging, _Quiet())
    with (directory / f"log.{znodes + 1:x}").open("wb") as file:
        file.write(struct.pack(">4siq", b"ZKLG", 2, 0))
        for number in range(transactions):
            body = struct.pack(">qiqqi", 1, number, znodes + 1 + number, TIME_MS, requests.SET)
            body += packed_buffer(_path(number * 7_919 % znodes))
            body += packed_buffer(os.urandom(VALUE_BYTES)) + INT.pack(1 + number // znodes)
            file.write(struct.pack(">qi", zlib.adler32(body), len(body)) + body + b"B")


def _reap(process: subprocess.Popen[bytes]) -> float:
    """Wait for the process, and return its peak memory."""
    _, status, usage = os.wait4(process.pid, 0)
    process.returncode = os.waitstatus_to_exitcode(status)
    return usage.ru_maxrss / 1_024


def run_coord(folder: Path, znodes: int) -> Run:
    """Import the files."""
    command = [
        sys.executable, "-m", "coord", "import", "zookeeper-files", str(folder / "source"),
        "--id", "1", "--dir", str(folder / "coord"), "--initial", "1=127.0.0.1:2281", "--json",
    ]  # fmt: skip
    began_s = time.monotonic()
    with subprocess.Popen(command, stdout=subprocess.PIPE) as process:
        assert process.stdout is not None
        printed, mib = process.stdout.read(), _reap(process)
    seconds = time.monotonic() - began_s
    if process.returncode or json.loads(printed)["znodes"] != znodes + 4:
        raise SystemExit(f"the import failed: {printed!r}")
    shutil.rmtree(folder / "coord")
    return seconds, mib


def run_zookeeper(folder: Path, port: int) -> Run:
    """Start ZooKeeper on a copy of the files, and wait until it serves."""
    data = shutil.copytree(folder / "source", folder / "zookeeper")
    server = ZooKeeperServer(data, f"127.0.0.1:{port}", ["-Xmx2g"], main=STANDALONE_MAIN)
    settings = {
        "dataDir": data,
        "clientPort": port,
        "clientPortAddress": "127.0.0.1",
        "admin.enableServer": "false",
    }
    server.configure(settings)
    command = server.command  # Run here, because its peak memory comes with its exit status.
    began_s = time.monotonic()
    with subprocess.Popen(command, stdout=subprocess.DEVNULL, stderr=subprocess.DEVNULL) as process:
        try:
            while not _is_serving(port):
                if process.poll() is not None:
                    raise SystemExit(f"ZooKeeper exited with {process.returncode}")
                time.sleep(0.05)
        finally:
            process.kill()
        run = time.monotonic() - began_s, _reap(process)
    shutil.rmtree(data)
    return run


def _is_serving(port: int) -> bool:
    try:
        with socket.create_connection(("127.0.0.1", port), 1) as connection:
            connection.sendall(b"srvr")
            return b"Mode:" in connection.recv(4_096, socket.MSG_WAITALL)
    except OSError:
        return False


def _spread(values: tuple[float, ...], digits: int) -> str:
    low, middle, high = min(values), statistics.median(values), max(values)
    return f"{middle:.{digits}f} ({low:.{digits}f} to {high:.{digits}f})"


def main() -> None:
    """Run the benchmark and print its table."""
    parser = argparse.ArgumentParser(
        description=__doc__, formatter_class=argparse.ArgumentDefaultsHelpFormatter
    )
    parser.add_argument("--znodes", type=int, default=1_000_000, help="size of the tree")
    parser.add_argument("--transactions", type=int, default=50_000, help="length of the log")
    parser.add_argument("--rounds", type=int, default=3, help="runs of each program")
    parser.add_argument("--port", type=int, default=20_200, help="ZooKeeper's client port")
    options = parser.parse_args()
    if min(options.znodes, options.transactions, options.rounds) < 1:
        parser.error("--znodes, --transactions and --rounds must be positive")
    runs: dict[str, list[Run]] = {}
    with tempfile.TemporaryDirectory(prefix="bench-import-") as name:
        folder = Path(name)
        # In another process, because a child's peak memory starts at its parent's.
        with multiprocessing.get_context("spawn").Pool(1) as pool:
            source = folder / "source" / "version-2"
            pool.apply(generate, (source, options.znodes, options.transactions))
        for _ in range(options.rounds):
            runs.setdefault("coord import", []).append(run_coord(folder, options.znodes))
            if JAR.exists():
                runs.setdefault("ZooKeeper start", []).append(run_zookeeper(folder, options.port))
    print(
        f"{options.znodes:,} znodes of {VALUE_BYTES} bytes and {options.transactions:,} logged"
        f" transactions; median (range) of {options.rounds} rounds\n\n"
        "| | Seconds | Peak MiB |\n|---|---|---|"
    )
    for program, measured in runs.items():
        seconds, mib = zip(*measured, strict=True)
        print(f"| {program} | {_spread(seconds, 1)} | {_spread(mib, 0)} |")


if __name__ == "__main__":
    main()
