"""The time from ``kill -9`` of a lock's holder until a waiting client has the lock.

Run as a program, this module is the holder.
"""

from __future__ import annotations

import contextlib
import random
import subprocess
import sys
import time
from collections.abc import Iterator
from concurrent.futures import ThreadPoolExecutor
from typing import Any, Final

from kazoo.client import KazooClient

from bench.coord_servers import ROOT
from bench.servers import READY_S, Servers, ServersError, wait_until
from bench.tools import Figures
from coord_client import sync

SESSION_S: Final = 10.0
"""The default of both clients."""
SETTINGS: Final[dict[str, dict[str, tuple[float, float | None]]]] = {
    "coord": {"default_s": (SESSION_S, None), "tuned_s": (SESSION_S, 0.8)},
    "zookeeper": {"default_s": (SESSION_S, None), "tuned_s": (4.0, None)},
}
"""The session timeout and ``takeover_s`` of each figure. ZooKeeper's minimum is two ticks."""


def measure(servers: Servers) -> Figures:
    """One trial. The figures use separate locks at the same time, because they mostly wait."""
    with ThreadPoolExecutor() as threads:
        runs = {it: threads.submit(takeover_s, servers, it) for it in SETTINGS[servers.name]}
        return {figure: run.result() for figure, run in runs.items()}


def takeover_s(servers: Servers, figure: str) -> float:
    """Kill one holder. Raises ServersError, or the client's timeout error."""
    arguments = (servers.name, servers.hosts, figure)
    command = [sys.executable, "-m", "bench.takeover", *arguments]
    with (
        ThreadPoolExecutor(1) as thread,
        _lock(*arguments) as lock,
        subprocess.Popen(command, cwd=ROOT, stdin=subprocess.PIPE) as holder,
    ):
        try:
            wait_until(lambda: len(lock.contenders()) == 1, "the holder has the lock")
            limit = {"timeout" if servers.name == "zookeeper" else "timeout_s": READY_S}
            waiter = thread.submit(lock.acquire, **limit)
            wait_until(lambda: len(lock.contenders()) == 2, "the successor waits for the lock")
            # A timeout counts from the last heartbeat, so an immediate kill is its worst case.
            session_s, _ = SETTINGS[servers.name][figure]
            time.sleep(random.uniform(0, session_s / 3))
            if waiter.done() or holder.poll() is not None:
                raise ServersError("the holder lost the lock before it was killed")
            killed_s = time.perf_counter()
        finally:
            holder.kill()
        waiter.result()
        return time.perf_counter() - killed_s


@contextlib.contextmanager
def _lock(system: str, hosts: str, figure: str) -> Iterator[Any]:
    """The figure's lock, in a new session of the system's own client library."""
    (session_s, period_s), path = SETTINGS[system][figure], f"/takeover/{figure}"
    if system == "coord":
        with sync.connect(hosts, session_timeout_s=session_s, takeover_s=period_s) as client:
            yield client.lock(path)
        return
    with contextlib.closing(KazooClient(hosts, session_s)) as kazoo:
        kazoo.start()
        try:
            yield kazoo.Lock(path, "contender")
        finally:
            kazoo.stop()


if __name__ == "__main__":
    with _lock(*sys.argv[1:]) as held, held:
        sys.stdin.read()  # Returns if the benchmark dies.
