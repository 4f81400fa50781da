"""One port, three protocols: which one a connection's first bytes select."""

from __future__ import annotations

import asyncio
import contextlib
import socket
from collections.abc import AsyncIterator, Callable
from types import SimpleNamespace
from typing import Any

import pytest

from coord.app.parts import NodeLoop
from coord.model import requests as rq
from coord.model.limits import CONNECTION_OUTBOX_BYTES_MAX
from coord.node.gateway.base.connection import Connection
from coord.node.gateway.base.limit_hits import LimitHits
from coord.node.scheduler import JobQueue, Scheduler
from coord.protocol.native.server import NativeCodec
from coord.protocol.zookeeper.server import ZooKeeperCodec
from coord.server.listener import ClientListener
from coord.server.newcomers import Newcomers
from coord.tls.failures import TLS_NOT_ENABLED
from tests.support.zookeeper import jute

pytestmark = pytest.mark.uncompiled  # its fakes stand in for compiled classes

NATIVE = b"\x89CORD\r\n\x01"
REQUEST_BYTES_MAX = 10_000


class House:
    """A listener on loopback, with a fake gateway that records connections and requests."""

    def __init__(self) -> None:
        self.connections: list[Connection] = []
        self.asked: list[Any] = []
        self.ended: list[str] = []
        self.traffic = SimpleNamespace(limits=LimitHits(SimpleNamespace(monotonic_ms=lambda: 0)))
        self.replies = SimpleNamespace(end=self.end)
        self.scheduler = Scheduler(NodeLoop(asyncio.get_running_loop()), lambda: 0)
        self.reports = JobQueue(self.scheduler)
        self.listener = ClientListener(
            self,  # type: ignore[arg-type]  # a gateway, as far as a connection uses it
            connections_max=10,
            per_address_max=10,
            before_input=lambda: None,
            words=self.answer,
            request_bytes_max=REQUEST_BYTES_MAX,
        )
        self.address: tuple[str, int] = ("", 0)

    def answer(self, word: bytes, _address: str) -> bytes | None:
        """Answer every four-letter word except ``wchp``."""
        return None if word == b"wchp" else word.upper() + b"!\n"

    def open(self, link: Any, codec: Any, address: str) -> Connection:
        """Record a new connection."""
        self.connections.append(Connection(link, codec, address))
        return self.connections[-1]

    def receive(self, conn: Connection, items: list[Any]) -> None:
        """Record each request, and reply with the name of its type."""
        for _, request, _, _ in items:
            self.asked.append(request)
            conn.link.write(type(request).__name__.encode())

    def end(self, conn: Connection, reason: str, message: str) -> None:
        """Record the reason, and close the connection."""
        del message
        self.ended.append(reason)
        conn.link.close()

    def lost(self, conn: Connection) -> None:
        """Ignore a lost connection."""

    async def start(self) -> None:
        """Listen."""
        sock = socket.socket()
        sock.bind(("127.0.0.1", 0))
        self.address = sock.getsockname()
        await self.listener.start(sock)

    async def says(self, *pieces: bytes) -> tuple[asyncio.StreamReader, asyncio.StreamWriter]:
        """Connect, and send each piece separately."""
        reader, writer = await asyncio.open_connection(*self.address)
        for piece in pieces:
            writer.write(piece)
            await writer.drain()
        return reader, writer


@pytest.fixture
async def house() -> AsyncIterator[House]:
    """All protocols."""
    made = House()
    await made.start()
    yield made
    made.listener.stop_accepting()
    made.listener.abort_all()


async def test_the_native_hello_selects_the_native_protocol(house: House) -> None:
    _, writer = await house.says(NATIVE)
    await _until(lambda: bool(house.connections))

    assert isinstance(house.connections[0].codec, NativeCodec)
    assert not house.connections[0].is_zookeeper
    writer.close()


@pytest.mark.parametrize("cut", [1, 4, 20])
async def test_a_zookeeper_handshake_selects_that_protocol_however_it_is_split(
    house: House, cut: int
) -> None:
    stream = jute.handshake() + jute.request(1, 11, b"")
    reader, writer = await house.says(stream[:cut], stream[cut:])

    assert await reader.readexactly(len("ConnectPing")) == b"ConnectPing"
    assert isinstance(house.connections[0].codec, ZooKeeperCodec)
    assert house.asked == [rq.Connect(0, b"", 10_000, 0, "zookeeper"), rq.Ping()]
    writer.close()


@pytest.mark.parametrize("pieces", [[b"ruok"], [b"r", b"uo", b"k"], [b"ruok\n"]])
async def test_a_four_letter_word_is_answered_and_the_connection_closed(
    house: House, pieces: list[bytes]
) -> None:
    reader, writer = await house.says(*pieces)

    assert await reader.read() == b"RUOK!\n"
    assert not house.connections
    writer.close()


@pytest.mark.parametrize("head", [b"wchp", b"GET / HTTP/1.1\r\n\r\n", b"nope"])
async def test_an_unanswered_word_or_an_unknown_protocol_closes_the_connection(
    house: House, head: bytes
) -> None:
    reader, writer = await house.says(head)

    assert await reader.read() == b""
    assert not house.connections
    writer.close()


@pytest.mark.parametrize("head", [b"", b"ru", b"\x89CO", b"\0\0", jute.handshake()[:30]])
async def test_a_connection_with_an_incomplete_handshake_is_closed_after_a_timeout(
    house: House, head: bytes
) -> None:
    house.listener.newcomers = Newcomers(1)
    with contextlib.suppress(ConnectionError):
        reader, writer = await house.says(head)
        assert await reader.read() == b""
        writer.close()
    await _until(lambda: not house.listener.connections)


async def test_a_request_above_the_listeners_size_limit_ends_the_connection(house: House) -> None:
    reader, writer = await house.says(jute.handshake())
    assert await reader.readexactly(len("Connect")) == b"Connect"
    writer.write(jute.i32(REQUEST_BYTES_MAX + 1))

    assert await reader.read() == b""
    assert house.ended == ["protocol"]
    writer.close()


@pytest.mark.slow
async def test_one_reply_may_exceed_the_output_limit_but_two_unread_drop_the_client(
    house: House, caplog
) -> None:
    """Events may also queue behind the one long reply."""
    reply = bytes(2 * CONNECTION_OUTBOX_BYTES_MAX)
    reader, writer = await house.says(NATIVE)
    await _until(lambda: bool(house.connections))
    house.connections[0].link.write(reply)
    assert len(await reader.readexactly(len(reply))) == len(reply)

    house.connections[0].link.write(reply)
    house.connections[0].link.write(b"event")
    assert (await reader.readexactly(len(reply) + 5)).endswith(b"event")

    for data in (reply, reply, b"event", b"event"):
        house.connections[0].link.write(data)
    await _until(lambda: not house.listener.connections)
    assert house.traffic.limits.counts == {"unsent_output": 1}
    assert "a request exceeded a limit" in caplog.text
    writer.close()


async def _until(holds: Callable[[], bool]) -> None:
    while not holds():
        await asyncio.sleep(0)


async def test_tls_on_a_plaintext_port_gets_an_error_reply_and_is_logged(
    house: House, caplog
) -> None:
    """A silent close would not show the cause to either side."""
    reader, writer = await house.says(b"\x16\x03\x01")

    assert await reader.read() == TLS_NOT_ENABLED
    assert "TLS is not enabled on this port" in caplog.text
    writer.close()
