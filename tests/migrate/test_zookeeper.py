"""Migration from and to a real ZooKeeper. COORD_ZK_CLASSPATH selects another version's jars."""

from __future__ import annotations

import json
import os
import random
import signal
import struct
import subprocess
import sys
import threading
from contextlib import ExitStack
from pathlib import Path

import pytest

from coord.migrate.wire import Ensemble, connected
from coord.protocol.zookeeper.jute import OPEN_ON_WIRE, packed_buffer
from coord_client._network.hosts import parse_connect_string
from tests.migrate.conftest import CREDENTIALS, SUPER_DIGEST, coord, dump, kazoo
from tests.support.cluster.processes import HOST, Cluster, four_letter_word, free_port
from tests.support.polling import HANG_AFTER_S, wait_until
from tests.support.zookeeper.ensembles import ZooKeeperEnsemble
from tests.support.zookeeper.server import QUICK_START, ZooKeeperServer, debian_jars

pytestmark = [
    pytest.mark.integration,
    pytest.mark.timeout(180),
    pytest.mark.needs("java", "zookeeper.jar", "kazoo"),
]

JVM_FLAGS = ["-Xmx256m", *QUICK_START]
JARS = os.environ.get("COORD_ZK_CLASSPATH", debian_jars("zookeeper", "snappy-java"))


class ZooKeeper:
    """A standalone server with a separate dataLogDir, which takes snapshots often."""

    def __init__(self, work_dir):
        self.work_dir, self.data, self.logs = work_dir, work_dir / "data", work_dir / "logs"
        self.hosts = f"{HOST}:{free_port()}"
        self._server = ZooKeeperServer(work_dir, self.hosts, JVM_FLAGS, JARS)

    def start(self, compression="", **more):
        settings = {
            "dataDir": self.data,
            "dataLogDir": self.logs,
            "clientPortAddress": HOST,
            "clientPort": self.hosts.partition(":")[2],
            "tickTime": 2_000,
            "admin.enableServer": "false",
            "extendedTypesEnabled": "true",
            "forceSync": "no",
            "snapCount": 300,
            "preAllocSize": 256,
            "snapshot.compression.method": compression,
            "DigestAuthenticationProvider.superDigest": SUPER_DIGEST,
        }
        self._server.configure(settings | more)
        self._server.start(cwd=self.work_dir)
        self._server.wait_serving()

    def kill(self):
        self._server.kill()


@pytest.fixture
def zookeeper(tmp_path):
    """A server that has not been started."""
    made = ZooKeeper(tmp_path / "zookeeper")
    yield made
    made.kill()


def churn(client, rounds, seed):
    """Pipelined writes, so that snapshots are taken while the tree changes. Many of them fail."""
    from kazoo.security import make_digest_acl

    rng, pending = random.Random(seed), []
    for number in range(rounds):
        parent = f"/app/d{rng.randrange(8)}"
        path, value = f"{parent}/n{rng.randrange(12)}", rng.randbytes(rng.choice([0, 9, 1_500]))
        transaction = client.transaction()
        transaction.create(f"{parent}/m-", value, sequence=True)
        transaction.delete(path)
        pending += [
            client.create_async(parent),
            client.create_async(path, value, ephemeral=not number % 7),
            client.set_async(parent, value),
            client.set_acls_async(path, [make_digest_acl(f"u{number}", "pass", all=True)]),
            transaction.commit_async() if number % 2 else client.delete_async(parent),
        ]
    for each in pending:
        each.wait()


def fill(client, hosts):
    """A tree with every kind of znode, and a quota."""
    client.create("/app/static", b"text " * 9_000, makepath=True)
    client.create("/app/null", None)
    client.create("/app/größe-名")
    client.create(f"/app/{'long' * 1_000}/child", makepath=True)
    limits = b"count=-1,bytes=-1=;countHardLimit=2"
    client.create("/zookeeper/quota/limited/zookeeper_limits", limits, makepath=True)
    client.create("/zookeeper/quota/limited/zookeeper_stats", b"count=0,bytes=0")
    client.create("/limited")
    with kazoo(hosts) as other:
        churn(other, 100, seed=1)
    churn(client, 200, seed=2)
    client.create("/limited/one", b"123")
    rest = packed_buffer(b"") + OPEN_ON_WIRE
    container = (19, packed_buffer(b"/container") + rest + struct.pack(">i", 4))
    ttl = (21, packed_buffer(b"/ttl") + rest + struct.pack(">iq", 5, 3_600_000))
    with connected(Ensemble(parse_connect_string(hosts).hosts)) as connection:
        assert [reply.code for reply in connection.call([container, ttl])] == [0, 0]
    client.create("/container/child")


def contents(directory):
    """The bytes of every file below ``directory``."""
    return {path: path.read_bytes() for path in directory.rglob("*") if path.is_file()}


@pytest.mark.parametrize("compression", ["", "gz", "snappy"])
def test_an_import_of_zookeepers_files_gives_the_tree_that_zookeeper_served(
    zookeeper, target, compression
):
    """Every field of every znode is kept, and a connected client keeps its session."""
    from kazoo.exceptions import QuotaExceededError

    zookeeper.start(compression)
    target.client = zookeeper.hosts
    with kazoo(zookeeper.hosts, connection_retry={"max_tries": -1, "max_delay": 0.2}) as client:
        fill(client, zookeeper.hosts)
        before, session, last_zxid = dump(client), client.client_id, client.last_zxid
        reconnected = threading.Event()
        client.add_listener(lambda state: reconnected.set() if state == "CONNECTED" else None)
        zookeeper.kill()
        files = contents(zookeeper.work_dir)
        assert len(list(zookeeper.data.glob(f"*/snapshot.*{compression}"))) > 1

        done = coord(
            "import",
            "zookeeper-files",
            zookeeper.data,
            "--log-dir",
            zookeeper.logs,
            *target.flags,
            "--ignore-warnings",  # The tree has a hard quota.
            "--json",
        )
        target.serve()

        assert json.loads(done.stdout)["source_zxid"] == last_zxid
        assert contents(zookeeper.work_dir) == files
        assert reconnected.wait(30)
        assert client.client_id == session
        assert dump(client) == before
        assert client.get("/app/null")[0] is None
        assert client.set("/app", b"later").mzxid > last_zxid
        with pytest.raises(QuotaExceededError):
            client.create("/limited/two")
        gone = threading.Event()
        client.exists("/container", watch=lambda _: gone.set())
        client.delete("/container/child")
        assert gone.wait(30)


def test_the_digest_of_a_real_log_is_checked(zookeeper, target):
    """A snapshot that lacks a znode is noticed, although its checksum and the zxids are right."""
    zookeeper.start()
    with kazoo(zookeeper.hosts) as client:
        client.create("/first")
        client.create("/second")
        lost_zxid = client.exists("/first").czxid
    zookeeper.kill()
    command = ["import", "zookeeper-files", zookeeper.data, "--log-dir", zookeeper.logs]
    coord(*command, *target.flags, "--dry-run")
    (empty,) = zookeeper.data.glob("*/snapshot.*")
    empty.rename(empty.with_suffix(f".{lost_zxid:x}"))

    assert "differs from the digest" in coord(*command, *target.flags, code=74).stderr


def test_import_with_follow_then_verify_then_export_back_to_zookeeper(zookeeper, target, tmp_path):
    """The import includes all changes up to the cutover, and ``--verify`` lists later
    differences.
    """
    zookeeper.start()
    verify = ["import", "zookeeper", zookeeper.hosts, "--verify", "--hosts", target.client]
    with kazoo(zookeeper.hosts) as client:
        fill(client, zookeeper.hosts)
        denied = coord(
            "import", "zookeeper", zookeeper.hosts, *target.flags, code=1, environment={}
        )
        assert ": permission denied" in denied.stderr
        command = [
            sys.executable,
            "-m",
            "coord",
            "import",
            "zookeeper",
            zookeeper.hosts,
            "--follow",
            "--ignore-warnings",
            *target.flags,
        ]
        environment = os.environ | CREDENTIALS
        with ExitStack() as stack:
            process = subprocess.Popen(command, env=environment, stderr=subprocess.PIPE, text=True)
            stack.enter_context(process)
            stack.callback(process.kill)
            assert any("To cut over" in line for line in process.stderr)
            churn(client, 50, seed=3)
            client.delete("/app/static")
            process.send_signal(signal.SIGUSR1)
            assert process.wait(60) == 0
        target.serve()
        assert "differences: 0" in coord(*verify).stdout
        name = client.create("/app/d0/next-", sequence=True)
        client.set("/app", b"later")
    with kazoo(target.client) as client:
        assert coord(*verify, code=1).stdout.splitlines()[:-1] == [
            "/app: different data, version, mtime_ms, mzxid",
            "/app/d0: different sequence counter",
            f"{name}: missing from coord",
        ]
        assert client.create("/app/d0/next-", sequence=True) == name
        refused = coord(
            "export", "/app", "--zookeeper", zookeeper.hosts, "--hosts", target.client, code=1
        )
        assert "holds data" in refused.stderr
        before, last_zxid = dump(client), client.last_zxid

    zookeeper.kill()
    zookeeper.data, zookeeper.logs = tmp_path / "new-data", tmp_path / "new-logs"
    coord("export", "--zookeeper-dir", zookeeper.data, "--hosts", target.client)
    zookeeper.start()
    with kazoo(zookeeper.hosts) as client:
        assert dump(client) == before
        assert client.set("/app", b"back").mzxid > last_zxid
        client.delete("/app", recursive=True)
    coord("export", "/app", "--zookeeper", zookeeper.hosts, "--hosts", target.client)
    with kazoo(target.client) as client:
        client.delete("/app", recursive=True)
    online = ["import", "zookeeper", f"{zookeeper.hosts}/app", "--online", "--hosts", target.client]
    assert "only if the target hashes passwords with sha1" in coord(*online).stderr
    assert "differences: 0" in coord(*online, "--verify").stdout
    with kazoo(target.client) as client:
        for path, (data, acl, stat) in dump(client, "/app").items():
            assert (data, acl) == before[path][:2]
            for name in ("version", "aversion", "cversion"):
                assert getattr(stat, name) == getattr(before[path][2], name)
    itself = coord(*online[:-1], zookeeper.hosts, "--verify", code=76)
    assert "name the coord cluster in --hosts" in itself.stderr


@pytest.mark.needs("javac", "curator-recipes.jar")
def test_a_curator_leader_keeps_its_leadership_during_a_migration(tmp_path):
    """Three coord servers replace three ZooKeeper servers; session, znode and watch survive."""
    ensemble, cluster = ZooKeeperEnsemble(tmp_path), Cluster(tmp_path)
    for number, address in ensemble.addresses.items():
        cluster[number].client = address
    jars, source = (
        debian_jars("zookeeper", "curator-recipes"),
        Path(__file__).with_name("Leader.java"),
    )
    command = ["java", *JVM_FLAGS, "-cp", jars, source, cluster.hosts]
    with ExitStack() as stack:
        stack.callback(cluster.close)
        for number in cluster.nodes:
            stack.callback(ensemble.kill, number)
        ensemble.start(*cluster.nodes)
        java = subprocess.Popen(command, stdin=subprocess.PIPE, stdout=subprocess.PIPE, text=True)
        stack.enter_context(java)
        stack.callback(java.kill)

        def ask(line="who"):
            print(line, file=java.stdin, flush=True)
            return java.stdout.readline().split()

        before = ask()
        leads = {
            n: "leader" in four_letter_word(it.client, b"srvr") for n, it in cluster.nodes.items()
        }
        for number in sorted(leads, key=leads.get):
            ensemble.kill(number)
        leader = cluster[max(leads, key=leads.get)]
        flags = ["--id", leader.id, "--dir", leader.directory, "--initial", cluster.initial]
        coord("import", "zookeeper-files", tmp_path / str(leader.id) / "data", *flags)
        cluster.start()

        assert before[0] == "first"
        assert ask() == before
        members = ("member", "list", "--json", "--hosts", leader.client)
        wait_until(
            lambda: coord(*members, environment={}).stdout.count('"voter"') >= 3,
            "three voters",
            within_s=HANG_AFTER_S,
        )
        leader.kill()
        assert ask() == before
        assert ask("resign")[0] == "second"


def test_an_import_from_a_zookeeper_that_requires_sasl_fails_with_advice(zookeeper, target):
    """ZooKeeper rejects even its superuser, which would otherwise look like a lost connection."""
    provider = {"authProvider.1": "org.apache.zookeeper.server.auth.SASLAuthenticationProvider"}
    zookeeper.start(sessionRequireClientSASLAuth="true", **provider)

    refused = coord("import", "zookeeper", zookeeper.hosts, *target.flags, code=1)

    assert "requires a kind of login" in refused.stderr
    assert "coord import zookeeper-files" in refused.stderr
