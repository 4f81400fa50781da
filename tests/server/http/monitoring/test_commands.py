"""The AdminServer routes under /commands. Keys and texts were compared with ZooKeeper 3.8."""

from __future__ import annotations

import json
import socket
from contextlib import asynccontextmanager

import aiohttp

from coord.server.http.app import HttpServer
from coord.server.http.monitoring.plaintext import require_tls
from tests.server.http.conftest import running
from tests.server.office import VERSION, Office
from tests.support.node.single import create

NAMES = {
    "ruok": "ruok", "isro": "is_read_only", "lead": "leader",
    "mntr": "monitor", "srvr": "server_stats", "stat": "stats",
    "conf": "configuration", "config": "configuration", "cons": "connections",
}  # fmt: skip
PROBES = {"ruok", "isro", "is_read_only"}


@asynccontextmanager
async def serving(office, first=()):
    """A function that returns the status and text of a command, asked as a kubelet asks."""
    server = HttpServer(office.single.node, first=first, collector=office.collector)
    with socket.create_server(("127.0.0.1", 0)) as sock:
        await server.start(sock)
        url = f"http://127.0.0.1:{sock.getsockname()[1]}/commands/"
        async with aiohttp.ClientSession(headers={"Host": "10.1.2.3:8080"}) as client:

            async def ask(name):
                async with client.get(url + name) as reply:
                    return reply.status, await reply.text()

            with running(office.single):
                yield ask
        await server.stop()


async def test_commands_report_the_same_values_as_the_four_letter_words(tmp_path):
    """Short and long names are equivalent, whichever words are enabled."""
    office = Office(tmp_path, "mntr stat cons conf")
    office.single.client().call(create("/a"))
    replies = {}
    async with serving(office) as ask:
        assert await ask("ruok") == (200, '{\n  "command" : "ruok",\n  "error" : null\n}\n')
        assert (await ask("snapshot"))[0] == 404
        for short, name in NAMES.items():
            reply = replies[short] = json.loads((await ask(short))[1])
            assert reply.keys() == json.loads((await ask(name))[1]).keys()
            assert (reply.pop("command"), reply.pop("error")) == (name, None)

    rows = [line.split("\t")[0] for line in office.ask("mntr").splitlines()]
    assert [f"zk_{key}" for key in replies["mntr"]] == rows
    nodes = int(office.row("znode_count"))
    assert replies["mntr"]["znode_count"] == replies["srvr"]["node_count"] == nodes
    assert replies["srvr"]["version"] == VERSION
    stats = replies["srvr"]["server_stats"]
    assert stats["server_state"] == "standalone"
    assert stats["last_processed_zxid"] == office.single.store.reader().revision
    (connection,) = replies["stat"]["connections"]
    assert f" /{connection['remote_socket_address']}[1]" in office.ask("stat")
    (full,) = replies["cons"]["connections"]
    assert full.items() >= connection.items()
    assert f"sid={full['session_id']:#x},lop={full['last_operation']}," in office.ask("cons")
    conf = replies["conf"]
    for word, key in (("clientPort", "client_port"), ("maxSessionTimeout", "max_session_timeout")):
        assert f"{word}={conf[key]}" in office.ask("conf").splitlines()
    assert replies["isro"] == {"read_only": False}
    host = office.single.membership.members[0].peer.rpartition(":")[0]
    assert replies["lead"] == {"is_leader": True, "leader_id": 1, "leader_ip": host}


async def test_without_a_quorum_the_status_is_still_200(tmp_path):
    """Otherwise liveness probes would restart every server when the majority is lost."""
    office = Office(tmp_path)
    office.lose_leader()
    error = "This ZooKeeper instance is not currently serving requests"

    async with serving(office) as ask:
        for name in NAMES.values():
            status, text = await ask(name)
            assert (status, json.loads(text)) == (200, {"command": name, "error": error})


async def statuses(office, first=()):
    """The status of every command."""
    async with serving(office, first) as ask:
        return {name: (await ask(name))[0] for name in (*NAMES, *NAMES.values())}


async def test_only_probes_are_open_if_a_login_is_required(tmp_path):
    """The same probes are open among the four-letter words."""
    found = await statuses(Office(tmp_path, auth_required=True))

    assert found == {name: 200 if name in PROBES else 401 for name in found}


async def test_only_probes_are_answered_in_plaintext_on_a_tls_port(tmp_path):
    """A kubelet cannot present a certificate."""

    class Failures:
        def add(self, *_):
            """Ignore a refused request."""

    found = await statuses(Office(tmp_path), [require_tls(Failures())])

    assert found == {name: 200 if name in PROBES else 400 for name in found}
