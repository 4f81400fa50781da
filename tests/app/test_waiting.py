"""A server that waits for its cluster answers probes and says what it waits for."""

from __future__ import annotations

import asyncio
import socket

import aiohttp
import pytest

from coord.app.waiting import WaitingResponder
from coord.cli.cluster.diagnosis import NodeView, diagnose
from coord.cli.common import ask
from coord.model.errors import ConnectionLostError
from coord.model.requests import DIGEST, STATUS


async def test_it_answers_and_returns_the_sockets():
    """It is alive but not ready, serves nothing else, and leaves the ports to the real server."""
    responder = WaitingResponder(1, {})
    responder.reason = "waiting for server 3"
    with (
        socket.create_server(("127.0.0.1", 0)) as client,
        socket.create_server(("127.0.0.1", 0)) as http,
    ):
        address, page = (f"127.0.0.1:{each.getsockname()[1]}" for each in (client, http))
        async with responder.answering(client, http, 0), aiohttp.ClientSession() as web:
            answer = await ask.answer_of(address, STATUS, 30, auth=[("digest", "a:b")])
            assert diagnose([NodeView.of(answer)]).reasons == ("server 1: waiting for server 3",)
            with pytest.raises(ConnectionLostError):
                await ask.ask(address, DIGEST)
            async with web.get(f"http://{page}/livez") as live:
                assert live.status == 200
                assert await live.json() == {"alive": True, "waiting": "waiting for server 3"}
            async with web.get(f"http://{page}/commands/ruok") as probe:
                assert (probe.status, (await probe.json())["error"]) == (200, None)
            async with web.get(f"http://{page}/readyz") as ready:
                assert ready.status == 503

        def greet(_, writer):
            writer.write(b"serving")
            writer.close()

        async with await asyncio.start_server(greet, sock=client):
            reader, writer = await asyncio.open_connection(*client.getsockname())
            assert await reader.read() == b"serving"
            writer.close()
