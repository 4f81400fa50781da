"""The guarantees of barriers, counters, work queues and partitioners under simulated faults."""

from __future__ import annotations

import asyncio
import collections
import contextlib
import itertools
import math

import pytest

from coord.model.errors import GuardError, OperationTimeoutError, SessionExpiredError
from coord_client import Barrier, Counter, CreateMode, DoubleBarrier, Partitioner, WorkQueue
from tests.system.sim import contenders
from tests.system.sim.contenders import below, has_session, is_held, timeout_s

pytestmark = pytest.mark.slow
sim = contenders.sim


def test_barrier_blocks_waiters_until_its_removal_begins(sim):
    removals, passed = [], []
    closed = {}

    async def turn(client, app):
        name = app.process.name
        await Barrier(client, f"/b/{name}").create(math.inf)
        closed[name] = len(removals), name
        await app.think()
        removals.append(closed.pop(name))
        await Barrier(client, f"/b/{name}").remove(math.inf)
        # The barrier of a dead client stays set, so waiting for it would only time out.
        alive = {each.process.name for each in sim.cluster.active()}
        if choices := [each for each in closed.items() if each[0] in alive]:
            other, generation = app.stream.choice(choices)
            with contextlib.suppress(OperationTimeoutError):
                await Barrier(client, f"/b/{other}").wait(1)
                assert generation in removals
                passed.append(name)

    sim.run_faults(turn)
    sim.until_more(passed)
    sim.stop()


def test_double_barrier_keeps_rounds_apart(sim):
    """A double barrier admits competing clients in rounds of three that never overlap."""
    rounds = collections.defaultdict(list)

    async def turn(client, app):
        barrier = DoubleBarrier(client, "/b", 3)
        try:
            hold = await barrier.enter(timeout_s(app))
        except (OperationTimeoutError, SessionExpiredError):
            return
        try:
            last = barrier._admission[1]
            rounds[last].append(hold)
            assert len({n for n, holds in rounds.items() if any(map(is_held, holds))}) <= 1
            await app.think()
            await barrier.leave()
            assert not any(map(is_held, rounds[last]))
        finally:
            barrier.abort()

    sim.run_faults(turn)
    sim.until_more(rounds)
    assert below(sim.stop(), "/b") == ["/b/round"]
    assert max(map(len, rounds.values())) == 3
    # ``rounds`` is keyed by the sequence number of each round's last participant znode. A round
    # lists fewer than 3 holds if a client never learned that it was admitted. That client's znode
    # still used up a number, so the keys differ by at least 3.
    assert all(later - earlier >= 3 for earlier, later in itertools.pairwise(sorted(rounds)))


def test_counter_applies_each_change_once(sim):
    """Each addition to a counter is applied at most once, and its result includes all additions
    that returned before the call."""
    started, results = [], {}

    async def turn(client, app):
        # Each addition is a different power of 16, so its hexadecimal digit in the counter shows
        # how often it was applied.
        amount, before = 16 ** len(started), sum(results)
        started.append(amount)
        with contextlib.suppress(OperationTimeoutError):
            value = await Counter(client, "/n").add(amount, timeout_s=timeout_s(app))
            assert set(f"{value:x}") <= {"0", "1"}
            assert value & (before + amount) == before + amount
            results[amount] = value

    sim.run_faults(turn)
    sim.until_more(results)
    sim.stop()
    assert all(a & b == a for a, b in itertools.pairwise(sorted(results.values())))


def test_queue_completes_each_item_once(sim):
    """No queue item is lost, delivered early, completed twice or held by two consumers."""
    due_s, accepted, idle = {}, set(), set()
    deliveries = collections.defaultdict(list)

    async def turn(client, app):
        queue, draw = WorkQueue(client, "/q"), app.stream
        with contextlib.suppress(OperationTimeoutError, GuardError):
            if not sim.is_healed:
                name, delay_s = f"i{len(due_s)}", draw.choice((0, 0, 1))
                due_s[name] = sim.now_s + delay_s
                options = {"priority": draw.randrange(3), "delay_s": delay_s}
                await queue.put(name.encode(), timeout_s=timeout_s(app), **options)
                accepted.add(name)
            elif await queue.size() == 0:
                idle.add(app)
            async with await queue.get(min(0.5, timeout_s(app))) as job:
                name = job.data.decode()
                assert sim.now_s >= due_s[name] - 0.01
                assert all(not is_held(old) and old.token < job.token for old in deliveries[name])
                deliveries[name].append(job)
                await app.think()
                if draw.random() < 0.2:
                    await draw.choice((job.release, job.retry))()
                else:
                    mode = CreateMode.PERSISTENT_SEQUENTIAL
                    txn = client.transaction().create(f"/done-{name}-", mode=mode)
                    await job.ack(txn, timeout_s=timeout_s(app))

    sim.run_faults(turn)
    sim.until(lambda: len(idle) == len(sim.cluster.active()))
    tree = sim.stop()
    done = [path.split("-")[1] for path in tree if path.startswith("/done-")]
    assert len(done) == len(set(done)) > 10
    assert accepted <= set(done)
    assert any(len(jobs) > 1 for jobs in deliveries.values())
    assert below(tree, "/q") == ["/q/claims", "/q/items"]


def test_a_partition_has_one_owner(sim):
    """While clients join and leave, no partition has two owners. After the faults end, the
    remaining clients own equal numbers of partitions."""
    working = {name: [] for name in "abcdefgh"}
    tokens = collections.defaultdict(int)

    async def work(partition):
        # The previous owner's ``work`` must have finished, including its cleanup below, unless that
        # owner's session may have expired.
        assert not any(map(has_session, working[partition.name]))
        assert partition.token > tokens[partition.name]
        tokens[partition.name] = partition.token
        working[partition.name].append(partition)
        try:
            await asyncio.Event().wait()
        finally:
            await asyncio.sleep(0.2)
            working[partition.name].remove(partition)

    async def turn(client, app):
        with contextlib.suppress(TimeoutError):
            async with asyncio.timeout(None if sim.is_healed else app.stream.uniform(0, 8)):
                await Partitioner(client, "/p", working, app.process.name).run(work)

    def is_balanced():
        owners = [each._client for holds in working.values() for each in holds if is_held(each)]
        return list(collections.Counter(owners).values()) == [2] * 4

    sim.run_faults(turn)
    sim.until(is_balanced)
    assert below(sim.stop(), "/p") == ["/p/members", "/p/owners"]
