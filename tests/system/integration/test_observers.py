"""An observer in a cluster of real processes."""

from __future__ import annotations

import asyncio
import json
import signal
import subprocess
import sys
from contextlib import suppress

from coord.cli.common import ask
from coord.model import requests
from coord.model.errors import ConnectionLostError
from coord_client import CreateMode, connect
from tests.support.cluster.processes import ServedNode, four_letter_word
from tests.support.polling import HANG_AFTER_S

SMALL_LOG = ("--set", "storage.log_entries_kept=0")


async def wait_status(node, condition=lambda _status: True):
    """The server's status, once it meets the condition."""
    async with asyncio.timeout(HANG_AFTER_S):
        while not condition(status := (await ask.ask(node.client, requests.STATUS))[0]):
            await asyncio.sleep(0.05)
    return status


async def snapshot(node, revision):
    """Take a snapshot that includes the revision."""
    await wait_status(node, lambda it: it["applied"] >= revision)
    await ask.ask(node.socket, requests.SNAPSHOT)


def roles(status):
    """The members' roles, by id."""
    return [member["role"] for member in status["members"]]


def coord(node, *arguments):
    """The output of a command sent to one server's local socket."""
    command = [sys.executable, "-m", "coord", *arguments, "--hosts", node.socket]
    return subprocess.run(command, check=True, capture_output=True, text=True).stdout


async def test_observer_serves_clients_and_votes_only_when_promoted(make_cluster, tmp_path):
    """It stays an observer through a leader kill, a pause, a snapshot transfer and a wiped disk."""
    cluster = make_cluster(3)
    observer = cluster.nodes[4] = ServedNode(4, tmp_path / "node-4", trusts_loopback=False)
    for node in cluster.nodes.values():
        node.start(cluster.initial, *SMALL_LOG, *(["--observer"] if node is observer else []))
    await asyncio.to_thread(lambda: [node.wait_ready() for node in cluster.nodes.values()])
    observing = ["voter", "voter", "voter", "learner"]

    async with connect(observer.client, session_timeout_s=30) as client:
        await client.create("/mine", mode=CreateMode.EPHEMERAL)
        async with client.watch("/mine") as changes:
            killed = cluster[(await wait_status(observer, lambda it: it["leader"]))["leader"]]
            killed.kill()
            stat = await client.set("/mine", b"after", timeout_s=HANG_AFTER_S)
            assert (await anext(aiter(changes))).revision == stat.mzxid
        assert stat.ephemeral_owner == client.session_id
    killed.start(cluster.initial, *SMALL_LOG)
    await asyncio.to_thread(killed.wait_ready)

    # With the observer paused, every voter compacts its log beyond what was sent to the observer.
    # The leader keeps the entries that a member lacks until it finds that member silent.
    observer.signal(signal.SIGSTOP)
    leader = cluster[(await wait_status(killed, lambda it: it["leader"]))["leader"]]
    await wait_status(leader, lambda it: it["members"][3]["is_silent"])
    async with connect(cluster.hosts) as client:
        await client.create("/bulk")
        for _ in range(80):  # more than the leader sends without an acknowledgement
            await client.set("/bulk", b"")
        for _ in range(2):  # the log is compacted at the older of two snapshots
            last = await client.set("/bulk", b"last")
            await asyncio.gather(*(snapshot(cluster[node], last.mzxid) for node in (1, 2, 3)))
    for node in (1, 2, 3):
        await wait_status(cluster[node], lambda it: it["log_first"] > last.mzxid - 10)
    observer.signal(signal.SIGCONT)
    with suppress(ConnectionLostError):  # Installing the snapshot closes all client connections.
        await wait_status(observer, lambda it: it["applied"] >= last.mzxid)
    assert roles(await wait_status(observer, lambda it: it["applied"] >= last.mzxid)) == observing
    assert (await wait_status(observer))["log_first"] > last.mzxid

    observer.kill()
    observer.wipe()
    observer.start(cluster.initial, "--join")
    await asyncio.to_thread(observer.wait_ready)
    async with connect(observer.client) as client:
        assert (await client.get("/bulk")).data == b"last"
    assert "Mode: observer" in four_letter_word(observer.client, b"srvr")
    assert json.loads(coord(observer, "member", "list", "--json").splitlines()[3])["observer"]

    coord(observer, "member", "promote", "4")
    await wait_status(observer, lambda it: roles(it) == ["voter"] * 4 and not it["is_joint"])
    async with connect(observer.client) as client:
        await client.set("/bulk", b"the promotion is committed")
    coord(observer, "member", "demote", "4")
    await wait_status(observer, lambda it: roles(it) == observing and not it["is_joint"])
