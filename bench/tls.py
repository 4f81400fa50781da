"""Measure the cost of mutual TLS on all connections, and a storm of reconnecting TLS clients.

Rates: a plaintext and a TLS cluster of three servers take turns. The generator keeps 16 requests in
flight on each of 16 ZooKeeper-protocol connections and only counts replies, so that the servers are
the bottleneck. Storm: clients of the leader all drop their connections and resume their sessions.
"""

from __future__ import annotations

import argparse
import asyncio
import contextlib
import resource
import ssl
import statistics
import struct
import sys
import tempfile
import time
from collections.abc import Sequence
from pathlib import Path
from typing import Final, cast

import uvloop

from bench.coord_servers import Coord, serve_compiled
from bench.servers import HOST, ServersError
from coord.cli.security.authority import CertificateDirectory
from coord.model.errors import CoordError
from coord.tls.authority import Holder
from coord.tls.stream import dial
from coord_client import connect, tls_context

CONNECTIONS: Final = 16
DEPTH: Final = 16
VALUE: Final = b"x" * 100
SESSION_MS: Final = 60_000
STORM_S_MAX: Final = 120.0
OPENED_AT_ONCE: Final = 100
_INT: Final = struct.Struct(">i")


class Plain(Coord):
    """A plaintext cluster."""

    name = "plaintext"
    tls: ssl.SSLContext | None = None

    async def statuses(self) -> list[dict[str, int]]:
        """Each server's status."""
        found = []
        for number in range(self.count):
            async with connect(self.address(number), session=False, tls=self.tls) as client:
                found.append(await client.admin.status())
        return found

    def leader(self) -> int | None:
        """The number of the server that all servers follow."""
        try:
            leaders = {status["leader"] for status in asyncio.run(self.statuses())}
        except CoordError:
            return None
        return leaders.pop() - 1 if len(leaders) == 1 and 0 not in leaders else None

    def is_ready(self) -> bool:
        """Whether all servers follow one leader."""
        return self.leader() is not None


class Secure(Plain):
    """A cluster that requires mutual TLS of peers and clients."""

    name = "tls"
    client_directory: Path

    def prepare(self, number: int) -> None:
        """Issue the server's certificate."""
        super().prepare(number)
        certificates = CertificateDirectory(self.directory / "certs")
        certificates.open_ca(create=True)
        certificates.ensure(Holder.server([number + 1], []))
        self.client_directory = certificates.ensure(Holder.client("bench")).path
        self.tls = tls_context(self.client_directory)

    def command(self, number: int) -> list[str]:
        """One server."""
        own = self.directory / "certs" / f"server-{number + 1}"
        return [*super().command(number), "--tls-dir", str(own)]


def _sized(data: bytes) -> bytes:
    return _INT.pack(len(data)) + data


class Pipeline(asyncio.Protocol):
    """A ZooKeeper session that sends one more ``request`` for each reply."""

    def __init__(self, request: bytes) -> None:
        self.replies = self.errors = 0
        self.transport: asyncio.Transport
        self._request = request
        self._rest = b""
        self._has_session = False

    def connection_made(self, transport: asyncio.BaseTransport) -> None:
        """Open the session and fill the pipeline."""
        self.transport = cast("asyncio.Transport", transport)
        hello = struct.pack(">iqiq", 0, 0, SESSION_MS, 0) + _sized(bytes(16))
        self.transport.write(_sized(hello) + self._request * DEPTH)

    def data_received(self, data: bytes) -> None:
        """Count the complete replies."""
        data, at, count = self._rest + data, 0, 0
        while len(data) >= at + 4 and len(data) >= (end := at + 4 + _INT.unpack_from(data, at)[0]):
            if self._has_session:
                count += 1
                self.errors += data[at + 16 : at + 20] != b"\0\0\0\0"
            self._has_session, at = True, end
        self._rest = data[at:]
        self.replies += count
        if count:
            self.transport.write(self._request * count)


async def rate(cluster: Plain, work: str, seconds: float) -> float:
    """Replies a second for ``work``: "get" or "set"."""
    loop, pipelines = asyncio.get_running_loop(), []
    async with connect(cluster.hosts, tls=cluster.tls) as client:
        for number in range(CONNECTIONS):
            if not await client.exists(f"/k{number}"):
                await client.create(f"/k{number}", VALUE)
    for number in range(CONNECTIONS):
        path, port = _sized(b"/k%d" % number), cluster.port + number % cluster.count
        get = struct.pack(">ii", 1, 4) + path + b"\0"
        put = struct.pack(">ii", 1, 5) + path + _sized(VALUE) + _INT.pack(-1)
        pipelines.append(Pipeline(_sized(get if work == "get" else put)))
        if cluster.tls is None:
            await loop.create_connection(lambda: pipelines[-1], HOST, port)
        else:
            (await dial(HOST, port, cluster.tls, HOST)).attach(pipelines[-1])
    await asyncio.sleep(min(1.0, seconds))
    before, start_s = sum(each.replies for each in pipelines), time.perf_counter()
    await asyncio.sleep(seconds)
    result = (sum(each.replies for each in pipelines) - before) / (time.perf_counter() - start_s)
    if any(each.errors or each.transport.is_closing() for each in pipelines):
        raise ServersError(f"{cluster.name}: a {work} failed")
    for each in pipelines:
        each.transport.abort()
    return result


class Returning(asyncio.Protocol):
    """A ZooKeeper session that only connects. The library is not used, because it would pace the
    handshakes of one process, and clients on separate hosts do not wait for each other."""

    def __init__(self, port: int, tls: ssl.SSLContext) -> None:
        self.transport: asyncio.Transport
        self._port, self._tls = port, tls
        self._session = bytes(8) + _sized(bytes(16))
        self._reply: asyncio.Future[bytes]

    def data_received(self, data: bytes) -> None:
        """The connect response."""
        if not self._reply.done():
            self._reply.set_result(data)

    def connection_lost(self, exc: Exception | None) -> None:
        """No response will come."""
        del exc
        self.data_received(b"")

    async def attach(self) -> bool:
        """Open or resume the session, retrying until a server answers. False if it has expired."""
        reply = b""
        while not reply:
            with contextlib.suppress(OSError):
                self.transport = stream = await dial(HOST, self._port, self._tls, HOST)
                self._reply = asyncio.get_running_loop().create_future()
                stream.attach(self)
                stream.write(_sized(struct.pack(">iqi", 0, 0, SESSION_MS) + self._session))
                reply = await self._reply
        self._session = reply[12:40]
        return reply[8:12] != bytes(4)


async def storms(cluster: Plain, count: int, runs: int) -> bool:
    """Print the outcome of the storms; True if none caused an election or cost a session."""
    assert cluster.tls is not None
    leader = (await cluster.statuses())[0]["leader"] - 1
    clients = [Returning(cluster.port + leader, cluster.tls) for _ in range(count)]
    for at in range(0, count, OPENED_AT_ONCE):
        await asyncio.gather(*(each.attach() for each in clients[at : at + OPENED_AT_ONCE]))
    seconds, elections, lost = [], 0, 0
    for _ in range(runs):
        term = max(status["term"] for status in await cluster.statuses())
        start_s = time.perf_counter()
        for each in clients:
            each.transport.abort()
        async with asyncio.timeout(STORM_S_MAX):
            lost += (await asyncio.gather(*(each.attach() for each in clients))).count(False)
        seconds.append(time.perf_counter() - start_s)
        elections += max(status["term"] for status in await cluster.statuses()) - term
    for each in clients:
        each.transport.abort()
    print(
        f"{count} TLS clients reconnect in {_spread(seconds, '.1f')} s;"
        f" {elections} elections and {lost} lost sessions in {runs} runs"
    )
    return not (elections or lost)


def _spread(values: Sequence[float], form: str) -> str:
    return f"{statistics.median(values):{form}} ({min(values):{form}} to {max(values):{form}})"


def main() -> int:
    """Run the benchmark; 1 if a storm caused an election or cost a session."""
    parser = argparse.ArgumentParser(description=__doc__)
    parser.add_argument("--runs", type=int, default=5)
    parser.add_argument("--seconds", type=float, default=5.0, help="of each rate measurement")
    parser.add_argument("--clients", type=int, default=2_000, help="in the storm")
    parser.add_argument("--port", type=int, default=24_000, help="the first of 60 ports")
    parser.add_argument("--compiled", action="store_true", help="run the compiled servers")
    options = parser.parse_args()
    if options.compiled:
        serve_compiled()
    hard = resource.getrlimit(resource.RLIMIT_NOFILE)[1]
    resource.setrlimit(resource.RLIMIT_NOFILE, (hard, hard))
    with contextlib.ExitStack() as stack:
        directory = Path(stack.enter_context(tempfile.TemporaryDirectory(prefix="bench-tls-")))
        plain = stack.enter_context(Plain(directory, options.port))
        secure = stack.enter_context(Secure(directory, options.port + 30))
        for work in ("get", "set"):
            rates = [
                [uvloop.run(rate(cluster, work, options.seconds)) for cluster in (plain, secure)]
                for _ in range(options.runs)
            ]
            before, after = zip(*rates, strict=True)
            print(
                f"{work}/s: plaintext {_spread(before, ',.0f')}, TLS {_spread(after, ',.0f')},"
                f" ratio {_spread([b / a for a, b in rates], '.0%')}"
            )
        plain.stop()
        return 0 if uvloop.run(storms(secure, options.clients, options.runs)) else 1


if __name__ == "__main__":
    sys.exit(main())
