"""One server of a test cluster: the production ``Node`` with its storage in memory."""

from __future__ import annotations

import asyncio
import os
import random
import time
from collections.abc import Callable

import coord
from coord.model.features import FEATURE_LEVEL
from coord.node.node import Node
from coord.node.peers.hello import PROCESS_BYTES, Hello
from coord.node.settings import NodeSettings
from coord.raft.config import RaftConfig
from coord.raft.types import Member, NodeId
from coord.store.log.log_writer import OnDone
from coord.store.log.raft_log import LogWrite, RaftLog
from coord.store.memory_store import SimDisk, open_memory_store
from coord.store.store import StoreOptions
from coord.testing.listener import Listener
from coord.testing.network import MemoryTransport, Network
from coord_client._session.connection import boot_clock_ms


class _Clock:
    """The clocks of a server. Unlike those of ``coord serve``, they also exist on Windows."""

    def monotonic_ms(self) -> int:
        return boot_clock_ms()

    def wall_ms(self) -> int:
        return time.time_ns() // 1_000_000


class _Process:
    """The event loop and log writer of a server. After ``close``, none of its callbacks run."""

    def __init__(self, log: RaftLog) -> None:
        self._loop = asyncio.get_running_loop()
        self._log = log
        self._is_alive = True

    def call_soon(self, call: Callable[[], None]) -> None:
        self._loop.call_soon(self._run, call)

    def call_later(self, delay_ms: int, call: Callable[[], None]) -> asyncio.TimerHandle:
        return self._loop.call_later(delay_ms / 1_000, self._run, call)

    def submit(self, write: LogWrite, on_done: OnDone) -> None:
        def commit() -> None:
            self._log.write([write])
            on_done(None)

        self.call_soon(commit)

    def close(self) -> None:
        self._is_alive = False

    def _run(self, call: Callable[[], None]) -> None:
        if self._is_alive:
            call()


class Server:
    """A server that can be killed and restarted with the same data and address."""

    def __init__(self, server_id: int, network: Network, listener: Listener) -> None:
        self.listener = listener
        self.node: Node | None = None
        self._network = network
        self._disk = SimDisk()
        self._options = StoreOptions(NodeId(server_id), os.urandom)
        self.store = open_memory_store(self._disk, self._options)
        self.member = Member(NodeId(server_id), self.store.incarnation, client=listener.address)
        self._was_killed = False

    def start(self, on_fatal: Callable[[BaseException], None]) -> None:
        if self.node is not None:
            return
        if self._was_killed:
            self.store = open_memory_store(self._disk, self._options)
        store, process = self.store, _Process(self.store.log)
        store.attach(process.call_soon, process)
        hello = Hello(
            store.node_id,
            store.incarnation,
            os.urandom(PROCESS_BYTES),
            cluster_id=store.cluster_id or b"",
            empty=False,
            feature_level=FEATURE_LEVEL,
            version=coord.__version__,
            client=self.listener.address,
        )
        raft = RaftConfig(store.node_id, store.incarnation)
        self.node = Node(
            NodeSettings(
                raft, feature_level=FEATURE_LEVEL, version=coord.__version__, trust_loopback=True
            ),
            store,
            _Clock(),
            process,
            MemoryTransport(self._network, hello),
            process,
            os.urandom,
            random.Random().randrange,
            on_fatal,
        )
        self.node.start()
        self.listener.gateway = self.node.gateway

    def kill(self) -> None:
        """Stop the server as a crash would, unless it is already down."""
        node, self.node = self.node, None
        if node is None:
            return
        self.listener.drop_all()
        node.stop()
        node.log_writer.close()
        self._network.running[node.id].close()
        self._disk.crash()
        self._was_killed = True
