"""Real ``coord pod`` processes, with TLS and required logins, against a fake Kubernetes API."""

from __future__ import annotations

import json
import re
import shutil
import socket
import ssl
import subprocess
import sys
import threading
import time
from http.server import BaseHTTPRequestHandler, ThreadingHTTPServer

import pytest

from coord.cli.pod import offer, volume
from coord.cli.pod.connections import connected, probe
from coord.cli.pod.kubernetes import ApiError, Kubernetes
from coord.cli.pod.plan import Probe
from coord.model.errors import ForeignDataError, StorageError
from coord_client._network.tls import tls_context
from tests.support.cluster.commands import run_coord
from tests.support.cluster.processes import free_port
from tests.support.polling import wait_until
from tests.support.store.store_fixtures import DirectoryMachine

pytestmark = pytest.mark.integration
HOST = "127.0.0.1"
COORD = (sys.executable, "-m", "coord")


def coord(*arguments):
    return subprocess.check_output([*COORD, *map(str, arguments)], text=True).strip()


def wait(condition):
    wait_until(condition, within_s=90, every_s=0.2)


class Api(BaseHTTPRequestHandler):
    def do_GET(self):
        name = self.path.rpartition("/")[2]
        self.server.asked_s.setdefault(name, []).append(time.monotonic())
        found = self.server.objects[name]
        if self.command == "PATCH" and self.server.status == 200:
            found.update(json.loads(self.rfile.read(int(self.headers["Content-Length"]))))
        body = json.dumps({"metadata": {}} | found).encode()
        self.send_response(self.server.status)
        self.send_header("Content-Length", str(len(body)))
        self.end_headers()
        self.wfile.write(body)

    def do_PATCH(self):
        self.do_GET()

    def log_message(self, *_):
        pass


class Pods:
    def __init__(self, root, api):
        self.root, self.api, self.running = root, api, {}
        self.addresses = {it: [f"{HOST}:{free_port()}" for _ in range(3)] for it in (1, 2, 3)}
        self.offer_port = free_port()
        self.certs = root / "certs" / "servers"

    def declare(self, replicas, **bootstrap):
        self.api.objects["coord"] = {"spec": {"replicas": replicas}}
        data = {"bootstrap": json.dumps(bootstrap), "replicas": str(replicas)}
        self.api.objects["coord-cluster"] = {"data": data}

    def spawn(self, name, *arguments):
        with (self.root / f"{name}.log").open("w") as log:
            command = [*COORD, "pod", *map(str, arguments), "--tls-dir", self.certs]
            self.running[name] = subprocess.Popen(command, stdout=log, stderr=log)

    def start(self, server):
        peer, client, http = self.addresses[server]
        initial = ",".join(f"{it}={'/'.join(each)}" for it, each in self.addresses.items())
        self.spawn(
            server, "run", "coord", "--account", self.certs, "--api-host", HOST,
            "--api-port", self.api.server_port, "--offer", f"{HOST}:{self.offer_port}",
            "--hook-socket", self.root / f"{server}.hook", "--",
            "--id", server, "--dir", self.root / f"{server}/node", "--initial", initial,
            "--peer", peer, "--client", client, "--set", f"node.http={http}",
            "--set", f"local.socket={self.root}/{server}.sock", "--set", "auth.required=true",
        )  # fmt: skip

    def stop(self, name):
        process = self.running.pop(name)
        process.terminate()
        return process.wait(60)

    def run(self, server, *arguments):
        return coord(*arguments, "--hosts", f"unix:{self.root}/{server}.sock")

    def wait_ready(self, *servers):
        wait(lambda: all(probe(self.addresses[it][2]).ready for it in servers))

    def readyz(self, server):
        with connected(self.addresses[server][2], 30) as connection:
            connection.request("GET", "/readyz")
            return json.load(connection.getresponse())

    def wait_voters(self, count):
        wait(lambda: self.readyz(1)["voters"] == count)

    def log(self, name):
        return (self.root / f"{name}.log").read_text()

    def wait_logged(self, name, text):
        wait(lambda: text in self.log(name))

    def recorded(self):
        return self.api.objects["coord-state"].get("data", {}).get("cluster")

    def verdict(self, server):
        with socket.socket(socket.AF_UNIX) as connection:
            connection.connect(f"{self.root}/{server}.hook")
            return connection.recv(64).decode()


@pytest.fixture
def pods(tmp_path):
    holders = f"--server=1,2,3={HOST}", "--client=app"
    run_coord("certs", "init", "--dir", tmp_path / "certs", *holders).check_returncode()
    with ThreadingHTTPServer((HOST, free_port()), Api) as api:
        made = Pods(tmp_path, api)
        (made.certs / "token").write_text("token")
        (made.certs / "namespace").write_text("prod")
        tls = ssl.SSLContext(ssl.PROTOCOL_TLS_SERVER)
        tls.load_cert_chain(made.certs / "tls.crt", made.certs / "tls.key")
        api.socket = tls.wrap_socket(api.socket, server_side=True)
        api.status, api.objects = 200, {"prod": {}, "coord-state": {}, "scale": {"spec": {}}}
        api.asked_s = {}
        threading.Thread(target=api.serve_forever).start()
        yield made
        for name in list(made.running):
            made.stop(name)
        api.shutdown()


async def test_an_api_server_of_another_ca_is_refused(pods, tmp_path):
    """The second attempt, with the Service's name, verifies the certificate too."""
    api = Kubernetes(HOST, pods.api.server_port, pods.certs, "coord")
    pods.declare(3)
    assert await api.replicas() == 3
    coord("certs", "init", "--dir", tmp_path / "other", f"--server=1,2={HOST}")
    shutil.copy(tmp_path / "other/servers/ca.crt", pods.certs)
    with pytest.raises(ApiError, match="CERTIFICATE_VERIFY_FAILED"):
        await api.replicas()


def test_a_cluster_grows_shrinks_and_grows_on_the_old_volumes(pods):
    """The leader is among the servers that leave."""
    pods.declare(1)
    pods.start(1)
    pods.wait_ready(1)
    pods.run(1, "create", "/kept", "value")
    pods.declare(3)
    pods.start(2)
    pods.start(3)
    pods.wait_voters(3)
    pods.wait_ready(1, 2, 3)
    assert pods.verdict(3) == "restart"
    pods.api.status = 503
    assert pods.verdict(3) == "unknown"
    pods.api.status = 200

    pods.stop(1)
    pods.api.status = 503
    wait(lambda: pods.verdict(3) == "stay")
    pods.api.status = 200
    pods.declare(1)
    assert pods.verdict(3) == "stay"
    pods.api.status = 503
    assert pods.verdict(3) == "stay"
    pods.start(1)
    pods.wait_ready(1)
    pods.api.status = 200
    wait(lambda: pods.verdict(2) == pods.verdict(3) == "stop")
    assert (pods.stop(2), pods.stop(3)) == (0, 0)
    pods.run(1, "set", "/kept", "alone")

    pods.declare(3)
    pods.start(2)
    pods.wait_ready(2)
    assert pods.run(2, "get", "/kept") == "alone"
    assert len(list(pods.root.glob("2/node.removed-*/log"))) == 1


def test_a_lost_cluster_is_replaced_only_on_request_and_only_once(pods):
    """The restore must succeed after an interrupted restore, a wrong file name and a refusal."""
    pods.declare(1)
    pods.api.status = 503
    pods.start(1)
    pods.wait_logged(1, "without the Kubernetes API")
    pods.api.status = 200
    wait(pods.recorded)
    lost = pods.recorded()
    pods.run(1, "create", "/kept", "value")
    pods.run(1, "user", "add", "job", "--no-password")
    pods.run(1, "token", "create", "job")
    pods.run(1, "backup", pods.root / "b.snapshot")
    pods.stop(1)
    with pytest.raises(ForeignDataError):
        volume.install(pods.root / "other", pods.root / "1/node")

    (pods.root / "1/node").rename(volume.staging_of(pods.root / "1/node"))
    pods.start(1)
    pods.spawn("offer", "offer", pods.root, "a.snapshot", "--host", HOST, "--port", pods.offer_port)
    pods.wait_logged(1, f"bootstrap.replaces={lost}")
    pods.declare(1, replaces=lost, backup={"file": "a.snapshot"})
    pods.wait_logged(1, "the newest: b.snapshot")
    (pods.root / "b.snapshot").rename(pods.root / "a.snapshot")
    client = tls_context(pods.root / "certs/app")
    with pytest.raises(StorageError, match="only server 1"):
        offer.fetch(f"{HOST}:{pods.offer_port}", "a.snapshot", pods.root / "copy", client, HOST)
    pods.wait_logged(1, "Pass --keep-tokens")
    options = ["--session-wait=0", "--keep-tokens"]
    pods.declare(1, replaces=lost, backup={"file": "a.snapshot"}, args=options)
    wait(lambda: pods.recorded() != lost and pods.api.objects["scale"]["spec"] == {"replicas": 0})
    assert pods.run(1, "get", "/kept") == "value"
    assert "job" in pods.run(1, "token", "list")

    pods.stop(1)
    shutil.rmtree(pods.root / "1")
    pods.start(1)
    pods.wait_logged(1, f"bootstrap.replaces={pods.recorded()}")


@pytest.mark.parametrize("is_api_down", [False, True])
def test_a_replaced_cluster_restarts_only_with_the_old_volume_of_server_1(pods, is_api_down):
    """Otherwise scaling up onto its other volumes would give the old cluster a quorum again."""

    def exchange(server, keep_as, use):
        (pods.root / f"{server}/node").rename(pods.root / f"{server}/{keep_as}")
        (pods.root / f"{server}/{use}").rename(pods.root / f"{server}/node")

    pods.declare(3)
    for server in (1, 2, 3):
        pods.start(server)
    pods.wait_ready(1, 2, 3)
    wait(pods.recorded)
    old = pods.recorded()
    for server in (1, 2, 3):
        pods.stop(server)
    (pods.root / "1/node").rename(pods.root / "1/old")
    pods.declare(1, replaces=old)
    pods.start(1)
    wait(lambda: pods.recorded() != old)
    pods.run(1, "create", "/new", "value")
    pods.stop(1)

    pods.declare(3)
    for server in (2, 3):
        pods.start(server)
        pods.wait_logged(server, "not starting the server")
        assert probe(pods.addresses[server][2]) == Probe()
    assert (pods.verdict(3), pods.stop(3)) == ("stop", 0)

    exchange(1, keep_as="new", use="old")
    pods.start(1)
    pods.wait_ready(1, 2)
    assert pods.recorded() == old
    pods.stop(1)
    pods.stop(2)

    exchange(1, keep_as="old", use="new")
    pods.start(1)
    pods.wait_ready(1)
    if is_api_down:
        pods.api.status = 503
    pods.start(2)
    pods.start(3)
    if is_api_down:
        for server in (2, 3):
            pods.wait_logged(server, "peer address")
        pods.api.status = 200
    wait(lambda: probe(pods.addresses[1][2]).members == {1, 2, 3})
    pods.wait_ready(2, 3)
    assert pods.run(3, "get", "/new") == "value"
    assert len(list(pods.root.glob(f"*/node.removed-{old[:8]}/log"))) == 2
    assert (pods.log(2).index("peer address") < pods.log(2).index("data aside")) == is_api_down


def test_a_mistaken_restore_of_the_first_pod_does_not_replace_the_cluster(pods):
    pods.declare(3)
    for server in (1, 2, 3):
        pods.start(server)
    pods.wait_ready(1, 2, 3)
    wait(pods.recorded)
    old, directory = pods.recorded(), str(pods.root / "1/node")
    pods.stop(1)
    pods.run(2, "create", "/later", "kept")
    coord("restore", directory, "--dir", directory, "--replace")
    pods.stop(3)
    wait(lambda: not probe(pods.addresses[2][2]).ready)

    pods.start(1)
    pods.wait_logged(1, "not serving")
    assert pods.recorded() == old

    pods.start(3)
    pods.wait_ready(2, 3)
    pods.stop(1)
    pods.start(1)
    pods.wait_ready(1)
    assert "kept" in pods.run(1, "get", "/later")


def test_reading_the_cluster_id_from_a_damaged_log_returns_an_empty_string(tmp_path):
    """The pod must start the server, so that the server can report or repair the damage."""
    (tmp_path / "log").mkdir()
    (tmp_path / "log/data.mdb").write_bytes(b"damaged" * 4096)
    assert volume.cluster_of(tmp_path) == ""


def test_reading_the_cluster_id_of_a_volume_is_retried_after_an_io_error(
    tmp_path, monkeypatch, caplog
):
    """Otherwise the pod could start a server of a cluster that has been replaced."""
    (tmp_path / "log").mkdir()
    program = tmp_path / "python"
    program.write_text('#!/bin/sh\nmkdir "$0.ran" || exec echo abcd\necho EIO >&2\nexit 1\n')
    program.chmod(0o755)
    monkeypatch.setattr("sys.executable", str(program))
    assert volume.cluster_of(tmp_path) == "abcd"
    assert "EIO" in caplog.text


def test_a_warning_does_not_stop_an_import(pods, coord_cluster):
    """An ACL can name a user, but the operator can create users only once the pods are ready."""
    coord("acl", "set", "/", "world:anyone:cdrwa", "sasl:ann:r", "--hosts", coord_cluster.hosts)
    pods.declare(1, zookeeper=coord_cluster.hosts)
    pods.start(1)
    pods.wait_logged(1, "loaded the data")
    assert "no such user is imported" in pods.log(1)


def test_a_failed_import_is_logged_with_its_error(pods):
    """The last line of the import's output is only a hint, and not the error."""
    pods.declare(1, zookeeper=f"{HOST}:{free_port()}")
    pods.start(1)
    pods.wait_logged(1, "exited with")
    assert "cannot connect" in pods.log(1).partition("exited with")[2].splitlines()[0]


@pytest.mark.parametrize(("is_running", "kept"), [(True, ["c"]), (False, ["a", "b", "c"])])
def test_set_aside_deletes_older_copies_only_if_their_cluster_is_running(
    tmp_path, is_running, kept
):
    """The first copy of an earlier cluster may be the only one with data."""
    (tmp_path / "node").mkdir()
    for name in "abc":
        (tmp_path / "node" / name).touch()
        volume.set_aside(tmp_path / "node", "ab" * 16, is_running=is_running)
    assert sorted(it.name for it in tmp_path.glob("node.removed-*/*")) == kept


def test_repeated_removals_keep_data_that_was_set_aside(tmp_path):
    """It may be the last copy of the cluster from before a restore."""
    (kept := tmp_path / "node" / "quarantine" / "1").mkdir(parents=True)
    for _ in range(2):
        volume.set_aside(tmp_path / "node", "ab" * 16, is_running=True)
    assert kept.exists()


def test_loading_a_backup_keeps_data_that_was_set_aside(tmp_path):
    """The directory of the empty server is otherwise deleted."""
    directory = tmp_path / "node"
    DirectoryMachine(directory).open().close(clean=True)
    (directory / "quarantine" / "1").mkdir(parents=True)
    (filled := volume.staging_of(directory) / "node").mkdir(parents=True)

    volume.install(filled, directory)
    volume.clear_staging(directory)

    assert any(tmp_path.glob("node.removed-*/quarantine/1"))


def test_pods_add_members_after_kubectl_scale(pods):
    """The chart's values still say one replica."""
    pods.declare(1)
    pods.start(1)
    pods.wait_ready(1)
    pods.api.objects["coord"]["spec"]["replicas"] = 3
    pods.start(2)
    pods.start(3)
    pods.wait_voters(3)


def test_a_pending_pod_delays_promotion_and_the_api_is_polled_slowly(pods):
    """If the second server became a voter at once, its loss would stop all writes."""
    pods.declare(1)
    pods.start(1)
    pods.wait_ready(1)
    pods.declare(3)
    pods.start(2)
    pods.wait_logged(1, "server 2 stays an observer")
    pods.stop(2)
    pods.run(1, "create", "/alone", "value")

    asked_s = pods.api.asked_s["coord"] = []
    wait(lambda: len(asked_s) >= 4)
    assert asked_s[3] - asked_s[0] > 3

    pods.start(3)
    pods.wait_logged(1, "server 3 stays an observer")
    pods.start(2)
    pods.wait_voters(3)
    promotion = re.compile('["=]promote')
    wait(lambda: promotion.search(pods.log(1)))  # The step is logged after it has taken effect.
    assert len(promotion.findall(pods.log(1))) == 1


def test_a_cluster_that_is_declared_to_exist_is_not_created_in_a_new_namespace(pods):
    """A leftover ``replaces`` does not allow it. A recorded cluster can still be replaced."""
    pods.declare(1, exists=True, replaces="ab" * 16)
    pods.start(1)
    pods.wait_logged(1, "set bootstrap.exists=false")
    assert not probe(pods.addresses[1][2]).ready
    pods.declare(1)
    wait(pods.recorded)
    lost = pods.recorded()

    pods.stop(1)
    shutil.rmtree(pods.root / "1")
    pods.declare(1, exists=True)
    pods.start(1)
    pods.wait_logged(1, f"bootstrap.replaces={lost}")
    pods.declare(1, exists=True, replaces=lost)
    wait(lambda: pods.recorded() != lost)


def test_the_stopping_file_makes_a_server_unready_until_it_restarts(pods):
    """The file survives a restart, because a restarted container keeps its /tmp."""
    pods.declare(1)
    pods.start(1)
    pods.wait_ready(1)
    assert pods.readyz(1)["stopping"] is False
    (pods.root / "1.sock.stopping").touch()
    body = pods.readyz(1)
    assert (body["ready"], body["stopping"]) == (False, True)
    pods.run(1, "create", "/served", "value")
    pods.stop(1)
    pods.start(1)
    pods.wait_ready(1)
