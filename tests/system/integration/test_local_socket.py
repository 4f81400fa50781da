"""Operators on a server's Unix socket, and clients behind a local proxy."""

from __future__ import annotations

import asyncio
import json
import re
import shlex
import shutil
import socket
from contextlib import ExitStack, suppress
from pathlib import Path
from urllib.error import HTTPError
from urllib.request import urlopen

import aiohttp
import pytest

from coord.model.acl import ALL, Acl
from coord.model.errors import NoAuthError
from coord.model.requests import Connect
from coord.protocol.native.client import OPENING, ClientCodec, encode_request
from coord_client import CreateMode, connect
from tests.support.cluster.commands import run_coord
from tests.support.cluster.processes import HOST, ServedNode, four_letter_word, free_port
from tests.support.polling import wait_until


def coord(*words, **environment):
    """Run a command."""
    return run_coord(*words, "--timeout", "60", environment=environment)


@pytest.mark.parametrize("trust", ["true", "false", None])
async def test_trust_loopback_setting_applies_to_every_protocol(make_cluster, socket_path, trust):
    """Behind a sidecar proxy, every client connects from loopback, and could take a backup if
    loopback is trusted. The Unix socket works with every value.
    """
    cluster, http = make_cluster(1), f"{HOST}:{free_port()}"
    node = cluster[1]
    environment = {
        "COORD_LOCAL_SOCKET": str(socket_path),
        "COORD_NODE_HTTP": http,
        "COORD_ZOOKEEPER_WORDS": "dump",
        **({"COORD_LOCAL_TRUST_LOOPBACK": trust} if trust else {}),
    }
    node.start(cluster.initial, environment=environment)
    node.wait_ready()
    granted = {"native": False}
    async with (
        connect(f"unix:{socket_path}", auth=[("digest", "owner:secret")]) as operator,
        connect(node.client) as client,
        aiohttp.ClientSession(f"http://{http}") as web,
    ):
        assert await operator.admin.users() == []
        await operator.create("/hidden", acl=[Acl(ALL, "auth", "")])
        await operator.create("/hidden/name", mode=CreateMode.EPHEMERAL)
        with suppress(NoAuthError):
            granted["native"] = await client.admin.users() == []
        granted["words"] = "/hidden/name" in four_letter_word(node.client, b"dump")
        async with web.get("/v1/backup") as answer:
            await answer.read()
            granted["backup"] = answer.status == 200
        async with web.get("/v1/login") as answer:
            assert (await answer.json())["possible"] is (trust != "false")
        async with web.get("/readyz") as answer:
            assert answer.status == 200

    assert granted == dict.fromkeys(granted, trust == "true")


def test_a_refusal_names_the_default_socket(socket_path, monkeypatch):
    """The data directory is relative, and its name needs quotes in a shell."""
    monkeypatch.chdir(socket_path.parent)
    node, http = ServedNode(1, Path("my data"), trusts_loopback=False), f"{HOST}:{free_port()}"
    node.start(f"1={node.peer}", "--set", f"node.http={http}")
    try:
        node.wait_ready()
        refused = coord("backup", "b", "--hosts", node.client)
        advice = re.search(r"`(--hosts .+?)`", refused.stderr)[1]
        with pytest.raises(HTTPError) as raised:
            urlopen(f"http://{http}/v1/backup")
        with raised.value as answer:
            assert advice in answer.read().decode()
        done = coord("backup", "b", *shlex.split(advice))
        assert done.returncode == 0, done.stderr
        node.stop()
    finally:
        node.kill()

    shutil.copytree(node.directory, "copy")  # This fails if a socket is left.


def test_a_socket_left_by_a_crash_hinders_neither_a_restart_nor_a_restore(make_cluster, tmp_path):
    cluster = make_cluster(1)
    node, backup = cluster[1], tmp_path / "backup"
    cluster.start()
    node.kill()
    cluster.start()
    assert coord("backup", backup, "--hosts", node.socket).returncode == 0
    node.kill()

    for words in (["set-aside"], ["restore", backup]):
        done = run_coord(*words, "--dir", node.directory)
        assert done.returncode == 0, done.stderr


def test_a_server_starts_if_its_directory_is_too_deep_for_a_socket(tmp_path):
    node = ServedNode(1, tmp_path / ("d" * 110), trusts_loopback=False)
    node.start(f"1={node.peer}")
    try:
        node.wait_ready()
        refused = coord("snapshot", "--hosts", node.client)
        examined = coord("doctor", "--json", "--skip", "disk-latency", "--hosts", node.client)
    finally:
        node.kill()

    (found,) = (
        it for it in json.loads(examined.stdout)["results"] if it["check"] == "local-socket"
    )
    assert found["level"] == "warning"
    assert "the data directory's path is too long" in found["message"]
    assert "set local.socket" in found["remedy"]
    assert "without a local socket" in node.log()
    assert "set local.socket to a short PATH" in refused.stderr


async def test_doctor_warns_about_a_proxy_that_connects_from_loopback(make_cluster):
    cluster = make_cluster(1)
    cluster[1].start(cluster.initial, "--set", "local.trust_loopback=true")
    cluster[1].wait_ready()

    async def copy(reader, writer):
        with suppress(OSError):
            while data := await reader.read(65_536):
                writer.write(data)
        writer.close()

    async def forward(reader, writer):
        back, forth = await asyncio.open_connection(*cluster[1].address)
        await asyncio.gather(copy(reader, forth), copy(back, writer))

    async def level(hosts):
        done = await asyncio.to_thread(coord, "doctor", "--json", "--hosts", hosts)
        results = json.loads(done.stdout)["results"]
        return [it["level"] for it in results if it["check"] == "loopback"]

    async with await asyncio.start_server(forward, HOST, port := free_port()):
        assert await level(f"{HOST}:{port}") == ["warning"]
    assert await level(cluster.hosts) == ["ok"]


def test_cluster_that_requires_logins_can_be_administered_through_the_socket(
    make_cluster, socket_path, tmp_path
):
    """This is how `kubectl exec` is used in a new cluster, also before the cluster has formed."""
    cluster = make_cluster(3)
    closed = {"COORD_AUTH_REQUIRED": "true", "COORD_LOCAL_TRUST_LOOPBACK": "false"}
    in_pod = {"COORD_LOCAL_SOCKET": str(socket_path)}
    cluster[1].start(cluster.initial, environment=closed | in_pod)
    wait_until(socket_path.exists)
    assert '"role":"waiting"' in coord("status", "--json", **in_pod).stdout.replace(" ", "")
    for number in 2, 3:
        cluster[number].start(cluster.initial, environment=closed)
    for node in cluster.nodes.values():
        node.wait_ready()

    refused = coord("status", "--hosts", cluster.hosts, **in_pod).stdout
    assert "no user exists" in refused
    assert f"--hosts {cluster[2].socket}" in refused
    assert "no user exists" in cluster[2].log()
    status = json.loads(coord("status", "--json", **in_pod).stdout)
    assert [node.get("node") for node in status["nodes"]] == [1, 2, 3]
    for words in (
        ("user", "add", "root", "--no-password", "--role", "admin"),
        ("create", "/made"),
        ("get", "/made", "--level", "stale"),
        ("snapshot",),
        ("backup", tmp_path / "backup"),
        ("export", "--file", tmp_path / "export"),
        ("member", "remove", 3),
    ):
        done = coord(*words, **in_pod)
        assert done.returncode == 0, (words, done.stderr)


def test_a_server_that_waits_to_be_added_does_not_claim_that_no_user_exists(
    make_cluster, socket_path
):
    cluster = make_cluster(2)
    first, second = cluster[1], cluster[2]
    closed = {"COORD_AUTH_REQUIRED": "true", "COORD_LOCAL_TRUST_LOOPBACK": "false"}
    in_pod = {"COORD_LOCAL_SOCKET": str(socket_path)}
    first.start(f"1={first.peer}", environment=closed | in_pod)
    first.wait_ready()
    assert coord("user", "add", "root", "--no-password", **in_pod).returncode == 0
    second.start(f"1={first.peer}", environment=closed | {"COORD_CLUSTER_JOIN": "true"})
    wait_until(lambda: "waiting" in coord("member", "list", **in_pod).stdout)

    wait_until(lambda: "no data yet" in coord("status", "--hosts", second.client).stdout)
    on_socket = json.loads(coord("status", "--json", "--hosts", second.socket).stdout)
    assert 2 in [node.get("node") for node in on_socket["nodes"]]
    assert "no user exists" not in coord("status", "--hosts", second.client).stdout


def test_an_operator_finds_a_leak_of_connections_on_a_full_server(make_cluster, socket_path):
    """The local socket must stay available when the client port is full."""
    cluster = make_cluster(1)
    node, local = cluster[1], ("--hosts", f"unix:{socket_path}")
    limits = ("connections_max", "connections_per_address_max", "sessions_max")
    environment = {f"COORD_LIMITS_{name.upper()}": "5" for name in limits}
    node.start(cluster.initial, environment={**environment, "COORD_LOCAL_SOCKET": str(socket_path)})
    node.wait_ready()
    with ExitStack() as leaked:

        def leaks_one():
            sock = leaked.enter_context(socket.create_connection(node.address, 60))
            with suppress(ConnectionError):
                sock.sendall(OPENING + encode_request(1, Connect(0, b"", 60_000, 0, "leak")))
                codec = ClientCodec()
                while data := sock.recv(4_096):
                    if replies := codec.feed(data):
                        if replies[0].code == 0:
                            return True
                        break
            sock.close()
            return False

        for _ in range(5):
            wait_until(leaks_one, "a session")

        status = run_coord("status", "--hosts", node.client)
        read = run_coord("get", "/", "--hosts", node.client, "--timeout", "2")
        wait_until(
            lambda: f"5 of 5 connections; host {HOST} has 5" in coord("doctor", *local).stdout,
            "doctor to name the host",
        )
        assert coord("create", "/by-the-operator", *local).returncode == 0

    assert "may have too many connections" in status.stdout
    assert "start the servers" not in status.stdout
    assert "may have too many connections" in read.stderr
