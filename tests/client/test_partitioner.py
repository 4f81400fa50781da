"""Partitioners whose lists change, and whose work fails, while they run."""

from __future__ import annotations

import asyncio
import contextlib
import itertools
import json
import queue
import random
from concurrent.futures import ThreadPoolExecutor

import pytest

from coord.model import requests as rq
from coord.model.acl import CREATE, DELETE, READ, Acl
from coord_client import Client, ForeignPathError, LiveConfig, Lock, Partitioner, errors
from coord_client.recipes.assignment import assign
from coord_client.sync import SyncClient
from tests.support.client.helpers import client_of
from tests.support.client.memory_cluster import HOSTS
from tests.support.client.virtual import fast_in_virtual_time, in_virtual_time, now_ms


async def idle(_):
    await asyncio.Event().wait()


@contextlib.asynccontextmanager
async def member(client, names, identity="one", work=idle, method="run_forever"):
    """A partitioner that has had time to start, and must still be running at the end."""
    partitioner = Partitioner(client, "/p", names, identity)
    task = asyncio.create_task(getattr(partitioner, method)(work))
    try:
        await asyncio.sleep(1)
        yield partitioner
        assert not task.done()
    finally:
        task.cancel()
        with contextlib.suppress(asyncio.CancelledError):
            await task


@in_virtual_time
async def test_a_busy_event_loop_needs_fewer_turns_than_partitions_to_start_them(cluster):
    """Each turn runs all the busy tasks, so a turn for each partition would take quadratic time."""
    names = [str(number) for number in range(200)]
    async with client_of(cluster) as client, member(client, []) as one:
        one.set_partitions(names)
        for _ in names:
            await asyncio.sleep(0)
        assert len(one.owned) == len(names)


@pytest.mark.parametrize("method", ["run", "run_forever"])
@in_virtual_time
async def test_set_partitions_can_be_driven_by_a_live_config(cluster, method):
    async with (
        client_of(cluster) as client,
        member(client, [], method=method) as one,
        LiveConfig(client, "/feeds", default=[]) as feeds,
    ):
        feeds.on_change(one.set_partitions)
        for names in (["a", "b"], ["b", "c"], [], ["a"]):
            before = one.owned
            await client.put("/feeds", json.dumps(names).encode())
            await asyncio.sleep(1)
            assert sorted(one.owned) == sorted(await client.children("/p/owners")) == names
            assert all(before.get(name, token) == token for name, token in one.owned.items())
        assert repr(one) == "<Partitioner '/p' identity='one' partitions=1 running=True>"


@in_virtual_time
async def test_set_partitions_rejects_an_invalid_list_and_changes_nothing(cluster):
    async with client_of(cluster) as client, member(client, ["a"]) as one:
        token = one.owned["a"]
        for names in ("b", None, [1], [""], ["b/c"], ["b\nc"], [".."], map(str, range(5_000))):
            with pytest.raises(errors.BadArgumentsError):
                one.set_partitions(names)
        await asyncio.sleep(1)
        assert one.owned == {"a": token}


@fast_in_virtual_time
async def test_staggered_list_updates_do_not_move_partitions_away_and_back(cluster):
    names = list("mnopqrst")
    async with (
        client_of(cluster) as client,
        member(client, names) as one,
        member(client, names, "two") as two,
    ):
        for added in "abcdef":
            names.append(added)
            before = {one: one.owned, two: two.owned}
            for each in before:
                each.set_partitions(names)
                await asyncio.sleep(0.05)
            await asyncio.sleep(2)
            assert sorted([*one.owned, *two.owned]) == sorted(names)
            for each, tokens in before.items():
                assert all(tokens.get(name, token) == token for name, token in each.owned.items())


@fast_in_virtual_time
async def test_assignment_with_an_empty_list_matches_that_of_earlier_client_releases(cluster):
    async with (
        client_of(cluster) as client,
        member(client, []) as one,
        member(client, [], "two") as two,
        member(client, [], "empty"),
    ):
        for size in range(1, 12):
            names = frozenset(map(str, range(size)))
            one.set_partitions(names)
            two.set_partitions(names)
            await asyncio.sleep(2)
            released = assign({"one": names, "two": names, "empty": frozenset([""])})
            assert one.owned.keys() == {name for name, owner in released if owner == "one"}


@pytest.mark.parametrize("outage_s", [1, 60])
@fast_in_virtual_time
async def test_set_partitions_during_an_outage_takes_full_effect_after_reconnecting(
    cluster, outage_s
):
    async with client_of(cluster) as client, member(client, ["a", "b"]) as one:
        for host in HOSTS:
            cluster.kill(host)
        for names in (["a", "b", "c"], ["b", "d"]):
            one.set_partitions(names)
            await asyncio.sleep(0.1)
        assert list(one.owned) == ["b"]
        await asyncio.sleep(outage_s)
        cluster.down.clear()
        await asyncio.sleep(20)
        assert sorted(one.owned) == sorted(await client.children("/p/owners")) == ["b", "d"]


@fast_in_virtual_time
async def test_refused_writes_are_retried(cluster, caplog):
    cluster.refusals(rq.Create).append(errors.NoSpaceError("full"))
    async with client_of(cluster) as client, member(client, ["a"]) as one:
        token = one.owned["a"]
        refusals = cluster.refusals(rq.Multi)
        refusals.append(errors.NoSpaceError("full"))
        cluster.before_multi = lambda: refusals.append(errors.NoSpaceError("full"))
        one.set_partitions(["a", "b"])
        await asyncio.sleep(5)
        assert (sorted(one.owned), one.owned["a"]) == (["a", "b"], token)
    for step in ("joining", "publishing", "taking"):
        assert step in caplog.text


@in_virtual_time
async def test_member_without_permission_to_publish_its_list_raises_and_leaves(cluster):
    """If it retried forever, no member would take the partitions that are still assigned to it."""
    acl = [Acl(READ | CREATE | DELETE, "world", "anyone")]
    async with client_of(cluster) as client:
        one = Partitioner(client, "/p", ["a", "b"], "one", acl=acl)
        task = asyncio.create_task(one.run_forever(idle))
        await asyncio.sleep(1)
        async with member(client, ["a", "b"], "two") as two:
            one.set_partitions([])
            with pytest.raises(errors.NoAuthError):
                await asyncio.wait_for(task, 5)
            two.set_partitions(["a", "b", "c"])  # An inherited ACL always lets the member write.
            await asyncio.sleep(2)
            assert sorted(two.owned) == ["a", "b", "c"]


@pytest.mark.parametrize("error", [ValueError, errors.OverloadedError, asyncio.CancelledError])
@fast_in_virtual_time
async def test_failing_work_starts_again_with_growing_pauses(cluster, for_hours, caplog, error):
    starts, ends = {"good": [], "bad": []}, []

    async def work(partition):
        starts[partition.name].append(now_ms())
        if partition.name == "good" or len(ends) == 4:
            await idle(partition)
        await asyncio.sleep(60 if len(ends) == 3 else 0)  # A long run resets the pause.
        ends.append(now_ms())
        raise error("broken")

    async with client_of(cluster) as client, member(client, starts, work=work):
        await asyncio.sleep(90)
    pauses = [start - end for start, end in zip(starts["bad"][1:], ends, strict=True)]
    assert 0 < pauses[0] < pauses[1] < pauses[2]
    assert pauses[3] < pauses[1]
    assert len(starts["good"]) == 1
    assert caplog.text.count("partition bad of /p failed") == 4


@pytest.mark.parametrize(("method", "restarts"), [("run", False), ("run_forever", True)])
@in_virtual_time
async def test_only_run_forever_restarts_work_that_returns(cluster, method, restarts):
    starts = asyncio.Queue()
    async with client_of(cluster) as client, member(client, ["a"], "one", starts.put, method):
        await asyncio.sleep(3)
    assert (starts.qsize() > 1) == restarts


@in_virtual_time
async def test_work_that_fails_while_stopping_stays_stopped(cluster, caplog):
    async def work(partition):
        try:
            await idle(partition)
        finally:
            raise ValueError("broken")

    async with client_of(cluster) as client, member(client, ["a", "b"], work=work) as one:
        token = one.owned["b"]
        one.set_partitions(["b"])
        await asyncio.sleep(3)
        assert one.owned == {"b": token}
        assert "broken" in caplog.text


@pytest.mark.parametrize("kind", [OSError, errors.NoAuthError, errors.OverloadedError])
@in_virtual_time
async def test_run_raises_the_first_error_and_logs_the_others(cluster, caplog, kind):
    """Otherwise a final save that fails while the other partitions are stopping would go
    unnoticed.
    """

    async def work(partition):
        if partition.name == "a":
            await asyncio.sleep(1)
            raise ValueError("first")
        try:
            await idle(partition)
        finally:
            raise kind("not saved")

    async with client_of(cluster) as client:
        with pytest.raises(ValueError, match="first"):
            await Partitioner(client, "/p", ["a", "b", "c"], "one").run(work)
    assert sorted(caplog.messages) == [
        f"the work for the partition {name} of /p failed while stopping: {kind('not saved')!r}"
        for name in "bc"
    ]


@in_virtual_time
async def test_readded_partition_waits_for_its_previous_work_to_end(cluster):
    """After a session expiry, no znode prevents the two runs from overlapping."""
    finish, starts = asyncio.Event(), []

    async def work(partition):
        starts.append(finish.is_set())
        try:
            await idle(partition)
        finally:
            await finish.wait()

    async with client_of(cluster) as client, member(client, ["a"], work=work) as one:
        one.set_partitions([])
        await asyncio.sleep(1)
        cluster.expire(client.session_id)
        one.set_partitions(["a"])
        await asyncio.sleep(2)
        finish.set()
        await asyncio.sleep(2)
    assert starts == [False, True]


@in_virtual_time
async def test_run_forever_ends_on_client_close_or_on_a_permanent_error(cluster):
    async with client_of(cluster) as client, Lock(client, "/lock"):
        with pytest.raises(ForeignPathError):
            await Partitioner(client, "/lock", ["a"], "one").run_forever(idle)
        task = asyncio.create_task(Partitioner(client, "/p", ["a"], "one").run_forever(idle))
        await asyncio.sleep(1)
    await task


@pytest.mark.slow
@pytest.mark.parametrize("seed", range(3))
@fast_in_virtual_time
async def test_each_partition_has_one_owner_after_random_joins_crashes_and_list_changes(
    cluster, seed
):
    """No partition ever has two owners, and each listed one gets an owner that lists it."""
    dice, numbers = random.Random(seed), itertools.count()
    members, lists, working, overlaps = {}, {}, [], []

    async def join(stack):
        identity = f"m{next(numbers)}"

        async def dial(host, link):
            if identity not in lists:
                raise ConnectionRefusedError
            return await cluster.dial(host, link)

        async def work(partition):
            overlaps.extend(it for it in working if it[0] == partition.name and it[1] in lists)
            working.append(entry := (partition.name, identity))
            try:
                if dice.random() < 0.05:
                    raise ValueError("broken")
                await idle(partition)
            finally:
                await asyncio.sleep(dice.random())
                working.remove(entry)

        lists[identity] = some_names()
        client = Client(cluster.connect_string, dial=dial, clock_ms=now_ms, spread=dice.random)
        await stack.enter_async_context(client)
        joining = member(client, lists[identity], identity, work)
        members[identity] = client, await stack.enter_async_context(joining)

    def some_names():
        return dice.sample("abcdefgh", dice.choice([0, 3, 6, 8]))

    async with contextlib.AsyncExitStack() as stack:
        for _ in range(3):
            await join(stack)
        for _ in range(5):
            for step in dice.sample(["join", "crash", "list", "list", "list", "list"], 6):
                client, partitioner = members[identity := dice.choice(list(lists))]
                if step == "join":
                    await join(stack)
                elif step == "crash":  # It can never reconnect.
                    del lists[identity]
                    cluster.connection_of(client.session_id).reset()
                else:
                    lists[identity] = some_names()
                    partitioner.set_partitions(lists[identity])
                await asyncio.sleep(dice.choice([0, 0.01, 0.5, 2]))
            await asyncio.sleep(30)
            assert not overlaps
            assert sorted(name for name, _ in working) == sorted(set().union(*lists.values()))
            assert all(name in lists[identity] for name, identity in working)


@pytest.mark.slow
def test_the_blocking_partitioner_follows_a_cache_and_survives_an_error(cluster):
    events, failures = queue.Queue(), [ValueError("broken")]

    def work(partition):
        if partition.name == "b" and failures:
            raise failures.pop()
        events.put(f"start {partition.name}")
        partition.wait_lost()
        events.put(f"stop {partition.name}")

    with (
        ThreadPoolExecutor() as threads,
        SyncClient(lambda: Client(cluster.connect_string, dial=cluster.dial)) as client,
        client.children_cache("/feeds") as feeds,
    ):
        one = client.partitioner("/p", [], "one")
        assert repr(one) == "<SyncPartitioner '/p' identity='one' partitions=0 running=False>"
        feeds.on_change(lambda _: one.set_partitions(feeds.children()))
        running = threads.submit(one.run_forever, work)
        for name in "ab":
            client.put(f"/feeds/{name}", b"", make_parents=True)
            assert events.get(timeout=60) == f"start {name}"
        client.delete("/feeds/a")
        assert events.get(timeout=60) == "stop a"
    assert (running.result(), events.get_nowait()) == (None, "stop b")


@pytest.mark.parametrize("method", ["run", "run_forever"])
def test_an_error_of_blocking_work_that_is_stopping_is_logged(cluster, caplog, method):
    """Otherwise a failure after ``stop()``, such as that of a final save, would go unnoticed."""

    def work(partition):
        one.stop()
        partition.wait_lost()
        raise ValueError("not saved")

    with SyncClient(lambda: Client(cluster.connect_string, dial=cluster.dial)) as client:
        one = client.partitioner("/p", ["a"], "one")
        getattr(one, method)(work)
    (logged,) = [each.getMessage() for each in caplog.records if each.exc_info]
    assert "failed while stopping: ValueError('not saved')" in logged
