"""The log explains each outage and each lost hold once, and has no warning for routine events."""

from __future__ import annotations

import asyncio
import gc
import re

import pytest

from coord.agent.failover import record
from coord.agent.tasks import Report
from coord.cli.agent.runner import client_warnings, connection_log
from coord.model import requests as rq
from coord_client import (
    Client,
    DoubleBarrier,
    Group,
    LeaderElection,
    Lock,
    MultiLock,
    Partitioner,
    ReadLevel,
    ReadWriteLock,
    Semaphore,
    WorkQueue,
)
from coord_client.errors import GuardError
from tests.support.client.helpers import client_of
from tests.support.client.virtual import block_loop, fast_in_virtual_time, now_ms

NOT_CLOSED = "^session 0x[0-9a-f]+ was not closed because the cluster cannot be reached"


def check_log(caplog, *patterns):
    """The warnings are exactly these, in this order."""
    assert len(caplog.messages) == len(patterns), caplog.messages
    for message, pattern in zip(caplog.messages, patterns, strict=True):
        assert re.search(pattern, message), caplog.messages


async def outage(cluster, seconds):
    """Take all servers down for a while, and give the client time to return."""
    for host in cluster.connect_string.split(","):
        cluster.kill(host)
    await asyncio.sleep(seconds)
    cluster.down.clear()
    await asyncio.sleep(5)


async def _take_job(client):
    queue = WorkQueue(client, "/r")
    await queue.put(b"")
    return await queue.get()


async def _take_partition(client):
    got = asyncio.Queue()
    client.spawn(Partitioner(client, "/r", ["p"], "me").run(got.put), "partitioner")
    return await got.get()


HOLDS = {
    "the lock /r": lambda client: Lock(client, "/r").acquire(),
    "the leadership of /r": lambda client: LeaderElection(client, "/r", "me").campaign(),
    "the read lock /r": lambda client: ReadWriteLock(client, "/r").read.acquire(),
    "the write lock /r": lambda client: ReadWriteLock(client, "/r").write.acquire(),
    "a permit of the semaphore /r": lambda client: Semaphore(client, "/r", 2).acquire(),
    "a place in the double barrier /r": lambda client: DoubleBarrier(client, "/r", 1).enter(),
    r"the job \S+ of /r": _take_job,
    "the partition p of /r": _take_partition,
}


@pytest.mark.slow
@pytest.mark.parametrize("subject", HOLDS)
@fast_in_virtual_time
async def test_outage_lost_hold_and_reconnect_are_each_logged_as_a_warning(
    cluster, caplog, subject
):
    async with client_of(cluster) as client:
        await HOLDS[subject](client)
        await outage(cluster, 60)
    check_log(
        caplog,
        r"^no connection to the cluster for 3\.0 s.*reset by peer.*n1:2181 refuses",
        rf"^lost {subject} after 10\.0 s: the cluster has been unreachable for 10\.0 s",
        r"^connected to n\d:2181 after 6\d\.\d s without a connection; the session was kept",
    )


@pytest.mark.slow
@pytest.mark.parametrize("subject", HOLDS)
@fast_in_virtual_time
async def test_hold_lost_by_deletion_of_its_znode_is_logged_with_that_cause(
    cluster, caplog, subject
):
    async with client_of(cluster) as client:
        hold = await HOLDS[subject](client)
        await asyncio.sleep(7)
        cluster.remove(hold.path)
        await asyncio.sleep(1)
    check_log(caplog, rf"^lost {subject} after 7\.0 s: its znode was deleted")


@fast_in_virtual_time
async def test_session_expiry_logs_each_lost_lock_and_membership(cluster, caplog):
    async with client_of(cluster) as client:
        await Group(client, "/g").join("a")
        await MultiLock(client, ["/a", "/b"]).acquire()
        await asyncio.sleep(2)
        cluster.expire(client.session_id)
        await asyncio.sleep(1)
        cluster.remove("/g/a")
        await asyncio.sleep(1)
    check_log(
        caplog,
        "^the session has expired",
        r"^lost the lock /a after 2\.0 s: the session has expired",
        r"^lost the lock /b after 2\.0 s: the session has expired",
        r"^lost the membership /g/a after 2\.0 s: the session has expired; joining again",
        r"^lost the membership /g/a after 1\.0 s: its znode was deleted; joining again",
    )


@pytest.mark.slow
@pytest.mark.parametrize("subject", HOLDS)
@fast_in_virtual_time
async def test_failover_short_pause_release_and_close_log_no_warning(cluster, caplog, subject):
    async with client_of(cluster) as client:
        await Group(client, "/g").join("a")
        hold = await HOLDS[subject](client)
        await outage(cluster, 1.5)
        cluster.freeze(cluster.host_of(client.session_id))
        await asyncio.sleep(20)
        block_loop(1)
        await asyncio.sleep(1)
        assert hold.is_held
        await getattr(hold, "ack", hold.release)()
        await Lock(client, "/held-at-close").acquire()
        await asyncio.sleep(1)
    await asyncio.sleep(60)
    check_log(caplog)


@fast_in_virtual_time
async def test_idle_client_without_a_session_logs_no_warning_for_a_short_outage(cluster, caplog):
    """It counts as reconnected although no server has sent it anything."""
    async with client_of(cluster, timeout_ms=0) as client:
        await client.get("/", level=ReadLevel.STALE)
        await outage(cluster, 1)
    check_log(caplog)


@fast_in_virtual_time
async def test_logged_outage_duration_counts_from_the_first_missed_heartbeat(cluster, caplog):
    """A server that has lost its quorum keeps the connection open for a while."""
    async with client_of(cluster) as client, Lock(client, "/l"):
        cluster.withheld.add(rq.Ping)
        cluster.down.update(cluster.connect_string.split(","))
        await asyncio.sleep(20)
    check_log(
        caplog,
        r"^no connection to the cluster for 4\.\d s.*no heartbeat was confirmed",
        r"^lost the lock /l after \S+ s: the cluster has been unreachable for 6\.\d s",
        NOT_CLOSED,
    )


@pytest.mark.parametrize("outage_s", [0, 2.5])
@fast_in_virtual_time
async def test_close_during_an_outage_warns_that_the_session_remains_until_it_expires(
    cluster, caplog, outage_s
):
    async with client_of(cluster) as client, Lock(client, "/l"):
        for host in cluster.connect_string.split(","):
            cluster.kill(host)
        await asyncio.sleep(outage_s)

    assert sum("until it expires" in message for message in caplog.messages) == 1


@fast_in_virtual_time
async def test_start_and_end_of_each_outage_are_logged(cluster, caplog):
    """This includes an outage during which a background client starts."""
    cluster.down.update(cluster.connect_string.split(","))
    async with Client(cluster.connect_string, dial=cluster.dial, clock_ms=now_ms, background=True):
        await outage(cluster, 20)
        cluster.expire_silently(max(cluster.sessions))
        await outage(cluster, 5)
    check_log(
        caplog,
        "^no session with",
        r"^connected to \S+ after 2\d\.\d s without a connection$",
        "^no connection to the cluster",
        "^the session has expired",
        "^connected to .*; the session is new",
    )


@fast_in_virtual_time
async def test_agent_reports_an_outage_once(cluster):
    """The agent emits events for the start and the end, so the client's warnings would be
    duplicates.
    """
    events = []
    with client_warnings(report := Report(events.append)):
        async with client_of(cluster) as client:
            client.on_state(connection_log(client, "hosts", report))
            await outage(cluster, 5)
    assert [each.name for each in events] == ["disconnected", "connected"]


@pytest.mark.parametrize("seconds", [5, 12])
@fast_in_virtual_time
async def test_blocked_event_loop_is_logged_and_named_as_the_cause_of_a_lost_lock(
    cluster, caplog, seconds
):
    """The cause is right even though the holder detects the loss before any timer runs."""
    async with client_of(cluster) as client:
        async with Lock(client, "/l"):
            block_loop(seconds)
        await asyncio.sleep(20)
    expected = [r"^the event loop was blocked, or the process paused, for (4|5|11|12)\.\d s"]
    if seconds > 10:
        expected.append(
            r"^lost the lock /l after 12\.0 s: the event loop was blocked for 1\d\.\d s"
        )
    check_log(caplog, *expected)


@pytest.mark.parametrize("lose", [lambda *_: block_loop(60), lambda c, hold: c.remove(hold.path)])
@fast_in_virtual_time
async def test_log_filter_can_read_is_held_while_the_loss_is_logged(cluster, caplog, lose):
    """A filter that adds the program's role to each record does this, and must not cause
    recursion.
    """
    seen = set()
    async with client_of(cluster) as client:
        hold = await Lock(client, "/r").acquire()
        await asyncio.sleep(1)
        with caplog.filtering(lambda _: seen.add(hold.is_held) or True):
            lose(cluster, hold)
            await hold.wait_lost()
    assert seen == {False}
    assert sum(message.startswith("lost the lock") for message in caplog.messages) == 1


@fast_in_virtual_time
async def test_failed_ack_does_not_warn_that_its_transaction_was_never_committed(cluster, caplog):
    async with client_of(cluster) as client:
        job = await _take_job(client)
        await job.release()
        with pytest.raises(GuardError):
            await job.ack(client.transaction().put("/done", b""))
    gc.collect()
    check_log(caplog)


@fast_in_virtual_time
async def test_cancelled_agent_write_does_not_warn_about_an_uncommitted_transaction(
    cluster, caplog
):
    """An operator cannot act on a warning about a transaction inside the agent."""
    async with client_of(cluster) as client:
        hold = await Lock(client, "/r").acquire()
        with pytest.raises(TimeoutError):
            async with asyncio.timeout(0):
                await record.write(client, "/r", hold, record.Record("me", "host", ""))
    gc.collect()
    check_log(caplog)


@fast_in_virtual_time
async def test_resignation_is_logged(cluster, caplog):
    """A release and a close are resignations, and a loss is not."""
    caplog.set_level("INFO", "coord_client")
    async with client_of(cluster) as client:
        await (await LeaderElection(client, "/released", "me").campaign()).release()
        cluster.remove((await LeaderElection(client, "/lost", "me").campaign()).path)
        await LeaderElection(client, "/closed", "me").campaign()
        await asyncio.sleep(1)
    assert re.findall(r"resigned the leadership of (\S+)", caplog.text) == ["/released", "/closed"]


@fast_in_virtual_time
async def test_work_error_without_a_message_is_logged_by_its_type_name(cluster, caplog):
    async with client_of(cluster) as client:
        election = LeaderElection(client, "/r", "me")
        task = asyncio.create_task(
            election.run_forever(lambda _: asyncio.wait_for(asyncio.sleep(9), 1))
        )
        await asyncio.sleep(2)
        task.cancel()
        await asyncio.wait([task])
    assert re.search(r"campaigning again in \S+ s: TimeoutError$", caplog.messages[0])
