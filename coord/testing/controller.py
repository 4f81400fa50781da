"""Starts the servers of a test cluster and injects faults, on the cluster's event loop."""

from __future__ import annotations

import asyncio
from collections.abc import Callable, Collection
from typing import Final

from coord.model import commands
from coord.model.errors import MisuseError
from coord.node.node import Node
from coord.node.peers.bootstrap import cluster_id_of
from coord.raft.types import Membership
from coord.testing.listener import Listener
from coord.testing.network import Network
from coord.testing.server import Server

_ROUND_TRIP_ITERATIONS: Final = 8
"""Enough event loop iterations for a server to store and answer another server's message."""
_TESTED_MS_MAX: Final = 1_000


class Controller:
    """The servers and the faults in force. ``Cluster`` documents the operations."""

    def __init__(self, on_fatal: Callable[[BaseException], None]) -> None:
        self._on_fatal = on_fatal
        self._network = Network()
        self._servers: dict[int, Server] = {}
        self._blocked: set[int | str] = set()
        """Session ids and names of the partitioned or crashed clients."""

    async def start(self, count: int) -> dict[int, str]:
        """Bootstrap the cluster and return the client address of each server."""
        for number in range(1, count + 1):
            listener = Listener(self.is_blocked)
            self._servers[number] = Server(number, self._network, listener)
            await listener.start()
        membership = Membership(tuple(server.member for server in self._servers.values()))
        for server in self._servers.values():
            server.store.bootstrap(cluster_id_of(membership), membership)
        await self.heal()
        # Wait for the link and disk speed tests. Until then the cluster does not report itself
        # healthy.
        for _ in range(_TESTED_MS_MAX):
            if all(_is_tested(server.node) for server in self._servers.values() if server.node):
                break
            await asyncio.sleep(0.001)
        return {number: server.listener.address for number, server in self._servers.items()}

    async def close(self) -> None:
        for server in self._servers.values():
            server.kill()
            server.listener.stop_accepting()
        await _round_trip()
        for server in self._servers.values():
            server.listener.close()

    def is_blocked(self, session: int, name: str) -> bool:
        return session in self._blocked or name in self._blocked

    async def kill(self, servers: Collection[int]) -> None:
        for number in servers:
            self._servers[number].kill()
        await self.elect()

    async def partition(self, servers: Collection[int], clients: Collection[int | str]) -> None:
        self._network.partition(servers)
        self._blocked.update(clients)
        for server in self._servers.values():
            server.listener.drop_blocked()
        await self.elect()

    async def crash(self, sessions: Collection[int]) -> None:
        # A client sends its ``takeover_s`` just after it connects. Let the servers read it first.
        await _round_trip()
        for server in self._servers.values():
            server.listener.report_crash(sessions)
        await self.partition((), sessions)

    async def heal(self) -> None:
        self._blocked.clear()
        self._network.heal()
        for server in self._servers.values():
            server.start(self._on_fatal)
        await self.elect()

    async def sessions(self) -> dict[int, str]:
        """The client name of each open session, according to the most up-to-date server."""
        machines = (server.store.machine for server in self._servers.values())
        newest = max(machines, key=lambda machine: machine.applied_index)
        return {row.id: row.client for row in newest.sessions}

    async def expire(self, sessions: Collection[int]) -> None:
        """Expire these sessions by proposing the command that a timeout uses."""
        # Retry, because a concurrent reconnect or election can cancel an expiry.
        while leader := await self.elect():
            rows = [row for row in leader.store.machine.sessions if row.id in sessions]
            if not rows:
                return
            reason = {"last_heard_ms": 0, "deadline_ms": 0, "leader": leader.id, "pauses": []}
            for row in rows:
                leader.driver.propose([commands.expire_session(row.id, row.generation, reason)])
            await _round_trip()
        raise MisuseError("a session cannot expire without a quorum: call heal() first")

    async def elect(self) -> Node | None:
        """Return the leader once its reachable followers have caught up, or None if there is no
        quorum.

        This method adds Raft ticks, so that election timeouts pass quickly. Sessions do not expire
        sooner, because their deadlines follow the clock.
        """
        target: int | None = None
        while True:
            await _round_trip()
            nodes = [server.node for server in self._servers.values() if server.node]
            quorum = [node for node in nodes if self._has_quorum(node)]
            leaders = [node for node in nodes if node.driver.is_leader]
            if not quorum and not leaders:
                return None
            if len(leaders) == 1 and leaders[0] in quorum and leaders[0].driver.accepts_proposals:
                leader = leaders[0]
                # Keep the first commit index seen: followers might never reach a moving target.
                target = target or leader.raft.commit
                if all(
                    node.raft.leader == leader.id and node.store.machine.applied_index >= target
                    for node in quorum
                ):
                    return leader
            for node in nodes:
                node.driver.tick()

    def _has_quorum(self, node: Node) -> bool:
        reachable = sum(self._network.connects(node.id, other) for other in self._servers)
        return 2 * reachable > len(self._servers)


def _is_tested(node: Node) -> bool:
    if (speeds := node.speeds.status()) is None:
        return True
    return None not in (speeds.synced_ago_ms, *(link.tested_ago_ms for link in speeds.links))


async def _round_trip() -> None:
    for _ in range(_ROUND_TRIP_ITERATIONS):
        await asyncio.sleep(0)
