"""A Kerberized ZooKeeper moves to coord by the steps of the migration page."""

from __future__ import annotations

import contextlib
import os
import subprocess
import sys
import time
from pathlib import Path

import pytest
from kazoo.exceptions import NoAuthError
from kazoo.security import make_acl

from tests.support.cluster.processes import HOST, free_port
from tests.support.polling import wait_until
from tests.support.realm import REALM, SERVICE
from tests.support.zookeeper.server import (
    QUICK_START,
    STANDALONE_MAIN,
    ZooKeeperServer,
    debian_jars,
)

pytestmark = [
    pytest.mark.integration,
    pytest.mark.needs("krb5kdc", "gssapi", "kerberos"),
    pytest.mark.needs("java", "javac", "zookeeper.jar", "curator-recipes.jar"),
]

JARS = debian_jars("zookeeper", "curator-recipes", "slf4j-simple")
COORD = [sys.executable, "-m", "coord"]
TICKET_S = 8
"""Of service tickets. The Java client spins if its ticket-granting ticket lasts under a minute."""
SETTINGS = {
    "clientPortAddress": HOST,
    "maxSessionTimeout": 120_000,
    "admin.enableServer": "false",
    "authProvider.1": "org.apache.zookeeper.server.auth.SASLAuthenticationProvider",
    "sessionRequireClientSASLAuth": "true",
    "kerberos.removeRealmFromPrincipal": "true",
    "security.auth_to_local": "RULE:[2:$1](hbase)s/h(.*)/$1/ RULE:[1:$1@$0](eve@.*) DEFAULT",
}
NAMES = [["ann"], ["base/node1"], [f"eve@{REALM}"]]
"""The rule for eve gives a name with @, which does not count."""


def _jvm_flags(realm, section, principal):
    jaas = realm.directory / f"{section}.jaas"
    jaas.write_text(
        f"{section} {{ com.sun.security.auth.module.Krb5LoginModule required useKeyTab=true"
        f' storeKey=true keyTab="{realm.keytab(principal)}" principal="{principal}@{REALM}"; }};'
    )
    return [
        "-Xmx256m", *QUICK_START,
        f"-Djava.security.krb5.conf={realm.config}", f"-Djava.security.auth.login.config={jaas}",
    ]  # fmt: skip


@contextlib.contextmanager
def _running(command, log):
    pipes = {"stdin": subprocess.PIPE, "stdout": subprocess.PIPE}
    with log.open("a") as file, subprocess.Popen(command, stderr=file, text=True, **pipes) as it:
        try:
            yield it
        finally:
            it.kill()


def _coord(*arguments, **variables):
    environment = {**os.environ, **variables}
    command = [*COORD, *map(str, arguments)]
    done = subprocess.run(command, env=environment, capture_output=True, text=True, check=False)
    assert done.returncode == 0, done.stderr
    return done.stderr


def _state(leader):
    print(file=leader.stdin, flush=True)
    return leader.stdout.readline()


def _client_steps(realm, hosts):
    """What each principal is called, and whether it can read the leader's znodes."""
    results = []
    for name in ("ann", "hbase/node1", "eve"):
        with realm.kazoo(hosts, name) as client:
            client.create("/own", acl=[make_acl("auth", "", all=True)], ephemeral=True)
            results.append([it.id.id for it in client.get_acls("/own")[0]])
            for read, path in ((client.get, "/secret"), (client.get_children, "/latch")):
                with pytest.raises(NoAuthError):
                    read(path)
    return results


def test_curator_keeps_its_leadership_when_coord_replaces_zookeeper_in_place(realm, tmp_path):
    """The client has to reconnect after its first ticket has expired."""
    realm.add("leader")
    port, log = free_port(), tmp_path / "log"
    hosts, config = f"localhost:{port}", tmp_path / "coord.toml"
    flags = _jvm_flags(realm, "Server", SERVICE)
    zookeeper = ZooKeeperServer(tmp_path, f"{HOST}:{port}", flags, JARS, STANDALONE_MAIN)
    zookeeper.configure({"dataDir": tmp_path / "zookeeper", "clientPort": port, **SETTINGS})
    source, zoo_cfg = Path(__file__).with_name("Leader.java"), zookeeper.zoo_cfg
    client = ["java", *_jvm_flags(realm, "Client", "leader"), "-cp", JARS, source, hosts]
    with contextlib.ExitStack() as stack:
        zookeeper.start()
        stack.callback(zookeeper.kill)
        jaas, data = realm.directory / "Server.jaas", tmp_path / "coord"
        _coord("config", "from-zookeeper", zoo_cfg, "--jaas", jaas, "--dir", data, "-o", config)
        config.write_text(config.read_text().replace(f':{port + 100}"', f':{free_port()}"'))
        zookeeper.wait_serving()
        realm.limit_tickets(SERVICE, TICKET_S)  # Not earlier, because ZooKeeper would spin too.
        leader = stack.enter_context(_running(client, log))
        before = _state(leader)
        expired_at = time.time() + TICKET_S
        assert before.startswith("true value"), log.read_text()
        assert _client_steps(realm, hosts) == NAMES
        auth = f"kerberos:keytab={realm.keytab('leader')}"
        copy = ("import", "zookeeper", f"{hosts}/secret", "--config", config, "--dry-run")
        _coord(*copy, COORD_ZK_AUTH=auth)

        wait_until(lambda: time.time() > expired_at)
        zookeeper.kill()
        report = _coord("import", "zookeeper-files", tmp_path / "zookeeper", "--config", config)
        assert "warning" not in report
        stack.enter_context(_running([*COORD, "serve", "--config", config], log))
        assert _state(leader) == before
        assert _client_steps(realm, hosts) == NAMES
        _coord("export", "/secret", "--file", tmp_path / "copy", "--hosts", hosts, COORD_AUTH=auth)
        assert _state(leader) == before
