"""Kerberos logins with a real KDC."""

from __future__ import annotations

import asyncio
import contextlib
import json
import os
import shutil
import socket
import struct
import subprocess
import sys
import time

import pytest

from coord.model.errors import (
    AuthFailedError,
    ConnectionLostError,
    NoAuthError,
    OperationTimeoutError,
    OverloadedError,
)
from coord.model.kerberos import Naming, UnverifiedTokenError, ticket_id
from coord_client import CreateMode, connect, digest_id
from coord_client._network.kerberos import token_for
from tests.support.cluster.processes import ServedNode, initial_members
from tests.support.polling import wait_until
from tests.support.realm import REALM, SERVICE
from tests.support.zookeeper import jute
from tests.system.zookeeper_clients.lab import PATIENCE_S
from tests.system.zookeeper_clients.relay import Relay

pytestmark = [pytest.mark.integration, pytest.mark.needs("krb5kdc", "gssapi")]

SUPER = [("digest", "su:x")]
CACHE = [("kerberos", "")]
CHECKED_MEMORY = {"PYTHONMALLOC": "debug"}
"""Overwrites freed memory, which gssapi reads if it is given a str as a keytab's name."""


@contextlib.contextmanager
def _serving(realm, directory, **settings):
    """A server that has the keytab of ``SERVICE``, and its audit log in ``directory``. As in
    ZooKeeper, principals need no users."""
    node = ServedNode(1, directory / "data")
    settings |= {
        **CHECKED_MEMORY,
        "COORD_AUTH_KEYTAB": str(realm.keytab(SERVICE)),
        "COORD_AUTH_KERBEROS_REQUIRE_ACCOUNT": "false",
        "COORD_AUDIT_FILE": str(directory / "audit"),
        "COORD_AUDIT_READS": "true",
    }
    node.start(initial_members([node]), environment=settings)
    try:
        node.wait_ready()
        yield node
    finally:
        node.kill()


@pytest.fixture(scope="module")
def server(realm):
    """A server that requires a login and has a superuser."""
    settings = {"COORD_AUTH_REQUIRED": "true", "COORD_ZOOKEEPER_SUPER_DIGEST": digest_id("su", "x")}
    with _serving(realm, realm.directory, **settings) as node:
        yield node


def _wait_for_log(server, text):
    """The reply to a client can arrive before the line is written."""
    wait_until(lambda: text in server.log(), f"the log has {text!r}")


def _audited(directory, last_op):
    """The records of ZooKeeper clients, once one of them is for ``last_op``."""

    def records():
        lines = (directory / "audit").read_text().split("\n")[:-1]
        return [it for it in map(json.loads, lines) if it.get("protocol") == "zookeeper"]

    wait_until(lambda: any(it["op"] == last_op for it in records()))
    return records()


def _named(address):
    return address.replace("127.0.0.1", "localhost")


async def _identity(server, auth):
    async with connect(_named(server.client), auth=auth) as client:
        return dict(await client.who_am_i())["sasl"]


def _coord(*arguments, auth):
    command = [sys.executable, "-m", "coord", *arguments]
    environment = {**os.environ, **CHECKED_MEMORY, "COORD_AUTH": auth}
    return subprocess.run(command, env=environment, capture_output=True, text=True, check=False)


async def test_add_auth_with_a_keytab_replaces_the_identity_but_not_the_ticket_cache(realm, server):
    realm.kinit("ann")
    async with connect(_named(server.client), auth=CACHE) as client:
        assert ("sasl", f"ann@{REALM}") in await client.who_am_i()
        await client.add_auth(*realm.auth("eve")[0])
        assert [it for kind, it in await client.who_am_i() if kind == "sasl"] == [f"eve@{REALM}"]
    assert await _identity(server, CACHE) == f"ann@{REALM}"


async def test_keytab_tickets_are_cached_in_memory_and_reused_without_the_kdc(
    realm, tmp_path, monkeypatch
):
    monkeypatch.chdir(tmp_path)
    credential = realm.auth("eve")[0][1].encode()
    await token_for(credential, "localhost")
    realm.stop()
    try:
        assert await token_for(credential, "localhost")
        with pytest.raises(ConnectionLostError):
            await token_for(credential + b",service=uncached", "localhost")
    finally:
        realm.start()
    assert not list(tmp_path.iterdir())


def test_cli_logs_in_with_a_ticket_cache_or_keytab_and_reports_a_missing_ticket(realm, server):
    realm.kinit("ann")
    hosts = ("--hosts", _named(server.client))
    keytab = f"kerberos:keytab={realm.keytab('eve')},principal=eve"
    for command, auth in ((("ls", "/"), "kerberos"), (("status",), keytab)):
        done = _coord(*command, *hosts, auth=auth)
        assert done.returncode == 0, done.stderr
    realm.cache.unlink()
    done = _coord("ls", "/", *hosts, auth="kerberos")
    assert done.returncode
    assert "No Kerberos credentials available" in done.stderr


async def test_roles_apply_once_the_user_exists(realm, server):
    """The roles also restrict a connection that was opened before the user was added."""
    name, hosts = f"hbase/node1@{REALM}", _named(server.client)
    async with (
        connect(hosts, auth=SUPER) as root,
        connect(hosts, auth=realm.auth("hbase/node1")) as hbase,
    ):
        await hbase.create("/before")
        await root.admin.add_role("hbase")
        await root.admin.grant("hbase", "write", "/hbase")
        await root.admin.add_user(name, roles=["hbase"])
        await hbase.create("/hbase")
        with pytest.raises(NoAuthError):
            await hbase.get("/before")
        with pytest.raises(NoAuthError):
            await hbase.create("/after")
        await root.admin.delete_user(name)


@pytest.mark.needs("kerberos")
def test_kazoo_login_writes_one_audit_record(realm, server):
    """The SASL exchange has several steps, and only the last one counts as a login."""
    with realm.kazoo(_named(server.client), "eve") as eve:
        eve.create("/eve")
    records = _audited(realm.directory, "create")
    logins = [(it["user"], it["result"]) for it in records if it["op"] == "sasl"]
    assert logins == [(f"eve@{REALM}", "allowed")]


async def test_reconnect_waits_for_a_ticket(realm, server):
    """The client keeps its session while it has no ticket, and reconnects after kinit."""
    realm.kinit("ann")
    with contextlib.closing(Relay([server.client])) as relay:
        async with connect(_named(relay.address), auth=CACHE, session_timeout_s=40) as client:
            await client.create("/held", mode=CreateMode.EPHEMERAL)
            realm.cache.unlink()
            relay.drop()
            async with asyncio.timeout(PATIENCE_S):
                while True:
                    with pytest.raises(OperationTimeoutError) as caught:
                        await client.get("/held", timeout_s=0.2)
                    if "No Kerberos credentials" in str(caught.value):
                        break
            realm.kinit("ann")
            assert await client.exists("/held")


async def test_ticket_for_a_service_missing_from_the_keytab_is_rejected(realm, server):
    realm.add("other/localhost")
    realm.kinit("ann")
    with pytest.raises(AuthFailedError, match="unknown principal"):
        await _identity(server, [("kerberos", "service=other")])
    _wait_for_log(server, f"other/localhost@{REALM}")


async def test_login_with_clock_skew_is_rejected_and_logged(realm, server):
    """The test fakes the skew in the ticket cache, which stores the client's clock offset at byte
    8.
    """
    realm.kinit("ann")
    await _identity(server, CACHE)
    with realm.cache.open("r+b") as cache:
        cache.seek(8)
        cache.write(struct.pack(">i", 1_000))
    with pytest.raises(AuthFailedError):
        await _identity(server, CACHE)
    _wait_for_log(server, "clock skew")


async def test_tickets_for_a_new_key_work_once_the_keytab_is_replaced_without_a_restart(
    realm, server, tmp_path
):
    fresh = shutil.copy(realm.keytab(SERVICE), tmp_path / "fresh")
    realm.new_key(SERVICE, fresh)
    realm.kinit("ann")
    with pytest.raises(AuthFailedError):
        await _identity(server, CACHE)
    fresh.replace(realm.keytab(SERVICE))
    _wait_for_log(server, "wrong key version")
    assert await _identity(server, CACHE) == f"ann@{REALM}"


async def test_expired_ticket_is_rejected_and_a_keytab_client_gets_a_new_one(
    realm, server, tmp_path, monkeypatch
):
    from coord.app.kerberos import Keytab

    realm.add("brief")
    realm.limit_tickets("brief", 3)
    token = await token_for(realm.auth("brief")[0][1].encode(), "localhost")
    expired_at = time.time() + 5.1
    await asyncio.to_thread(wait_until, lambda: time.time() > expired_at)
    assert await _identity(server, realm.auth("brief")) == f"brief@{REALM}"
    strict = tmp_path / "krb5.conf"
    strict.write_text(realm.config.read_text().replace("rdns", "clockskew = 1\nrdns"))
    monkeypatch.setenv("KRB5_CONFIG", str(strict))
    with pytest.raises(AuthFailedError, match="expired ticket") as refused:
        Keytab(str(realm.keytab(SERVICE)), Naming()).accept(token)
    assert refused.type is not UnverifiedTokenError


async def test_truncated_and_replayed_tokens_are_rejected(realm, tmp_path):
    """If the keytab is missing, the error is OverloadedError, so that the client retries."""
    from coord.app.kerberos import Keytab

    realm.kinit("ann")
    keytab, token = Keytab(str(realm.keytab(SERVICE)), Naming()), await token_for(b"", "localhost")
    with pytest.raises(OverloadedError, match="cannot read keys"):
        Keytab(str(tmp_path / "missing"), Naming()).accept(token)
    for size in range(0, len(token), 37):
        with pytest.raises(UnverifiedTokenError):
            keytab.accept(token[:size])
    assert keytab.accept(token).name == f"ann@{REALM}"
    with pytest.raises(AuthFailedError, match="replayed") as refused:
        keytab.accept(token)
    assert refused.type is not UnverifiedTokenError


async def test_tokens_of_one_ticket_share_an_id(realm):
    """The rate limit counts each ticket once."""
    realm.kinit("ann")
    first, second = [await token_for(b"", "localhost") for _ in range(2)]
    realm.kinit("ann")
    assert first != second
    assert ticket_id(first) == ticket_id(second) != ticket_id(await token_for(b"", "localhost"))


def test_malformed_sasl_token_gets_auth_failed_with_a_null_token(server):
    with socket.create_connection(server.address, PATIENCE_S) as connection:
        connection.sendall(jute.handshake() + jute.request(1, 102, jute.buffer(b"\x60\x03abc")))
        received = b"".join(iter(lambda: connection.recv(4_096), b""))
    assert received.endswith(jute.i32(-115) + jute.buffer(None))
    _wait_for_log(server, "the token cannot be verified")


async def test_principal_without_an_account_cannot_administer_the_cluster(realm, tmp_path):
    """This holds even on loopback, on a server that has no superuser."""
    with _serving(realm, tmp_path, COORD_AUTH_REQUIRED="true") as node:
        async with connect(_named(node.client), auth=realm.auth("eve")) as eve:
            with pytest.raises(NoAuthError, match="Kerberos principal"):
                await eve.admin.add_user(f"eve@{REALM}", roles=["admin"])
        backup = ("backup", str(tmp_path / "backup"), "--hosts", _named(node.client))
        assert "permission denied" in _coord(*backup, auth=":".join(realm.auth("eve")[0])).stderr


async def test_allow_sasl_failed_clients_serves_a_rejected_client_anonymously(realm, tmp_path):
    """A second failed login closes the connection."""
    realm.add("stranger/localhost")
    realm.kinit("ann")
    login = jute.buffer(await token_for(b"service=stranger", "localhost"))
    for_creator = jute.i32(1) + jute.i32(31) + jute.buffer(b"auth") + jute.buffer(b"")
    create = jute.buffer(b"/own") + jute.buffer(b"") + for_creator + jute.i32(0)
    requests = (
        jute.request(1, 102, login),
        jute.request(2, 1, create),
        jute.request(3, 102, login),
    )
    with (
        _serving(realm, tmp_path, COORD_ZOOKEEPER_ALLOW_SASL_FAILED_CLIENTS="true") as node,
        socket.create_connection(node.address, PATIENCE_S) as connection,
        connection.makefile("rb") as stream,
    ):
        connection.sendall(jute.handshake() + b"".join(requests))
        frames = []
        while length := stream.read(4):
            frames.append(stream.read(int.from_bytes(length)))
        replies = [(*struct.unpack_from(">i8xi", it), it[16:]) for it in frames[1:]]
        assert replies == [(1, 0, jute.buffer(None)), (2, -114, b""), (3, -115, jute.buffer(None))]
        _wait_for_log(node, "unknown principal")
        logins = [it["result"] for it in _audited(tmp_path, "create") if it["op"] == "sasl"]
        assert set(logins) == {"denied"}


@pytest.mark.parametrize(
    ("canonicalize", "shared"),
    [("false", "unknown.test"), ("true", "127.0.0.1"), ("fallback", "127.0.0.1")],
)
async def test_client_of_a_shared_host_name_gets_a_ticket_for_the_server_it_reached(
    realm, tmp_path, monkeypatch, canonicalize, shared
):
    """The KDC has no principal for the shared name, or the Kerberos library resolves the name to
    another server, here localhost.
    """
    from coord.app.kerberos import Keytab

    reached = f"{canonicalize}..test"  # The empty label keeps the resolver from sending a query.
    realm.add(f"zookeeper/{reached}")
    realm.kinit("ann")
    config = realm.config.read_text().replace("hostname = false", f"hostname = {canonicalize}")
    (tmp_path / "krb5.conf").write_text(config.replace("rdns = false", "rdns = true"))
    monkeypatch.setenv("KRB5_CONFIG", str(tmp_path / "krb5.conf"))
    _fake_dns(monkeypatch, reached, "127.0.0.2")
    keytab = Keytab(str(realm.keytab(f"zookeeper/{reached}")), Naming())
    assert keytab.accept(await token_for(b"", shared, "127.0.0.2")).name == f"ann@{REALM}"


async def test_principal_of_the_dialled_name_is_preferred_to_that_of_the_server(realm, monkeypatch):
    from coord.app.kerberos import Keytab

    realm.add("zookeeper/own.test")
    realm.kinit("ann")
    _fake_dns(monkeypatch, "own.test", "127.0.0.2")
    token = await token_for(b"", "localhost", "127.0.0.2")
    assert Keytab(str(realm.keytab(SERVICE)), Naming()).accept(token).name == f"ann@{REALM}"


async def test_canonical_name_is_used_if_the_reached_address_has_no_principal(
    realm, tmp_path, monkeypatch
):
    """Release 0.3.0 behaves the same way."""
    from coord.app.kerberos import Keytab

    realm.kinit("ann")
    config = realm.config.read_text().replace("hostname = false", "hostname = true")
    (tmp_path / "krb5.conf").write_text(config.replace("rdns = false", "rdns = true"))
    monkeypatch.setenv("KRB5_CONFIG", str(tmp_path / "krb5.conf"))
    _fake_dns(monkeypatch, "balancer..test", "127.0.0.2")
    token = await token_for(b"", "127.0.0.1", "127.0.0.2")
    assert Keytab(str(realm.keytab(SERVICE)), Naming()).accept(token).name == f"ann@{REALM}"


def _fake_dns(monkeypatch, name, address):
    """Python sees this one host. The Kerberos library still uses the system's resolver."""
    entry = (socket.AF_INET, socket.SOCK_STREAM, 0, "", (address, 0))
    monkeypatch.setattr(socket, "getnameinfo", lambda *_: (name, "0"))
    monkeypatch.setattr(socket, "getaddrinfo", lambda it, *_, **__: [entry] if it == name else [])
