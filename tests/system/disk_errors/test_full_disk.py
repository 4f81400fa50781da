"""Real servers on small file systems that run out of space."""

from __future__ import annotations

import asyncio
import os
import subprocess
from collections.abc import Iterator
from contextlib import suppress
from pathlib import Path

import pytest

from coord.model.errors import LimitError, NoSpaceError
from coord_client import Client, connect
from tests.support.cluster.processes import Cluster, ServedNode

pytestmark = [
    pytest.mark.integration,
    pytest.mark.timeout(900),
    pytest.mark.skipif(os.geteuid() != 0, reason="needs root: mounts file systems"),
]

MIB = 1 << 20
DISK_BYTES = 64 * MIB
RESERVE = "4MiB"
LEFT_BYTES = 3 * MIB
"""The space left on a filled disk: less than the reserve, but more than half of it."""
PATIENCE_S = 120.0


@pytest.fixture
def cluster(tmp_path: Path) -> Iterator[Cluster]:
    """Three nodes, each on its own small file system in memory."""
    made = Cluster(tmp_path)
    mounted: list[Path] = []
    try:
        for node in made.nodes.values():
            node.directory.mkdir()
            size = f"size={DISK_BYTES}"
            subprocess.run(
                ["mount", "-t", "tmpfs", "-o", size, "tmpfs", node.directory], check=True
            )
            mounted.append(node.directory)
        yield made
    finally:
        made.close()
        for directory in mounted:
            subprocess.run(["umount", "--lazy", directory], check=True)


def balloon(node: ServedNode) -> Path:
    """The file that takes a node's space."""
    return node.directory / "balloon"


def fill(node: ServedNode) -> None:
    """Leave LEFT_BYTES."""
    found = os.statvfs(node.directory)
    with balloon(node).open("wb") as file:
        os.posix_fallocate(file.fileno(), 0, found.f_bavail * found.f_frsize - LEFT_BYTES)


async def refused(client: Client, *, wanted: bool) -> None:
    """Wait until a write is refused, or is not."""
    async with asyncio.timeout(PATIENCE_S):
        while True:
            try:
                await client.set("/a", b"x" * 100)
            except NoSpaceError:
                is_refused = True
            else:
                is_refused = False
            if is_refused is wanted:
                return
            await asyncio.sleep(0.05)


async def test_full_disks_reject_writes_but_allow_deletes_until_space_is_freed(
    cluster: Cluster,
) -> None:
    for node in cluster.nodes.values():
        node.start(cluster.initial, "--set", f"storage.reserve_bytes={RESERVE}")
    for node in cluster.nodes.values():
        await asyncio.to_thread(node.wait_ready)
    async with connect(cluster.hosts) as client:
        for path in ("/a", "/b", "/c"):
            await client.create(path, b"kept")
        for node in cluster.nodes.values():
            fill(node)
        await refused(client, wanted=True)
        await client.delete("/b")
        assert (await client.get("/c")).data == b"kept"
        async with connect(cluster.hosts) as another:
            assert not await another.exists("/b")

        for node in cluster.nodes.values():
            balloon(node).unlink()
        await refused(client, wanted=False)
    assert all(node.process is not None for node in cluster.nodes.values())
    assert [node.process.poll() for node in cluster.nodes.values() if node.process] == [None] * 3


async def test_snapshot_still_fits_after_clients_have_filled_the_disk(cluster: Cluster) -> None:
    """Without space for a snapshot, the log could never be compacted again."""
    node = cluster.nodes[1]
    node.start(f"1={node.peer}", "--set", f"storage.reserve_bytes={RESERVE}")
    await asyncio.to_thread(node.wait_ready)
    async with connect(node.client) as client, asyncio.timeout(PATIENCE_S):
        paths = [(await client.create("/a")).path]
        with pytest.raises(NoSpaceError):  # noqa: PT012
            while True:
                paths.append((await client.create(f"/{len(paths)}", os.urandom(1_000))).path)
                await asyncio.gather(
                    *(client.create(f"{paths[-1]}/{n}", os.urandom(20_000)) for n in range(4))
                )
        assert len(paths) > 50, "a good part of the disk is used first"

        for path in paths[-3:]:
            await client.delete(path, recursive=True)
            revision = (await client.admin.status())["applied"]
            while True:
                with suppress(LimitError):  # An automatic one is running.
                    assert (await client.admin.snapshot(PATIENCE_S))[0] >= revision
                    break
                await asyncio.sleep(0.05)
    assert node.process is not None
    assert node.process.poll() is None
