"""One copy of the program: its own route to the cluster, and a supervisor that restarts it."""

from __future__ import annotations

import asyncio
import contextlib
import os
import random
import time
from collections.abc import AsyncIterator, Iterator
from typing import Final

from jepsen_lite.app.processes import ProcessTree, is_alive
from jepsen_lite.app.reports import Reports
from jepsen_lite.clusters import ports
from jepsen_lite.clusters.cluster import Cluster
from jepsen_lite.clusters.network_state import CUT, NetworkState
from jepsen_lite.clusters.proxy import Proxy
from jepsen_lite.history import NS_PER_S
from jepsen_lite.recorder import now_ns

POLL_S: Final = 0.05
RESTART_AFTER_S: Final = 1.0
KILL_AFTER_S: Final = 30.0
"""After SIGTERM, as in Kubernetes."""
SILENT_OVERLAP_NS: Final = 3 * NS_PER_S
"""A program that closes its session on its way out gets this long to finish exiting."""
_OTHER_CLUSTER: Final = ("COORD_TLS", "COORD_AUTH", "COORD_LOCAL_SOCKET")
"""Prefixes of variables that describe the user's own cluster."""
_CLUSTER: Final = "cluster"


class Copy:
    """Every change of its state is recorded among the reports."""

    def __init__(self, number: int, command: str, reports: Reports) -> None:
        self.name = f"copy {number}"
        self.log_file = reports.path.with_name(f"copy-{number}.log")
        self.exits = 0
        self._command = command
        self._reports = reports
        self._network = NetworkState()
        self._environment = {
            **{key: text for key, text in os.environ.items() if not key.startswith(_OTHER_CLUSTER)},
            "JEPSEN_LITE_COPY": str(number),
            "JEPSEN_LITE_REPORTS": str(reports.path),
            "PYTHONUNBUFFERED": "1",  # A killed copy would lose its last output.
        }
        self._tree: ProcessTree | None = None
        self._kill_at_s: float | None = None
        self._is_paused = False
        self._confirmed_ns = 0

    @property
    def is_running(self) -> bool:
        """False between an exit and the restart."""
        return self._tree is not None

    @property
    def has_connected(self) -> bool:
        """Whether it has ever used its ``COORD_HOSTS``."""
        return any(path.crossed_bytes for path in self._network)

    @contextlib.asynccontextmanager
    async def routed(self, cluster: Cluster, free_ports: Iterator[int]) -> AsyncIterator[None]:
        """Put proxies in front of the cluster's own, so that the faults of both apply."""
        async with contextlib.AsyncExitStack() as stack:
            addresses = []
            for node in cluster.nodes:
                host, _, target = node.address.rpartition(":")
                proxy = Proxy(
                    self._network,
                    _CLUSTER,
                    (host, int(target)),
                    self.name,
                    framing=None,
                    rng=random.Random(0),
                )
                port = next(free_ports)
                await proxy.start(ports.HOST, port)
                stack.push_async_callback(proxy.close)
                addresses.append(f"{ports.HOST}:{port}")
            self._environment["COORD_HOSTS"] = ",".join(addresses)
            yield

    async def supervise(self) -> None:
        """Keep the program running. Cancelling this kills it."""
        while True:
            self._mark("start")
            tree = self._tree = ProcessTree(self._command, self._environment, self.log_file)
            try:
                while not self._is_over(tree):
                    self._observe_work()
                    await asyncio.sleep(POLL_S)
            finally:
                tree.kill()
                self._tree = self._kill_at_s = None
            self._mark("exit", f" with status {tree.exit_status}")
            self.exits += 1
            await asyncio.sleep(RESTART_AFTER_S)

    def _is_over(self, tree: ProcessTree) -> bool:
        if self._kill_at_s is None:
            return tree.exit_status is not None
        # SIGTERM ends the shell at once, while the program may still be shutting down.
        return not tree.has_processes or time.monotonic() > self._kill_at_s

    def _observe_work(self) -> None:
        """Record what the program cannot report: that a worker died, or works on in silence."""
        reports = self._reports
        reports.read()
        for work in reports.monitor.of_copy(self.name):
            name = work.begin.key
            pid = reports.pids[self.name, name]
            if pid and not is_alive(pid):
                reports.mark_work(work, "exit")
            elif work.successors and not self._is_paused:
                since_ns = max(work.successors[0].begin.complete_ns, self._confirmed_ns)
                if now_ns() - since_ns > SILENT_OVERLAP_NS:
                    reports.mark_work(work, "working")
                    self._confirmed_ns = now_ns()

    def kill(self) -> None:
        """Send SIGKILL."""
        self._mark("kill")
        if self._tree:
            self._tree.kill()

    def terminate(self) -> None:
        """Send SIGTERM, and SIGKILL if it does not exit."""
        self._mark("terminate")
        if self._tree:
            self._kill_at_s = time.monotonic() + KILL_AFTER_S
            self._tree.terminate()

    def pause(self) -> None:
        """Send SIGSTOP."""
        self._mark("pause")
        self._is_paused = True
        if self._tree:
            self._tree.pause()

    def resume(self) -> None:
        """Send SIGCONT."""
        self._mark("resume")
        self._is_paused, self._confirmed_ns = False, now_ns()
        if self._tree:
            self._tree.resume()

    def disconnect(self) -> None:
        """Block its traffic to and from every server."""
        self._mark("disconnect")
        self._network.lay(self, {(self.name, _CLUSTER): CUT, (_CLUSTER, self.name): CUT})

    def reconnect(self) -> None:
        """Let its traffic pass again."""
        self._mark("reconnect")
        self._network.clear()

    def _mark(self, event: str, detail: str = "") -> None:
        self._reports.mark(self.name, event)
        with self.log_file.open("a", encoding="utf-8") as log:
            when = f"{time.strftime('%H:%M:%S')}, at {self._reports.elapsed_s:.3f} s"
            log.write(f"[jepsen-lite {when}] {event}{detail}\n")
