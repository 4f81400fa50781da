"""Real servers move from plaintext to mutual TLS while sessions stay open."""

from __future__ import annotations

import asyncio
import base64
import json
import ssl
import subprocess
import sys

import aiohttp
import pytest
from kazoo.client import KazooClient

from coord.model.acl import Acl
from coord.model.znode import CreateMode
from coord_client import connect
from coord_client._network.tls import tls_context
from tests.support.cluster.processes import HOST, Cluster, four_letter_word, free_port

pytestmark = pytest.mark.integration


@pytest.fixture
def cluster(tmp_path):
    """Three servers, not yet started."""
    made = Cluster(tmp_path)
    yield made
    made.close()


async def roll(cluster, *settings):
    """Restart each server with its certificate; returns the last one's HTTP address."""
    for number, node in cluster.nodes.items():
        await asyncio.to_thread(node.stop)
        directory = node.directory.with_name(f"server-{number}")
        http = f"node.http={HOST}:{free_port()}"
        node.start(cluster.initial, "--tls-dir", str(directory), "--set", http, *settings)
        await asyncio.to_thread(node.wait_ready)
    return http.partition("=")[2]


def status(cluster, *options):
    """The output of `coord status --json`."""
    command = [sys.executable, "-m", "coord", "status", "--json", "--hosts", cluster.hosts]
    return json.loads(subprocess.run([*command, *options], capture_output=True, check=False).stdout)


def read_with_kazoo(hosts, directory):
    """The value of /private."""
    files = {"ca": "ca.crt", "certfile": "tls.crt", "keyfile": "tls.key"}
    client = KazooClient(hosts, use_ssl=True, **{k: str(directory / v) for k, v in files.items()})
    client.start(60)
    try:
        return client.get("/private")[0]
    finally:
        client.stop()
        client.close()


async def check_http(address, context, anonymous):
    """HTTPS needs a certificate, and plaintext reaches only the health probes."""
    async with aiohttp.ClientSession(connector=aiohttp.TCPConnector(force_close=True)) as http:
        async with http.get(f"https://{address}/metrics", ssl=context) as answer:
            assert 'coord_tls_expiry_timestamp_seconds{certificate="server"}' in await answer.text()
        for path, code in ("/livez", 200), ("/metrics", 400), ("/v1/status", 400), ("/", 400):
            async with http.get(f"http://{address}{path}") as answer:
                assert answer.status == code
        with pytest.raises((aiohttp.ClientError, ssl.SSLError)):
            await http.get(f"https://{address}/metrics", ssl=anonymous)


async def test_http_refuses_a_mistyped_user_name_with_an_operators_certificate(cluster, pki):
    for number in cluster.nodes:
        pki.server(number)
    context, address = tls_context(pki.client()), f"{HOST}:{free_port()}"
    for number, node in cluster.nodes.items():
        http = ("--set", f"node.http={address}") if number == 1 else ()
        node.start(cluster.initial, "--tls-dir", str(pki.directory / f"server-{number}"), *http)
    await asyncio.to_thread(cluster[1].wait_ready)

    async def code(name):
        url, login = f"https://{address}/v1/status", base64.b64encode(name + b":open sesame")
        headers = {"Authorization": f"Basic {login.decode()}"}
        async with aiohttp.request("GET", url, headers=headers, ssl=context) as answer:
            return answer.status

    async with connect(cluster[1].socket) as operator:
        await operator.admin.add_user("ann", password="open sesame")
        assert await code(b"anm") == 200, "a certificate without a user allows a digest identity"
        await operator.admin.add_user("boss", roles=["admin"], certificate="CN=alice")
    assert (await code(b"anm"), await code(b"ann")) == (401, 200)


async def test_a_running_cluster_moves_to_tls_without_losing_a_session(cluster, pki):
    """The test follows the manual's steps. Afterwards, only clients with a certificate
    are served.
    """
    for number in cluster.nodes:
        pki.server(number, age_days=80, days=90)
    alice = pki.client()
    context = tls_context(alice)
    await asyncio.to_thread(cluster.start)
    assert "does not use TLS" in str(await asyncio.to_thread(status, cluster, "--tls-dir", alice))

    async with connect(cluster.hosts, session_timeout_s=40) as old:
        await old.create("/old", mode=CreateMode.EPHEMERAL)
        await roll(cluster, "--set", "tls.mode=optional")
        assert (await old.exists("/old")).ephemeral_owner == old.session_id
        warnings = (await asyncio.to_thread(status, cluster, "--tls-dir", alice))["warnings"]
        assert [it[10:] for it in warnings if "without" in it] == [
            "connections without TLS: 1 client"
        ]
        assert sum("its certificate expires on" in it for it in warnings) == 3

    async with connect(cluster.hosts, session_timeout_s=40, tls=context) as new:
        await new.create("/new", mode=CreateMode.EPHEMERAL)
        await new.create("/private", b"secret", acl=[Acl(31, "x509", "CN=alice")])
        http = await roll(cluster)
        assert (await new.exists("/new")).ephemeral_owner == new.session_id

    assert await asyncio.to_thread(read_with_kazoo, cluster.hosts, alice) == b"secret"
    assert four_letter_word(cluster[1].client, b"srvr") == "this port requires TLS\n"
    await check_http(http, context, tls_context(ca=alice / "ca.crt"))
