"""Answer health probes and status requests while the server waits for its cluster or a disk."""

from __future__ import annotations

import asyncio
import contextlib
import json
import secrets
import socket
from collections.abc import AsyncIterator, Awaitable, Callable, Mapping
from dataclasses import asdict
from functools import partial
from typing import TYPE_CHECKING, Any, Final

import coord
from coord.app import binding, words
from coord.model.errors import ProtocolError
from coord.model.requests import STATUS, Admin, Auth
from coord.protocol.native.server import NativeCodec
from coord.protocol.sniff import WORD_BYTES, Front, sniff
from coord.server.words import admin_server
from coord.server.words.responder import answer_while_waiting

if TYPE_CHECKING:
    from coord.config import Config
    from coord.health.server_network import ServerNetwork
    from coord.health.status_views import LinkFault
    from coord.tls.acceptor import Acceptor

INSTANCE: Final = secrets.token_hex(8)
"""A random id for this process. It shows whether two addresses that report the same server id
belong to the same process."""
QUIET_S: Final = 2.0
"""The default delay before answering on the client and HTTP ports. An ordinary start finishes
sooner."""
CONNECTION_S: Final = 5.0
CONNECTIONS_MAX: Final = 256
_READ_BYTES: Final = 16_384
_COMMANDS: Final = {f"/commands/{name}": each for name, each in admin_server.COMMANDS.items()}

_Answer = Callable[[asyncio.StreamReader, asyncio.StreamWriter], Awaitable[None]]


class WaitingResponder:
    """Answers HTTP, status requests and four-letter words while the server cannot serve. Other
    client requests, except logins, close the connection.

    ``reason`` returns the current explanation, and ``check`` names the readiness check that fails.
    """

    def __init__(
        self,
        config: Config,
        acceptors: Mapping[str, Acceptor],
        check: str,
        reason: Callable[[], str],
        link_faults: Callable[[], list[LinkFault]],
        network: Callable[[], ServerNetwork | None] = lambda: None,
    ) -> None:
        self._network = network
        self._check = check
        self._reason = reason
        self._link_faults = link_faults
        self._config = config
        self._acceptors = acceptors
        self._servers: list[asyncio.Server] = []
        self._serving: set[asyncio.Task[None]] = set()

    @contextlib.asynccontextmanager
    async def answering(
        self, client: socket.socket | None, http: socket.socket | None, quiet_s: float = QUIET_S
    ) -> AsyncIterator[None]:
        """Answer on the bound sockets during the block. Raises ConfigError afterwards if listening
        failed, except that uvloop ignores a failed listen(2)."""
        starting = asyncio.create_task(self._start(client, http, quiet_s))
        try:
            yield
        finally:
            starting.cancel()
            await asyncio.wait([starting])
            for server in self._servers:
                server.close()
        if not starting.cancelled():
            starting.result()

    async def _start(
        self, client: socket.socket | None, http: socket.socket | None, quiet_s: float
    ) -> None:
        await asyncio.sleep(quiet_s)
        for name, sock, answer in (("client", client, self._client), ("http", http, self._http)):
            if sock is None:
                continue
            accept: Callable[[], Any] = partial(self._protocol, answer)
            if name in self._acceptors:
                accept = self._acceptors[name].wrap(accept)
            try:
                # A duplicate, because closing a server closes its socket.
                server = await asyncio.get_running_loop().create_server(accept, sock=sock.dup())
            except OSError as error:
                raise binding.explained(error, binding.address_of(sock), name) from error
            self._servers.append(server)

    def client_protocol(self) -> asyncio.Protocol:
        return self._protocol(self._client)

    def _protocol(self, answer: _Answer) -> asyncio.Protocol:
        async def serve(reader: asyncio.StreamReader, writer: asyncio.StreamWriter) -> None:
            try:
                with contextlib.suppress(
                    OSError, EOFError, ProtocolError, asyncio.LimitOverrunError
                ):
                    await asyncio.wait_for(answer(reader, writer), CONNECTION_S)
            finally:
                writer.close()

        def start(reader: asyncio.StreamReader, writer: asyncio.StreamWriter) -> None:
            if len(self._serving) >= CONNECTIONS_MAX:
                writer.close()
                return
            # Do not let StreamReaderProtocol create the task. Python 3.11.7 and 3.12.1 would report
            # the task's cancellation at loop shutdown as an error, which is fatal to the server.
            task = asyncio.create_task(serve(reader, writer))
            self._serving.add(task)
            task.add_done_callback(self._serving.discard)

        return asyncio.StreamReaderProtocol(asyncio.StreamReader(_READ_BYTES), start)

    async def _client(self, reader: asyncio.StreamReader, writer: asyncio.StreamWriter) -> None:
        head = await reader.readexactly(WORD_BYTES)
        allowed = self._config.zookeeper.words
        if sniff(head) is not Front.WORD:
            await self._native(head, reader, writer)
        elif allowed:
            requires_login = self._config.auth.required
            text = answer_while_waiting(
                head.decode(), allowed, words.version_line(), requires_login=requires_login
            )
            writer.write(text.encode())

    async def _native(
        self, data: bytes, reader: asyncio.StreamReader, writer: asyncio.StreamWriter
    ) -> None:
        codec = NativeCodec()
        while data:
            for xid, request, _, _ in codec.feed(data):
                if isinstance(request, Admin) and request.op == STATUS:
                    writer.write(codec.reply(xid, 0, (self._status(),)))
                    return
                if not isinstance(request, Auth):
                    return
                # Accept any login, since `coord status` logs in first. Only the status is served
                # anyway.
                writer.write(codec.reply(xid, 0, ()))
            await writer.drain()
            data = await reader.read(_READ_BYTES)

    def _status(self) -> dict[str, Any]:
        counts = ("leader", "term", "commit", "applied", "applied_term", "sessions", "watches")
        # Logins cannot be checked yet, so hide the peers if a login is required.
        faults = [] if self._config.auth.required else self._link_faults()
        initial = () if self._config.auth.required else self._config.cluster.initial
        network = None if self._config.auth.required else self._network()
        return {
            "node": self._config.node.id,
            "version": coord.__version__,
            "instance": INSTANCE,
            "cluster": "",
            "role": "waiting",
            "why_no_leader": self._reason(),
            "members": [],
            "link_faults": [asdict(fault) for fault in faults],
            "initial": [str(member) for member in initial],
            "network": network and asdict(network),
            **dict.fromkeys(counts, 0),
        }

    async def _http(self, reader: asyncio.StreamReader, writer: asyncio.StreamWriter) -> None:
        method, _, target = (await reader.readuntil(b"\r\n\r\n")).partition(b" ")
        path = target.partition(b" ")[0].partition(b"?")[0].decode("latin-1")
        status = "200 OK"
        if path == "/livez":
            body = json.dumps({"alive": True, "waiting": self._reason()}).encode()
        elif command := _COMMANDS.get(path):
            body = admin_server.not_serving(command).encode()
        else:
            status = "503 Service Unavailable"
            check = {"check": self._check, "ok": False, "says": self._reason()}
            body = json.dumps({"ready": False, "checks": [check]}).encode()
        head = (
            f"HTTP/1.1 {status}\r\nContent-Type: application/json\r\nCache-Control: no-store\r\n"
            f"Content-Length: {len(body)}\r\nConnection: close\r\n\r\n"
        )
        writer.write(head.encode() + (b"" if method == b"HEAD" else body))
