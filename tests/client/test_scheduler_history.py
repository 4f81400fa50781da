"""A job's history is complete, and the cost of a run does not depend on the history's length."""

from __future__ import annotations

import asyncio
import json

import pytest

from coord.model.acl import READ, WRITE, Acl
from coord_client import Scheduler, connect
from coord_client.recipes.scheduling.history import History, RunRecord
from tests.client.scheduling import copy_of, history, ignore_cancellation, succeed
from tests.support.client.helpers import client_of, until
from tests.support.client.memory_cluster import MemoryCluster
from tests.support.client.virtual import fast_in_virtual_time, now_ms
from tests.support.polling import until as really_until
from tests.support.sampling import sampled


async def store_as_released(client, count, now):
    """Store ``count`` entries in one znode, as 0.5.0 does."""
    runs = [RunRecord(due, "succeeded", "old", due, 0.1) for due in range(now - count + 1, now + 1)]
    await client.put("/job", b"coord recipe cron")
    await client.put("/job/history", History("@every 1s", "UTC", 0, now, tuple(runs)).encode())
    return runs


def stored_entries(cluster):
    """How many entries all znodes hold together."""
    values = [node.data for node in cluster.nodes.values() if node.data.startswith(b"{")]
    return sum(len(json.loads(value)["runs"]) for value in values)


@pytest.mark.slow
@fast_in_virtual_time
async def test_bytes_and_requests_per_run_do_not_grow_with_the_keep_option():
    """Rewriting all entries for each run would push other changes out of the cluster's history."""
    costs = []
    for keep in (30, 1_000):
        cluster = MemoryCluster()
        cluster.set_wall_clock(lambda: now_ms() / 1_000)
        async with client_of(cluster) as client:
            await store_as_released(client, keep, now_ms() // 1_000)
        async with copy_of(cluster, succeed, keep=keep):
            await asyncio.sleep(5.5)
            revision, requests = cluster.revision, len(cluster.received)
            await asyncio.sleep(100)
            changes = cluster.server.node.reader.changes_after(revision)
            written = sum(len(change.data or b"") for change in changes)
            costs.append((written, len(cluster.received) - requests))
    assert costs[1] == pytest.approx(costs[0], rel=0.1)


@pytest.mark.slow
@pytest.mark.usefixtures("wall_clock")
@pytest.mark.parametrize(
    "keeps",
    sampled(
        [[1], [19], [20], [21], [45], [60, 25], [60, 3], [25, 60]], [[1], [20], [21], [60, 25]]
    ),
)
@fast_in_virtual_time
async def test_history_always_has_the_last_keep_entries(cluster, keeps):
    """Fewer than 20 extra entries are stored, even after ``keep`` changes."""
    for keep in keeps:
        async with copy_of(cluster, succeed, keep=keep):
            await asyncio.sleep(keep + 0.5)
            for _ in range(25):
                await asyncio.sleep(1)
                runs = await history(cluster)
                assert (len(runs), runs[-1].scheduled) == (keep, now_ms() // 1_000)
                assert stored_entries(cluster) < keep + 20


@pytest.mark.slow
@pytest.mark.usefixtures("wall_clock")
@fast_in_virtual_time
async def test_late_result_updates_an_old_entry_that_was_marked_lost(cluster):
    woken = asyncio.Event()
    async with copy_of(cluster, lambda _: ignore_cancellation(woken)) as client:
        await asyncio.sleep(1.5)
        cluster.expire(client.session_id)
        async with copy_of(cluster, succeed):
            await asyncio.sleep(50)
            before = await history(cluster)
            woken.set()
            await asyncio.sleep(3)
    after = await history(cluster)
    assert (before[0].status, after[0].status) == ("lost", "stopped")
    assert after[1 : len(before)] == before[1:]


@pytest.mark.slow
@pytest.mark.usefixtures("wall_clock")
@fast_in_virtual_time
async def test_history_stays_in_order_if_a_long_run_ends_after_newer_ones_are_archived(cluster):
    durations = iter([45])
    async with copy_of(cluster, lambda _: asyncio.sleep(next(durations, 0)), allow_overlap=True):
        await asyncio.sleep(40.5)
        assert (await history(cluster))[0].status == "running"
        await asyncio.sleep(40)
    assert [run.status for run in await history(cluster)] == ["succeeded"] * 80


@pytest.mark.slow
@pytest.mark.usefixtures("wall_clock")
@fast_in_virtual_time
async def test_deleting_the_history_znode_also_resets_the_archive(cluster):
    """Error messages advise deleting that znode, and do not mention the archive."""
    async with copy_of(cluster, succeed) as client:
        await asyncio.sleep(50.5)
        await client.delete("/job/history")
        await asyncio.sleep(5)
    assert 0 < len(await history(cluster)) == stored_entries(cluster) <= 5


@pytest.mark.slow
@pytest.mark.usefixtures("wall_clock", "for_hours")
@pytest.mark.parametrize("path", ["/job/history", "/job"])
@pytest.mark.parametrize("asks", [False, True])
@fast_in_virtual_time
async def test_job_continues_immediately_after_its_history_or_path_is_deleted(cluster, path, asks):
    """If the schedulers kept sleeping, a run that is due soon would be dropped, and ``run_now``
    would find no job.
    """
    async with copy_of(cluster, succeed, every_s=600) as client:
        await asyncio.sleep(785)
        await client.delete(path, recursive=True)
        scheduler = Scheduler(client, "/job", every_s=600)
        asked = [(await scheduler.run_now()).scheduled] if asks else []
        await asyncio.sleep(20)
        assert [run.scheduled for run in await scheduler.history()] == [*asked, 1_800]


@pytest.mark.slow
@pytest.mark.usefixtures("wall_clock")
@pytest.mark.parametrize("clocks", [(-2, 0), (0, -2), (0, 2), (2, 0)])
@fast_in_virtual_time
async def test_deleting_the_history_does_not_repeat_a_run(cluster, clocks):
    """A scheduler with a slower clock must not start the new history before the run that has just
    ended.
    """
    dues = []

    async def work(run):
        dues.append(run.due.timestamp())

    first, second = (copy_of(cluster, work, every_s=60, ahead_s=it) for it in clocks)
    async with first as client, second:
        await until(lambda: dues)
        await asyncio.sleep(0.1)
        await client.delete("/job/history")
        await asyncio.sleep(130)
    assert dues == [1_020, 1_080, 1_140]


@pytest.mark.slow
@fast_in_virtual_time
async def test_a_job_resumes_after_many_runs_with_clocks_that_were_ahead(cluster):
    """When the clocks are corrected, the gap that reveals their jump is no longer among the recent
    entries.
    """
    started, ahead_s = [], 0

    async def work(run):
        started.append(run.due.timestamp())

    cluster.set_wall_clock(lambda: now_ms() / 1_000 + ahead_s)
    for ahead_s, duration_s in ((0, 30), (86_400, 40), (0, 5)):
        async with copy_of(cluster, work, ahead_s=ahead_s):
            await asyncio.sleep(duration_s)
            await until(lambda: now_ms() % 1_000 == 500)
    assert started[-1] == now_ms() // 1_000
    async with client_of(cluster) as client:
        runs = await Scheduler(client, "/job", every_s=1).history()
    assert [run.scheduled for run in runs] == [due for due in started if due < 86_400]


async def test_the_archive_has_the_jobs_acl_below_a_chroot(coord_cluster):
    """The ACL lacks the CREATE permission, which a job's znodes do not need."""
    acl = [Acl(READ | WRITE, "world", "anyone")]
    async with connect(coord_cluster.hosts) as client:
        await client.create("/app")
    async with connect(f"{coord_cluster.hosts}/app") as client:
        stored = await store_as_released(client, 45, 1_000)
        scheduler = Scheduler(client, "/job", every_s=1, keep=100, acl=acl)
        task = asyncio.create_task(scheduler.run_forever(succeed))
        await really_until(lambda: client.exists("/job/archive/page-0000000000"))
        task.cancel()
        await asyncio.wait([task])
        assert list((await client.get_acl("/job/archive/page-0000000000"))[0]) == acl
        assert (await scheduler.history())[:45] == stored
