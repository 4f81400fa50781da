"""When the server collects all cycles, which pauses it for every live object."""

from __future__ import annotations

from coord.app import collector


def test_a_costly_collection_needs_cycles_and_a_large_heap_that_has_doubled(monkeypatch):
    """It ran after every 20,000 connections, and took 145 ms with 10,000 sessions."""
    heap, collected, checks = [(collector.CHEAP_BLOCKS_MAX + 1, 0)], [], []
    monkeypatch.setattr(collector.sys, "getallocatedblocks", lambda: heap[-1][0])
    monkeypatch.setattr(collector.gc, "get_stats", lambda: [{"collected": heap[-1][1]}, {}])
    monkeypatch.setattr(collector.gc, "collect", lambda: collected.append(heap[-1]))
    collector.Collector(lambda _delay_s, check: checks.append(check)).check()
    large, many = collector.LEAK_BLOCKS_MIN, collector.YOUNG_GARBAGE_MIN
    leaks = [(large, many), (2 * large, 2 * many)]

    for state in ((large, 0), (large - 1, many), leaks[0], (large, 2 * many), leaks[1]):
        heap.append(state)
        checks.pop()()

    assert collected == leaks


def test_a_small_oldest_generation_is_collected_at_every_check(monkeypatch):
    """Cycles of long-lived HTTP and TLS connections must not pile up."""
    old, collected = [None] * collector.CHEAP_OBJECTS_MAX, []
    monkeypatch.setattr(collector.sys, "getallocatedblocks", lambda: 0)
    monkeypatch.setattr(collector.gc, "get_objects", lambda _generation: old)
    monkeypatch.setattr(collector.gc, "collect", lambda: collected.append(len(old)))
    policy = collector.Collector(lambda _delay_s, _check: None)

    policy.check()
    old.append(None)
    policy.check()

    assert collected == [collector.CHEAP_OBJECTS_MAX]


def test_the_youngest_generation_stays_small_while_old_objects_are_replaced():
    """Python's own count stays at zero then. With 10,000 reconnects, a collection took 25 ms."""
    objects = [[] for _ in range(2 * collector.THRESHOLDS[0])]
    collector.gc.collect(1)
    for at in range(len(objects)):
        objects[at] = []
    assert len(collector.gc.get_objects(0)) > collector.THRESHOLDS[0]

    collector.Collector(lambda _delay_s, _check: None).check_young()

    assert len(collector.gc.get_objects(0)) < collector.THRESHOLDS[0]
