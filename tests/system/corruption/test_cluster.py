"""File corruption on one of three real servers is reported and repaired without losing writes."""

from __future__ import annotations

import asyncio
import json
import os
import signal
import subprocess
import sys
from collections.abc import AsyncIterator
from pathlib import Path
from typing import Any

import pytest

from coord.store.datadir.corruption_marker import SUSPECT_FILE
from coord_client import connect
from tests.support.cluster.busy import PATIENCE_S, BusyCluster
from tests.support.polling import until

pytestmark = [
    pytest.mark.integration,
    pytest.mark.timeout(900),
]

STORAGE = 74
PAGE = 4096


@pytest.fixture
async def cluster(tmp_path: Path) -> AsyncIterator[BusyCluster]:
    """Three servers under load that scrub their data once a second."""
    made = BusyCluster(tmp_path, "storage.scrub_interval_ms=1s")
    try:
        await made.start()
        yield made
    finally:
        await made.close()


def data_of(cluster: BusyCluster, number: int, part: str) -> Path:
    """The file of a node's log or tree."""
    (found,) = cluster.nodes[number].directory.glob(f"{part}/data.mdb")
    return found


def scribble(path: Path, page: int | None = None) -> None:
    """Overwrite records in one page, or in every page after the meta pages. Page headers
    are kept.
    """
    pages = range(2, path.stat().st_size // PAGE) if page is None else [page]
    with path.open("r+b") as file:
        for number in pages:
            file.seek(number * PAGE + PAGE - 256)
            file.write(b"\x5a" * 200)


async def repair(cluster: BusyCluster, number: int, *flags: str) -> tuple[int, dict[str, Any]]:
    """Run ``coord repair`` on a server's directory and return the exit code and the output."""
    others = ",".join(n.client for n in cluster.nodes.nodes.values() if n.id != number)
    command = ["repair", "--dir", str(cluster.nodes[number].directory), "--hosts", others, "--json"]
    child = await asyncio.create_subprocess_exec(
        *(sys.executable, "-m", "coord", *command, *flags),
        stdout=subprocess.PIPE,
        stderr=subprocess.PIPE,
        env=dict(os.environ),
    )
    said, errors = await child.communicate()
    code = child.returncode
    assert code is not None
    return code, json.loads(said or errors)


async def start_and_refuse(cluster: BusyCluster, number: int) -> str:
    """Start a server whose log is damaged, and return the last lines that it logs before
    it exits.
    """
    cluster.start_node(number)
    assert await cluster.exit_of(number) == STORAGE
    return "\n".join(cluster.nodes[number].log().splitlines()[-2:])


async def test_server_with_a_damaged_log_refuses_to_start_until_coord_repair_is_run(
    cluster: BusyCluster,
) -> None:
    struck = await cluster.leader() % 3 + 1
    cluster.nodes[struck].kill()
    scribble(data_of(cluster, struck, "log"))
    for _ in range(2):
        said = await start_and_refuse(cluster, struck)
        assert "log/data.mdb: " in said
        assert f"coord repair --dir {cluster.nodes[struck].directory} --hosts " in said

    code, found = await repair(cluster, struck, "--check")
    assert code == STORAGE
    assert "log/data.mdb" in found["lost_because"]
    assert found["quarantine"] is None
    code, found = await repair(cluster, struck)
    assert code == 0
    assert (Path(found["quarantine"]) / "log" / "data.mdb").exists()
    await cluster.back(struck)
    await cluster.audit()
    await voters(cluster, 3)


@pytest.mark.exhaustive
async def test_running_leader_exits_when_its_log_is_damaged_and_rejoins_after_repair(
    cluster: BusyCluster,
) -> None:
    leader = await cluster.leader()
    scribble(data_of(cluster, leader, "log"))
    assert await cluster.exit_of(leader) == STORAGE
    await cluster.wait_for_writes(20)
    assert "log/data.mdb" in await start_and_refuse(cluster, leader)

    code, _ = await repair(cluster, leader)
    assert code == 0
    await cluster.back(leader)
    await cluster.audit()
    await voters(cluster, 3)


async def test_server_exits_when_its_tree_is_damaged_and_rebuilds_it_on_restart(
    cluster: BusyCluster,
) -> None:
    struck = await cluster.leader()
    scribble(data_of(cluster, struck, "tree-*"))
    assert await cluster.exit_of(struck) == STORAGE
    assert (cluster.nodes[struck].directory / SUSPECT_FILE).stat().st_size > 0
    await cluster.back(struck)
    assert "the tree was rebuilt" in cluster.nodes[struck].log()
    await cluster.wait_for_writes(20)
    await cluster.audit()


@pytest.mark.exhaustive
async def test_server_dies_when_its_tree_file_is_truncated_and_rebuilds_it_on_restart(
    cluster: BusyCluster,
) -> None:
    """The file is memory-mapped, so reading the missing part can kill the process with a signal."""
    struck = await cluster.leader() % 3 + 1
    os.truncate(data_of(cluster, struck, "tree-*"), 2 * PAGE)
    code = await cluster.exit_of(struck)
    assert code in {STORAGE, -signal.SIGBUS, -signal.SIGSEGV}
    await cluster.back(struck)
    assert "the tree was rebuilt" in cluster.nodes[struck].log()
    await cluster.audit()


async def test_a_damaged_snapshot_is_replaced(cluster: BusyCluster) -> None:
    struck = await cluster.leader()
    async with connect(cluster.nodes[struck].client, session=False) as client:
        await client.admin.snapshot(PATIENCE_S)
    (snapshot,) = (cluster.nodes[struck].directory / "snapshots").glob("*.snapshot")
    scribble(snapshot)
    async with asyncio.timeout(PATIENCE_S):
        await until(lambda: not snapshot.exists())
        await until(lambda: any(snapshot.parent.glob("*.snapshot")))
    assert "a snapshot is damaged and will be replaced" in cluster.nodes[struck].log()
    await cluster.audit()


async def test_repair_keeps_a_damaged_log_unless_the_other_servers_have_a_quorum(
    cluster: BusyCluster,
) -> None:
    struck = await cluster.leader()
    other = struck % 3 + 1
    for number in (struck, other):
        cluster.nodes[number].kill()
    scribble(data_of(cluster, struck, "log"))
    code, said = await repair(cluster, struck)
    assert code == 69
    assert "requires a quorum of the other servers" in json.dumps(said)
    assert data_of(cluster, struck, "log").exists()

    await cluster.back(other)
    code, _ = await repair(cluster, struck)
    assert code == 0
    await cluster.back(struck)
    await cluster.audit()


async def voters(cluster: BusyCluster, count: int) -> None:
    """Wait until ``count`` members are voters. A repaired server is promoted automatically."""
    async with asyncio.timeout(PATIENCE_S):
        while True:
            status = await cluster.status(await cluster.leader())
            members = status["members"] if status else []
            if sum(member["role"] == "voter" for member in members) == count:
                return
            await asyncio.sleep(0.05)
