"""Fixtures of the client's tests."""

from __future__ import annotations

from types import SimpleNamespace

import pytest

from tests.support.client.memory_cluster import MemoryCluster
from tests.support.client.virtual import now_ms


@pytest.fixture
def cluster() -> MemoryCluster:
    """Three hosts that lead to one real server."""
    return MemoryCluster()


@pytest.fixture
def small_pages(cluster, monkeypatch):
    """Make the client list children in pages of three."""
    cluster.pages_only = True
    monkeypatch.setattr("coord_client._api.client.PAGE_CHILDREN_MAX", 3)


@pytest.fixture
def for_hours(cluster):
    """Turn off the server's timers, to speed up a test that lasts for virtual hours."""
    cluster.keeps_time = False


@pytest.fixture
def wall_clock(cluster, monkeypatch):
    """Make schedulers and the cluster take the time of day from the virtual loop."""

    def clock():
        return now_ms() / 1_000

    cluster.set_wall_clock(clock)
    monkeypatch.setattr("coord_client.recipes.scheduler.time", SimpleNamespace(time=clock))
    return clock
