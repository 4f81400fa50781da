"""What the benchmark counts, with made-up counters and generators."""

from __future__ import annotations

import itertools
from types import SimpleNamespace

import pytest

from bench import costs, sizing, writers
from bench.servers import ServersError


def test_the_cost_per_set_includes_deferred_work(monkeypatch):
    """Deferred work means the final flush and sync. The CPU figure is scaled to the intended rate,
    so reaching half that rate does not halve it.
    """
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
    """Otherwise the measurement would end during the stall."""
    clock = itertools.count(step=0.125)
    monkeypatch.setattr(writers, "time", SimpleNamespace(monotonic=lambda: next(clock)))
    lines = (b"%d\n" % count for count in [1, 2, *[3] * 20, *range(4, 10), *[9] * 99])
    running = writers.Writers(SimpleNamespace(stderr=lines))

    running.wait_flowing(0.5, 10)

    assert next(lines) == b"9\n"
    with pytest.raises(ServersError, match="did not flow"):
        running.wait_flowing(0.5, 10)


def test_sizes_are_medians_with_two_significant_digits():
    rounds = [{"Heap": heap, "Disk": 6.91, "CPU": 0.143} for heap in (900, 1_234, 5_000)]

    assert sizing.table("Tree", {"small": rounds}).endswith("| small | 1,200 | 6.9 | 0.14 |")


def test_sizing_reports_no_cost_for_a_rate_that_was_not_reached(monkeypatch):
    monkeypatch.setattr(sizing.tools, "load", lambda *_: {"ops_s": 2_000, "seconds": 8})

    with pytest.raises(ServersError, match="only 2,000 of 3,000"):
        sizing.write_cost(SimpleNamespace(pids=[], hosts=""), 3_000)
