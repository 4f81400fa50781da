"""A connection that the node ends is gone soon, whether its client reads what is left or not."""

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
    """A listener whose every word has an answer that no socket's buffers hold."""

    def __init__(self) -> None:
        self.closed = asyncio.Event()
        self.scheduler = Scheduler(NodeLoop(asyncio.get_running_loop()), lambda: 0)
        self.reports = JobQueue(self.scheduler)
        self.listener = ClientListener(
            self,  # type: ignore[arg-type]  # a gateway that nobody gets as far as
            connections_max=10,
            per_address_max=10,
            before_input=lambda: None,
            on_closed=self.closed.set,
            words=lambda *_: ANSWER,
        )

    async def client(self) -> socket.socket:
        """Somebody who has asked and reads nothing by itself."""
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
    """Open."""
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


async def test_a_client_that_does_not_read_its_answer_loses_it(
    server: WordServer, monkeypatch: pytest.MonkeyPatch
) -> None:
    """It would keep a connection, and megabytes, for as long as it likes."""
    monkeypatch.setattr(connection, "LINGER_MS", 50)
    asking = await server.client()
    async with asyncio.timeout(PATIENCE_S):
        await server.closed.wait()

    assert server.listener.connections == 0
    with asking:
        assert await received(asking) < len(ANSWER)


@pytest.mark.slow
async def test_a_client_that_reads_gets_all_of_its_answer(
    server: WordServer, monkeypatch: pytest.MonkeyPatch
) -> None:
    """Then the connection ends."""
    monkeypatch.setattr(connection, "LINGER_MS", PATIENCE_S * 1_000)
    with await server.client() as asking:
        assert await received(asking) == len(ANSWER)
    async with asyncio.timeout(PATIENCE_S):
        await server.closed.wait()


async def test_a_client_that_half_closes_and_does_not_read_is_dropped(monkeypatch):
    """The loop began the close without a time limit, so the socket and its output stayed."""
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
