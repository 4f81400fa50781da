"""Compare the blocking client on coord with kazoo on ZooKeeper, and print a Markdown table.

Both clusters have three servers and are warmed up with every case. The systems then take turns.
A single client connects to a follower, as most clients do.
For locks, queues and threads that share a client, run `python -m bench.run --case application`.
"""

from __future__ import annotations

import argparse
import contextlib
import itertools
import statistics
import sys
import tempfile
import time
from collections.abc import Callable, Iterator, Mapping, Sequence
from concurrent.futures import ThreadPoolExecutor
from functools import partial
from pathlib import Path
from typing import Any, Final, NamedTuple

from kazoo.client import KazooClient

from bench.coord_servers import CompiledCoord, Coord
from bench.peers import ZooKeeper
from bench.servers import Servers, ServersError
from coord_client import sync

PORT: Final = 23_400
VALUE: Final = b"x" * 100
PIPELINED: Final = 500
BACKLOG: Final = 100
SESSION_TIMEOUT_S: Final = 40
"""Long enough that kazoo keeps its connection while it waits for a long command."""

Operation = Callable[[], object]


class Case(NamedTuple):
    """One row of the table."""

    title: str
    operation: str
    clients: int
    threads_per_client: int = 1


APPLICATION: Final = {
    "threads-16": Case("16 threads on one client", "get and set", 1, 16),
    "lock-1": Case("free lock", "lock", 1),
    "lock-8": Case("lock, 8 contenders", "lock", 8),
    "queue-1": Case("work queue, 1 consumer", "queue", 1),
    "queue-20": Case("work queue, 20 consumers", "queue", 20),
}
"""Measured by ``bench.run``, with this module's clients."""
CASES: Final = (Case("get", "get", 1), Case("set", "set", 1))


def connected(servers: Servers, number: int) -> contextlib.AbstractContextManager[Any]:
    """The system's own client library, connected to one server."""
    host = servers.address(number)
    return sync.connect(host) if isinstance(servers, Coord) else kazoo_session(host)


@contextlib.contextmanager
def kazoo_session(host: str) -> Iterator[Any]:
    """A started kazoo client."""
    with contextlib.closing(KazooClient(host, SESSION_TIMEOUT_S)) as kazoo:
        kazoo.start()
        try:
            yield kazoo
        finally:
            kazoo.stop()


def operation_of(client: Any, name: str, thread: int) -> Operation:
    """The call that one of the client's threads repeats."""
    if name == "get":
        return partial(client.get, "/value")
    if name == "set":
        return partial(client.set, "/value", VALUE)
    if name == "get and set":
        path = f"/value-{thread}"
        if not client.exists(path):
            client.create(path)
        calls = itertools.cycle([partial(client.set, path, VALUE), partial(client.get, path)])
        return lambda: next(calls)()  # noqa: PLW0108 - each call takes the next operation
    if name == "queue":
        return _job_of(client)
    lock = client.Lock("/lock") if isinstance(client, KazooClient) else client.lock("/lock")

    def acquire_and_release() -> None:
        with lock:
            pass

    return acquire_and_release


def _job_of(client: Any) -> Operation:
    """Take a job, acknowledge it and put a new one, so that the queue keeps its length."""
    is_kazoo = isinstance(client, KazooClient)
    queue = client.LockingQueue("/queue") if is_kazoo else client.work_queue("/queue")
    if not client.exists("/queue"):
        queue.put_all([VALUE] * BACKLOG)

    def replace_job() -> None:
        job = queue.get()
        if not is_kazoo:
            job.ack()
        elif not queue.consume():
            raise ServersError("kazoo lost the lock of a job")
        queue.put(VALUE)

    return replace_job


def measure(servers: Servers, case: Case, seconds: float) -> float:
    """Operations per second, summed over the case's threads."""
    leader, each = servers.require_leader(), case.threads_per_client
    # The clients close first, which wakes the threads that still wait after a failure.
    with ThreadPoolExecutor(case.clients * each) as threads, contextlib.ExitStack() as stack:
        operations = []
        for index in range(case.clients):
            client = stack.enter_context(connected(servers, (leader + 1 + index) % servers.count))
            operations += [operation_of(client, case.operation, thread) for thread in range(each)]
        began_s = time.perf_counter()
        count = sum(threads.map(partial(_repeat, until_s=began_s + seconds), operations))
        return count / (time.perf_counter() - began_s)


def _repeat(operation: Operation, until_s: float) -> int:
    count = 0
    while not count or time.perf_counter() < until_s:
        operation()
        count += 1
    return count


def warm_up(servers: Servers, seconds: float) -> None:
    """Create the znode and run every case. ZooKeeper gets ``seconds`` for the JIT compiler."""
    with connected(servers, 0) as client:
        client.create("/value", VALUE)
    if isinstance(servers, ZooKeeper):
        # One request at a time would take minutes to reach the compiler's thresholds.
        for number in range(servers.count):
            with connected(servers, number) as client:
                until_s = time.perf_counter() + seconds / 2 / servers.count
                _repeat(partial(_pipeline, client), until_s)
    share = 1 / 2 if isinstance(servers, ZooKeeper) else 1 / 10
    cases = (*CASES, *APPLICATION.values())
    for case in cases:
        measure(servers, case, seconds * share / len(cases))


def _pipeline(client: Any) -> None:
    replies = []
    for _ in range(PIPELINED):
        replies += [
            client.set_async("/value", VALUE),
            client.create_async("/value/child", ephemeral=True),
            client.delete_async("/value/child"),
        ]
    for _ in range(PIPELINED):
        replies += [client.get_async("/value"), client.get_children_async("/value")]
    for reply in replies:
        reply.get()


def table(ours: Mapping[Case, Sequence[float]], theirs: Mapping[Case, Sequence[float]]) -> str:
    """The median and range of each case, and the ratio of the medians."""
    lines = ["| operations/s | coord | kazoo on ZooKeeper | ratio |", "|---|---:|---:|---:|"]
    for case, rates in ours.items():
        ratio = statistics.median(rates) / statistics.median(theirs[case])
        lines.append(f"| {case.title} | {_cell(rates)} | {_cell(theirs[case])} | {ratio:.2f}x |")
    return "\n".join(lines)


def _cell(rates: Sequence[float]) -> str:
    return f"{statistics.median(rates):,.0f} ({min(rates):,.0f} to {max(rates):,.0f})"


def compare(coord: Servers, zookeeper: Servers, rounds: int, seconds: float) -> str:
    """Measure every case, reversing the order of the systems in each round."""
    systems = [coord, zookeeper]
    rates: dict[Servers, dict[Case, list[float]]] = {each: {} for each in systems}
    for number in range(1, rounds + 1):
        for case in CASES:
            for servers in systems:
                rate = measure(servers, case, seconds)
                rates[servers].setdefault(case, []).append(rate)
                print(
                    f"round {number}, {case.title}, {servers.name}: {rate:,.0f}/s", file=sys.stderr
                )
        systems.reverse()
    return table(rates[coord], rates[zookeeper])


def main() -> None:
    """Run the comparison."""
    parser = argparse.ArgumentParser(description=__doc__)
    add = parser.add_argument
    add("--rounds", type=int, default=3, help="trials of each case (default: 3)")
    add("--seconds", type=float, default=2.5, help="length of a trial (default: 2.5)")
    add("--warm-up", type=float, default=40, help="seconds to warm up the JVM (default: 40)")
    add("--compiled", action="store_true", help="run the servers from `make compile`")
    add("--port", type=int, default=PORT, help="first of 60 consecutive ports")
    options = parser.parse_args()
    if options.rounds < 1 or options.seconds <= 0:
        parser.error("--rounds and --seconds must be positive")
    build = CompiledCoord if options.compiled else Coord
    for kind in (build, ZooKeeper):
        if kind.missing():
            raise SystemExit(f"{kind.name} is missing: {kind.missing()}")
    try:
        with (
            tempfile.TemporaryDirectory(prefix="bench-client-") as folder,
            build(Path(folder), options.port) as coord,
            ZooKeeper(Path(folder), options.port + 30) as zookeeper,
        ):
            for servers in (zookeeper, coord):
                print(f"warming up {servers.name}", file=sys.stderr)
                warm_up(servers, options.warm_up)
            print(compare(coord, zookeeper, options.rounds, options.seconds))
    except ServersError as error:
        raise SystemExit(str(error)) from None


if __name__ == "__main__":
    main()
