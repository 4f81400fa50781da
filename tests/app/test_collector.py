"""When the server collects all cycles, which pauses it for every live object."""

from __future__ import annotations

from coord.app import collector


def test_a_full_collection_needs_a_large_heap_that_has_doubled(monkeypatch):
    """It ran after every 20,000 connections, and took 145 ms with 10,000 sessions."""
    blocks, collected, checks = [0], [], []
    monkeypatch.setattr(collector.sys, "getallocatedblocks", lambda: blocks[0])
    monkeypatch.setattr(collector.gc, "collect", lambda: collected.append(blocks[0]))
    collector.Collector(lambda _delay_s, check: checks.append(check)).check()
    least = collector.LEAK_BLOCKS_MIN

    for blocks[0] in (least - 1, least, 2 * least - 1, 2 * least):
        checks.pop()()

    assert collected == [least, 2 * least]
