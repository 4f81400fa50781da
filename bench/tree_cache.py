"""Compare the load time and memory of TreeCache with kazoo's TreeCache on ZooKeeper.

Both clusters have three servers and hold the same tree. The blocking clients take turns, each load
in a new process. Memory is the growth of that process's anonymous resident memory over the load.
"""

from __future__ import annotations

import argparse
import contextlib
import gc
import multiprocessing
import os
import statistics
import sys
import tempfile
import threading
import time
from collections.abc import Callable, Iterator, Sequence
from pathlib import Path
from typing import Any, Final, NamedTuple

from kazoo.client import KazooClient
from kazoo.recipe.cache import TreeCache, TreeEvent

from bench.coord_servers import Coord
from bench.peers import ZooKeeper
from bench.servers import ServersError, anonymous_kib
from coord_client import sync

ROOT: Final = "/tree"
VALUE_BYTES: Final = 100
CREATES_PER_TRANSACTION: Final = 1_000
SESSION_S: Final = 40.0
LOAD_S_MAX: Final = 300.0


class Shape(NamedTuple):
    """A tree of ``znodes`` znodes, filled level by level with ``fanout`` children each."""

    znodes: int
    fanout: int

    def entries(self) -> Iterator[tuple[str, bytes]]:
        """Paths and values, parents first."""
        paths = [ROOT]
        for number in range(self.znodes - 1):
            paths.append(f"{paths[number // self.fanout]}/n{number:06d}")
        return ((path, b"%0*d" % (VALUE_BYTES, number)) for number, path in enumerate(paths))


class Load(NamedTuple):
    """One measurement."""

    seconds: float
    mib: float


@contextlib.contextmanager
def _kazoo(hosts: str) -> Iterator[Any]:
    client = KazooClient(hosts, timeout=SESSION_S)
    client.start(SESSION_S)
    try:
        yield client
    finally:
        client.stop()
        client.close()


def fill(hosts: str, shape: Shape) -> None:
    """Create the tree."""
    entries = list(shape.entries())
    with _kazoo(hosts) as client:
        for start in range(0, len(entries), CREATES_PER_TRANSACTION):
            txn = client.transaction()
            for path, value in entries[start : start + CREATES_PER_TRANSACTION]:
                txn.create(path, value)
            if any(isinstance(result, Exception) for result in txn.commit()):
                raise ServersError(f"cannot create the tree on {hosts}")


def _measure(load: Callable[[], object], get: Callable[[str], Any], shape: Shape) -> Load:
    gc.collect()
    before_kib, start_s = anonymous_kib([os.getpid()]), time.perf_counter()
    load()
    seconds = time.perf_counter() - start_s
    gc.collect()
    mib = (anonymous_kib([os.getpid()]) - before_kib) / 1_024
    for path, value in shape.entries():
        if (node := get(path)) is None or node.data != value:
            raise ServersError(f"the loaded cache lacks the value of {path}")
    return Load(seconds, mib)


def load_coord(hosts: str, shape: Shape) -> Load:
    """Measure coord's cache."""
    with sync.connect(hosts, session_timeout_s=SESSION_S) as client:
        cache = client.tree_cache(ROOT)
        return _measure(lambda: cache.start(LOAD_S_MAX), cache.get, shape)


def load_kazoo(hosts: str, shape: Shape) -> Load:
    """Measure kazoo's cache."""
    with _kazoo(hosts) as client:
        client.sync(ROOT)
        cache, loaded = TreeCache(client, ROOT), threading.Event()
        cache.listen(
            lambda event: loaded.set() if event.event_type == TreeEvent.INITIALIZED else None
        )

        def load() -> None:
            cache.start()
            loaded.wait(LOAD_S_MAX)

        return _measure(load, cache.get_data, shape)


def table(ours: Sequence[Load], theirs: Sequence[Load]) -> str:
    """Medians with ranges, as Markdown."""
    lines = ["| median (range) | coord | kazoo on ZooKeeper | kazoo / coord |", "|---|--:|--:|--:|"]
    for field, title in enumerate(("load time, s", "memory, MiB")):
        columns = [[load[field] for load in loads] for loads in (ours, theirs)]
        cells = [f"{statistics.median(c):.2f} ({min(c):.2f}–{max(c):.2f})" for c in columns]
        coord, kazoo = map(statistics.median, columns)
        ratio = f"{kazoo / coord:.1f}x" if coord > 0 else "–"
        lines.append(f"| {title} | {' | '.join(cells)} | {ratio} |")
    return "\n".join(lines)


def main() -> None:
    """Run the comparison and print its table."""
    parser = argparse.ArgumentParser(
        description=__doc__, formatter_class=argparse.ArgumentDefaultsHelpFormatter
    )
    parser.add_argument("--znodes", type=int, default=100_000, help="size of the tree")
    parser.add_argument("--fanout", type=int, default=100, help="children per parent")
    parser.add_argument("--rounds", type=int, default=3, help="loads per client")
    parser.add_argument("--port", type=int, default=20_100, help="first of 60 consecutive ports")
    options = parser.parse_args()
    if min(options.znodes, options.fanout, options.rounds) < 1:
        parser.error("--znodes, --fanout and --rounds must be positive")
    if ZooKeeper.missing():
        raise SystemExit(f"ZooKeeper is missing: {ZooKeeper.missing()}")
    shape = Shape(options.znodes, options.fanout)
    ours: list[Load] = []
    theirs: list[Load] = []
    with (
        tempfile.TemporaryDirectory(prefix="bench-tree-cache-") as folder,
        ZooKeeper(Path(folder), options.port + 30) as zookeeper,
        Coord(Path(folder), options.port) as coord,
    ):
        sides = [(coord, load_coord, ours), (zookeeper, load_kazoo, theirs)]
        for servers, _, _ in sides:
            print(f"{servers.name}: creating {shape.znodes:,} znodes", file=sys.stderr)
            fill(servers.hosts, shape)
        for servers, measure, loads in sides * options.rounds:
            with multiprocessing.get_context("spawn").Pool(1) as pool:
                load = pool.apply_async(measure, (servers.hosts, shape)).get(2 * LOAD_S_MAX)
            loads.append(load)
            print(f"{servers.name}: {load.seconds:.2f} s, {load.mib:.1f} MiB", file=sys.stderr)
    print(
        f"TreeCache of {shape.znodes:,} znodes of {VALUE_BYTES} bytes, {shape.fanout:,} children"
        f" per parent, {options.rounds} rounds\n\n{table(ours, theirs)}"
    )


if __name__ == "__main__":
    main()
