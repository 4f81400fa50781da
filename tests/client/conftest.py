"""Fixtures of the client's tests."""

from __future__ import annotations

from types import SimpleNamespace

import pytest

from tests.client.fake_server import FakeCluster
from tests.client.virtual import now_ms


@pytest.fixture
def cluster() -> FakeCluster:
    """Three hosts that share one state."""
    return FakeCluster()


@pytest.fixture
def wall_clock(cluster, monkeypatch):
    """Schedulers and the cluster take the time of day from the virtual loop."""
    clock = cluster.tree.clock = lambda: now_ms() / 1_000
    monkeypatch.setattr("coord_client.recipes.scheduler.time", SimpleNamespace(time=clock))
    return clock
