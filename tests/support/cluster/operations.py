"""What tests do to a real cluster: connect, change its members, compare them and restore it."""

from __future__ import annotations

import asyncio
import json
import subprocess
import sys
import time
from pathlib import Path

import pytest

from coord.model.errors import MembershipError
from coord_client import Client, connect
from tests.support.cluster.processes import Cluster

PATIENCE_S = 20.0
POLL_S = 0.05


def to(cluster: Cluster, *nodes: int) -> Client:
    """A client of some of the nodes (by default all)."""
    chosen = [cluster[n] for n in nodes] if nodes else cluster.nodes.values()
    return connect(",".join(node.client for node in chosen), request_timeout_s=PATIENCE_S)


def operator_of(cluster: Cluster, node: int) -> Client:
    """A client of one node's local socket."""
    return connect(cluster[node].socket, request_timeout_s=PATIENCE_S)


async def digests(cluster: Cluster) -> set[tuple[int, str]]:
    """(revision, digest) of every node."""
    found = set()
    for node in cluster.nodes.values():
        async with connect(node.client, session=False) as client:
            digest = await client.admin.digest()
            found.add((digest.revision, digest.digest))
    return found


async def same_state(cluster: Cluster) -> None:
    """Wait until all nodes are at the same revision, and check that their digests match."""
    deadline_s = time.monotonic() + PATIENCE_S
    while True:
        found = await digests(cluster)
        if len({revision for revision, _ in found}) == 1:
            assert len(found) == 1, f"nodes differ at one revision: {found}"
            return
        assert time.monotonic() < deadline_s, f"nodes do not come to one revision: {found}"
        await asyncio.sleep(POLL_S)


async def changed(client: Client, action: str, node: int) -> None:
    """Change the membership, retrying while the leader rejects the node as unknown or lagging."""
    deadline_s = time.monotonic() + PATIENCE_S
    refusal = ""
    while time.monotonic() < deadline_s:
        try:
            await client.admin.change_member(action, node)
        except MembershipError as error:
            refusal = str(error)
            await asyncio.sleep(POLL_S)
            await client.sync("/")
        else:
            return
    pytest.fail(f"cannot {action} node {node}: {refusal}")


async def voters_are(client: Client, wanted: set[int]) -> None:
    """Wait for exactly these voters, with no joint configuration and no server waiting to join."""
    deadline_s = time.monotonic() + PATIENCE_S
    while True:
        members = await client.admin.members()
        voters = {member["id"] for member in members.members if member["role"] == "voter"}
        if voters == wanted and not members.is_joint and not members.waiting:
            return
        assert time.monotonic() < deadline_s, f"the membership stays {members}"
        await asyncio.sleep(POLL_S)
        await client.sync("/")


def restore_backup(source: Path, directory: Path, *options: str) -> int:
    """Run ``coord restore``, and return the revision after which the new cluster continues."""
    command = ["restore", str(source), "--dir", str(directory), "--session-wait", "0", "--json"]
    command += options
    done = subprocess.run(
        [sys.executable, "-m", "coord", *command], check=True, capture_output=True, text=True
    )
    revision: int = json.loads(done.stdout)["revision"]
    return revision
