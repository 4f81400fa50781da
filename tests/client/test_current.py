"""Local copies (caches, views, live configs) are up to date when a lock, leadership or job is
granted, and a live config reports when its default hides a stored value.
"""

from __future__ import annotations

import asyncio
import contextlib

import pytest

from coord.model import requests as rq
from coord_client import (
    Balancer,
    Catalog,
    ChildrenCache,
    Client,
    DecodeError,
    Group,
    LeaderElection,
    LiveConfig,
    Lock,
    MultiLock,
    NodeCache,
    NoInstanceError,
    Partitioner,
    ReadWriteLock,
    Scheduler,
    Semaphore,
    Service,
    ServiceView,
    TreeCache,
    WorkQueue,
    errors,
)
from tests.support.client.helpers import client_of, settle, until
from tests.support.client.virtual import fast_in_virtual_time, now_ms


async def first_term(run, work):
    """Run an election, partitioner or scheduler until it has called ``work`` once."""
    called = asyncio.Event()

    async def once(hold):
        work()
        called.set()
        await hold.wait_lost()

    task = asyncio.create_task(run(once))
    await called.wait()
    task.cancel()
    await asyncio.wait([task])


async def within(lock, work):
    """Call ``work`` with the lock."""
    async with lock:
        work()


async def with_job(queue, work):
    """Call ``work`` with a job."""
    await queue.put(b"", timeout_s=600)
    job = await queue.get()
    work()
    await job.ack()


GRANTS = {
    "election": lambda c, work: first_term(LeaderElection(c, "/r", "a").run_forever, work),
    "partition": lambda c, work: first_term(Partitioner(c, "/r", ["p"], "a").run, work),
    "run": lambda c, work: first_term(Scheduler(c, "/r", every_s=1).run_forever, work),
    "lock": lambda c, work: within(Lock(c, "/r"), work),
    "semaphore": lambda c, work: within(Semaphore(c, "/r", 2), work),
    "read lock": lambda c, work: within(ReadWriteLock(c, "/r").read, work),
    "multi-lock": lambda c, work: within(MultiLock(c, ["/r", "/s"]), work),
    "job": lambda c, work: with_job(WorkQueue(c, "/r"), work),
}


@contextlib.asynccontextmanager
async def copies_of(client):
    """Start one copy of each kind without waiting. Yields a function that reads them all."""
    async with (
        await LiveConfig(client, "/data/n", default=0).start(0) as config,
        await NodeCache(client, "/data/n").start(wait=False) as node,
        await ChildrenCache(client, "/data").start(wait=False) as children,
        await TreeCache(client, "/data").start(wait=False) as tree,
        await ServiceView(client, "web", root="/data").start(wait=False) as service,
        await Catalog(client, root="/data").start(wait=False) as catalog,
        Group(client, "/data/group").view(background=True) as group,
    ):

        def read():
            nodes = [node.node, children.get("n"), tree.get("/data/n")]
            states = [service.state, catalog.get("web")]
            copies = [config, node, children, tree, service, catalog, group]
            return (
                {
                    config.value,
                    *(each and int(each.data) for each in nodes),
                    *(sum(it.weight for it in each.instances) for each in states),
                    int(group.members.get("m", 0)),
                },
                [each for each in copies if each.is_stale],
            )

        yield read


@pytest.fixture
def slow_paths(cluster):
    """Requests for paths that start with one of these are answered five seconds late."""
    prefixes = []

    def delay_s(request, _seq):
        is_read = isinstance(request, rq.Get | rq.ListWatch)
        return 5 if is_read and request.path.startswith(tuple(prefixes)) else 0

    cluster.request_delay_s = delay_s
    return prefixes


@pytest.mark.slow
@pytest.mark.parametrize("slow", ["/data", "/data/group"])
@pytest.mark.parametrize("grant", GRANTS)
@pytest.mark.usefixtures("wall_clock")
@fast_in_virtual_time
async def test_caches_are_up_to_date_when_a_lock_leadership_or_job_is_granted(
    cluster, slow_paths, grant, slow
):
    """Otherwise a service that starts during an outage could become leader and act on its default
    configuration.

    The second round is an outage after which the watches cannot resume, so the caches reload.
    """
    async with (
        client_of(cluster) as writer,
        Service(writer, "web", address="10.0.0.1", port=1, root="/data") as instance,
        await Group(writer, "/data/group").join("m") as member,
    ):
        is_reachable = False

        async def dial(host, link):
            if not is_reachable:
                raise ConnectionRefusedError
            await cluster.dial(host, link)

        client = Client(cluster.connect_string, dial=dial, clock_ms=now_ms, background=True)
        async with client, copies_of(client) as read:
            seen = []
            for number in (2, 3):
                slow_paths.clear()
                await writer.put("/data/n", b"%d" % number)
                await instance.update(weight=number)
                await member.update(b"%d" % number)
                cluster.compact()
                slow_paths.append(slow)
                granted = asyncio.create_task(GRANTS[grant](client, lambda: seen.append(read())))
                await settle()
                is_reachable = True
                await granted
                is_reachable = False
                cluster.cut()
                await settle()
            assert seen == [({2}, []), ({3}, [])]


@fast_in_virtual_time
async def test_campaign_waits_for_a_cache_that_is_started_during_the_campaign(cluster, slow_paths):
    """If the campaign times out before the cache has loaded, it releases the leadership."""
    async with client_of(cluster) as other, client_of(cluster) as client:
        await other.put("/data", b"1")
        slow_paths.append("/data")
        for timeout_s in (1, 60):
            hold = await LeaderElection(other, "/r", "other").campaign(0.5)
            campaign = asyncio.create_task(LeaderElection(client, "/r", "a").campaign(timeout_s))
            await settle()
            async with await NodeCache(client, "/data").start(wait=False) as cache:
                await hold.release()
                await asyncio.wait([campaign])
                assert (cache.node is None) == (campaign.exception() is not None)
        assert campaign.result().is_held


@fast_in_virtual_time
async def test_client_joins_a_lock_queue_only_after_its_caches_have_loaded(cluster, slow_paths):
    """Otherwise it would keep other clients waiting."""
    slow_paths.append("/data")
    async with client_of(cluster) as other, client_of(cluster) as client:
        await NodeCache(client, "/data").start(wait=False)
        waiting = asyncio.create_task(Lock(client, "/r").acquire())
        await asyncio.sleep(1)
        await (await Lock(other, "/r").acquire_nowait()).release()
        assert (await waiting).is_held


@fast_in_virtual_time
async def test_up_to_date_caches_add_no_requests_to_a_lock_acquisition(cluster):
    async with client_of(cluster) as client:

        async def requests_of_a_lock():
            cluster.received.clear()
            await within(Lock(client, "/r"), lambda: None)
            return [type(request) for _, request, *_ in cluster.received]

        await requests_of_a_lock()
        without = await requests_of_a_lock()
        async with copies_of(client):
            await requests_of_a_lock()
            assert await requests_of_a_lock() == without


@pytest.mark.slow
@pytest.mark.parametrize(
    ("fault", "error"), [("invalid", DecodeError), ("unreadable", errors.NoAuthError)]
)
@fast_in_virtual_time
async def test_require_raises_if_the_config_znode_is_invalid_or_unreadable(cluster, fault, error):
    """Such a znode does not prevent an election, but the leader can detect that it has only the
    default.
    """
    async with client_of(cluster) as writer:
        await writer.put("/c", b"{" if fault == "invalid" else b"1")
    cluster.set_readable("/c", readable=fault != "unreadable")
    cluster.down.update(cluster.connect_string.split(","))
    client = Client(cluster.connect_string, dial=cluster.dial, clock_ms=now_ms, background=True)
    async with client, LiveConfig(client, "/c", default=0) as config:
        reported = []
        config.on_error(reported.append)
        loading = asyncio.create_task(config.wait_loaded())
        with pytest.raises(errors.NotLoadedError, match=r"/c is not loaded: .* not connected"):
            config.require()
        cluster.down.clear()
        await LeaderElection(client, "/r", "a").campaign()
        assert (config.value, config.is_loaded, type(config.error)) == (0, False, error)
        with pytest.raises(errors.NotLoadedError, match="/c"):
            config.require()
        with pytest.raises(errors.OperationTimeoutError):
            await config.wait_loaded(60)
        assert [type(each) for each in reported] == [error]
        cluster.set_readable("/c", readable=True)
        await client.put("/c", b"2")
        assert (await loading, config.require(), config.error) == (2, 2, None)


@fast_in_virtual_time
async def test_default_counts_as_loaded_only_while_the_znode_is_absent(cluster):
    """Once there has been a valid value, ``require`` returns it despite later invalid ones."""
    async with client_of(cluster) as client:
        config = LiveConfig(client, "/c", default=0)
        with pytest.raises(errors.NotLoadedError, match="not been started"):
            config.require()
        async with config:
            assert (await config.wait_loaded(), config.require()) == (0, 0)
            await client.put("/c", b"{")
            assert not config.is_loaded
            await client.delete("/c")
            assert config.is_loaded
            await client.put("/c", b"1")
            await client.put("/c", b"{")
            assert config.require() == 1


@pytest.mark.parametrize("closed", ["config", "client"])
@fast_in_virtual_time
async def test_close_fails_a_pending_wait_loaded(cluster, closed):
    async with client_of(cluster) as client:
        await client.put("/c", b"{")
        config = await LiveConfig(client, "/c", default=0).start()
        loading = asyncio.create_task(config.wait_loaded())
        await settle()
        await (config if closed == "config" else client).close()
        with pytest.raises(errors.MisuseError, match="not open"):
            await loading


@fast_in_virtual_time
async def test_balancer_error_mentions_that_the_view_has_not_loaded(cluster):
    async with client_of(cluster) as client:
        view = await ServiceView(client, "web").start(wait=False)
        with pytest.raises(NoInstanceError, match="has not loaded yet"):
            Balancer(view).pick()
        await view.wait_for()
        with pytest.raises(NoInstanceError, match=r"no healthy instance$"):
            Balancer(view).pick()


@fast_in_virtual_time
async def test_group_view_is_stale_while_loading_disconnected_or_closed(cluster):
    """Otherwise a view that has not loaded would look like an empty group."""
    async with client_of(cluster) as client:
        async with Group(client, "/g").view(background=True) as view:
            assert view.is_stale
            await until(lambda: not view.is_stale)
            cluster.down.update(cluster.connect_string.split(","))
            cluster.cut()
            await until(lambda: view.is_stale)
            cluster.down.clear()
            await until(lambda: not view.is_stale)
        assert view.is_stale


@pytest.mark.parametrize("timeout_s", [0, 2])
@pytest.mark.parametrize(
    "take",
    [
        lambda client: Lock(client, "/r").acquire,
        lambda client: MultiLock(client, ["/r", "/s"]).acquire,
        lambda client: WorkQueue(client, "/q").get,
    ],
)
@fast_in_virtual_time
async def test_timeout_error_names_the_cache_that_is_still_loading(
    cluster, slow_paths, take, timeout_s
):
    """With ``timeout_s=0``, the call must not wait for the whole request timeout."""
    async with client_of(cluster) as client:
        await client.create("/data")
        await WorkQueue(client, "/q").put(b"")
        slow_paths.append("/data")
        async with await TreeCache(client, "/data").start(wait=False):
            with pytest.raises(errors.OperationTimeoutError, match="the cache of /data to load"):
                await take(client)(timeout_s=timeout_s)
            await take(client)()
