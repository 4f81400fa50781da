"""Sequence numbers and versions at the 32-bit limits, below and from feature level 4."""

from __future__ import annotations

import shutil

import pytest

from coord_client import CreateMode, connect
from tests.support.cluster.processes import initial_members
from tests.support.cluster.released_servers import HOLD, Server
from tests.support.cluster.releases import CURRENT, for_releases
from tests.support.zookeeper.files import node, snapshot

pytestmark = pytest.mark.integration


async def _numbers(client, parent):
    mode = CreateMode.PERSISTENT_SEQUENTIAL
    return [(await client.create(f"{parent}/", mode=mode)).path[-10:] for _ in range(3)]


@for_releases(lambda release: release.name == "0.4.0")
async def test_sequence_numbers_wrap_as_in_the_release_until_the_upgrade_is_finalized(
    released_source, tmp_path
):
    """A server held at the old feature level must match the release to share a cluster with it."""
    nodes = [node(path, created=2**31 - 2) for path in ("/early", "/late")]
    file = snapshot(tmp_path, 9, *nodes, node("/busy", version=-2))
    results = []
    with Server(tmp_path / "data", settings=HOLD) as server:
        options = ("--id", 1, "--dir", server.directory, "--initial", initial_members([server]))
        for source in (released_source, CURRENT):
            server.kill()
            shutil.rmtree(server.directory, ignore_errors=True)
            released_source.output("-m", "coord", "import", "file", file, *options)
            server.serve(source)
            async with connect(server.client) as client:
                numbers = await _numbers(client, "/early")
                cversion = (await client.get("/early")).stat.cversion
                results.append((numbers, cversion, (await client.set("/busy", b"")).version))
        assert results == [(["2147483646", "2147483647", "0000000000"], -1, -1)] * 2
        async with server.superuser() as client:
            await client.admin.finalize_upgrade()
            assert await _numbers(client, "/late") == ["2147483646", "2147483647", "2147483648"]
        (warning,) = [it for it in server.log().splitlines() if "numbers restart at 0" in it]
        assert "/early" in warning


@for_releases(lambda release: release.name == "0.5.0")
async def test_counters_beyond_32_bits_continue_after_an_upgrade_or_a_restore(
    released_source, tmp_path
):
    """The release leaves such counters in its tree, its snapshot, its log and its backup."""
    file = snapshot(tmp_path, 9, node("/ids", created=2**31 - 2), node("/busy", version=-2))
    backup = ("-m", "coord", "backup", tmp_path / "backup")
    with Server(tmp_path / "data") as server, Server(tmp_path / "restored") as restored:
        options = ("--id", 1, "--dir", server.directory, "--initial", initial_members([server]))
        released_source.output("-m", "coord", "import", "file", file, *options)
        server.serve(released_source)
        async with connect(server.client) as client:
            assert (await _numbers(client, "/ids"))[-1] == str(2**31)
            released_source.output(*backup, environment=server.command_environment)
            await _numbers(client, "/ids")
            assert (await client.set("/busy", b"")).version == 0
        server.kill()
        options = ("--dir", restored.directory, "--isolated")
        CURRENT.output("-m", "coord", "restore", tmp_path / "backup", *options)
        for each, number, version in ((server, 2**31 + 4, 0), (restored, 2**31 + 1, -2)):
            each.serve(CURRENT)
            async with connect(each.client) as client:
                assert (await _numbers(client, "/ids"))[0] == str(number)
                assert (await client.get("/busy")).stat.version == version
