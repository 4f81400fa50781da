"""When the server runs the garbage collector. A full collection pauses it longer on a
larger heap.
"""

from __future__ import annotations

import gc
import queue
import sys
import weakref
from concurrent.futures import ThreadPoolExecutor

import pytest

from coord.app import collector


class Cycle:
    """Only the cycle collector can free it."""

    def __init__(self):
        self.itself = self


@pytest.fixture
def pauses(monkeypatch):
    """Each collection takes as long as the list's last item says."""
    durations_s, now_s, real = [0.0], [0.0], gc.collect

    def collect(generation=2):
        now_s[0] += durations_s[-1]
        return real(generation)

    monkeypatch.setattr(gc, "collect", collect)
    monkeypatch.setattr(collector.time, "thread_time", lambda: now_s[0])
    gc.disable()
    yield durations_s
    gc.enable()


def test_a_large_heap_is_fully_collected_only_if_it_has_cycles_and_has_doubled(monkeypatch):
    """With 10,000 sessions, a full collection takes 145 ms, which is too long to repeat after every
    20,000 connections.
    """
    heap, collected, checks = [(collector.CHEAP_BLOCKS_MAX + 1, 0)], [], []
    monkeypatch.setattr(collector.sys, "getallocatedblocks", lambda: heap[-1][0])
    monkeypatch.setattr(collector.gc, "get_stats", lambda: [{"collected": heap[-1][1]}, {}])
    monkeypatch.setattr(collector.gc, "collect", lambda _generation: collected.append(heap[-1]))
    collector.Collector(lambda _delay_s, check: checks.append(check)).check()
    large, many = collector.LEAK_BLOCKS_MIN, collector.YOUNG_GARBAGE_MIN
    leaks = [(large, many), (2 * large, 2 * many)]

    for state in ((large, 0), (large - 1, many), leaks[0], (large, 2 * many), leaks[1]):
        heap.append(state)
        checks.pop()()

    assert collected == leaks


def test_a_small_heap_is_collected_at_every_check_unless_that_proves_slow(monkeypatch):
    """Cycles of long-lived HTTP and TLS connections must not pile up."""
    durations_s, collected = [0.0], []
    monkeypatch.setattr(collector.sys, "getallocatedblocks", lambda: 0)
    monkeypatch.setattr(collector.time, "thread_time", lambda: sum(collected))
    monkeypatch.setattr(gc, "collect", lambda _generation: collected.append(durations_s[-1]))
    policy = collector.Collector(lambda _delay_s, _check: None)

    for duration_s, checks in ((0.001, 2), (1, 1 + collector.CHECKS_SKIPPED), (0.002, 2)):
        durations_s.append(duration_s)
        for _ in range(checks):
            policy.check()

    assert collected == [0.001, 0.001, 1, 0.002, 0.002]


@pytest.mark.slow
def test_a_cycle_in_the_oldest_generation_is_freed(monkeypatch):
    monkeypatch.setattr(collector.sys, "getallocatedblocks", lambda: 0)
    cycle = Cycle()
    gc.collect()
    cycle = weakref.ref(cycle)

    collector.Collector(lambda _delay_s, _check: None).check()

    assert cycle() is None


def test_the_young_generations_stay_small_while_old_objects_are_replaced(pauses):
    """Python's allocation count stays at zero in this case, so Python does not collect. After
    10,000 reconnects, a collection would take 25 ms.
    """
    objects = [[] for _ in range(2 * collector.THRESHOLDS[0])]
    gc.collect(1)
    for at in range(len(objects)):
        objects[at] = []
    young = range(collector.YOUNG_GENERATION + 1)
    assert len(gc.get_objects(0)) > collector.THRESHOLDS[0]

    pauses.append(1.0)
    collector.YoungCollector().check()

    assert sum(len(gc.get_objects(each)) for each in young) < collector.THRESHOLDS[0]


@pytest.mark.skipif(not collector.YOUNG_GENERATION, reason="there is only one young generation")
def test_a_cycle_that_survives_several_checks_is_freed_without_a_full_collection(pauses):
    """A server with a large heap rarely runs a full collection, and would keep the cycle."""
    policy, cycle = collector.YoungCollector(), Cycle()
    pauses.append(collector.YOUNG_PAUSE_S / 10)
    for _ in range(5):
        policy.check()
    cycle = weakref.ref(cycle)

    for _ in range(10):
        policy.check()

    assert cycle() is None


def test_a_check_does_not_disturb_a_thread_that_builds_a_tuple(monkeypatch):
    """Otherwise the thread that reads the certificates could fail with SystemError and stop the
    server.

    Each time that a built-in function returns to a check, a thread finishes one tuple and begins
    the next.
    """
    monkeypatch.setattr(collector.sys, "getallocatedblocks", lambda: 0)
    begun, finish, builds = queue.SimpleQueue(), queue.SimpleQueue(), []

    def items():
        begun.put(None)
        yield finish.get()

    def begin():
        builds.append(pool.submit(tuple, items()))
        begun.get()

    def switch_threads(_frame, event, _argument):
        if event == "c_return":
            finish.put("item")
            begin()

    checks = collector.YoungCollector().check, collector.Collector(lambda *_: None).check
    profile = sys.getprofile()
    with ThreadPoolExecutor(1) as pool:
        begin()
        sys.setprofile(switch_threads)
        try:
            for check in checks:
                check()
        finally:
            sys.setprofile(profile)
            finish.put("item")

    assert len(builds) > len(checks)
    assert {each.result() for each in builds} == {("item",)}
