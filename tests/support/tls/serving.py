"""An echo server behind a server's TLS, and clients for it."""

from __future__ import annotations

import asyncio
import contextlib
import ssl

from coord_client import tls_context

HOST = "127.0.0.1"


class Echo(asyncio.Protocol):
    """Returns what it receives."""

    def connection_made(self, transport):
        self.data_received = transport.write


@contextlib.asynccontextmanager
async def listening(tls, listener, protocol=Echo):
    """Run an echo server behind the TLS acceptor of ``listener``, and yield its port."""
    factory = tls.acceptors[listener].wrap(protocol)
    async with await asyncio.get_running_loop().create_server(factory, HOST, 0) as server:
        yield server.sockets[0].getsockname()[1]
        tls.drop_pending()
        for stream in list(tls.acceptors[listener].certified):
            stream.abort()
        for _ in range(10):  # Both ends close their sockets in later iterations.
            await asyncio.sleep(0)


async def connect(port, directory):
    """Connect with the certificates in ``directory``, and return (reader, writer)."""
    return await asyncio.open_connection(HOST, port, ssl=tls_context(directory))


async def is_served(connection):
    """Whether the server echoes. The connection is closed afterwards."""
    reader, writer = connection
    try:
        writer.write(b"x")
        return await reader.read(1) == b"x"
    except (ConnectionError, ssl.SSLError):
        return False
    finally:
        writer.transport.abort()
