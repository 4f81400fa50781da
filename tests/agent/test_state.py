"""How the agent's tasks write their files."""

from __future__ import annotations

import asyncio
import threading

from coord.agent.state import write_in_thread


async def test_repeated_cancellation_waits_for_the_write():
    """Stopping the DNS task cancels its writer twice, which must not abandon the last save."""
    may_finish, written = threading.Event(), []
    writer = asyncio.create_task(write_in_thread(lambda: written.append(may_finish.wait(60))))
    try:
        for _ in range(5):
            await asyncio.sleep(0)
            writer.cancel()
        assert not writer.done()
    finally:
        may_finish.set()

    await asyncio.wait([writer])

    assert writer.cancelled()
    assert written == [True]
