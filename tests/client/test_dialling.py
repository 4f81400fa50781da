"""The client opens its sockets itself, which must work on every kind of event loop."""

from __future__ import annotations

import asyncio
import contextlib
import gc
import operator
import os
import socket
from types import SimpleNamespace

import pytest

from coord_client._network.hosts import Host
from coord_client._network.transport import Link, TcpDialer

uvloop = pytest.importorskip("uvloop")


def dial(loop_factory, address, port):
    """Connect on a new loop, and hang up."""

    async def main():
        link = Link(SimpleNamespace(link_lost=lambda *_: None))
        await TcpDialer()(Host(address, port), link)
        link.abort("done")

    with asyncio.Runner(loop_factory=loop_factory) as runner:
        runner.run(main())


def test_connecting_to_an_ip_address_does_not_call_getaddrinfo_on_uvloop():
    """While DNS is down, the application's lookups can occupy all resolver threads, which would
    prevent a reconnect.
    """

    class Loop(uvloop.Loop):
        async def getaddrinfo(self, *_, **__):
            raise OSError("all resolver threads are busy")

    with socket.socket() as server:
        server.bind(("127.0.0.1", 0))
        with pytest.raises(ConnectionRefusedError):
            dial(Loop, *server.getsockname())
        server.listen()
        dial(Loop, *server.getsockname())


def test_dialling_works_on_a_loop_that_takes_only_descriptor_numbers():
    """rloop, which Granian uses, is such a loop."""

    class Loop(uvloop.Loop):
        def add_writer(self, fd, callback):
            super().add_writer(operator.index(fd), callback)

        def remove_writer(self, fd):
            return super().remove_writer(operator.index(fd))

    with socket.create_server(("127.0.0.1", 0)) as server:
        dial(Loop, *server.getsockname())
        server.accept()[0].close()


@pytest.mark.slow
def test_cancelled_dial_does_not_close_a_reused_file_descriptor():
    """Older versions of uvloop close the descriptor without detaching the socket object."""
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


def test_ipv6_address_is_passed_to_sock_connect_as_a_four_tuple():
    """The proactor loop on Windows treats every (host, port) pair as an IPv4 address."""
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
