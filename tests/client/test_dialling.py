"""The client opens its sockets itself, which must work on every kind of event loop."""

from __future__ import annotations

import asyncio
import contextlib
import gc
import os
import socket
from types import SimpleNamespace

import pytest

from coord_client._network.transport import Link, TcpDialer
from coord_client.hosts import Host

uvloop = pytest.importorskip("uvloop")


def dial(loop_factory, address, port):
    """Connect on a new loop, and hang up."""

    async def main():
        link = Link(SimpleNamespace(link_lost=lambda *_: None))
        await TcpDialer()(Host(address, port), link)
        link.abort("done")

    with asyncio.Runner(loop_factory=loop_factory) as runner:
        runner.run(main())


def test_an_address_needs_no_lookup_on_uvloop():
    """While DNS was down, the application's own lookups kept the client from reconnecting."""

    class Loop(uvloop.Loop):
        async def getaddrinfo(self, *_, **__):
            raise OSError("all resolver threads are busy")

    with socket.socket() as server:
        server.bind(("127.0.0.1", 0))
        with pytest.raises(ConnectionRefusedError):
            dial(Loop, *server.getsockname())
        server.listen()
        dial(Loop, *server.getsockname())


@pytest.mark.slow
def test_a_cancelled_dial_closes_no_file_of_the_application():
    """Older versions of uvloop close the descriptor without telling the socket object."""
    files = []

    class Loop(uvloop.Loop):
        async def create_connection(self, _factory, *, sock):
            files.append(os.dup2(server.fileno(), sock.fileno()))  # Closed, and then reused.
            raise asyncio.CancelledError

    with socket.create_server(("127.0.0.1", 0)) as server:
        with contextlib.suppress(asyncio.CancelledError):
            dial(Loop, *server.getsockname())
        gc.collect()
        assert os.path.sameopenfile(files[0], server.fileno())
        os.close(files[0])


def test_ipv6_on_windows():
    """Its proactor loop takes every pair for an IPv4 address."""
    addresses = []

    class Loop(asyncio.SelectorEventLoop):
        async def sock_connect(self, _sock, address):
            addresses.append(address)
            raise ConnectionRefusedError

    try:
        socket.socket(socket.AF_INET6).close()
    except OSError:
        pytest.skip("needs IPv6")
    with pytest.raises(ConnectionRefusedError):
        dial(Loop, "::1", 1)
    assert addresses == [("::1", 1, 0, 0)]
