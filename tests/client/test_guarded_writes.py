"""A guarded write stops waiting when its hold is lost."""

from __future__ import annotations

import asyncio
import math

import pytest

from coord_client import ConnectionState, Lock, WorkQueue, errors
from tests.support.client.helpers import client_of, until
from tests.support.client.virtual import fast_in_virtual_time


def cut_off(cluster):
    """Stop all servers."""
    for host in cluster.connect_string.split(","):
        cluster.kill(host)


def write(client, hold):
    """Commit a guarded write without a timeout."""
    return client.transaction().add(hold.guard()).put("/data", b"").commit(math.inf)


@pytest.mark.slow
@pytest.mark.parametrize("chroot", ["", "/app"])
@pytest.mark.parametrize("is_sent", [False, True])
@fast_in_virtual_time
async def test_pending_guarded_write_fails_when_the_lock_is_lost(cluster, chroot, is_sent):
    """Otherwise a former leader would block in the write until the request timed out."""
    async with client_of(cluster) as client:
        await client.create("/app")
    async with client_of(cluster, chroot=chroot) as client, Lock(client, "/r") as hold:
        if is_sent:
            cluster.frozen.update(cluster.connect_string.split(","))
        else:
            cut_off(cluster)
            await until(lambda: client.state is ConnectionState.SUSPENDED)
        writing = asyncio.create_task(write(client, hold))
        await hold.wait_lost(margin_s=0.1)
        assert not writing.done()
        await asyncio.wait([writing], timeout=0.2)
        fate = "may still be applied" if is_sent else "was not applied"
        with pytest.raises(errors.OperationTimeoutError, match=f"was lost.*{fate}") as caught:
            writing.result()
        assert caught.value.definite is not is_sent


@fast_in_virtual_time
async def test_guarded_write_fails_after_the_lock_was_lost(cluster):
    """During an outage it fails at once and is never sent. While connected, the server
    rejects it.
    """
    async with client_of(cluster) as client, Lock(client, "/r") as hold:
        cut_off(cluster)
        await hold.wait_lost()
        unguarded = asyncio.create_task(client.put("/other", b"", timeout_s=math.inf))
        with pytest.raises(errors.OperationTimeoutError, match="was not applied"):
            await asyncio.wait_for(write(client, hold), 0.1)
        cluster.down.clear()
        await unguarded
        await Lock(client, "/r").acquire(timeout_s=60)  # The old hold is still released.
        with pytest.raises(errors.TransactionError):
            await write(client, hold)
        assert await client.exists("/data") is None


@fast_in_virtual_time
async def test_guarded_write_succeeds_after_a_short_outage(cluster):
    async with client_of(cluster) as client, Lock(client, "/r") as hold:
        cut_off(cluster)
        asyncio.get_running_loop().call_later(1, cluster.down.clear)
        await write(client, hold)
        assert await client.exists("/data")


@fast_in_virtual_time
async def test_pending_job_ack_fails_when_the_claim_is_lost(cluster):
    async with client_of(cluster) as client:
        await WorkQueue(client, "/q").put(b"")
        job = await WorkQueue(client, "/q").get()
        cut_off(cluster)
        with pytest.raises(errors.OperationTimeoutError, match="was lost"):
            await job.ack(timeout_s=math.inf)
