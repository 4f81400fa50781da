"""A closing connection is dropped after a timeout if the client does not read its output."""

from __future__ import annotations

import asyncio
import socket
from collections.abc import AsyncIterator

import pytest

from coord.app.parts import NodeLoop
from coord.model.limits import MIB
from coord.node.scheduler import JobQueue, Scheduler
from coord.server import connection
from coord.server.listener import ClientListener

pytestmark = pytest.mark.uncompiled  # its fakes stand in for compiled classes

ANSWER = bytes(12 * MIB)
PATIENCE_S = 120


class WordServer:
    """A listener whose reply to every four-letter word is larger than the socket buffers."""

    def __init__(self) -> None:
        self.closed = asyncio.Event()
        self.scheduler = Scheduler(NodeLoop(asyncio.get_running_loop()), lambda: 0)
        self.reports = JobQueue(self.scheduler)
        self.listener = ClientListener(
            self,  # type: ignore[arg-type]  # a gateway that no client reaches
            connections_max=10,
            per_address_max=10,
            before_input=lambda: None,
            on_closed=self.closed.set,
            words=lambda *_: ANSWER,
        )

    async def client(self) -> socket.socket:
        """A socket that has sent ``stat`` and has not read the reply."""
        bound = socket.socket()
        bound.bind(("127.0.0.1", 0))
        await self.listener.start(bound)
        asking = socket.socket()
        asking.setsockopt(socket.SOL_SOCKET, socket.SO_RCVBUF, 4_096)
        asking.setblocking(False)
        loop = asyncio.get_running_loop()
        await loop.sock_connect(asking, bound.getsockname())
        await loop.sock_sendall(asking, b"stat")
        return asking


@pytest.fixture
async def server() -> AsyncIterator[WordServer]:
    """A WordServer that is stopped after the test."""
    made = WordServer()
    yield made
    made.listener.stop_accepting()
    made.listener.abort_all()


async def received(asking: socket.socket) -> int:
    """Bytes up to the end of the connection."""
    loop, count = asyncio.get_running_loop(), 0
    while data := await loop.sock_recv(asking, MIB):
        count += len(data)
    return count


async def test_a_client_that_does_not_read_its_reply_is_dropped_after_the_linger_time(
    server: WordServer, monkeypatch: pytest.MonkeyPatch
) -> None:
    """Otherwise it could hold a connection and megabytes of output indefinitely."""
    monkeypatch.setattr(connection, "LINGER_MS", 50)
    asking = await server.client()
    async with asyncio.timeout(PATIENCE_S):
        await server.closed.wait()

    assert server.listener.connections == 0
    with asking:
        assert await received(asking) < len(ANSWER)


@pytest.mark.slow
async def test_a_client_that_reads_gets_the_whole_reply_before_the_close(
    server: WordServer, monkeypatch: pytest.MonkeyPatch
) -> None:
    monkeypatch.setattr(connection, "LINGER_MS", PATIENCE_S * 1_000)
    with await server.client() as asking:
        assert await received(asking) == len(ANSWER)
    async with asyncio.timeout(PATIENCE_S):
        await server.closed.wait()


async def test_a_client_that_half_closes_and_does_not_read_is_dropped(monkeypatch):
    """After EOF, the event loop's own close would wait without a timeout for the output
    to drain.
    """
    monkeypatch.setattr(connection, "LINGER_MS", 50)
    closed = asyncio.Event()
    link = connection.ClientConnection(None, set(), lambda _: closed.set())
    ours, theirs = socket.socketpair()
    monkeypatch.setattr(connection.ClientConnection, "_address_of", lambda *_: "")
    with theirs:
        transport, _ = await asyncio.get_running_loop().connect_accepted_socket(lambda: link, ours)
        try:
            link.write(ANSWER)
            theirs.shutdown(socket.SHUT_WR)
            async with asyncio.timeout(PATIENCE_S):
                await closed.wait()
        finally:
            transport.abort()
