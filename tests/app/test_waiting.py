"""A server that is waiting for its cluster answers probes and reports why it is waiting."""

from __future__ import annotations

import asyncio
import socket

import aiohttp
import pytest

from coord.app.waiting import WaitingResponder
from coord.cli.cluster import tls_report
from coord.cli.common import ask
from coord.config import load
from coord.health.diagnosis import diagnose
from coord.health.server_network import Contact, ServerNetwork
from coord.health.status_views import NodeView
from coord.model.errors import ConnectionLostError
from coord.model.requests import DIGEST, STATUS
from coord.server.words.responder import NOT_SERVING

NETWORK = ServerNetwork(1, "0.0.0.0:1", "a:1", "0.0.0.0:2", "a:2", (Contact(2, "b:2", False),))


def _responder(tmp_path, settings=(), reason="starting"):
    flags = {
        "node.id": 1,
        "node.dir": str(tmp_path),
        "cluster.initial": "1=127.0.0.1:1/127.0.0.1:2",
    }
    flags.update(settings)
    config = load({key: (it, key) for key, it in flags.items()}, {}, None)
    return WaitingResponder(config, {}, "quorum", lambda: reason, list, lambda: NETWORK)


@pytest.mark.parametrize(
    ("settings", "word", "expected"),
    [
        ({}, "ruok", "imok"),
        ({}, "isro\n", "null"),
        ({}, "srvr", NOT_SERVING),
        ({}, "mntr", NOT_SERVING),
        ({}, "envi", "Environment:\n"),
        ({}, "dump", "dump is not executed because it is not in the whitelist.\n"),
        ({}, "nope", ""),
        ({"zookeeper.words": []}, "ruok", ""),
        ({"auth.required": True}, "ruok", "imok"),
        ({"auth.required": True}, "envi", "envi is not executed because auth.required is set.\n"),
    ],
)
async def test_four_letter_words(tmp_path, settings, word, expected):
    """The server answers as ZooKeeper does without a quorum, so a `ruok` probe does not
    restart it.
    """
    with socket.create_server(("127.0.0.1", 0)) as client:
        async with _responder(tmp_path, settings).answering(client, None, 0):
            reader, writer = await asyncio.open_connection(*client.getsockname())
            writer.write(word.encode())
            assert await reader.readline() == expected.encode()
            writer.close()


async def test_a_waiting_server_is_live_but_not_ready_and_hands_over_its_sockets(tmp_path):
    responder = _responder(tmp_path, reason="waiting for server 3")
    with (
        socket.create_server(("127.0.0.1", 0)) as client,
        socket.create_server(("127.0.0.1", 0)) as http,
    ):
        address, page = (f"127.0.0.1:{each.getsockname()[1]}" for each in (client, http))
        async with responder.answering(client, http, 0), aiohttp.ClientSession() as web:
            answer = await ask.answer_of(address, STATUS, 30, auth=[("digest", "a:b")])
            assert diagnose([NodeView.of(answer)]).reasons == ("server 1: waiting for server 3",)
            assert tls_report.cells(NodeView.of(answer)) == ("-", "")
            with pytest.raises(ConnectionLostError):
                await ask.ask(address, DIGEST)
            async with web.get(f"http://{page}/livez") as live:
                assert live.status == 200
                assert await live.json() == {"alive": True, "waiting": "waiting for server 3"}
            async with web.get(f"http://{page}/commands/ruok") as probe:
                assert probe.status == 200
                assert await probe.json() == {"command": "ruok", "error": NOT_SERVING.strip()}
            async with web.get(f"http://{page}/readyz") as ready:
                assert ready.status == 503

        def greet(_, writer):
            writer.write(b"serving")
            writer.close()

        async with await asyncio.start_server(greet, sock=client):
            reader, writer = await asyncio.open_connection(*client.getsockname())
            assert await reader.read() == b"serving"
            writer.close()


@pytest.mark.parametrize("requires_login", [False, True])
async def test_different_initial_members_are_shown(tmp_path, requires_login):
    """Servers exchange only a digest of the list, so the diagnosis compares their answers."""
    views = []
    for node, second in (1, "2=127.0.0.1:3"), (2, "2=127.0.0.1:3/127.0.0.1:4"):
        initial = f"1=127.0.0.1:1,{second}"
        settings = {"node.id": node, "cluster.initial": initial, "auth.required": requires_login}
        with socket.create_server(("127.0.0.1", 0)) as client:
            async with _responder(tmp_path, settings).answering(client, None, 0):
                address = f"127.0.0.1:{client.getsockname()[1]}"
                views.append(NodeView.of(await ask.answer_of(address, STATUS, 30)))

    differences = (
        "2=127.0.0.1:3 is in cluster.initial only on server 1",
        "2=127.0.0.1:3/127.0.0.1:4 is in cluster.initial only on server 2",
    )
    assert diagnose(views).reasons[2:] == (() if requires_login else differences)
    assert views[0].network == (None if requires_login else NETWORK)


def test_a_connection_still_open_at_loop_shutdown_causes_no_error(tmp_path):
    """The server treats an error that reaches its event loop as fatal."""
    reported = []

    async def answer():
        asyncio.get_running_loop().set_exception_handler(lambda _, it: reported.append(it))
        async with _responder(tmp_path).answering(client, None, 0):
            # Connections are accepted in order, so the silent one is being served by then.
            await ask.answer_of(f"127.0.0.1:{client.getsockname()[1]}", STATUS, 30)

    with (
        socket.create_server(("127.0.0.1", 0)) as client,
        socket.create_connection(client.getsockname()),
    ):
        asyncio.run(answer())
    assert not reported
