"""The client port's listener: connection limits, counters and shutdown."""

from __future__ import annotations

import asyncio
import contextlib
import socket
import struct
from collections.abc import AsyncIterator
from typing import Any

import pytest

from coord.app.parts import NodeLoop
from coord.model.limits import LOCAL_SPARE
from coord.node.gateway.base.connection import Connection
from coord.node.scheduler import Scheduler
from coord.server import read_queue
from coord.server.listener import ClientListener

pytestmark = pytest.mark.uncompiled  # its fakes stand in for compiled classes

OPENING = b"\x89CORD\r\n\x01"
"""The first bytes that a native client sends."""


class Front:
    """A listener on loopback, with a fake gateway that records its calls."""

    def __init__(self, connections_max: int = 10, per_address_max: int = 10) -> None:
        self.heard: list[str] = []
        self.closes_by_clients = 0
        self.news = asyncio.Event()
        self.scheduler = Scheduler(NodeLoop(asyncio.get_running_loop()), lambda: 0)
        self.listener = ClientListener(
            self,  # type: ignore[arg-type]  # a gateway, as far as a connection uses it
            connections_max=connections_max,
            per_address_max=per_address_max,
            before_input=lambda: self.note("input"),
            on_closed=lambda: self.note("closed"),
        )
        self.address: tuple[str, int] = ("", 0)

    def note(self, what: str) -> None:
        self.heard.append(what)
        self.news.set()

    def open(self, link: Any, codec: Any, address: str) -> object:
        self.note("open")
        self.link = link
        return Connection(link, codec, address)

    def closed_by_client(self, connection: object) -> None:
        self.closes_by_clients += 1

    def lost(self, connection: object) -> None:
        self.note("lost")

    async def start(self) -> None:
        sock = socket.socket()
        sock.bind(("127.0.0.1", 0))
        self.address = sock.getsockname()
        await self.listener.start(sock)

    async def client(self, first: bytes = OPENING) -> asyncio.StreamWriter:
        _, writer = await asyncio.open_connection(*self.address)
        writer.write(first)
        return writer

    async def hears(self, what: str, times: int = 1) -> None:
        while self.heard.count(what) < times:
            self.news.clear()
            await self.news.wait()


@pytest.fixture
async def front() -> AsyncIterator[Front]:
    """A listener with a limit of ten connections."""
    made = Front()
    await made.start()
    yield made
    made.listener.stop_accepting()
    made.listener.abort_all()


async def refused(front: Front) -> bool:
    """Whether one more connection is refused."""
    reader, writer = await asyncio.open_connection(*front.address)
    try:
        data = await reader.read(1)
    except ConnectionResetError:
        return True
    finally:
        writer.close()
    return data == b""


async def gone(writer: asyncio.StreamWriter) -> None:
    """Close the client's side and wait for it."""
    writer.close()
    await writer.wait_closed()


async def test_the_before_input_callback_runs_before_the_gateway_sees_a_connection(
    front: Front,
) -> None:
    """The callback detects whether the server process was stalled."""
    writer = await front.client()
    await front.hears("open")

    assert front.heard[0] == "input"
    await gone(writer)


async def test_connection_counts_rise_and_fall_as_clients_connect_and_disconnect(
    front: Front,
) -> None:
    writers = [await front.client() for _ in range(3)]
    await front.hears("open", 3)
    assert front.listener.connections == front.listener.busiest_address[1] == 3

    for writer in writers:
        await gone(writer)
    await front.hears("closed", 3)
    assert front.listener.connections == front.listener.busiest_address[1] == 0
    assert front.heard.count("lost") == 3


async def test_the_local_socket_has_a_few_connections_beyond_the_limits(socket_path) -> None:
    front = Front(1, 1)
    await front.start()
    local = socket.socket(socket.AF_UNIX)
    local.bind(str(socket_path))
    front.listener.start_local(local)
    writers = [await front.client()]
    await front.hears("open")

    for _ in range(LOCAL_SPARE):
        writers.append((await asyncio.open_unix_connection(socket_path))[1])
        writers[-1].write(OPENING)
    await front.hears("open", 1 + LOCAL_SPARE)
    reader, one_more = await asyncio.open_unix_connection(socket_path)

    assert await reader.read(1) == b""
    assert await refused(front)
    for writer in *writers, one_more:
        await gone(writer)
    await front.hears("closed", len(writers))
    front.listener.stop_accepting()


@pytest.mark.parametrize("limits", [(2, 10), (10, 2)], ids=["in-all", "per-address"])
async def test_a_connection_above_the_limit_is_closed_and_a_freed_slot_is_reused(
    limits: tuple[int, int],
) -> None:
    front = Front(*limits)
    await front.start()
    first, second = await front.client(), await front.client()
    await front.hears("open", 2)

    assert await refused(front)
    assert front.listener.refused == 1
    assert front.listener.connections == 2

    await gone(first)
    await front.hears("closed")
    third = await front.client()
    await front.hears("open", 3)
    front.listener.stop_accepting()
    await gone(second)
    await gone(third)
    assert await front.listener.wait_empty(5)


async def test_a_refused_connection_does_not_change_the_connection_count() -> None:
    front = Front(1, 1)
    await front.start()
    writer = await front.client()
    await front.hears("open")
    assert await refused(front)
    assert await refused(front)
    assert front.listener.connections == 1

    front.listener.stop_accepting()
    await gone(writer)
    assert await front.listener.wait_empty(5)
    assert front.listener.connections == 0


async def test_wait_empty_returns_true_only_when_no_client_is_connected(front: Front) -> None:
    assert await front.listener.wait_empty(0)
    writer = await front.client()
    await front.hears("open")
    front.listener.stop_accepting()
    assert not await front.listener.wait_empty(0)

    front.listener.abort_all()
    assert await front.listener.wait_empty(5)
    await gone(writer)


async def test_stop_accepting_refuses_new_clients_and_keeps_existing_ones(front: Front) -> None:
    writer = await front.client()
    await front.hears("open")
    front.listener.stop_accepting()
    with pytest.raises(ConnectionRefusedError):
        await asyncio.open_connection(*front.address)

    assert front.listener.connections == 1
    await gone(writer)


async def test_a_connection_accepted_just_before_the_stop_is_dropped(front: Front) -> None:
    """Otherwise its first request would be served after the store had been closed."""
    with socket.create_connection(front.address) as client:
        client.sendall(OPENING)
        client.setblocking(False)
        front.listener._server._accept_some()
        front.listener.stop_accepting()

        with contextlib.suppress(ConnectionResetError):
            await asyncio.wait_for(asyncio.get_running_loop().sock_recv(client, 1), 10)

    assert front.heard == []


@pytest.mark.parametrize("is_crowded", [False, True])
@pytest.mark.parametrize("ending", ["eof", "reset", "close", "abort"])
async def test_closed_by_client_is_called_only_if_the_client_closed_the_connection(
    front, monkeypatch, ending, is_crowded
):
    """Only a close by the client may end its session early. With many connections, the server reads
    sockets through its ``ReadQueue``, so both paths are tested.
    """
    if is_crowded:
        monkeypatch.setattr(read_queue, "DIRECT_MAX", 0)
    with socket.create_connection(front.address) as client:
        client.sendall(OPENING)
        await front.hears("open")
        if ending == "reset":
            client.setsockopt(socket.SOL_SOCKET, socket.SO_LINGER, struct.pack("ii", 1, 0))
        elif ending != "eof":
            getattr(front.link, ending)()
    await front.hears("lost")
    assert bool(front.closes_by_clients) == (ending in {"eof", "reset"})
