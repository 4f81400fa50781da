"""A real server in memory for tests that run commands with click's ``CliRunner``."""

from __future__ import annotations

import asyncio

from coord.model import requests as rq
from coord_client import Client
from coord_client._session.settings import SessionSettings
from tests.support.client.memory_cluster import MemoryCluster
from tests.support.node.single import create


class CommandCluster(MemoryCluster):
    """Starts with the znodes in ``values``. Pass :meth:`open` to a command as its ``obj``."""

    def __init__(self, values=None):
        super().__init__()
        self.targets = []
        """The ``Target`` of each client that a command has opened."""
        if values:
            self.write(*(create(path, data) for path, data in values.items()))

    def open(self, target):
        """Return a client of this cluster, whichever hosts the command was given."""
        self.targets.append(target)
        timeout_ms = round(target.session_timeout_s * 1_000) if target.session else 0
        settings = SessionSettings(timeout_ms=timeout_ms)
        loop = asyncio.get_running_loop()
        return Client(
            self.connect_string,
            settings,
            request_timeout_s=target.timeout_s,
            auth=target.login,
            dial=self.dial,
            clock_ms=lambda: round(loop.time() * 1_000),
        )

    @property
    def values(self):
        """The (data, version) of each znode, by path."""
        return {path: (node.data, node.stat.version) for path, node in self.nodes.items()}

    @property
    def levels(self):
        """The read level of each get that has arrived."""
        return [request.level for _, request, *_ in self.received if type(request) is rq.Get]
