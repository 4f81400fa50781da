"""An HTTP handler shares the event loop with the server's other work."""

from __future__ import annotations

import asyncio
import socket

import pytest

from coord.app.parts import NodeLoop
from coord.node.scheduler import Scheduler
from coord.server.http.common.waiting import run_steps

STEPS = 1_000


@pytest.mark.parametrize("is_busy", [False, True])
async def test_run_steps_runs_a_batch_of_short_steps_per_event_loop_iteration(is_busy):
    """The handler must get a batch even when other requests use up the iteration's time."""
    now_ms, iteration, taken_in = 0, 0, []
    scheduler = Scheduler(NodeLoop(asyncio.get_running_loop()), lambda: now_ms)

    def steps():
        nonlocal now_ms
        for number in range(STEPS):
            now_ms += number % 20 == 19
            taken_in.append(iteration)
            yield

    handler = asyncio.create_task(run_steps(scheduler, steps()))
    loop, (near, far) = asyncio.get_running_loop(), socket.socketpair()

    def read_socket():
        nonlocal now_ms, iteration
        iteration += 1
        while is_busy and scheduler.has_time():
            now_ms += 1

    with near, far:
        far.send(b"x")  # It is never received, so the socket is ready in every iteration.
        loop.add_reader(near, read_socket)
        await handler
        loop.remove_reader(near)

    assert len(taken_in) == STEPS
    assert 5 < len(set(taken_in)) < STEPS // 10
