"""SASL logins of kazoo and the Java client, on a server that requires a login."""

from __future__ import annotations

import asyncio
import contextlib
import socket

import pytest
from kazoo.client import KazooClient
from kazoo.exceptions import NoAuthError
from kazoo.security import make_acl

from coord_client import connect
from tests.support.cluster.processes import ServedNode, initial_members
from tests.support.polling import wait_until
from tests.support.zookeeper import jute
from tests.support.zookeeper.ensembles import digest_id
from tests.system.zookeeper_clients.java_shell import Shell
from tests.system.zookeeper_clients.lab import PATIENCE_S
from tests.system.zookeeper_clients.relay import Relay

PASSWORD = "sécret"
"""The Java client hashes this as ISO 8859-1, and kazoo as UTF-8."""


async def _add_users(hosts):
    async with connect(hosts, auth=[("digest", "su:x")]) as client:
        await client.admin.add_role("writers")
        await client.admin.grant("writers", "write", "/")
        for name in ("ann", "bob", "carl"):
            await client.admin.add_user(
                name, password=PASSWORD, roles=["writers"], sasl=name != "carl"
            )


@pytest.fixture(scope="module")
def server(tmp_path_factory):
    """Users: ann and bob with SASL, and carl without."""
    node = ServedNode(1, tmp_path_factory.mktemp("sasl") / "data")
    settings = {"COORD_AUTH_REQUIRED": "true", "COORD_ZOOKEEPER_SUPER_DIGEST": digest_id("su", "x")}
    node.start(initial_members([node]), environment=settings)
    try:
        node.wait_ready()
        asyncio.run(_add_users(node.client))
        yield node
    finally:
        node.kill()


@contextlib.contextmanager
def _kazoo(hosts, user, password=PASSWORD):
    options = {"mechanism": "DIGEST-MD5", "username": user, "password": password}
    client = KazooClient(hosts, sasl_options=options)
    client.start_async()
    try:
        yield client
    finally:
        client.stop()
        client.close()


def _failures(server, since):
    """A thread writes the server's log, so the line can appear after the client's reply."""
    wait_until(lambda: "SASL login failed" in server.log()[since:])
    return [line for line in server.log()[since:].splitlines() if "SASL login failed" in line]


def test_kazoo_logs_in_again_after_a_reconnect(server):
    """A sasl ACL admits its user and no other, also on the session's next connection."""
    with (
        contextlib.closing(Relay([server.client])) as relay,
        _kazoo(relay.address, "ann") as ann,
        _kazoo(server.client, "bob") as bob,
    ):
        wait_until(lambda: ann.connected and bob.connected)
        ann.create("/ann", b"mine", acl=[make_acl("sasl", "ann", all=True)], ephemeral=True)
        with pytest.raises(NoAuthError):
            bob.get("/ann")
        states = []
        ann.add_listener(states.append)
        relay.drop()
        wait_until(lambda: "CONNECTED" in states)
        assert ann.get("/ann")[0] == b"mine"


@pytest.mark.parametrize(
    ("user", "password"), [("ann", "x"), ("dan", PASSWORD), ("carl", PASSWORD)]
)
def test_kazoo_with_bad_credentials_gets_auth_failed_and_does_not_retry(
    server, caplog, user, password
):
    """The cases are a wrong password, an unknown user and a user without SASL."""
    caplog.set_level("INFO", logger="kazoo.client")  # Importing jepsen-lite silences it.
    since = len(server.log())
    with _kazoo(server.client, user, password) as client:
        # kazoo passes through AUTH_FAILED to CLOSED, and does not try again.
        wait_until(lambda: "AUTH_FAILED" in caplog.text and client.client_state == "CLOSED")
    (line,) = _failures(server, since)
    assert user in line
    assert "wrong user name or password" in line


def test_kerberos_is_refused_without_a_keytab(server):
    """A GSS-API token gets AuthFailed with a null token, and the log names Kerberos."""
    since = len(server.log())
    token = bytes.fromhex("600d06092a864886f7120102020100")
    with socket.create_connection(server.address, PATIENCE_S) as connection:
        connection.sendall(jute.handshake() + jute.request(1, 102, jute.buffer(token)))
        received = b"".join(iter(lambda: connection.recv(4_096), b""))
    assert received.endswith(jute.i32(-115) + jute.buffer(None))
    assert "Kerberos" in _failures(server, since)[0]


@pytest.mark.needs("java")
@pytest.mark.needs("zookeeper.jar")
@pytest.mark.parametrize(("user", "password"), [("bob", PASSWORD), ("bob", "x"), ("eve", PASSWORD)])
def test_java_client_with_a_jaas_file_logs_in_or_gets_auth_failed(server, tmp_path, user, password):
    """With bad credentials, the client must not loop on ConnectionLoss."""
    since, jaas = len(server.log()), tmp_path / "jaas.conf"
    jaas.write_text(
        "Client { org.apache.zookeeper.server.auth.DigestLoginModule required"
        f' username="{user}" password="{password}"; }};',
        encoding="utf-8",
    )
    shell = Shell(server.client, f"-Djava.security.auth.login.config={jaas}")
    with contextlib.closing(shell):
        if (user, password) == ("bob", PASSWORD):
            shell.wait_for("state:SaslAuthenticated")
            assert "Created /bob" in shell.ask("create /bob value auth::cdrwa")
            assert "'sasl,'bob" in shell.ask("getAcl /bob")
        else:
            shell.wait_for("state:AuthFailed")
            assert len(_failures(server, since)) == 1
