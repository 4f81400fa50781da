"""Each kind of client reports why a real server refused its certificate."""

from __future__ import annotations

import asyncio
import contextlib
import json
import os
import re
import shutil
import socket
import ssl
import subprocess
import sys

import aiohttp
import pytest

from coord.cli.common.ask import answer_of, ask
from coord.model.errors import CoordError
from coord.model.requests import STATUS
from coord.protocol.native.client import OPENING
from coord.tls.authority import Holder
from coord_client import Client, connect
from coord_client._network.tls import tls_context
from coord_client._network.transport import TcpDialer
from coord_client._session.settings import SessionSettings
from tests.support.cluster.processes import HOST, Cluster, free_port
from tests.support.tls.pki import Pki, crl

pytestmark = pytest.mark.integration

CAUSES = {
    "admin": "CN=admin belongs to no user",
    "revoked": "has been revoked",
    "stranger": "the server rejected our certificate: unknown CA",
    "doubter": "the server's certificate is signed by an unknown CA",
}


def coord(*words):
    environment = {name: it for name, it in os.environ.items() if not name.startswith("COORD_")}
    command = [sys.executable, "-m", "coord", *map(str, words)]
    return subprocess.run(command, capture_output=True, text=True, env=environment, check=False)


@pytest.fixture(scope="module")
def server(tmp_path_factory):
    """The directory of the certificates, the client address and the HTTP address."""
    place, http = tmp_path_factory.mktemp("tls"), f"{HOST}:{free_port()}"
    pki, other = Pki(place), Pki(place)
    own = pki.server()
    pki.client("admin")
    pki.client("later")
    pki.client("root")
    pki.client("stranger", signer=other)
    other.client("doubter", signer=pki)
    with (own / "ca.crt").open("ab") as trusted:
        trusted.write(Pki(place).ca.certificate_pem())
    pki.write("hostile", Holder("\x1b[2J\n"))
    (own / "ca.crl").write_bytes(crl(pki, pki.client("revoked")))
    cluster = Cluster(place, 1)
    try:
        settings = f"node.http={http}", "auth.required=true", f"local.socket={place}/s"
        cluster[1].start(cluster.initial, f"--tls-dir={own}", *(f"--set={it}" for it in settings))
        cluster[1].wait_ready()
        root = "root", "--role=admin", "--certificate=CN=root"
        added = coord("user", "add", *root, f"--hosts=unix:{place}/s", "--timeout=60")
        assert added.returncode == 0, added.stderr
        yield place, cluster.hosts, http
    finally:
        cluster.close()


@pytest.mark.parametrize("name", CAUSES)
@pytest.mark.parametrize("command", ["status", "doctor"])
def test_status_and_doctor_report_the_certificate_error_without_advice_about_hosts(
    server, name, command
):
    place, hosts, _ = server
    said = coord(command, "--hosts", hosts, "--tls-dir", place / name)
    assert said.returncode
    assert CAUSES[name] in " ".join(said.stdout.split())
    assert ("require a login" if name == "admin" else "a certificate was refused") in said.stdout
    assert "--hosts" not in said.stdout + said.stderr


@pytest.mark.parametrize("name", CAUSES)
@pytest.mark.parametrize("session", [True, False])
async def test_the_client_library_raises_an_error_with_the_reason_for_the_refusal(
    server, name, session
):
    place, hosts, _ = server
    options = {"tls": tls_context(place / name), "session": session, "request_timeout_s": 3}
    with pytest.raises(CoordError, match=CAUSES[name]):
        async with connect(hosts, **options) as client:
            await client.admin.status()


@pytest.mark.parametrize(("name", "status"), [("admin", 401), ("revoked", 403)])
async def test_the_http_response_gives_the_reason_for_the_refusal(server, name, status):
    """The body is large, so that the client is still sending when the server responds."""
    place, _, address = server
    url, context = f"https://{address}/v1/nodes/a", tls_context(place / name)
    async with (
        aiohttp.ClientSession() as http,
        http.put(url, data=bytes(99_999), ssl=context) as it,
    ):
        assert it.status == status
        assert CAUSES[name] in json.loads(await it.read())["detail"]


@pytest.mark.skipif(sys.platform != "linux", reason="needs TCP_CORK")
async def test_an_abandoned_https_request_is_not_taken_for_plaintext(server):
    """After a stall, a server reads a metrics request together with the close of its connection."""
    place, _, address = server
    context, (host, port) = tls_context(place / "root"), address.split(":")
    request = f"GET /livez HTTP/1.1\r\nHost: {address}\r\n\r\n".encode()
    reader, writer = await asyncio.open_connection(host, port, ssl=context)
    writer.write(request)
    await reader.readline()
    writer.get_extra_info("socket").setsockopt(socket.IPPROTO_TCP, socket.TCP_CORK, 1)
    writer.write(request.replace(b"livez", b"metrics"))
    writer.close()
    with contextlib.suppress(OSError):
        await writer.wait_closed()

    url = f"https://{address}/metrics"
    async with aiohttp.ClientSession() as http, http.get(url, ssl=context) as answer:
        assert answer.status == 200
        assert not re.search(r'cause="plaintext".* [1-9]', await answer.text())


def test_the_command_suggested_for_a_certificate_without_a_user_works(server):
    place, hosts, _ = server
    later, root = (("--hosts", hosts, "--tls-dir", place / name) for name in ("later", "root"))
    assert coord("user", "add", "NAME", "--no-password", *root).returncode == 0
    remedy = coord("get", "/", *later).stderr.split("`")[1].split()
    assert coord(*remedy[1:], *root).returncode == 0
    assert coord("status", *later).returncode == 0


@pytest.mark.parametrize("version", [ssl.TLSVersion.TLSv1_2, ssl.TLSVersion.TLSv1_3])
async def test_a_plain_tls_client_with_a_revoked_certificate_sees_only_a_closed_connection(
    server, version
):
    """A client that does not look for the alert would treat any data as a protocol error."""
    place, hosts, _ = server
    context, (host, port) = tls_context(place / "revoked"), hosts.split(":")
    context.maximum_version = version
    reader, writer = await asyncio.open_connection(host, port, ssl=context)
    writer.write(OPENING)
    assert await reader.read() == b""
    writer.transport.abort()
    assert (await answer_of(hosts, STATUS, 60, tls=context)).cause == "revoked"


async def test_a_revoked_client_recovers_when_its_new_files_arrive(server, tmp_path):
    place, hosts, _ = server
    shutil.copytree(place / "revoked", tmp_path, dirs_exist_ok=True)
    async with connect(hosts, tls=tls_context(tmp_path), background=True) as client:
        with pytest.raises(CoordError, match="revoked"):
            await client.wait_connected(3)
        shutil.copytree(place / "root", tmp_path, dirs_exist_ok=True)
        await client.wait_connected(60)


async def test_a_timeout_during_a_reconnect_still_reports_the_revoked_certificate(server):
    """A client without a session must not blame the server because its next connection has just
    opened.
    """
    place, hosts, _ = server
    dialer, dialled = TcpDialer(tls_context(place / "revoked")), []

    async def dial(host, link):
        if not dialled:
            await dialer(host, link)
        dialled.append(link)

    async with Client(hosts, SessionSettings(0, ""), dial=dial) as client:
        while len(dialled) < 2:
            await asyncio.sleep(0.01)
        with pytest.raises(CoordError, match="has been revoked"):
            await client.admin.status(timeout_s=0.1)


async def test_certificate_subjects_are_sent_only_on_request_and_printed_escaped(server):
    """Otherwise every client would fetch them whenever it connects."""
    place, hosts, _ = server
    root = tls_context(place / "root")
    async with connect(hosts, tls=tls_context(place / "hostile"), session=False):
        while "[2J" not in str(await ask(hosts, STATUS, {"subjects": True}, tls=root)):
            await asyncio.sleep(0.1)
        assert "[2J" not in str(await ask(hosts, STATUS, tls=root))
        for command in "status", "doctor":
            said = coord(command, "--hosts", hosts, "--tls-dir", place / "root").stdout
            assert "[2J" in said
            assert "\x1b" not in said


def test_member_list_asks_the_holder_of_a_valid_certificate_to_log_in(server):
    place, hosts, _ = server
    said = coord("member", "list", "--hosts", hosts, "--tls-dir", place / "admin")
    assert "require a login" in said.stderr
    assert "not ready" not in said.stderr
