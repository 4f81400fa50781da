"""What the benchmark counts, with made-up counters and generators."""

from __future__ import annotations

import itertools
from types import SimpleNamespace

import pytest

from bench import costs, writers
from bench.servers import ServersError


def test_deferred_work_is_charged_to_the_sets_that_were_done(monkeypatch):
    """The flush and the sync count, and half the rate does not halve the CPU figure."""
    used = SimpleNamespace(cpu_s=50, bytes=9_000, dirty=0)

    def work(*_):
        used.cpu_s += 1
        used.dirty += 500_000
        return {"ops_s": 100, "seconds": 10}

    def sync():
        used.bytes, used.dirty = used.bytes + used.dirty, 0

    monkeypatch.setattr(costs, "load", work)
    monkeypatch.setattr(costs, "wait_idle", work)
    monkeypatch.setattr(costs, "cpu_s", lambda _: used.cpu_s)
    monkeypatch.setattr(costs, "device_bytes", lambda _: used.bytes)
    monkeypatch.setattr(costs.os, "sync", sync)
    servers = SimpleNamespace(pids=[], directory=None, flush=work, address=str, follower=int)

    figures = costs.light(servers, "zookeeper", 10, 10)

    assert figures["cpu_percent"] == pytest.approx(60)
    assert figures["device_bytes_per_set"] == 1_500


def test_writes_before_a_stall_do_not_count_as_recovery(monkeypatch):
    """Otherwise the measurement would end inside the gap."""
    clock = itertools.count(step=0.125)
    monkeypatch.setattr(writers, "time", SimpleNamespace(monotonic=lambda: next(clock)))
    lines = (b"%d\n" % count for count in [1, 2, *[3] * 20, *range(4, 10), *[9] * 99])
    running = writers.Writers(SimpleNamespace(stderr=lines))

    running.wait_flowing(0.5, 10)

    assert next(lines) == b"9\n"
    with pytest.raises(ServersError, match="did not flow"):
        running.wait_flowing(0.5, 10)
