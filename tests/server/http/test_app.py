"""The HTTP port: what it answers, and what it refuses."""

from __future__ import annotations

import asyncio
import contextlib
import json
import socket

import pytest

from coord.server.http import app
from coord.server.http.common import guards, waiting
from tests.server.http.conftest import House
from tests.support.node.single import Single


async def test_livez_returns_200_even_during_a_digest_alarm(house: House) -> None:
    house.single.node.digests.alarm = True
    async with house.client.get(house.url("/livez")) as answer:
        assert (answer.status, await answer.json()) == (200, {"alive": True})


async def test_readyz_returns_200_or_503_with_the_failed_check(house: House) -> None:
    async with house.client.get(house.url("/readyz")) as answer:
        assert answer.status == 200
        assert (await answer.json())["ready"] is True

    house.single.node.drain()

    async with house.client.get(house.url("/readyz")) as answer:
        assert answer.status == 503
        told = await answer.json()
    assert (told["ready"], told["voters"]) == (False, 1)
    assert [check["check"] for check in told["checks"] if not check["ok"]] == ["serving"]


async def test_the_status_route_reports_server_id_leader_and_role(house: House) -> None:
    async with house.client.get(house.url("/v1/status")) as answer:
        told = await answer.json()
    assert (told["node"], told["leader"], told["role"]) == (1, 1, "leader")


async def test_success_and_error_responses_have_the_security_headers(house: House) -> None:
    for path in ("/livez", "/nowhere"):
        async with house.client.get(house.url(path)) as answer:
            for name, value in guards.HEADERS.items():
                assert answer.headers[name] == value


async def test_errors_are_rfc_9457_problem_details(house: House) -> None:
    async with house.client.get(house.url("/nowhere")) as answer:
        assert answer.status == 404
        assert answer.content_type == "application/problem+json"
        assert "/nowhere" in (await answer.json())["detail"]
    async with house.client.post(house.url("/livez")) as answer:
        assert answer.status == 405
        assert set(answer.headers["Allow"].split(", ")) == {"GET", "HEAD"}
        assert (await answer.json())["status"] == 405


@pytest.mark.uncompiled
async def test_an_internal_error_returns_500_and_its_details_appear_only_in_the_log(
    house: House, monkeypatch: pytest.MonkeyPatch, caplog: pytest.LogCaptureFixture
) -> None:
    def broken() -> None:
        raise RuntimeError("secret detail")

    monkeypatch.setattr(house.single.node, "statistics", broken)
    async with house.client.get(house.url("/v1/status")) as answer:
        assert answer.status == 500
        assert "secret" not in await answer.text()
    assert "secret detail" in caplog.text
    async with house.client.get(house.url("/livez")) as answer:
        assert answer.status == 200


@pytest.mark.parametrize("host", ["evil.example", "evil.example:2381", "127.0.0.1.evil.example"])
async def test_an_unknown_host_header_is_refused_with_421(house: House, host: str) -> None:
    """This prevents DNS rebinding attacks."""
    async with house.client.get(house.url("/livez"), headers={"Host": host}) as answer:
        assert answer.status == 421


@pytest.mark.slow
@pytest.mark.parametrize(
    "host",
    [
        "localhost", "localhost:2381", "127.0.0.1:1", "[::1]:2381", "[::1]", "COORD.example:2381",
        "coord.example.:2381",
    ],
)  # fmt: skip
async def test_ip_addresses_localhost_and_configured_names_are_accepted_as_host(
    house: House, host: str
) -> None:
    async with house.client.get(house.url("/livez"), headers={"Host": host}) as answer:
        assert answer.status == 200


async def test_a_connection_above_the_limit_is_closed(
    house: House, monkeypatch: pytest.MonkeyPatch
) -> None:
    monkeypatch.setattr(app, "CONNECTIONS_MAX", 2)
    monkeypatch.setattr(app, "SPARE_CONNECTIONS", 0)
    held = [await asyncio.open_connection("127.0.0.1", house.port) for _ in range(2)]
    for reader, writer in held:
        writer.write(b"GET /livez HTTP/1.1\r\nHost: localhost\r\n\r\n")
        assert (await reader.readline()).startswith(b"HTTP/1.1 200")

    reader, writer = await asyncio.open_connection("127.0.0.1", house.port)
    assert await reader.read() == b""
    writer.close()

    for _, open_writer in held:
        open_writer.close()


async def test_probes_and_metrics_are_served_at_the_connection_limit(
    house: House, monkeypatch: pytest.MonkeyPatch
) -> None:
    """Otherwise a supervisor would restart a healthy server that merely has many HTTP clients."""
    monkeypatch.setattr(app, "CONNECTIONS_MAX", 0)
    for path, status in (("/livez", 200), ("/readyz", 200), ("/metrics", 200), ("/", 503)):
        async with house.client.get(house.url(path)) as answer:
            assert (answer.status, answer.headers["Connection"]) == (status, "close")


async def test_a_spare_connection_is_closed_after_an_error(house, monkeypatch):
    """A few spare connections above the limit are reserved for probes. Clients that kept them open
    would block the probes.
    """
    monkeypatch.setattr(app, "CONNECTIONS_MAX", 0)
    for method, host, status in (("POST", "localhost", 405), ("GET", "other.example", 421)):
        async with house.client.request(method, house.url("/livez"), headers={"Host": host}) as it:
            assert (it.status, it.headers.get("Connection")) == (status, "close")


async def test_idle_connections_above_the_limit_are_closed_and_do_not_block_probes(
    house: House, monkeypatch: pytest.MonkeyPatch
) -> None:
    monkeypatch.setattr(app, "CONNECTIONS_MAX", 0)
    monkeypatch.setattr(app, "SPARE_CONNECTIONS", 2)
    monkeypatch.setattr(app, "SPARE_S", 0.2)
    silent = []
    for _ in range(4):
        silent.append(await asyncio.open_connection("127.0.0.1", house.port))
        async with house.client.get(house.url("/livez")) as answer:
            assert answer.status == 200
    for reader, writer in silent:
        assert await reader.read() == b""
        writer.close()


@pytest.mark.slow
async def test_a_client_that_does_not_read_is_dropped_and_frees_its_connection_slot(
    house: House, monkeypatch: pytest.MonkeyPatch
) -> None:
    monkeypatch.setattr(app, "CONNECTIONS_MAX", 1)
    monkeypatch.setattr(app, "SPARE_CONNECTIONS", 0)
    monkeypatch.setattr(waiting, "STALLED_S", 0.2)
    sock = socket.socket()
    sock.setsockopt(socket.SOL_SOCKET, socket.SO_RCVBUF, 4_096)
    sock.connect(("127.0.0.1", house.port))
    _, deaf = await asyncio.open_connection(sock=sock, limit=1_000)
    deaf.write(b"GET /metrics HTTP/1.1\r\nHost: localhost\r\n\r\n" * 1_000)
    told = b""
    try:
        async with asyncio.timeout(20):
            while not told:
                reader, writer = await asyncio.open_connection("127.0.0.1", house.port)
                writer.write(b"GET /livez HTTP/1.1\r\nHost: localhost\r\n\r\n")
                with contextlib.suppress(ConnectionError):
                    told = await reader.readline()
                writer.close()
    finally:
        deaf.transport.abort()
    assert told.startswith(b"HTTP/1.1 200")


async def test_an_oversized_header_is_refused_with_400(house: House) -> None:
    headers = {"X-Large": "x" * 100_000}
    async with house.client.get(house.url("/livez"), headers=headers) as answer:
        assert answer.status == 400
        assert (await answer.json(content_type="application/problem+json"))["status"] == 400


@pytest.mark.slow
@pytest.mark.parametrize(
    "line",
    [
        b"\x16\x03\x01\x02\x00\x01\x00\x01",
        b"GET / HTTP/9.9",
        b"GET /\x00 HTTP/1.1",
        b"POST /v1/login HTTP/1.1\r\nContent-Length: -1",
        b"GET / HTTP/1.1\r\nno header",
    ],
)
async def test_malformed_http_gets_a_400_problem_response_and_the_connection_is_closed(
    house: House, line: bytes
) -> None:
    reader, writer = await asyncio.open_connection("127.0.0.1", house.port)
    writer.write(line + b"\r\nHost: localhost\r\n\r\n")
    head, _, body = (await reader.read()).partition(b"\r\n\r\n")
    writer.close()
    assert head.split(b" ", 2)[1] == b"400"
    for header in ("Content-Type: application/problem+json", "X-Frame-Options: DENY"):
        assert header.encode() in head
    assert json.loads(body)["status"] == 400
    async with house.client.get(house.url("/livez")) as answer:
        assert answer.status == 200


async def test_a_connection_without_a_complete_request_is_closed_after_a_timeout(
    monkeypatch: pytest.MonkeyPatch,
) -> None:
    """Otherwise such connections would use up the connection limit."""
    monkeypatch.setattr(app, "KEEP_ALIVE_S", 0.1)
    server = app.HttpServer(Single().node)
    with socket.create_server(("127.0.0.1", 0)) as sock:
        await server.start(sock)
        for begun in (b"", b"GET /livez HTTP/1.1\r\nHost: loc"):
            reader, writer = await asyncio.open_connection(*sock.getsockname())
            writer.write(begun)
            assert await reader.read() == b""
            writer.close()
        await server.stop()
