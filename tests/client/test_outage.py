"""Starting, leading and shutting down while the cluster is unavailable."""

from __future__ import annotations

import asyncio

import pytest

from coord_client import Client, ConnectionState, errors
from tests.client.helpers import client_of
from tests.client.virtual import fast_in_virtual_time, now_ms


def stop(cluster):
    for host in cluster.connect_string.split(","):
        cluster.kill(host)


def background_client(cluster, **options):
    hosts = cluster.connect_string.split(",")
    return Client(hosts, dial=cluster.dial, clock_ms=now_ms, background=True, **options)


@fast_in_virtual_time
async def test_background_client_connects_when_the_cluster_starts(cluster, caplog):
    stop(cluster)
    async with background_client(cluster, auth=[("digest", "alice:secret")]) as client:
        with pytest.raises(errors.OperationTimeoutError):
            await client.create("/a", timeout_s=60)
        assert "n1:2181 refuses" in caplog.text
        cluster.down.clear()
        assert (await client.create("/a")).path == "/a"
        assert ("digest", "alice") in await client.who_am_i()


@fast_in_virtual_time
async def test_rejected_credential_closes_a_background_client(cluster):
    async with background_client(cluster, auth=[("digest", "alice:wrong")]) as client:
        write, wait = await asyncio.gather(
            client.create("/a"), client.wait_connected(), return_exceptions=True
        )
        assert write.definite
        assert isinstance(wait, errors.AuthFailedError)
        with pytest.raises(errors.AuthFailedError):
            await client.get("/")
    assert not cluster.applied


@fast_in_virtual_time
async def test_failed_start_can_be_retried(cluster):
    stop(cluster)
    client = client_of(cluster)
    for _ in range(2):
        with pytest.raises(errors.OperationTimeoutError):
            await client.start()
    cluster.down.clear()
    async with client:
        assert (await client.create("/a")).path == "/a"
    assert client.state is ConnectionState.CLOSED
    with pytest.raises(errors.MisuseError):
        await client.start()
