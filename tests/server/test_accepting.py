"""A backlog of connections is accepted a few at a time."""

from __future__ import annotations

import asyncio
import contextlib
import socket

from coord.server.accepting import Accepting


async def test_a_backlog_is_accepted_a_few_connections_per_event_loop_iteration():
    """Accepting thousands at once would stall the server and use up the file descriptors that are
    reserved for storage.
    """
    made = []

    class Refusing(asyncio.Protocol):
        def connection_made(self, transport):
            made.append(transport.get_extra_info("socket").getsockopt(6, socket.TCP_NODELAY))
            transport.abort()

    with contextlib.ExitStack() as stack:
        sock = socket.create_server(("127.0.0.1", 0))
        stack.callback(Accepting(sock, Refusing).close)
        for _ in range(100):
            stack.enter_context(socket.create_connection(sock.getsockname()))
        async with asyncio.timeout(30):
            while (before := len(made)) < 100:
                await asyncio.sleep(0)
                assert len(made) - before <= 40
        for _ in range(3):
            await asyncio.sleep(0)
    assert all(made)
