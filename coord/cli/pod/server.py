"""A pod's ``coord serve`` process, and the addresses of the other pods' servers."""

from __future__ import annotations

import asyncio
import re
import sys
from collections.abc import AsyncIterator, Iterable, Sequence
from contextlib import asynccontextmanager, suppress
from typing import Any, Final

from coord.cli.common import ask, exits
from coord.cli.pod.connections import probe
from coord.cli.pod.plan import Step
from coord.config import Config
from coord.config.parsers import InitialMember
from coord.health.status_views import MemberView, NodeView
from coord.health.stopping import Probe
from coord.model import requests
from coord_client._network.hosts import SOCKET_PREFIX

COORD: Final = (sys.executable, "-m", "coord")
_TIMEOUT_S: Final = 5.0


class Server:
    """Runs the server as a child process, and administers it through the local socket."""

    def __init__(self, config: Config, options: Sequence[str]) -> None:
        self.config = config
        self.founders = 0
        """The size of the cluster that the server may bootstrap; 0 if it may only join one."""
        self._options = options
        self._socket = SOCKET_PREFIX + config.local.socket
        self._process: asyncio.subprocess.Process | None = None
        self._exchange = asyncio.Lock()
        self.is_ending = False

    async def run(self) -> int:
        """Run the server, including restarts by ``stopped``, and return its final exit code."""
        await self._start()
        while True:
            process = self._process
            assert process is not None
            code = await process.wait()
            async with self._exchange:
                if process is self._process:
                    return exits.of_returncode(code)

    def end(self) -> None:
        """Ask the server to stop for good."""
        self.is_ending = True
        self._terminate()

    @asynccontextmanager
    async def stopped(self, founders: int = 0) -> AsyncIterator[None]:
        """Stop the server for the block, and start it again afterwards."""
        async with self._exchange:
            assert self._process is not None
            self._terminate()
            await self._process.wait()
            self.founders = founders
            try:
                yield
            finally:
                await self._start()

    async def _start(self) -> None:
        mode = ["--initial", self.initial(self.founders)] if self.founders else ["--join"]
        self._process = await asyncio.create_subprocess_exec(*COORD, "serve", *self._options, *mode)
        if self.is_ending:
            self._terminate()

    def _terminate(self) -> None:
        if self._process is not None:
            with suppress(ProcessLookupError):
                self._process.terminate()

    async def status(self) -> NodeView:
        return NodeView.of(await ask.answer_of(self._socket, requests.STATUS, _TIMEOUT_S))

    async def take(self, step: Step) -> str:
        """Request a step. Returns why it failed, or "" if the leader accepted it."""
        arguments: dict[str, Any]
        if step.action == "transfer":
            op, arguments = requests.TRANSFER, {"to": step.servers[0]}
        else:
            op = requests.MEMBER_CHANGE
            arguments = {"action": "reconfigure", "joining": [], "leaving": [], "keep": True}
            if step.is_growth:
                arguments["joining"] = [[it, step.action == "promote"] for it in step.servers]
            else:
                arguments["leaving"] = list(step.servers)
        return (await ask.answer_of(self._socket, op, _TIMEOUT_S, arguments)).error

    def member(self, server: int) -> InitialMember:
        """Return the addresses of a pod's server. ``cluster.initial`` lacks servers added since
        this pod started. For those, change the pod ordinal in the first member's addresses."""
        listed = {it.id: it for it in self.config.cluster.initial}
        first = listed[min(listed)]
        peer, client, http = (
            re.sub(r"-0\.", f"-{server - 1}.", it, count=1)
            for it in (first.peer, first.client, first.http)
        )
        return listed.get(server) or InitialMember(server, peer, client, http)

    def is_pod(self, member: MemberView) -> bool:
        """Whether a member is in the StatefulSet, judging by its peer address's first DNS label."""
        return member.peer.split(".")[0] == self.member(member.id).peer.split(".")[0]

    def initial(self, size: int) -> str:
        return ",".join(str(self.member(it)) for it in range(1, size + 1))

    async def probes(self, servers: Iterable[int]) -> dict[int, Probe]:
        asked = {it: asyncio.to_thread(probe, self.member(it).http) for it in servers}
        return dict(zip(asked, await asyncio.gather(*asked.values()), strict=True))
