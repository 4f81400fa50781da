"""A call that ends while its session reconnects does not block later calls."""

from __future__ import annotations

import pytest

from coord.model.limits import WRITES_IN_FLIGHT_MAX
from tests.client.session_world import World


@pytest.fixture
def world():
    """An attached session and its fake server."""
    world = World()
    world.settle()
    return world


def test_write_cancelled_just_before_its_resend_does_not_block_later_writes(world):
    """If it stayed in the window of writes in flight, the window would fill up behind it."""
    applied = world.submit(b"applied")
    world.flush()
    world.serve(len(world.to_server))
    world.disconnect()
    world.connect()
    world.serve(2)
    world.session.receive(world.to_client.popleft(), world.now_ms)
    assert world.session.is_attached

    applied.is_cancelled = True
    later = [world.submit(b"later") for _ in range(WRITES_IN_FLIGHT_MAX + 1)]
    world.settle()

    assert all(write.reply is not None for write in later)


def test_a_call_that_times_out_after_an_outage_does_not_abort_the_handshake(world):
    """No heartbeat has been confirmed for a long time, but the new server is not at fault."""
    world.disconnect()
    world.now_ms += world.session.timeout_ms
    call = world.submit(b"late", limit_ms=1)
    world.connect()

    world.tick(1)
    world.serve(2)
    world.deliver()

    assert call.done()
    assert world.session.is_attached
