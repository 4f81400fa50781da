"""The lost-majority runbook yields one cluster, one leader and increasing fencing tokens."""

from __future__ import annotations

import asyncio
import json
import subprocess
import sys
from pathlib import Path

import pytest
from click.testing import CliRunner
from kazoo.client import KazooClient

from coord.cli.root import root
from coord_client import connect
from tests.support.cluster.operations import changed, operator_of, voters_are
from tests.support.cluster.processes import READY_WITHIN_S, ServedNode
from tests.support.polling import until

EXAMPLE = Path(__file__).parents[3] / "examples" / "leader.py"
SESSION_TIMEOUT_S = 4


async def _coord(*arguments):
    return await asyncio.to_thread(CliRunner().invoke, root, list(map(str, arguments)))


async def _logs(server, text):
    await until(lambda: text in server.log(), server.log)


async def _restore(source, server, wait_s):
    options = ["--dir", server.directory, "--id", server.id, "--session-wait", wait_s, "--json"]
    done = await _coord("restore", source, *options)
    assert done.exit_code == 0, done.output
    return json.loads(done.stdout)


async def _add(cluster, via, *numbers):
    async with operator_of(cluster, via) as client:
        for number in numbers:
            await changed(client, "add", number)
            await asyncio.to_thread(cluster[number].wait_ready)
            await changed(client, "promote", number)
        await voters_are(client, set(cluster.nodes))


async def _grow(cluster, directory, *numbers):
    """Bootstrap, then add servers that no cluster.initial names."""
    cluster.start()
    for number in numbers:
        cluster.nodes[number] = ServedNode(
            number, directory / f"node-{number}", trusts_loopback=False
        )
        cluster[number].start(cluster.initial, "--join")
    await _add(cluster, 1, *numbers)


def _lose(cluster, *numbers):
    for number in numbers:
        cluster[number].kill()
        cluster[number].wipe()
        cluster[number].log_file.unlink()


class Candidates:
    """Copies of examples/leader.py that append to one file, which orders their lines."""

    def __init__(self, file):
        self.file = file
        self.processes = []
        self.hosts = ""

    def start(self, hosts):
        """Start three copies."""
        self.hosts = hosts
        with self.file.open("ab") as out:
            for name in "abc":
                command = [sys.executable, EXAMPLE, hosts, name, str(SESSION_TIMEOUT_S)]
                self.processes.append(subprocess.Popen(command, stdout=out))

    def newest_token(self):
        """Check that leaderships never overlapped and tokens grew; return the last token."""
        assert [process.poll() for process in self.processes] == [None] * 3
        text = self.file.read_text()
        leader, token = None, 0
        for line in text.split("\n")[:-1]:
            name, *_, last = line.split()
            if "leads with token" in line:
                assert leader is None, f"two leaders:\n{text}"
                assert token < int(last) < 2**53, text
                leader, token = name, int(last)
            else:
                assert line == f"{leader} leads no longer", text
                leader = None
        return token

    async def lead_after(self, revision):
        """Wait for a leader elected after ``revision``, with both other copies queued behind it."""
        await until(lambda: self.newest_token() > revision, self.file.read_text)
        async with asyncio.timeout(READY_WITHIN_S), connect(self.hosts) as client:
            while len(await client.children("/examples/leader")) < 3:
                self.newest_token()
                await asyncio.sleep(0.05)
        assert self.newest_token() > revision


@pytest.fixture
def candidates(tmp_path):
    """Candidates that end with the test."""
    made = Candidates(tmp_path / "leaders")
    yield made
    for process in made.processes:
        process.kill()
        process.wait()


async def test_election_has_one_leader_and_increasing_tokens_across_two_restores(
    make_cluster, candidates, tmp_path
):
    """Both restores use the same source. The wiped servers get --join the first time, but not the
    second time.
    """
    cluster = make_cluster(3)
    await _grow(cluster, tmp_path, 4, 5)
    hosts = ",".join(server.client for server in cluster.nodes.values())
    candidates.start(hosts)
    await candidates.lead_after(0)

    _lose(cluster, 1, 2, 3, 5)
    cluster[4].kill()
    source = cluster[4].directory.rename(tmp_path / "source")
    for number in (1, 2, 3, 5):
        cluster[number].start(cluster.initial, "--join")
    for number in (1, 2, 3):
        await _logs(cluster[number], "cluster.join is set")
    first = await _restore(source, cluster[4], SESSION_TIMEOUT_S)
    cluster.start(4)
    await _add(cluster, 4, 1, 2, 3, 5)
    await candidates.lead_after(first["revision"])
    record = cluster[4].directory / "former-cluster.json"
    await until(lambda: not record.exists(), record.read_text)

    _lose(cluster, 1, 2, 3, 4, 5)
    second = await _restore(source, cluster[4], SESSION_TIMEOUT_S)
    assert second["cluster"] != first["cluster"]
    assert second["revision"] > candidates.newest_token()
    cluster.start(4)
    for number in (1, 2, 3, 5):
        cluster[number].start(cluster.initial)
    await _add(cluster, 4, 1, 2, 3, 5)
    await candidates.lead_after(second["revision"])
    status = json.loads((await _coord("status", "--hosts", hosts, "--json")).stdout)
    assert [server["cluster"] for server in status["nodes"]] == [second["cluster"]] * 5


async def test_wrong_start_orders_yield_one_cluster(make_cluster, tmp_path):
    """The initial member starts empty, without --join, before the restored server."""
    cluster = make_cluster(1)
    await _grow(cluster, tmp_path, 2)
    _lose(cluster, 1)
    cluster[1].start(cluster.initial)
    await _logs(cluster[1], "not bootstrapping: server 2")

    # With the survivor stopped, nothing tells a restarted server 1 about the old cluster.
    cluster.close()
    cluster.start(1)
    made = await _restore(cluster[2].directory.rename(tmp_path / "source"), cluster[2], 2)
    cluster[2].log_file.unlink()
    cluster[2].start(cluster.initial)
    await _logs(cluster[2], "not serving: former peers run another cluster")
    assert (await _coord("status", "--hosts", cluster[2].client)).exit_code == 69
    cluster[2].stop()

    cluster[2].start(cluster.initial)
    _lose(cluster, 1)
    cluster[1].start(cluster.initial, "--join")
    cluster[2].wait_ready()
    await _add(cluster, 2, 1)
    _check_zookeeper_ids(cluster[1].client, made["revision"])


def _check_zookeeper_ids(hosts, revision):
    """Clock-derived session ids and zxids reach a ZooKeeper client intact."""
    client = KazooClient(hosts)
    client.start(READY_WITHIN_S)
    try:
        path = client.create("/n-", ephemeral=True, sequence=True)
        stat = client.exists(path)
        assert path == "/n-0000000000"
        assert stat.ephemeralOwner == client.client_id[0]
        assert revision < stat.ephemeralOwner < stat.czxid <= client.last_zxid < 2**53
    finally:
        client.stop()
        client.close()
