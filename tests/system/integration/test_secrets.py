"""No password, token or key shows in logs, the audit log, errors, metrics or process lists."""

from __future__ import annotations

import base64
import json
import os
import socket
import subprocess
import sys

import pytest
import requests
from click.testing import CliRunner
from kazoo.client import KazooClient

from coord.cli.root import root
from coord_client import digest_id
from tests.support.cluster.processes import (
    HOST,
    ServedNode,
    four_letter_word,
    free_port,
    initial_members,
)

pytestmark = pytest.mark.integration

SUPER, PASSWORD, WRONG, VALUE = "super-7Hq2x", "ann-9Zk4w", "wrong-3Vt8n", "value-5Rb1m"


class Scene:
    """A server with TLS, required logins and all logging on, and what its users have seen."""

    def __init__(self, directory):
        self.directory = directory
        self.node = ServedNode(1, directory / "data", trusts_loopback=False)
        self.http_address = (HOST, free_port())
        self.seen = []
        self.environment = {
            "COORD_HOSTS": self.node.client,
            "COORD_TLS_DIR": str(directory / "certs" / "app"),
            "COORD_AUTH": f"digest:super:{SUPER}",
        }

    def start(self):
        """Make certificates and start the server."""
        certs = self.directory / "certs"
        self.coord("certs", "init", "--dir", certs, "--server", f"1={HOST}", "--client", "app")
        settings = {
            "COORD_NODE_HTTP": "{}:{}".format(*self.http_address),
            "COORD_TLS_DIR": str(certs / "server-1"),
            "COORD_TLS_MODE": "optional",
            "COORD_AUTH_REQUIRED": "true",
            "COORD_AUDIT_FILE": str(self.directory / "audit.log"),
            "COORD_AUDIT_READS": "true",
            "COORD_LOG_LEVEL": "debug",
            "COORD_ZOOKEEPER_SUPER_DIGEST": digest_id("super", SUPER),
            "COORD_ZOOKEEPER_WORDS": "*",
        }
        self.node.start(initial_members([self.node]), environment=settings)
        self.node.wait_ready()

    def coord(self, *arguments, succeeds=True, **environment):
        """Run a command and return its output."""
        result = CliRunner().invoke(
            root, list(map(str, arguments)), env=self.environment | environment
        )
        assert (result.exit_code == 0) == succeeds, result.output
        self.seen.append(f"{result.output} {result.exception!r}")
        return result.stdout

    def http(self, method, path, auth=("super", SUPER), **options):
        """Send a request and return the response."""
        with requests.Session() as session:
            session.trust_env = False
            url = "http://{}:{}".format(*self.http_address) + path
            response = session.request(method, url, auth=auth, timeout=60, **options)
        self.seen.append(f"{response.headers} {response.text}")
        return response


@pytest.fixture
def scene(tmp_path):
    """A running server."""
    made = Scene(tmp_path)
    try:
        made.start()
        yield made
    finally:
        made.node.kill()


def _use_commands(scene):
    """Returns a token of the user ann."""
    file = scene.directory / "password"
    file.write_text(PASSWORD)
    scene.coord("user", "add", "ann", "--sasl", "--role", "admin", "--password-file", file)
    token = json.loads(scene.coord("token", "create", "ann", "--json"))["token"]
    scene.seen.pop()  # The one time that it is shown.
    scene.coord("create", "/native", VALUE, COORD_AUTH=f"token:{token}")
    for listing in (("user", "list"), ("token", "list"), ("status",)):
        scene.coord(*listing, "--json", COORD_AUTH=f"digest:ann:{PASSWORD}")
    for wrong in (f"digest:ann:{WRONG}", f"digest:{PASSWORD}", f"token:{token}0", WRONG):
        scene.coord("get", "/native", succeeds=False, COORD_AUTH=wrong)
    key = scene.directory / "certs" / "app" / "tls.key"
    for option in ("--tls-ca", "--tls-cert", "--auth-file"):
        scene.coord("get", "/native", option, key, succeeds=False)
    return token


def _use_http(scene, token):
    bearer = {"Authorization": f"Bearer {token}"}
    assert scene.http("PUT", "/v1/nodes/native", None, headers=bearer, data=VALUE).ok
    assert scene.http("POST", "/v1/login", None, json={"user": "ann", "password": PASSWORD}).ok
    refused = [
        scene.http("POST", "/v1/login", None, json={"user": "ann", "password": WRONG}),
        scene.http("GET", "/v1/nodes/native", (token, "")),
        scene.http("GET", f"/v1/nodes/native?token={token}", None),
    ]
    assert [each.status_code for each in refused] == [401] * 3
    with socket.create_connection(scene.http_address, 60) as connection:
        connection.sendall(f"GET / HTTP/1.1\r\nAuthorization : Bearer {token}\r\n\r\n".encode())
        scene.seen.append(b"".join(iter(lambda: connection.recv(4_096), b"")).decode())


def _use_zookeeper(scene):
    options = {"mechanism": "DIGEST-MD5", "username": "ann", "password": PASSWORD}
    client = KazooClient(scene.node.client, sasl_options=options)
    client.start(60)
    try:
        client.create("/zookeeper-client", VALUE.encode())
        scene.seen += [four_letter_word(scene.node.client, w) for w in (b"conf", b"envi", b"cons")]
    finally:
        client.stop()
        client.close()


def _process_list(scene, token):
    """What ``ps`` shows while ``coord lock`` and its helper processes run."""
    listing = subprocess.run(
        [sys.executable, "-m", "coord", "lock", "/lock", "--", "ps", "-A", "-ww", "-o", "args"],
        env=os.environ | scene.environment | {"COORD_AUTH": f"token:{token}"},
        capture_output=True,
        text=True,
        check=True,
    )
    assert scene.node.client in listing.stdout
    return listing.stdout + listing.stderr


def test_no_secret_is_shown(scene):
    """Valid, wrong and misplaced credentials are sent over all three protocols. The requests are
    audited, but no secret appears anywhere.
    """
    token = _use_commands(scene)
    _use_http(scene, token)
    _use_zookeeper(scene)
    processes = _process_list(scene, token)
    scene.coord("token", "revoke", token.split("_")[1])
    metrics = scene.http("GET", "/metrics").text
    scene.node.stop()
    audit = (scene.directory / "audit.log").read_text()

    keys = [path.read_text().splitlines()[2] for path in scene.directory.glob("certs/**/*.key")]
    basic = base64.b64encode(f"super:{SUPER}".encode()).decode()
    digest = digest_id("super", SUPER).partition(":")[2]
    secrets = [SUPER, PASSWORD, WRONG, token.rpartition("_")[2], basic, digest, *keys]
    stored = b"".join(p.read_bytes() for p in scene.node.directory.rglob("*") if p.is_file())
    locations = {
        "server log": scene.node.log(),
        "audit log": audit,
        "metrics": metrics,
        "process list": processes,
        "output and errors": "\n".join(scene.seen),
        "data directory": stored.decode("latin-1"),
    }
    assert len(keys) == 3
    assert [(name, one) for name, text in locations.items() for one in secrets if one in text] == []
    assert VALUE not in audit
    assert "\ncoord_audit_dropped_records_total 0" in metrics
    records = [json.loads(line) for line in audit.splitlines()]
    assert {
        (it["protocol"], it["op"], it["result"], "sasl:ann" in it["who"]) for it in records
    } >= {
        ("native", "account_change", "allowed", False),
        ("native", "auth", "denied", False),
        ("native", "create", "allowed", True),
        ("zookeeper", "sasl", "allowed", True),
        ("zookeeper", "create", "allowed", True),
        ("http", "request", "denied", False),
        ("http", "request", "allowed", True),
        ("http", "set", "allowed", True),
    }
