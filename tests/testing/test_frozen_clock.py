"""A test that freezes ``time.monotonic``, as freezegun does, must not hang in coord."""

from __future__ import annotations

import time

import pytest

from coord_client import connect, sync
from coord_client.errors import MisuseError, OperationTimeoutError


@pytest.fixture
def freeze(monkeypatch):
    """A function that stops the clock far in the future."""
    return lambda: monkeypatch.setattr(time, "monotonic", lambda: 2e9)


def test_cluster_and_blocking_client_keep_real_time(coord_cluster, freeze):
    """On a frozen clock, timeouts, failovers and session expiries would never complete."""
    with sync.connect(coord_cluster.hosts) as one, sync.connect(coord_cluster.hosts) as two:
        freeze()
        hold = one.lock("/lock").acquire()
        with pytest.raises(OperationTimeoutError):
            two.lock("/lock").acquire(timeout_s=0.05)
        coord_cluster.kill_leader()
        one.put("/after", b"")
        assert hold.is_held
        coord_cluster.expire(one)
        assert not hold.is_held


def test_a_client_that_starts_on_a_frozen_clock_keeps_real_time(coord_cluster, freeze):
    """On Windows, the client's event loop could keep the frozen function and never time out."""
    freeze()
    with sync.connect(coord_cluster.hosts) as one, sync.connect(coord_cluster.hosts) as two:
        one.lock("/lock").acquire()
        with pytest.raises(OperationTimeoutError):
            two.lock("/lock").acquire(timeout_s=0.05)


async def test_frozen_event_loop_is_reported(coord_cluster, freeze, caplog):
    """The test's own loop cannot be repaired, so the messages name the remedy."""
    freeze()
    async with connect(coord_cluster.hosts) as client:
        assert "real_asyncio=True" in caplog.text
        with pytest.raises(MisuseError, match=r"frozen.*real_asyncio=True"):
            await coord_cluster.expire(client)
