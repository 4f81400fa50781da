"""Starting, leading and shutting down while the cluster is unavailable."""

from __future__ import annotations

import asyncio
from concurrent.futures import ThreadPoolExecutor

import pytest

from coord_client import (
    Client,
    ConnectionState,
    ForeignPathError,
    Group,
    LeaderElection,
    Lock,
    errors,
)
from coord_client.sync import SyncClient
from tests.support.client.helpers import client_of
from tests.support.client.virtual import fast_in_virtual_time, now_ms


def stop(cluster):
    """Take all servers down."""
    for host in cluster.connect_string.split(","):
        cluster.kill(host)


def background_client(cluster, **options):
    """A client that does not wait in start()."""
    hosts = cluster.connect_string.split(",")
    return Client(hosts, dial=cluster.dial, clock_ms=now_ms, background=True, **options)


@fast_in_virtual_time
async def test_background_client_connects_when_the_cluster_starts(cluster, caplog):
    """Until then, it logs why it cannot connect."""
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
    """A queued write is not sent without the identity."""
    cluster.add_user("alice", "another password")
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
async def test_start_can_be_retried_after_a_failure_but_not_after_close(cluster):
    stop(cluster)
    client = client_of(cluster)
    for _ in range(2):
        with pytest.raises(errors.OperationTimeoutError):
            await client.start()
        with pytest.raises(errors.MisuseError, match=r"call start\(\) again"):
            await client.get("/")
    cluster.down.clear()
    async with client:
        assert (await client.create("/a")).path == "/a"
    assert client.state is ConnectionState.CLOSED
    with pytest.raises(errors.MisuseError):
        await client.start()


@pytest.mark.slow
@pytest.mark.parametrize("reaction", ["returns", "times out", "is cancelled", "has a bug"])
@fast_in_virtual_time
async def test_run_forever_leads_again_after_an_outage(cluster, reaction, caplog):
    """Each term has a greater token, and closing the client ends the loop."""
    tokens = []

    async def lead(leadership):
        tokens.append(leadership.token)
        while reaction == "times out":
            await client.get("/", timeout_s=1)
            await asyncio.sleep(1)
        if reaction == "is cancelled":
            await asyncio.Event().wait()
        await leadership.wait_lost(margin_s=2)
        if reaction == "has a bug":
            raise ZeroDivisionError

    stop(cluster)
    async with background_client(cluster) as client:
        running = asyncio.create_task(LeaderElection(client, "/e", "me").run_forever(lead))
        for term in (1, 2, 3):
            await asyncio.sleep(60)
            if term == 3:
                cluster.expire(client.session_id)
            cluster.down.clear()
            await asyncio.sleep(5)
            assert len(tokens) == term
            stop(cluster)
    await running
    assert tokens == sorted(set(tokens))
    assert ("ZeroDivisionError" in caplog.text) == (reaction == "has a bug")


@pytest.mark.slow
@pytest.mark.usefixtures("for_hours")
@pytest.mark.parametrize("good_term", ["returns", "fails after an hour"])
@fast_in_virtual_time
async def test_run_forever_backs_off_while_the_work_fails(cluster, good_term):
    """Otherwise a failing leader would be re-elected every second. A successful or long term resets
    the backoff, and closing the client interrupts it.
    """
    starts, ends = [], []

    async def lead(_):
        starts.append(now_ms())
        is_good = len(starts) == 10
        await asyncio.sleep(3_600 if is_good else 0)
        ends.append(now_ms())
        if not is_good or good_term != "returns":
            raise ZeroDivisionError

    async with client_of(cluster) as client:
        running = asyncio.create_task(LeaderElection(client, "/e", "me").run_forever(lead))
        await asyncio.sleep(4_000)
        closed_ms = now_ms()
    await running
    pauses = [start - end for start, end in zip(starts[1:], ends, strict=False)]
    assert pauses[:9] == sorted(pauses[:9])
    assert pauses[0] < 1_000
    assert 10_000 < pauses[7] == pauses[8] <= 60_000
    assert max(pauses[9:11]) <= 1_000
    assert now_ms() - closed_ms < 100


@fast_in_virtual_time
async def test_run_forever_raises_permanent_errors(cluster):
    """Retrying would hide them."""
    cluster.add_user("alice", "another password")
    async with background_client(cluster, auth=[("digest", "alice:wrong")]) as client:
        with pytest.raises(errors.AuthFailedError):
            await LeaderElection(client, "/e", "me").run_forever(lambda hold: hold.wait_lost())
    async with client_of(cluster) as client:
        await Group(client, "/g").join("a")
        with pytest.raises(ForeignPathError):
            await LeaderElection(client, "/g", "me").run_forever(lambda hold: hold.wait_lost())


@fast_in_virtual_time
async def test_background_join_completes_with_the_latest_data_once_the_cluster_is_up(cluster):
    stop(cluster)
    async with background_client(cluster) as client:
        group = Group(client, "/g")
        member = await group.join("a", b"old", background=True)
        async with member, group.view(background=True) as view:
            await member.update(b"new")
            await asyncio.sleep(60)
            assert (member.is_member, view.members) == (False, {})
            cluster.down.clear()
            assert await view.wait_changed() == {"a": b"new"}
        assert await group.members() == {}


@pytest.mark.parametrize(("outage_s", "wait_s"), [(0, 2), (5, 0)])
@fast_in_virtual_time
async def test_leaving_nested_blocks_during_an_outage_waits_at_most_2_seconds_in_total(
    cluster, outage_s, wait_s
):
    async with client_of(cluster) as client:
        group = Group(client, "/g")
        async with await group.join("a"), await group.join("b"), group.view(), Lock(client, "/l"):
            stop(cluster)
            await asyncio.sleep(outage_s)
            began_ms = now_ms()
    assert round((now_ms() - began_ms) / 1_000) == wait_s


@fast_in_virtual_time
async def test_member_that_left_during_an_outage_is_removed_afterwards(cluster):
    """The session survives, so the client has to delete the znode."""
    async with client_of(cluster) as client:
        group = Group(client, "/g")
        async with await group.join("a"):
            stop(cluster)
            await asyncio.sleep(3)
        cluster.down.clear()
        await asyncio.sleep(2)
        assert await group.members() == {}


@pytest.mark.parametrize("method", ["run", "run_forever"])
def test_blocking_election_campaigns_again_after_a_session_expiry(cluster, method):
    """The work runs on the caller's thread, where it can use the client."""
    leaders = []

    def lead(leadership):
        leaders.append(election.leader())
        if len(leaders) == 1:
            client.read(lambda inner: cluster.expire(inner.session_id))
            leadership.wait_lost()
            raise errors.SessionExpiredError("as a write would")
        if method == "run_forever":
            client.close()
            leaders.append((leadership.is_held, leadership.wait_lost()))

    with SyncClient(lambda: Client(cluster.connect_string, dial=cluster.dial)) as client:
        election = client.election("/e", "me")
        getattr(election, method)(lead)
    assert leaders == (["me", "me"] if method == "run" else ["me", "me", (False, True)])


@fast_in_virtual_time
async def test_program_started_during_an_outage_joins_and_leads_once_the_cluster_is_up(cluster):
    async def main():
        options = {"dial": cluster.dial, "clock_ms": now_ms, "background": True}
        async with Client(cluster.connect_string, **options) as client:
            await Group(client, "/app/members").join("web-1", background=True)
            election = LeaderElection(client, "/app/leader", "web-1")
            await election.run_forever(lambda leadership: leadership.wait_lost())

    stop(cluster)
    service = asyncio.create_task(main())
    await asyncio.sleep(60)
    cluster.down.clear()
    await asyncio.sleep(2)
    async with client_of(cluster) as client:
        assert await Group(client, "/app/members").members() == {"web-1": b""}
        assert await LeaderElection(client, "/app/leader", "observer").leader() == "web-1"
    service.cancel()
    await asyncio.wait([service])


@fast_in_virtual_time
async def test_tasks_that_share_a_lock_object_never_run_their_blocks_concurrently(cluster):
    """This holds even after a session expiry. A cancelled waiter does not block the others."""
    steps = []

    async def use(number):
        async with lock:
            steps.append(number)
            cluster.expire(client.session_id)
            await asyncio.sleep(5)
            steps.append(number)

    async with client_of(cluster) as client:
        lock = Lock(client, "/l")
        async with Lock(client, "/l"):
            tasks = [asyncio.create_task(use(number)) for number in range(4)]
            await asyncio.sleep(1)
            tasks[0].cancel()
            tasks[2].cancel()
        await asyncio.gather(tasks[1], tasks[3])
    assert steps == [1, 1, 3, 3]


def test_threads_can_share_a_lock_object_but_cannot_reenter_it(cluster):
    def increment(_):
        with lock:
            client.set("/n", b"%d" % (int(client.get("/n").data) + 1))

    with SyncClient(lambda: Client(cluster.connect_string, dial=cluster.dial)) as client:
        client.create("/n", b"0")
        lock = client.lock("/l")
        with ThreadPoolExecutor(4) as threads:
            list(threads.map(increment, range(20)))
        assert client.get("/n").data == b"20"
        with lock as hold:
            with pytest.raises(errors.MisuseError, match="not reentrant"):
                increment(0)
            assert hold.is_held


async def test_wait_lost_has_the_same_keywords_in_both_clients(cluster):
    cases = [{"timeout_s": 0, "margin_s": 1}, {"timeout_s": 0, "margin_s": 60}]
    async with Client(cluster.connect_string, dial=cluster.dial) as client:
        hold = await Lock(client, "/l").acquire()
        assert [await hold.wait_lost(**case) for case in cases] == [False, True]
    with SyncClient(lambda: Client(cluster.connect_string, dial=cluster.dial)) as client:
        hold = client.lock("/l").acquire()
        assert [hold.wait_lost(**case) for case in cases] == [False, True]


@fast_in_virtual_time
async def test_work_of_run_forever_can_hand_over(cluster):
    """The handover completes although it cancels the work that requested it."""

    async def lead(leadership):
        await asyncio.sleep(5)
        if await observer.leader() == "a":
            await leadership.hand_over("c")
        await leadership.wait_lost()

    async with client_of(cluster) as client:
        observer, tasks = LeaderElection(client, "/e", "observer"), []
        for name in "abc":
            tasks.append(asyncio.create_task(LeaderElection(client, "/e", name).run_forever(lead)))
            await asyncio.sleep(1)
        await asyncio.sleep(10)
        assert await observer.leader() == "c"
    await asyncio.gather(*tasks)
