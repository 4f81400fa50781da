"""The cutover of the Kafka scenario, with kazoo in place of Kafka."""

from __future__ import annotations

from contextlib import ExitStack

import pytest
from kazoo.client import KazooClient
from kazoo.exceptions import NoAuthError
from kazoo.security import CREATOR_ALL_ACL, READ_ACL_UNSAFE

from tests.support.polling import HANG_AFTER_S
from tests.system.apps.cutover import MISLEADING, SecuredEnsemble

pytestmark = [
    pytest.mark.integration,
    pytest.mark.timeout(300),
    pytest.mark.needs("java", "zookeeper.jar", "kazoo"),
]

PASSWORDS = {"kafka": "first-secret", "orders": "second-secret"}


def connect(stack, address, name):
    retry = {"max_tries": -1, "max_delay": 0.2}
    login = {"mechanism": "DIGEST-MD5", "username": name, "password": PASSWORDS[name]}
    client = KazooClient(
        address, timeout=40, connection_retry=retry, command_retry=retry, sasl_options=login
    )
    stack.callback(client.close)
    stack.callback(client.stop)
    client.start(HANG_AFTER_S)
    return client


def test_sasl_clients_keep_their_sessions_and_rights(tmp_path):
    """Clients that reconnected before their users were added would get AuthFailed and give up."""
    with ExitStack() as servers, ExitStack() as stack:
        ensemble = SecuredEnsemble(servers, tmp_path, PASSWORDS)
        # Each client knows one server, so some must log in at one that starts without users. This
        # also keeps them from moving to a ZooKeeper that stops during the login, which ends kazoo.
        clients = [connect(stack, host.address, "kafka") for host in ensemble.hosts]
        other = connect(stack, ensemble.hosts[0].address, "orders")
        held = {
            it.create("/lock-", acl=CREATOR_ALL_ACL, ephemeral=True, sequence=True): it
            for it in clients
        }
        ensemble.prepare()

        users = ensemble.jaas.read_text()
        ensemble.jaas.write_text(users.replace("user_orders", 'user_unusable="" user_orders'))
        assert ensemble.cut_over() == 1
        assert not any(host.log.exists() for host in ensemble.hosts), "coord was started"
        ensemble.wait_voters()
        for client in (*clients, other):
            client.retry(client.exists, "/")
        ensemble.jaas.write_text(users)
        assert ensemble.cut_over() == 0, ensemble.transcript.read_text()
        ensemble.finish()

        for path, client in held.items():
            assert client.retry(client.set, path, b"mine").ephemeralOwner == client.client_id[0]
            with pytest.raises(NoAuthError):
                other.retry(other.set_acls, path, READ_ACL_UNSAFE)
            client.retry(client.set_acls, path, READ_ACL_UNSAFE)
            with pytest.raises(NoAuthError):
                client.retry(client.set, path, b"fenced")
        assert ensemble.logged(MISLEADING) == []
    for file in (ensemble.transcript, *tmp_path.glob("*/coord.*")):
        assert not any(password in file.read_text() for password in PASSWORDS.values())
