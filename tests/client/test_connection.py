"""TCP connections over real loopback sockets, name resolution, and connection logging."""

from __future__ import annotations

import asyncio
import logging
import os
import socket
import subprocess
import sys
import threading
from collections.abc import AsyncIterator
from contextlib import asynccontextmanager
from pathlib import Path
from typing import Any
from unittest.mock import Mock

import pytest

from coord.model.errors import OperationTimeoutError
from coord_client import Client, connect
from coord_client._network import transport
from coord_client._network.hosts import Host
from coord_client._network.resolver import Resolver
from coord_client._network.transport import random_spread
from coord_client._session.connection import boot_clock_ms
from tests.support.client.memory_cluster import MemoryCluster
from tests.support.client.virtual import in_virtual_time

ROOT = Path(__file__).parents[2]


class ServedSocket(asyncio.Protocol):
    """The server behind a real socket."""

    def __init__(self, cluster: MemoryCluster) -> None:
        self._cluster = cluster

    def connection_made(self, transport: asyncio.BaseTransport) -> None:
        """A client has dialled."""
        assert isinstance(transport, asyncio.Transport)
        self._transport = transport
        self._end = self._cluster.accept("n1", _ToSocket(transport))

    def data_received(self, data: bytes) -> None:
        """The client sends."""
        self._end.write(data)

    def connection_lost(self, exc: Exception | None) -> None:
        """The client has gone."""
        self._end.abort()


class _ToSocket:
    def __init__(self, transport: asyncio.Transport) -> None:
        self._transport = transport

    def data_received(self, data: bytes) -> None:
        self._transport.write(data)

    def connection_lost(self, error: Exception | None) -> None:
        self._transport.abort()


@asynccontextmanager
async def served(cluster: MemoryCluster, host: str = "127.0.0.1") -> AsyncIterator[int]:
    """The port of a listening server."""
    loop = asyncio.get_running_loop()
    server = await loop.create_server(lambda: ServedSocket(cluster), host, 0)
    try:
        yield server.sockets[0].getsockname()[1]
    finally:
        server.close()
        cluster.cut()


async def test_megabyte_values_are_written_and_read_over_a_socket(cluster: MemoryCluster) -> None:
    async with served(cluster) as port, connect(f"127.0.0.1:{port}") as client:
        data = bytes(range(256)) * 4_000
        await client.create("/big", data)
        nodes = await asyncio.gather(*(client.get("/big") for _ in range(10)))

        assert all(node.data == data for node in nodes)


async def test_client_reconnects_and_keeps_its_session_after_a_connection_reset(
    cluster: MemoryCluster,
) -> None:
    async with served(cluster) as port, connect(f"127.0.0.1:{port}") as client:
        session = client.session_id
        for _ in range(3):
            cluster.cut()
            await client.sync()

        assert client.session_id == session
        assert cluster.sessions[session].generation == 4


async def test_host_names_are_resolved_on_every_connection_attempt(
    cluster: MemoryCluster, monkeypatch: pytest.MonkeyPatch
) -> None:
    answers = ["127.0.0.2", "127.0.0.1"]
    asked: list[str] = []

    def resolve(host: str, port: int, **options: Any) -> list[tuple[Any, ...]]:
        asked.append(host)
        address = answers[min(len(asked), len(answers)) - 1]
        return [(socket.AF_INET, socket.SOCK_STREAM, 6, "", (address, port))]

    monkeypatch.setattr(socket, "getaddrinfo", resolve)
    async with served(cluster) as port, connect(f"coord.test:{port}") as client:
        await client.sync()

    assert asked == ["coord.test"] * 3, "a failed survey, a good one, the session"


async def test_every_address_of_a_name_is_tried(
    cluster: MemoryCluster, monkeypatch: pytest.MonkeyPatch
) -> None:
    def resolve(host: str, port: int, **options: Any) -> list[tuple[Any, ...]]:
        addresses = ("127.0.0.2", "127.0.0.3", "127.0.0.1")
        return [(socket.AF_INET, socket.SOCK_STREAM, 6, "", (each, port)) for each in addresses]

    monkeypatch.setattr(socket, "getaddrinfo", resolve)
    async with served(cluster) as port, connect(f"coord.test:{port}") as client:
        assert len(cluster.sessions) == 1
        await client.sync()


class SilentNames:
    """A resolver mock that blocks until ``answers`` is set."""

    def __init__(self, monkeypatch: pytest.MonkeyPatch) -> None:
        self.answers = threading.Event()
        self.asked = 0
        monkeypatch.setattr(socket, "getaddrinfo", self._resolve)

    def _resolve(self, host: str, port: int, **options: Any) -> list[tuple[Any, ...]]:
        self.asked += 1
        self.answers.wait()
        return [(socket.AF_INET, socket.SOCK_STREAM, 6, "", ("127.0.0.1", port))]


async def test_result_of_a_timed_out_dns_lookup_is_reused_once(
    monkeypatch: pytest.MonkeyPatch,
) -> None:
    """Only one lookup per host name runs at a time."""
    names, resolver, host = SilentNames(monkeypatch), Resolver(), Host("coord.test", 2181)
    for _ in range(3):
        with pytest.raises(TimeoutError, match="not resolved"):
            await resolver.addresses(host, timeout_s=0.01)
    names.answers.set()

    assert await resolver.addresses(host, timeout_s=10) == ["127.0.0.1"]
    assert names.asked == 1
    await resolver.addresses(host, timeout_s=10)
    assert names.asked == 2


async def test_cached_addresses_are_used_while_dns_is_slow_or_down(monkeypatch):
    """They are not used if DNS reports that the name no longer exists."""
    names, resolver, host = SilentNames(monkeypatch), Resolver(), Host("coord.test", 2181)
    names.answers.set()
    known = await resolver.addresses(host, timeout_s=60)
    names.answers.clear()
    assert await resolver.addresses(host, timeout_s=600) == known
    names.answers.set()
    await resolver.addresses(host, timeout_s=60)

    def fail(*_, **__):
        raise socket.gaierror(code, "no answer")

    monkeypatch.setattr(socket, "getaddrinfo", fail)
    monkeypatch.setattr("coord_client._network.resolver.PATIENCE_S", 60)
    code = socket.EAI_AGAIN
    for _ in range(2):
        assert await resolver.addresses(host, timeout_s=60) == known
    code = socket.EAI_NONAME
    with pytest.raises(socket.gaierror):
        await resolver.addresses(host, timeout_s=60)


async def test_hanging_dns_lookup_does_not_use_the_default_executor(
    monkeypatch: pytest.MonkeyPatch,
) -> None:
    """The loop's executor belongs to the application, and its threads are joined at exit."""
    names = SilentNames(monkeypatch)
    monkeypatch.setattr(transport, "DIAL_S", 0.01)
    with pytest.raises(OperationTimeoutError, match="not resolved"):
        await connect("coord.test").start(timeout_s=0.3)
    threads = [thread.name for thread in threading.enumerate()]
    names.answers.set()

    assert names.asked == threads.count("coord-client-names") == 1
    assert not any(name.startswith("asyncio") for name in threads)


async def test_connection_timeout_error_states_the_timeout(monkeypatch: pytest.MonkeyPatch) -> None:
    """A bare "TimeoutError" explains nothing, and on Windows a closed port causes it too."""
    loop = asyncio.get_running_loop()
    monkeypatch.setattr(loop, "sock_connect", lambda *_: loop.create_future())
    monkeypatch.setattr(transport, "DIAL_S", 0.01)
    link = transport.Link(Mock())
    with pytest.raises(TimeoutError, match=r"no connection within 0\.01 s"):
        await transport.TcpDialer()(Host("127.0.0.1", 1), link)


async def test_names_are_resolved_even_if_no_thread_can_be_started(
    cluster: MemoryCluster, monkeypatch: pytest.MonkeyPatch
) -> None:
    """No new thread can start during interpreter shutdown."""

    def start(_: threading.Thread) -> None:
        raise RuntimeError("can't create new thread at interpreter shutdown")

    monkeypatch.setattr(threading.Thread, "start", start)
    async with served(cluster) as port, connect(f"localhost:{port}") as client:
        await client.sync()


async def test_connecting_to_an_http_server_reports_a_protocol_error(
    cluster: MemoryCluster,
) -> None:
    loop = asyncio.get_running_loop()

    class Stranger(asyncio.Protocol):
        def connection_made(self, transport: asyncio.BaseTransport) -> None:
            assert isinstance(transport, asyncio.Transport)
            transport.write(b"HTTP/1.1 400 Bad Request\r\n\r\n")

    server = await loop.create_server(Stranger, "127.0.0.1", 0)
    port = server.sockets[0].getsockname()[1]
    try:
        with pytest.raises(OperationTimeoutError, match="protocol error"):
            await connect(f"127.0.0.1:{port}").start(timeout_s=1)
    finally:
        server.close()


async def test_client_backs_off_from_a_server_that_closes_every_connection(
    cluster: MemoryCluster,
) -> None:
    loop = asyncio.get_running_loop()
    dials = 0

    class HangsUp(asyncio.Protocol):
        def connection_made(self, transport: asyncio.BaseTransport) -> None:
            nonlocal dials
            dials += 1
            transport.close()

    server = await loop.create_server(HangsUp, "127.0.0.1", 0)
    port = server.sockets[0].getsockname()[1]
    try:
        async with connect(f"127.0.0.1:{port}", session=False) as client:
            with pytest.raises(OperationTimeoutError):
                await client.admin.status(timeout_s=0.3)
    finally:
        server.close()

    assert 1 < dials < 10


async def test_connections_and_expiries_are_logged(
    cluster: MemoryCluster, caplog: pytest.LogCaptureFixture
) -> None:
    caplog.set_level(logging.INFO, "coord_client")
    async with Client(cluster.connect_string, dial=cluster.dial) as client:
        cluster.cut()
        await client.sync()
        cluster.expire(client.session_id)
        await asyncio.sleep(0)
        while client.session_id != 0:
            await asyncio.sleep(0)
        await client.sync()

    texts = [record.getMessage() for record in caplog.records]
    assert sum("connected to" in text for text in texts) == 3
    assert any("reset by peer" in text for text in texts)
    assert any("has expired" in text for text in texts)


@in_virtual_time
async def test_unexpected_dial_exception_reaches_the_loops_exception_handler(
    cluster: MemoryCluster,
) -> None:
    reported: list[dict[str, Any]] = []
    loop = asyncio.get_running_loop()
    loop.set_exception_handler(lambda _, context: reported.append(context))

    async def dial(*_: Any) -> None:
        raise ZeroDivisionError

    with pytest.raises(OperationTimeoutError):
        await Client("h", dial=dial).start(timeout_s=0.01)
    assert isinstance(reported[0]["exception"], ZeroDivisionError)


def test_boot_clock_is_monotonic_and_random_spread_is_in_range() -> None:
    first, second = boot_clock_ms(), boot_clock_ms()

    assert 0 < first <= second
    assert all(0 <= random_spread() < 1 for _ in range(100))


def test_importing_the_client_loads_no_server_dependencies() -> None:
    program = (
        "import asyncio, sys; before = set(sys.modules); import coord_client;"
        "new = set(sys.modules) - before;"
        "print(*sorted({name.partition('.')[0] for name in new}))"
    )
    outcome = subprocess.run(
        [sys.executable, "-c", program],
        env={"PYTHONPATH": os.pathsep.join([str(ROOT), str(ROOT / "client")])},
        capture_output=True,
        text=True,
        check=True,
    )

    loaded = set(outcome.stdout.split())
    assert loaded >= {"coord", "coord_client", "msgpack"}
    assert not loaded & {"lmdb", "aiohttp", "click", "rich", "structlog", "uvloop", "random"}
