"""If a write's outcome is unknown, recipes neither repeat it nor report that it was not applied."""

from __future__ import annotations

import asyncio

import pytest

from coord.model import requests as rq
from coord_client import Barrier, ConnectionState, Counter, Service, WorkQueue, errors
from coord_client.discovery import drain
from tests.support.client.helpers import client_of, forgetful_cluster, until
from tests.support.client.virtual import in_virtual_time


@pytest.fixture
def cluster():
    """A cluster that can discard the result of a write at once."""
    return forgetful_cluster()


async def across_an_expiry(cluster, client, call, *, is_applied=True):
    """Interrupt the call's next transaction and expire its session. If the transaction was applied,
    discard its result.
    """
    session = client.session_id

    def cut_off():
        cluster.down = {"n1", "n2", "n3"}
        cluster.replies_to_lose = 1

    if is_applied:
        cluster.before_multi = cut_off
    else:
        cluster.down, cluster.requests_to_lose = {"n1", "n2", "n3"}, 1
    calling = asyncio.ensure_future(call)
    await until(lambda: cluster.down and not cluster.replies_to_lose + cluster.requests_to_lose)
    cluster.expire_silently(session)
    if is_applied:
        cluster.compact()
    cluster.down = set()
    return await calling


async def assert_in_doubt(cluster, client, call):
    """The call must report that its write may have been applied."""
    with pytest.raises(errors.SessionExpiredError) as caught:
        await across_an_expiry(cluster, client, call)
    assert not caught.value.definite


@in_virtual_time
async def test_queue_put_is_retried_only_if_it_was_certainly_not_applied(cluster):
    async with client_of(cluster) as client:
        queue = WorkQueue(client, "/q")
        await queue.put(b"first")
        await assert_in_doubt(cluster, client, queue.put(b"in doubt"))
        assert await queue.size() == 2
        await across_an_expiry(cluster, client, queue.put(b"not applied"), is_applied=False)
        assert await queue.size() == 3


@in_virtual_time
async def test_queue_batch_with_an_unknown_outcome_is_not_retried(cluster):
    async with client_of(cluster) as client:
        queue = WorkQueue(client, "/q")
        await queue.put(b"first")
        txn = client.transaction().check("/q")
        await assert_in_doubt(cluster, client, queue.put_all([b"a", b"b", b"c"], txn))
        assert await queue.size() == 4


@pytest.mark.parametrize(("method", "size"), [("ack", 0), ("retry", 1)])
@in_virtual_time
async def test_ack_or_retry_with_an_unknown_outcome_does_not_raise_guard_error(
    cluster, method, size
):
    """GuardError would mean that nothing was committed."""
    async with client_of(cluster) as client:
        queue = WorkQueue(client, "/q")
        await queue.put(b"")
        await assert_in_doubt(cluster, client, getattr(await queue.get(), method)())
        assert await queue.size() == size


@in_virtual_time
async def test_requeue_with_an_unknown_outcome_is_not_retried(cluster):
    """A retry would not find the dead letter, and would report it as missing."""
    async with client_of(cluster) as client:
        queue = WorkQueue(client, "/q", max_attempts=1)
        await queue.put(b"")
        await (await queue.get()).release()
        assert await queue.get_nowait() is None
        (letter,) = await queue.dead_letters()
        await assert_in_doubt(cluster, client, queue.requeue(letter))
        assert await queue.size() == 1


@in_virtual_time
async def test_counter_add_with_an_unknown_outcome_is_not_retried(cluster):
    async with client_of(cluster) as client:
        counter = Counter(client, "/c")
        await counter.add()
        await assert_in_doubt(cluster, client, counter.add())
        assert await counter.get() == 2


@in_virtual_time
async def test_barrier_create_with_an_unknown_outcome_is_not_retried(cluster):
    """A retry would return False, or recreate a barrier that another client has since removed."""
    async with client_of(cluster) as client:
        barrier = Barrier(client, "/b")
        await barrier.remove()
        await assert_in_doubt(cluster, client, barrier.create())


@in_virtual_time
async def test_job_claim_with_an_unknown_outcome_is_retried(cluster):
    """That is safe because the first claim has ended with its session."""
    async with client_of(cluster) as client:
        queue = WorkQueue(client, "/q")
        await queue.put(b"item")
        job = await across_an_expiry(cluster, client, queue.get())
        assert (job.data, job.is_held) == (b"item", True)


@in_virtual_time
async def test_timeout_of_an_unanswered_drain_is_not_definite(cluster):
    """The drain marker exists although the call has timed out."""
    async with client_of(cluster) as client, Service(client, "web", address="10.0.0.1", port=80):
        before = set(cluster.nodes)
        cluster.down, cluster.replies_to_lose = {"n1", "n2", "n3"}, 1
        with pytest.raises(errors.OperationTimeoutError) as caught:
            await drain(client, "web", "other")
        assert set(cluster.nodes) > before
        assert not caught.value.definite


async def cancelled_while_registering(cluster, client, *, is_awaited=True):
    """A service whose znode exists, although its start was cancelled before the reply."""
    service = Service(client, "web", id="a", address="10.0.0.1", port=80)
    cluster.reply_delay_s = 0.01
    starting = asyncio.create_task(service.start())
    await until(lambda: "/services/web/a" in cluster.nodes)
    starting.cancel()
    if is_awaited:
        with pytest.raises(asyncio.CancelledError):
            await starting
    return service


@pytest.mark.parametrize("is_awaited", [True, False])
@in_virtual_time
async def test_service_close_waits_until_the_znode_of_a_cancelled_start_is_deleted(
    cluster, is_awaited
):
    """Otherwise an agent whose command exits at once would still be registered when it returns."""
    async with client_of(cluster) as client:
        service = await cancelled_while_registering(cluster, client, is_awaited=is_awaited)
        await service.close()
        assert "/services/web/a" not in cluster.nodes


@in_virtual_time
async def test_a_service_starts_again_after_a_cancelled_start(cluster, caplog):
    async with client_of(cluster) as client:
        service = await cancelled_while_registering(cluster, client)
        async with service:
            assert service.is_registered
        assert not caplog.records


@in_virtual_time
async def test_a_cancelled_start_is_undone_after_an_outage_without_delaying_the_close(cluster):
    async with client_of(cluster) as client:
        service = await cancelled_while_registering(cluster, client)
        cluster.down = {"n1", "n2", "n3"}
        cluster.cut()
        await until(lambda: client.state is not ConnectionState.CONNECTED)
        await service.close()
        assert "/services/web/a" in cluster.nodes
        cluster.down = set()
        await until(lambda: "/services/web/a" not in cluster.nodes)


@pytest.mark.parametrize("name", ["drop_history", "finalize_upgrade"])
@in_virtual_time
async def test_timeout_of_an_admin_change_is_definite_only_if_it_was_never_sent(cluster, name):
    """These changes cannot be undone, so the error must not wrongly claim "not applied"."""

    def cut_off(request):
        if type(request) is rq.Admin and request.op == getattr(rq, name.upper()):
            cluster.down = {"n1", "n2", "n3"}
            cluster.connections[-1].is_mute = True
            asyncio.get_running_loop().call_soon(cluster.cut)

    async with client_of(cluster) as client:
        change = getattr(client.admin, name)
        cluster.before_request = cut_off
        with pytest.raises(errors.OperationTimeoutError, match="may still be applied") as sent:
            await change(timeout_s=1)
        with pytest.raises(errors.OperationTimeoutError, match="was not applied") as unsent:
            await change(timeout_s=1)
        assert (sent.value.definite, unsent.value.definite) == (False, True)

        cluster.down, cluster.before_request = set(), lambda _: None
        await client.sync()
        cluster.withheld = {rq.Admin}
        resent = asyncio.create_task(change())
        await asyncio.sleep(0.1)
        cluster.withheld = set()
        cluster.cut()
        with pytest.raises(errors.NoAuthError):  # This is the server's answer to a non-operator.
            await resent
